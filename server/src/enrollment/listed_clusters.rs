// SPDX-License-Identifier: Apache-2.0
//! Finds out whether the members of `--members-file` belong to two clusters, as after a restore beside old volumes.
//!
//! Owns      the question to each listed member that is no connected peer, and its answer, which also has the state of
//!           its store for a recovery.
//! Holds     1. a member is not ready before a round that began after it had opened to clients. So of two clusters that
//!              start together, the later one sees the other;
//!           2. nor is it ready while a listed member of another cluster has a leader, or is among its `Successors`;
//!           3. only a member that this one has dialled at a listed URL counts, so no caller affects readiness;
//!           4. nor is it ready while its `ClusterRecord` says that its cluster was replaced.
//! Never     stops a member, or changes its store.

use super::{
    cluster_record::ClusterRecord,
    members_file::{ADMISSION_PATH, MembersFile},
    successors::Successors,
};
use crate::kubernetes::KubernetesError;
use cairn_core::state::members::peer_urls_of;
use cairn_host::{net::transport::body::ResponseBody, process::StoreState, run_blocking};
use cairn_member::{
    Member, MemberId,
    peer::{client::members::CLUSTER_ID, transport::http::reply},
};
use futures_util::future::join_all;
use http::{Response, StatusCode};
use parking_lot::Mutex;
use std::{
    mem::discriminant,
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};
use tracing::{info, warn};

const INTERVAL: Duration = Duration::from_secs(1);
/// How soon a member that has just opened to clients begins its next round.
const OPENING_POLL: Duration = Duration::from_millis(50);
/// A leader that has just been removed keeps its followers for a moment. Only after this many rounds it has a cluster.
const FOREIGN_LEADER_ROUNDS: u32 = 3;
const LEADER_ID: &str = "x-cairn-leader";
/// One for each cluster that `cairnctl recover --in-place` has given up on the way to the responder's.
const PREDECESSOR_ID: &str = "x-cairn-predecessor";

/// Why this member must not get clients.
#[derive(Clone, PartialEq, Debug, thiserror::Error)]
pub(crate) enum ListConflict {
    #[error("the member has not asked the listed members for their cluster yet")]
    Unchecked,
    #[error("the listed member at {0} belongs to another cluster: stop the members of one of the two")]
    OtherCluster(String),
    #[error(
        "the listed member at {0} has served another cluster, which was recovered after this one: empty the data \
         directories of the cluster that you give up"
    )]
    Superseded(String),
    #[error(
        "the ConfigMap {0} records another cluster, which was recovered after this one: delete this member's PVC and \
         pod. To give up that cluster and its writes instead, delete the PVCs and pods of its members, and run \
         `kubectl delete configmap {0}`"
    )]
    Replaced(String),
}

impl ListConflict {
    fn peer_url(&self) -> Option<&str> {
        match self {
            ListConflict::Unchecked | ListConflict::Replaced(_) => None,
            ListConflict::OtherCluster(url) | ListConflict::Superseded(url) => Some(url),
        }
    }
}

/// The peer URLs of listed members that do not serve this member's cluster.
#[derive(Default)]
struct Outsiders {
    with_other_id: Option<String>,
    /// `--force-new-cluster` keeps the cluster's id, and removes the members that may go on to elect a leader.
    with_foreign_leader: Option<String>,
}

pub(crate) struct ListedClusters {
    conflict: Mutex<Option<ListConflict>>,
    /// Each request of a client reads this, so it needs no lock.
    is_superseded: AtomicBool,
    /// Only the members of a StatefulSet have one.
    pub(super) record: Option<ClusterRecord>,
}

impl ListedClusters {
    pub(super) fn new(record: Option<ClusterRecord>) -> ListedClusters {
        ListedClusters {
            conflict: Mutex::new(Some(ListConflict::Unchecked)),
            is_superseded: AtomicBool::new(false),
            record,
        }
    }

    pub(crate) fn check(&self) -> Result<(), ListConflict> {
        if let Some(record) = self.replacing_record() {
            return Err(ListConflict::Replaced(record.name()));
        }
        self.conflict.lock().clone().map_or(Ok(()), Err)
    }

    /// Returns whether this member's cluster was given up in a recovery, so that its writes would be lost.
    pub(crate) fn is_superseded(&self) -> bool {
        self.is_superseded.load(Relaxed) || self.replacing_record().is_some()
    }

    pub(crate) fn has_conflict(&self) -> bool {
        self.check().is_err_and(|conflict| conflict != ListConflict::Unchecked)
    }

    /// Returns the record if it says that this member's cluster was replaced.
    fn replacing_record(&self) -> Option<&ClusterRecord> {
        self.record.as_ref().filter(|record| record.is_replaced())
    }

    pub(super) async fn update_record(
        &self,
        cluster_id: &str,
        predecessors: &[&str],
    ) -> Result<(), KubernetesError> {
        let Some(record) = &self.record else { return Ok(()) };
        let was_replaced = record.is_replaced();
        let result = record.update(cluster_id, predecessors).await;
        if record.is_replaced() && !was_replaced {
            warn!(error = %ListConflict::Replaced(record.name()), "this member refuses clients");
        }
        result
    }

    /// Asks the listed members periodically, until the caller drops this future. It begins before the member has a
    /// quorum, because old volumes may return one by one. `is_open` tells whether the member serves clients.
    pub(crate) async fn watch(
        &self,
        file: &MembersFile,
        member: &Member,
        data_dir: &Path,
        is_open: impl Fn() -> bool,
    ) {
        let dir = data_dir.to_owned();
        let cluster_id = member.cluster_id().to_string();
        let mut successors = run_blocking(move || Successors::read(&dir, cluster_id)).await;
        if let Some(url) = successors.first() {
            self.set(member, Some(ListConflict::Superseded(url.clone())));
        }
        let mut foreign_rounds = 0;
        loop {
            let was_open = is_open();
            let known = successors.clone();
            let outsiders = find_outsiders(file, member, &mut successors).await;
            // Until it has caught up, this member may not know the leader of its own cluster.
            let foreign = outsiders.with_foreign_leader.filter(|_| was_open);
            foreign_rounds = if foreign.is_some() { foreign_rounds + 1 } else { 0 };
            let running =
                outsiders.with_other_id.or(foreign.filter(|_| foreign_rounds >= FOREIGN_LEADER_ROUNDS));
            let superseded = successors.first().cloned().map(ListConflict::Superseded);
            let conflict = superseded.or(running.map(ListConflict::OtherCluster));
            self.set(member, conflict.or((!was_open).then_some(ListConflict::Unchecked)));
            if successors != known {
                record(successors.clone(), data_dir).await;
            }

            if was_open {
                tokio::time::sleep(INTERVAL).await;
            } else {
                tokio::time::timeout(INTERVAL, opening(&is_open)).await.ok();
            }
        }
    }

    fn set(&self, member: &Member, conflict: Option<ListConflict>) {
        let url = conflict.as_ref().and_then(ListConflict::peer_url);
        let previous = self.conflict.lock().clone();
        let had_url = previous.as_ref().and_then(ListConflict::peer_url).is_some();
        let is_new = conflict.as_ref().map(discriminant) != previous.as_ref().map(discriminant);
        match (url, &conflict) {
            (Some(url), Some(error)) if is_new => {
                warn!(url, %error, "a listed member belongs to another cluster")
            }
            (None, _) if had_url => info!("no listed member serves another cluster any more"),
            _ => {}
        }
        if let Some(url) = url {
            member.note_other_cluster(url);
        }
        self.is_superseded.store(matches!(conflict, Some(ListConflict::Superseded(_))), Relaxed);
        *self.conflict.lock() = conflict;
    }
}

async fn opening(is_open: impl Fn() -> bool) {
    while !is_open() {
        tokio::time::sleep(OPENING_POLL).await;
    }
}

async fn record(successors: Successors, data_dir: &Path) {
    let data_dir = data_dir.to_owned();
    if let Err(error) = run_blocking(move || successors.write(&data_dir)).await {
        warn!(%error, "cannot record which listed members serve a later cluster; a restart forgets them");
    }
}

pub(crate) fn store_state(file: &MembersFile, running: Option<&Member>) -> StoreState {
    let unknown = |reason: &str| StoreState::Unknown { reason: reason.to_owned() };
    match running {
        _ if file.is_recovering() => unknown("it is being recovered"),
        _ if file.is_stopping() => unknown("it is about to stop"),
        Some(member) => {
            let (term, index) = member.last_entry();
            let cluster_id = member.cluster_id().to_string();
            let revision = member.status().revision;
            StoreState::Open { cluster_id, term, index, revision, has_leader: member.has_leader() }
        }
        None if !file.is_empty() => unknown("it has not opened its store"),
        None if file.has_old_store => unknown("it has only a store that was set aside"),
        None => StoreState::Empty,
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum StoreQueryError {
    #[error("{0}")]
    Unreachable(String),
    /// It runs without `--members-file`.
    #[error("it does not report its store ({0})")]
    Unreported(StatusCode),
}

pub(super) async fn fetch_store(
    member: &Member,
    peer_urls: &[String],
) -> Result<StoreState, StoreQueryError> {
    let mut failure = StoreQueryError::Unreachable("it has no peer URL".to_owned());
    for url in peer_urls {
        failure = match member.ask_peer_url(url, ADMISSION_PATH).await {
            Ok(response) => match serde_json::from_slice(&response.body) {
                Ok(state) => return Ok(state),
                Err(_) => StoreQueryError::Unreported(response.status),
            },
            Err(error) => StoreQueryError::Unreachable(error.to_string()),
        };
    }
    Err(failure)
}

pub(crate) async fn ask_for_store(member: &Member, peer_urls: &[String]) -> StoreState {
    let unknown = |error: StoreQueryError| StoreState::Unknown { reason: error.to_string() };
    fetch_store(member, peer_urls).await.unwrap_or_else(unknown)
}

/// Names this member's cluster and its leader. A member without a leader serves no clients, so it need not keep others from them.
pub(super) fn serve(
    file: &MembersFile,
    running: Option<&Member>,
    member: Option<&Member>,
) -> Response<ResponseBody> {
    let state = serde_json::to_string(&store_state(file, running)).expect("it has only text and numbers");
    let serving = member.filter(|member| member.has_leader());
    let mut response = reply(serving.map_or(StatusCode::SERVICE_UNAVAILABLE, |_| StatusCode::OK), state);
    let headers = response.headers_mut();
    if let Some(member) = serving {
        headers.insert(CLUSTER_ID, member.cluster_id().to_string().parse().expect("hex digits"));
        headers.insert(LEADER_ID, member.leader_id().into());
    }
    if let Some(member) = running {
        let predecessors = file.successions.predecessors_of(&member.cluster_id().to_string());
        for id in predecessors.into_iter().filter_map(|id| id.parse().ok()) {
            headers.append(PREDECESSOR_ID, id);
        }
    }
    response
}

/// Also brings `successors` up to date.
async fn find_outsiders(file: &MembersFile, member: &Member, successors: &mut Successors) -> Outsiders {
    let Ok(listed) = file.list.read().await else { return Outsiders::default() };
    let cluster = member.cluster_view();
    let is_known = |id: u64| id == member.member_id().0 || member.is_connected_to(MemberId(id));
    let known =
        Vec::from_iter(cluster.members.iter().filter(|peer| is_known(peer.id)).flat_map(peer_urls_of));
    let surplus_pods = file.list.surplus_pods(&listed);
    let mut urls = Vec::from_iter(listed.into_values().flatten());
    let is_unknown = |url: &String| !known.contains(url);
    urls.retain(is_unknown);
    // A scale-down keeps the volume of a surplus pod, so it does not give that pod's cluster up.
    let surplus = surplus_pods.into_values().flatten().filter(is_unknown);
    let may_be_successors = Vec::from_iter(urls.iter().cloned().chain(surplus));
    let has_all_pods = file.list.knows_replicas() || !file.list.follows_stateful_set();
    if has_all_pods {
        successors.retain(&may_be_successors);
    }

    let own_id = member.cluster_id().to_string();
    let responses = join_all(urls.iter().map(|url| member.ask_peer_url(url, ADMISSION_PATH))).await;
    let is_member = |id: u64| member.cluster_view().members.iter().any(|peer| peer.id == id);
    let mut outsiders = Outsiders::default();
    for (url, response) in urls.into_iter().zip(responses) {
        let Ok(response) = response else { continue };
        if response.headers.get_all(PREDECESSOR_ID).iter().any(|id| *id == own_id) {
            successors.add(&url);
        } else if let Ok(store) = serde_json::from_slice(&response.body) {
            successors.observe(&url, &store, member.status().revision);
        }
        if response.status != StatusCode::OK {
            continue;
        }
        let leader = response.headers.get(LEADER_ID).and_then(|id| id.to_str().ok()?.parse().ok());
        if response.headers.get(CLUSTER_ID).is_some_and(|id| *id != own_id) {
            outsiders.with_other_id = Some(url);
        } else if leader.is_some_and(|id| id != 0 && !is_member(id)) {
            outsiders.with_foreign_leader = Some(url);
        }
    }
    outsiders
}
