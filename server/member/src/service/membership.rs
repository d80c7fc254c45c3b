// SPDX-License-Identifier: Apache-2.0
//! The list of members, changes of it that operators request, and transfers of leadership.
//!
//! Owns      the checks before a change is proposed, and the forwarding to the leader for promotions, which only a
//!           leader can decide.
//! Holds     1. a change is answered when it is applied here, and Raft takes the next change after that (CL-11);
//!           2. apply checks whether a change fits the records, in the same way on every member (CL-2);
//!           3. responses of the Cluster service have no revision (HDR-7).
//! Never     adds or removes a member on its own.

use crate::{
    handle::Member,
    peer::client::{hashes::other_members, health::is_left_behind, members},
    raft::{outcome::PendingWrite, reverted},
    state::{NodeStatus, ReplicaMessage},
    types::{Caller, wall_s},
};
use ::http::StatusCode;
use cairn_core::{
    Command, MemberId, RETRY_ELSEWHERE, RpcError,
    admission::ClientId,
    replica::{
        Input,
        conf::{ChangeKind, ConfChange},
    },
    state::{ApplyResult, ClusterView, members::is_learner, reconfig::ClusterHealth},
};
use cairn_host::net::urls::{printed, validate_url};
use cairn_proto::{
    errors, etcdserverpb as pb,
    membershippb::{self, Member as Record, RaftAttributes},
    outcome::WriteOutcome,
};
use futures_util::future::join_all;
use std::{
    cmp::Reverse,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::{sync::oneshot, time::timeout};
use tracing::{debug, error, info, warn};

/// How often this member checks whether leadership has moved.
const TRANSFER_POLL: Duration = Duration::from_millis(10);
/// The pause before a leader is asked again.
const RETRY: Duration = Duration::from_millis(50);
/// Time for the leader to apply what is committed before it assesses a learner (CL-8).
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
const APPLY_POLL: Duration = Duration::from_millis(5);
/// A learner with less than this share of the leader's Raft log is not in sync (CL-8).
const READY_PERCENT: u64 = 90;
/// Nor is one that lacks more entries than this. A tenth of an old cluster's Raft log can be the writes of weeks.
const LAG_ENTRIES_MAX: u64 = 20_000;
/// A voter that lacks at most this many entries gets them in about one round trip.
const SUCCESSOR_LAG_MAX: u64 = 5_000;

impl Member {
    pub async fn member_list(
        &self,
        request: pb::MemberListRequest,
    ) -> Result<pb::MemberListResponse, RpcError> {
        if request.linearizable {
            self.shared.linearizer.catch_up().await?;
        }
        let members = self.shared.cluster.view().members.iter().map(record).collect();
        Ok(pb::MemberListResponse { header: Some(self.shared.cluster.header_at(0)), members })
    }

    pub async fn member_add(&self, request: pb::MemberAddRequest) -> Result<pb::MemberAddResponse, RpcError> {
        let mut urls: Vec<String> = request.peer_urls.iter().map(|url| printed(url.trim())).collect();
        if urls.is_empty() || urls.iter().any(|url| validate_url(url).is_err()) {
            return Err(errors::MEMBER_BAD_URLS);
        }
        // In the log 0 means no limit, so a member that allows no learners refuses them here.
        if request.is_learner && self.shared.options.learners_max == 0 {
            return Err(errors::TOO_MANY_LEARNERS);
        }
        urls.sort_unstable();
        let id = MemberId::when_added(&urls, wall_s());
        let kind = if request.is_learner { ChangeKind::AddLearner } else { ChangeKind::AddVoter };
        self.shared.linearizer.check_can_respond().await?;
        self.check_quorum("add", kind, id).await?;
        let members = self.change_members(kind, id, Some(urls)).await?;
        let member = members.iter().find(|member| member.id == id.0).cloned();
        Ok(pb::MemberAddResponse { header: Some(self.shared.cluster.header_at(0)), member, members })
    }

    pub async fn member_remove(
        &self,
        request: pb::MemberRemoveRequest,
    ) -> Result<pb::MemberRemoveResponse, RpcError> {
        self.shared.linearizer.check_can_respond().await?;
        let id = MemberId(request.id);
        // Only an operator may give up the writes of an intact member. `--members-file` must not.
        if matches!(self.client.caller, Caller::Itself) && self.shared.cluster.has_stopped_for(id) {
            return Err(errors::CORRUPT);
        }
        self.check_quorum("remove", ChangeKind::Remove, id).await?;
        let members = self.change_members(ChangeKind::Remove, id, None).await?;
        reverted::end_stop(&self.shared, id).await;
        Ok(pb::MemberRemoveResponse { header: Some(self.shared.cluster.header_at(0)), members })
    }

    /// Changes the URLs of a member. Text that is no URL is accepted too (CL-6).
    pub async fn member_update(
        &self,
        request: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, RpcError> {
        self.shared.linearizer.check_can_respond().await?;
        let members =
            self.change_members(ChangeKind::Update, MemberId(request.id), Some(request.peer_urls)).await?;
        Ok(pb::MemberUpdateResponse { header: Some(self.shared.cluster.header_at(0)), members })
    }

    /// Promotes a learner. The leader decides whether the learner is in sync (CL-7).
    pub async fn member_promote(
        &self,
        request: pb::MemberPromoteRequest,
    ) -> Result<pb::MemberPromoteResponse, RpcError> {
        self.shared.linearizer.check_can_respond().await?;
        let promoting = async {
            loop {
                let alone = !self.shared.cluster.has_peers();
                let promoted = if self.shared.cluster.leads() || alone {
                    match self.promote_here(MemberId(request.id)).await {
                        // Another member may lead by now.
                        Err(errors::NOT_LEADER) if !alone => None,
                        done => Some(done),
                    }
                } else {
                    self.promote_at_leader(MemberId(request.id)).await
                };
                if let Some(done) = promoted {
                    return done;
                }
                tokio::time::sleep(RETRY).await;
            }
        };
        let request_timeout = self.shared.options.request_timeout();
        let members = tokio::select! {
            members = timeout(request_timeout, promoting) => members.unwrap_or(Err(errors::TIMEOUT))?,
            _ = self.shared.life.wait_ended() => return Err(errors::STOPPED),
        };
        Ok(pb::MemberPromoteResponse { header: Some(self.shared.cluster.header_at(0)), members })
    }

    /// Promotes a learner on the leader (CL-8).
    pub(crate) async fn promote_here(&self, id: MemberId) -> Result<Vec<pb::Member>, RpcError> {
        let done = self.promote_if_ready(id).await;
        let raft = &self.shared.cluster.raft;
        match &done {
            Ok(_) => drop(raft.learners_promoted.fetch_add(1, Ordering::Relaxed)),
            Err(error) => {
                let mut refused = raft.promotions_refused.lock();
                *refused.entry(error.text).or_default() += 1;
            }
        }
        done
    }

    async fn promote_if_ready(&self, id: MemberId) -> Result<Vec<pb::Member>, RpcError> {
        self.wait_applied().await?;
        let progress = self.progress().await?;
        let matched = |MemberId(peer_id)| {
            progress.iter().find(|(peer, _)| *peer == peer_id).map(|(_, matched)| *matched)
        };
        let Some(of_leader) = matched(self.shared.cluster.member_id) else { return Err(errors::NOT_LEADER) };
        let Some(of_learner) = matched(id) else { return Err(errors::MEMBER_NOT_FOUND) };
        if !is_in_sync(of_learner, of_leader) {
            error!("learner-id" = %id, "rejecting promote learner: learner is not ready");
            return Err(errors::LEARNER_NOT_READY);
        }
        self.check_quorum("promote", ChangeKind::Promote, id).await?;
        self.change_members(ChangeKind::Promote, id, None).await
    }

    /// Asks the leader to promote a learner. Returns `None` if another leader may answer soon.
    async fn promote_at_leader(&self, id: MemberId) -> Option<Result<Vec<pb::Member>, RpcError>> {
        let leader = self.shared.cluster.raft.leader.load(Ordering::Acquire);
        let identity = self.shared.cluster.identity_for(MemberId(leader));
        for url in self.shared.cluster.peers.urls_of(leader) {
            let dialer = &self.shared.options.dialer;
            let timeout = self.shared.options.peer_timeouts().silence();
            let request = members::request_promotion(dialer, &url, identity, id.0, timeout);
            // Without a clear answer, the leader may have promoted the learner. A later refusal then proves nothing.
            let write = PendingWrite::begin();
            let response = match request.await {
                Ok(response) => response,
                Err(error) => {
                    debug!(url, %error, "failed to forward a promotion to the leader");
                    continue;
                }
            };
            let text = String::from_utf8_lossy(&response.body);
            let result = match response.status {
                StatusCode::OK => match members::parse(&response.body) {
                    Some(members) => Ok(members),
                    None => continue,
                },
                StatusCode::NOT_FOUND => Err(errors::MEMBER_NOT_FOUND),
                StatusCode::PRECONDITION_FAILED if text.contains(errors::LEARNER_NOT_READY.text) => {
                    Err(errors::LEARNER_NOT_READY)
                }
                StatusCode::PRECONDITION_FAILED => Err(errors::MEMBER_NOT_LEARNER),
                _ => continue,
            };
            write.finish(if result.is_ok() { WriteOutcome::Applied } else { WriteOutcome::NotApplied });
            return Some(result);
        }
        None
    }

    async fn wait_applied(&self) -> Result<(), RpcError> {
        let raft = &self.shared.cluster.raft;
        let committed = raft.committed.load(Ordering::Acquire);
        let applied = async {
            while raft.applied_index.load(Ordering::Acquire) < committed {
                tokio::time::sleep(APPLY_POLL).await;
            }
        };
        timeout(APPLY_TIMEOUT, applied).await.map_err(|_| errors::TIMEOUT_WAIT_APPLIED_INDEX)
    }

    /// Returns how much of the Raft log each member is known to have. The list is empty if this member does not lead.
    pub async fn progress(&self) -> Result<Vec<(u64, u64)>, RpcError> {
        let (to, response) = oneshot::channel();
        if self.shared.queues.replica.push(ReplicaMessage::GetProgress(to)).is_err() {
            return Err(RETRY_ELSEWHERE);
        }
        response.await.map_err(|_| RETRY_ELSEWHERE)
    }

    async fn check_quorum(&self, what: &str, kind: ChangeKind, id: MemberId) -> Result<(), RpcError> {
        if !self.shared.options.flags.strict_reconfig {
            return Ok(());
        }
        let left_behind = match kind {
            ChangeKind::AddVoter | ChangeKind::Remove => self.voters_left_behind(id).await,
            ChangeKind::AddLearner | ChangeKind::Promote | ChangeKind::Update => Vec::new(),
        };
        let now = Instant::now();
        let connected_ms = |peer| {
            if left_behind.contains(&peer) {
                return None;
            }
            // A link that needs callbacks completes no quorum after a restart.
            if kind == ChangeKind::Remove
                && peer != id.0
                && self.shared.cluster.peers.get(peer)?.uses_callbacks()
            {
                return None;
            }
            let since = self.shared.cluster.peers.connected_since(peer)?;
            Some(now.saturating_duration_since(since).as_millis() as u64)
        };
        let cluster = self.shared.cluster.view();
        let own_id = self.shared.cluster.member_id.0;
        // The check takes `own` for healthy without asking. No member has the id 0.
        let own = if left_behind.contains(&own_id) { 0 } else { own_id };
        let health = ClusterHealth { members: &cluster.members, own, connected_ms: &connected_ms };
        health.check(kind, id.0).inspect_err(|error| {
            warn!(
                "member-id" = %id,
                error = error.text,
                "rejecting member {what} request; not enough healthy members"
            );
        })
    }

    /// Returns the voters that are connected but complete no quorum, such as one whose disk hangs. This member may be
    /// among them. The member `changed` is not asked.
    async fn voters_left_behind(&self, changed: MemberId) -> Vec<u64> {
        let own = self.shared.cluster.member_id;
        let view = self.shared.cluster.view();
        let voters = view.members.voters_and_learners().0;
        let mut peers = other_members(&view, own.0);
        peers.retain(|peer| peer.id != changed.0 && voters.contains(&peer.id));
        peers.retain(|peer| self.shared.cluster.peers.connected_since(peer.id).is_some());
        let timeout = self.shared.options.peer_timeouts().request();
        let requests = peers.iter().map(|peer| {
            is_left_behind(
                &self.shared.options.dialer,
                self.shared.cluster.identity_for(MemberId(peer.id)),
                peer,
                timeout,
            )
        });
        let responses = peers.iter().zip(join_all(requests).await);
        let mut ids = Vec::from_iter(responses.filter_map(|(peer, is_behind)| is_behind.then_some(peer.id)));
        if own != changed && self.shared.cluster.raft.health().is_left_behind() {
            ids.push(own.0);
        }
        ids
    }

    /// Proposes a change, waits until it is applied, and returns the members after it. The caller decides how long to
    /// wait (CL-12).
    async fn change_members(
        &self,
        kind: ChangeKind,
        MemberId(member_id): MemberId,
        urls: Option<Vec<String>>,
    ) -> Result<Vec<pb::Member>, RpcError> {
        self.shared.auth.check_root_now(&self.client).await?;
        let member = urls.map(|peer_urls| {
            let attributes = RaftAttributes { peer_urls, is_learner: kind == ChangeKind::AddLearner };
            Record { id: member_id, raft_attributes: Some(attributes), member_attributes: None }
        });
        let request_id = self.shared.proposer.ids.draw();
        let learners_max = self.shared.options.learners_max;
        let change = ConfChange { request_id, kind, member_id, cluster_id: 0, member, learners_max };
        match self.shared.proposer.propose_change(self.client.id, change).await? {
            ApplyResult::Members(members) => Ok(members.iter().map(record).collect()),
            other => unreachable!("a change of the membership came to {other:?}"),
        }
    }

    /// Makes another voter the leader (MT-8).
    ///
    /// # Errors
    /// If this member does not lead, if the other member cannot, or if it takes too long.
    pub async fn move_leader(&self, to: u64) -> Result<(), RpcError> {
        let to = MemberId(to);
        if !self.shared.cluster.leads() {
            return Err(errors::NOT_LEADER);
        }
        if !self.shared.cluster.view().members.voters_and_learners().0.contains(&to.0) {
            return Err(errors::BAD_LEADER_TRANSFEREE);
        }
        info!("transferee-member-id" = %to, "leadership transfer starting");
        if self.shared.queues.replica.push(Input::Transfer { to: to.0 }.into()).is_err() {
            return Err(RETRY_ELSEWHERE);
        }
        let moved = async {
            while self.shared.cluster.raft.leader.load(Ordering::Acquire) != to.0 {
                tokio::time::sleep(TRANSFER_POLL).await;
            }
        };
        let moved = timeout(self.shared.options.request_timeout(), moved);
        tokio::select! {
            moved = moved => moved.map_err(|_| errors::TIMEOUT_LEADER_TRANSFER)?,
            _ = self.shared.life.wait_ended() => return Err(errors::STOPPED),
        }
        info!("transferee-member-id" = %to, "leadership transfer finished");
        Ok(())
    }

    /// Hands leadership to the best connected voter (SD-6). If it does not, returns the reason as a sentence.
    pub async fn hand_over(&self) -> Result<(), &'static str> {
        if !self.shared.cluster.leads() {
            return Err("skipped leadership transfer; local server is not leader");
        }
        let voters = self.shared.cluster.view().members.voters_and_learners().0;
        let Some(to) = self.successor(&voters).await else {
            return Err("skipped leadership transfer for single voting member cluster");
        };
        self.move_leader(to.0).await.map_err(|error| {
            debug!(error = error.text, "the new leader did not take over");
            "leadership transfer failed"
        })
    }

    /// Returns the one of these voters that should lead after this member: the highest priority wins, and then the
    /// oldest connection. A voter that is unhealthy or lags far behind comes last, because writes would wait for it.
    pub(crate) async fn successor(&self, voters: &[u64]) -> Option<MemberId> {
        let peers = &self.shared.cluster.peers;
        let committed = self.shared.cluster.raft.committed.load(Ordering::Acquire);
        // Without the progress, all voters count as lagging.
        let progress = self.progress().await.unwrap_or_default();
        let poor_successors = self.shared.cluster.raft.poor_successors.lock().clone();
        let rank = |id: &u64| {
            let connected_since = peers.connected_since(*id)?;
            let is_near = |matched: u64| committed.saturating_sub(matched) <= SUCCESSOR_LAG_MAX;
            let keeps_up = progress.iter().any(|(peer, matched)| peer == id && is_near(*matched));
            let is_healthy = !poor_successors.contains(id);
            Some((is_healthy, keeps_up, peers.leader_priority(*id), Reverse(connected_since), MemberId(*id)))
        };
        voters.iter().filter_map(rank).max().map(|(.., id)| id)
    }

    /// Returns whether the cluster has this member's present name and client URLs.
    pub(crate) fn is_published(&self) -> bool {
        let options = &self.shared.options;
        let cluster = self.shared.cluster.view();
        let known =
            cluster.members.get(self.shared.cluster.member_id.0).and_then(|m| m.member_attributes.as_ref());
        known.is_some_and(|known| known.name == options.name && known.client_urls == options.advertise_client)
    }

    /// Publishes the member's name and client URLs through the Raft log (CL-13).
    pub(crate) async fn publish_attributes(&self) -> Result<(), RpcError> {
        let options = &self.shared.options;
        let attributes = membershippb::Attributes {
            name: options.name.clone(),
            client_urls: options.advertise_client.clone(),
        };
        let set = membershippb::ClusterMemberAttrSetRequest {
            member_id: self.shared.cluster.member_id.0,
            member_attributes: Some(attributes),
        };
        self.shared
            .proposer
            .propose_as_member(ClientId::default(), Command::MemberAttributes(set))
            .await
            .map(drop)
    }

    pub fn voter_client_urls(&self) -> Vec<String> {
        let cluster = self.shared.cluster.view();
        let voters = cluster.members.iter().filter(|member| !is_learner(member));
        voters
            .filter_map(|member| member.member_attributes.as_ref())
            .flat_map(|known| known.client_urls.clone())
            .collect()
    }

    pub fn cluster_view(&self) -> Arc<ClusterView> {
        self.shared.cluster.view()
    }

    pub fn has_peers(&self) -> bool {
        self.shared.cluster.has_peers()
    }

    /// Returns `Some(false)` for a removed member that still has to take part until its removal is durable, and `None`
    /// for one that was not removed.
    pub fn is_removal_durable(&self, id: MemberId) -> Option<bool> {
        match self.shared.cluster.node_status(id) {
            NodeStatus::Removed => Some(true),
            NodeStatus::Member => Some(false),
            NodeStatus::Unknown => None,
        }
    }
}

/// Returns whether a learner is near enough to the leader's last index to become a voter.
fn is_in_sync(of_learner: u64, of_leader: u64) -> bool {
    u128::from(of_learner) * 100 >= u128::from(of_leader) * u128::from(READY_PERCENT)
        && of_leader.saturating_sub(of_learner) <= LAG_ENTRIES_MAX
}

/// Returns a member in the form that clients get.
fn record(m: &Record) -> pb::Member {
    let raft = m.raft_attributes.clone().unwrap_or_default();
    let attributes = m.member_attributes.clone().unwrap_or_default();
    pb::Member {
        id: m.id,
        name: attributes.name,
        peer_urls: raft.peer_urls,
        client_urls: attributes.client_urls,
        is_learner: raft.is_learner,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: CL-8
    #[test]
    fn a_learner_is_in_sync_by_its_share_of_a_short_log_and_by_its_lag_in_a_long_one() {
        assert!(is_in_sync(90, 100) && !is_in_sync(89, 100));
        assert!(is_in_sync(99_980_000, 100_000_000) && !is_in_sync(99_979_999, 100_000_000));
    }
}
