// SPDX-License-Identifier: Apache-2.0
//! Keeps the membership in sync with `--members-file`, on the side of the running members.
//!
//! Owns      the admission of a listed member without data, promotions, and removals.
//! Holds     1. a member without data always gets a new id, and begins as a learner;
//!           2. no member that is connected is removed, so no change costs the quorum. It leaves by `departure`;
//!           3. a list that cannot be read, or that does not list this member, removes nobody;
//!           4. a member with data set aside never says that it has none.
//! Never     bootstraps a cluster: `daemon::bootstrap::listed` does.

use super::{
    cluster_record::ClusterRecord,
    departure,
    listed_clusters::{self, ListedClusters},
    member_list::{ListError, MemberList},
};
use crate::kubernetes::KubernetesError;
use cairn_core::founders::InitialCluster;
use cairn_host::{
    net::transport::{body::ResponseBody, upload::IncomingBody},
    process::{
        Successions,
        protections::{self, Protection},
    },
};
use cairn_member::{
    Caller, Member, MemberId, RpcError,
    peer::{
        client::members::{CLUSTER_ID, records},
        transport::{dialer::PeerDialer, http::reply},
    },
};
use cairn_proto::etcdserverpb as pb;
use http::{Method, Request, Response, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::SeqCst},
    time::{Duration, Instant},
};
use tracing::{debug, info, warn};

/// A member without data sends its name to this path of the peer port.
pub(crate) const ADMISSION_PATH: &str = "/members/admit";
const NAME_BYTES_MAX: usize = 1 << 10;
const INTERVAL: Duration = Duration::from_millis(500);
const KUBERNETES_INTERVAL: Duration = Duration::from_secs(5);
/// A member is removed once it has been unlisted and unconnected for this long. The files of two members may differ
/// for a while, and a new member needs a moment to connect.
const REMOVAL_DELAY: Duration = Duration::from_secs(5);
/// The leader tries to promote a learner that lacks at most this many entries.
const PROMOTION_LAG_MAX: u64 = 1_000;

#[derive(Debug, thiserror::Error)]
enum AdmissionError {
    #[error(transparent)]
    List(#[from] ListError),
    #[error(transparent)]
    Change(#[from] RpcError),
    #[error("a member with that name or URL is running")]
    Runs,
    #[error("the listed members belong to two clusters")]
    TwoClusters,
}

/// Why a pod must not bootstrap an empty cluster, although no listed member has data.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FoundingError {
    #[error(
        "the PVC {0} may have the cluster's data. Raise the replicas to include it, or delete it to start an empty \
         cluster"
    )]
    SurplusVolume(String),
    #[error(
        "the StatefulSet has had a cluster, whose data are on none of its volumes. Bring a volume back, or restore a \
         backup. To give up all keys and users and start an empty cluster, run `kubectl delete configmap {0}`"
    )]
    HadCluster(String),
    #[error(
        "cannot find out whether the StatefulSet has had a cluster: {0}. Let the pod reach the API server, and give its \
         service account the permissions of the chart's Role"
    )]
    Kubernetes(#[from] KubernetesError),
    #[error(transparent)]
    List(ListError),
}

pub(crate) struct MembersFile {
    pub list: MemberList,
    /// True while this member has no data, and has neither bootstrapped a cluster nor been admitted to one.
    is_empty: AtomicBool,
    /// True once this process has closed its store for `cairnctl recover --in-place`.
    is_recovering: AtomicBool,
    /// True while the other members must not count on this one for their quorum.
    is_stopping: AtomicBool,
    /// The data directory has a store that was set aside, which may be the last copy of a cluster's data.
    pub has_old_store: bool,
    /// The recoveries in this data directory. The process restarts after each.
    pub successions: Successions,
    pub dialer: PeerDialer,
    pub clusters: ListedClusters,
}

/// Returns whether the entry `name=urls` of the list means `member`, which is one of `members`.
///
/// URLs are compared as text, so that the membership never depends on DNS. The list may have a host name where the
/// cluster has an IP address. So the name decides if no member has one of the URLs.
pub(crate) fn is_entry_of(member: &pb::Member, members: &[pb::Member], name: &str, urls: &[String]) -> bool {
    has_urls(member, urls) || (member.name == name && !members.iter().any(|other| has_urls(other, urls)))
}

pub(super) fn has_entry(listed: &InitialCluster, member: &pb::Member, members: &[pb::Member]) -> bool {
    listed.iter().any(|(name, urls)| is_entry_of(member, members, name, urls))
}

fn has_urls(member: &pb::Member, urls: &[String]) -> bool {
    member.peer_urls.iter().any(|url| urls.contains(url))
}

impl MembersFile {
    pub(crate) fn new(
        list: MemberList,
        is_empty: bool,
        has_old_store: bool,
        successions: Successions,
        dialer: PeerDialer,
    ) -> MembersFile {
        let record = list.stateful_set_name().map(ClusterRecord::new);
        MembersFile {
            list,
            is_empty: AtomicBool::new(is_empty),
            is_recovering: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            has_old_store,
            successions,
            dialer,
            clusters: ListedClusters::new(record),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.is_empty.load(SeqCst)
    }

    pub(crate) fn leave_empty(&self) {
        self.is_empty.store(false, SeqCst);
    }

    pub(crate) fn is_recovering(&self) -> bool {
        self.is_recovering.load(SeqCst)
    }

    pub(crate) fn begin_recovery(&self) {
        self.is_recovering.store(true, SeqCst);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(SeqCst)
    }

    pub(crate) fn set_stopping(&self, is_stopping: bool) {
        self.is_stopping.store(is_stopping, SeqCst);
    }

    /// Succeeds only if Kubernetes confirms that the StatefulSet has no data that an empty cluster would hide.
    pub(crate) async fn check_founding(&self) -> Result<(), FoundingError> {
        let Some(record) = &self.clusters.record else { return Ok(()) };
        match self.list.find_surplus_volume().await {
            Ok(None) => {}
            Ok(Some(claim)) => return Err(FoundingError::SurplusVolume(claim)),
            // Outside a pod, there is neither a PVC nor a record.
            Err(ListError::Kubernetes(KubernetesError::NoPod(_))) => return Ok(()),
            Err(ListError::Kubernetes(error)) => return Err(error.into()),
            Err(error) => return Err(FoundingError::List(error)),
        }
        if record.exists().await? {
            return Err(FoundingError::HadCluster(record.name()));
        }
        Ok(())
    }

    /// Records the cluster of `member` in Kubernetes, and learns whether a recovery has replaced it.
    pub(crate) async fn update_record(&self, member: &Member) -> Result<(), KubernetesError> {
        let cluster_id = member.cluster_id().to_string();
        self.clusters.update_record(&cluster_id, &self.successions.predecessors_of(&cluster_id)).await
    }

    /// Keeps the replica count and the record current, until the caller drops this future. `serving` returns this
    /// member once it serves clients.
    pub(crate) async fn keep_current<'a>(&self, serving: impl Fn() -> Option<&'a Member>) {
        while self.list.follows_stateful_set() {
            let result = match (self.list.refresh().await, serving()) {
                (Err(ListError::Kubernetes(error)), _) => Err(error),
                (_, Some(member)) => self.update_record(member).await,
                (_, None) => Ok(()),
            };
            match result {
                Ok(()) => protections::withdraw(Protection::STATEFUL_SET_ACCESS),
                Err(error) => protections::report(Protection::STATEFUL_SET_ACCESS, error),
            }
            tokio::time::sleep(KUBERNETES_INTERVAL).await;
        }
    }

    /// Answers a member without data: with the members after its admission, or with "no content" if this one has no
    /// data either. `running` is this member once it is open, and `member` once it serves clients.
    pub(crate) async fn serve(
        &self,
        running: Option<&Member>,
        member: Option<&Member>,
        request: Request<IncomingBody>,
    ) -> Response<ResponseBody> {
        if request.method() == Method::GET {
            return listed_clusters::serve(self, running, member);
        }
        if request.method() != Method::POST {
            return reply(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed\n");
        }
        let body = Limited::new(request.into_body(), NAME_BYTES_MAX).collect().await;
        let name =
            body.map(|body| String::from_utf8_lossy(&body.to_bytes()).into_owned()).unwrap_or_default();
        let Some(member) = member else {
            return match self.is_empty() {
                true if self.has_old_store => reply(
                    StatusCode::SERVICE_UNAVAILABLE,
                    "it has set a store aside, and waits for a cluster\n",
                ),
                true => reply(StatusCode::NO_CONTENT, ""),
                false => reply(StatusCode::SERVICE_UNAVAILABLE, "it has data, and waits for a quorum\n"),
            };
        };
        match self.admit(&member.called_by(Caller::Itself), &name).await {
            Ok(members) => {
                let mut response = reply(StatusCode::OK, records(members));
                let id = member.cluster_id().to_string().parse().expect("hex digits");
                response.headers_mut().insert(CLUSTER_ID, id);
                response
            }
            Err(error) => reply(StatusCode::CONFLICT, format!("{error}\n")),
        }
    }

    async fn admit(&self, member: &Member, name: &str) -> Result<Vec<pb::Member>, AdmissionError> {
        if self.clusters.has_conflict() {
            return Err(AdmissionError::TwoClusters);
        }
        if self.list.read_with(name).await.is_err() {
            // The StatefulSet may have grown since the last poll.
            self.list.refresh().await?;
        }
        let peer_urls = self.list.read_with(name).await?.remove(name).expect("it is listed");
        let members = member.member_list(pb::MemberListRequest { linearizable: true }).await?.members;
        // The old id may have voted and acknowledged entries. A member that has forgotten that must not use it (R27).
        if let Some(old) = members.iter().find(|old| is_entry_of(old, &members, name, &peer_urls)) {
            if old.id == member.member_id().0 || member.is_connected_to(MemberId(old.id)) {
                return Err(AdmissionError::Runs);
            }
            member.member_remove(pb::MemberRemoveRequest { id: old.id }).await?;
            warn!(name, "member-id" = %MemberId(old.id), "removed a listed member that has lost its data");
        }
        let added = member.member_add(pb::MemberAddRequest { peer_urls, is_learner: true }).await?;
        info!(name, "added a listed member as a learner");
        Ok(added.members)
    }

    /// Promotes and removes members whenever this one leads, until the caller drops this future.
    pub(crate) async fn keep_members(&self, member: Member) {
        let member = member.called_by(Caller::Itself);
        let mut unwanted_since = BTreeMap::new();
        let mut logged = None;
        loop {
            tokio::time::sleep(INTERVAL).await;
            if !member.status().is_leader {
                unwanted_since.clear();
                continue;
            }
            let result = follow_list(&member, &self.list, &mut unwanted_since).await;
            let error = result.err().map(|error| error.to_string());
            if error.is_some() && error != logged {
                warn!(error, "cannot bring the members in line with --members-file");
            }
            logged = error;
        }
    }
}

async fn follow_list(
    leader: &Member,
    list: &MemberList,
    unwanted_since: &mut BTreeMap<u64, Instant>,
) -> Result<(), AdmissionError> {
    let overdue = unwanted_since.iter().filter(|(_, since)| since.elapsed() > REMOVAL_DELAY);
    let overdue = Vec::from_iter(overdue.map(|(id, _)| *id));
    if !overdue.is_empty() && list.knows_replicas() {
        // A removal is final, so it needs the replica count of this moment.
        list.refresh().await?;
    }
    let listed = list.read().await?;
    // An unlisted leader still promotes, because it may need a learner as its successor.
    let may_remove = listed.contains_key(list.own_name());
    let members = leader.member_list(pb::MemberListRequest { linearizable: false }).await?.members;
    let is_listed = |member: &pb::Member| has_entry(&listed, member, &members);
    let is_connected = |id: u64| id == leader.member_id().0 || leader.is_connected_to(MemberId(id));
    let unwanted =
        members.iter().filter(|member| may_remove && !is_listed(member) && !is_connected(member.id));
    let since = |id| unwanted_since.get(&id).copied().unwrap_or_else(Instant::now);
    *unwanted_since = unwanted.map(|member| (member.id, since(member.id))).collect();
    for id in overdue.into_iter().filter(|id| unwanted_since.contains_key(id)) {
        leader.member_remove(pb::MemberRemoveRequest { id }).await?;
        info!("member-id" = %MemberId(id), "removed a member that is not listed and does not run");
    }
    // A learner publishes its name once it has a store, and has applied the log.
    let is_due = |member: &&pb::Member| member.is_learner && !member.name.is_empty() && is_listed(member);
    for learner in members.iter().filter(is_due).filter(|learner| is_connected(learner.id)) {
        let committed = leader.status().committed_index;
        let is_near =
            |(id, matched): &(u64, u64)| *id == learner.id && matched + PROMOTION_LAG_MAX >= committed;
        if !leader.progress().await?.iter().any(is_near) {
            debug!(name = learner.name, "a listed learner is still behind");
            continue;
        }
        // As a voter, a learner that is about to stop could take the quorum with it.
        if departure::members_at(0, leader, std::slice::from_ref(learner)).await.is_empty() {
            debug!(name = learner.name, "a listed learner is about to stop, or does not respond");
            continue;
        }
        leader.member_promote(pb::MemberPromoteRequest { id: learner.id }).await?;
        info!(name = learner.name, "promoted a listed learner");
    }
    list.read_with(list.own_name()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_means_the_member_with_its_url_or_else_the_one_with_its_name() {
        let member = |name: &str, url: &str| pb::Member {
            name: name.to_owned(),
            peer_urls: vec![url.to_owned()],
            ..Default::default()
        };
        let listed = InitialCluster::from([("m1".to_owned(), vec!["http://m1:2380".to_owned()])]);
        let by_address = member("m1", "http://10.0.0.1:2380");
        let other = member("m2", "http://10.0.0.2:2380");
        let added = member("", "http://m1:2380");
        let entries = |members: &[pb::Member]| {
            Vec::from_iter(members.iter().map(|one| has_entry(&listed, one, members)))
        };
        assert_eq!(entries(&[by_address.clone(), other]), [true, false]);
        assert_eq!(entries(&[by_address, added]), [false, true]);
    }
}
