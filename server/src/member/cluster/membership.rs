// SPDX-License-Identifier: Apache-2.0
//! Changes of the membership that operators ask for.
//!
//! Owns      the checks before a change is proposed, and the way to the leader for promotions, which only a leader
//!           can judge.
//! Holds     1. a change is answered when it is applied here, and Raft takes the next change after that (CL-11);
//!           2. apply checks whether a change fits the records, in the same way on every member (CL-2).
//! Never     adds or removes a member on its own.

use crate::{
    member::stages::Stopwatch,
    member::{
        Caller, Member, RpcError,
        auth::wall_s,
        peers::members,
        requests::maintenance::record,
        shared::{ReplicaMessage, ReplyTo},
    },
    net::urls::{printed, validate_url},
};
use ::http::StatusCode;
use cairn_core::{
    MemberId, RETRY_ELSEWHERE,
    replica::{
        Input, Proposal,
        conf::{ChangeKind, ConfChange},
        log::EntryKind,
    },
    state::{ApplyResult, ProposalContext, reconfig::ClusterHealth},
};
use cairn_proto::{
    errors, etcdserverpb as pb,
    membershippb::{Member as Record, RaftAttributes},
};
use std::{
    sync::atomic::Ordering,
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, sync::oneshot, time::timeout};
use tracing::{debug, error, warn};

/// The pause before a leader is asked again.
const RETRY: Duration = Duration::from_millis(50);
/// Time for the leader to apply what is committed before it judges a learner (CL-8).
const APPLY_TIMEOUT: Duration = Duration::from_secs(1);
const APPLY_POLL: Duration = Duration::from_millis(5);
/// A learner with less than this share of the leader's log is not in sync (CL-8).
const READY_PERCENT: u64 = 90;

impl Member {
    pub async fn member_add(&self, request: pb::MemberAddRequest) -> Result<pb::MemberAddResponse, RpcError> {
        let mut urls: Vec<String> = request.peer_urls.iter().map(|url| printed(url.trim())).collect();
        if urls.is_empty() || urls.iter().any(|url| validate_url(url).is_err()) {
            return Err(errors::MEMBER_BAD_URLS);
        }
        // In the log 0 means no limit, so a member that allows no learners refuses them here.
        if request.is_learner && self.shared.config.learners_max == 0 {
            return Err(errors::TOO_MANY_LEARNERS);
        }
        urls.sort_unstable();
        let id = MemberId::when_added(&urls, wall_s()).0;
        let kind = if request.is_learner { ChangeKind::AddLearner } else { ChangeKind::AddVoter };
        self.check_can_respond().await?;
        self.check_quorum("add", kind, id)?;
        let members = self.change(kind, id, Some(urls)).await?;
        let member = members.iter().find(|member| member.id == id).cloned();
        Ok(pb::MemberAddResponse { header: Some(self.cluster_header()), member, members })
    }

    pub async fn member_remove(
        &self,
        request: pb::MemberRemoveRequest,
    ) -> Result<pb::MemberRemoveResponse, RpcError> {
        self.check_can_respond().await?;
        self.check_quorum("remove", ChangeKind::Remove, request.id)?;
        let members = self.change(ChangeKind::Remove, request.id, None).await?;
        Ok(pb::MemberRemoveResponse { header: Some(self.cluster_header()), members })
    }

    /// Changes the URLs of a member. Text that is no URL is accepted too (CL-6).
    pub async fn member_update(
        &self,
        request: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, RpcError> {
        self.check_can_respond().await?;
        let members = self.change(ChangeKind::Update, request.id, Some(request.peer_urls)).await?;
        Ok(pb::MemberUpdateResponse { header: Some(self.cluster_header()), members })
    }

    /// Promotes a learner. The leader judges whether the learner is in sync (CL-7).
    pub async fn member_promote(
        &self,
        request: pb::MemberPromoteRequest,
    ) -> Result<pb::MemberPromoteResponse, RpcError> {
        self.check_can_respond().await?;
        let promoting = async {
            loop {
                let alone = !self.has_peers();
                let promoted = if self.leads() || alone {
                    Some(self.promote_here(request.id).await)
                        .filter(|done| alone || *done != Err(errors::NOT_LEADER))
                } else {
                    self.promote_at_leader(request.id).await
                };
                if let Some(done) = promoted {
                    return done;
                }
                tokio::time::sleep(RETRY).await;
            }
        };
        let request_timeout = Duration::from_millis(self.shared.config.request_timeout_ms());
        let members = tokio::select! {
            members = timeout(request_timeout, promoting) => members.unwrap_or(Err(errors::TIMEOUT))?,
            _ = self.shared.wait_ended() => return Err(errors::STOPPED),
        };
        Ok(pb::MemberPromoteResponse { header: Some(self.cluster_header()), members })
    }

    /// Promotes a learner on the leader (CL-8).
    pub(in crate::member) async fn promote_here(&self, id: u64) -> Result<Vec<pb::Member>, RpcError> {
        let done = self.promote_if_ready(id).await;
        let raft = &self.shared.raft;
        match &done {
            Ok(_) => drop(raft.learners_promoted.fetch_add(1, Ordering::Relaxed)),
            Err(error) => {
                let mut refused = raft.promotions_refused.lock().expect("nothing fails under this lock");
                *refused.entry(error.text).or_default() += 1;
            }
        }
        done
    }

    /// Returns how often promotions were refused, by the text of the refusal.
    pub(in crate::member) fn promotions_refused(&self) -> Vec<(&'static str, u64)> {
        let refused = self.shared.raft.promotions_refused.lock().expect("nothing fails under this lock");
        refused.iter().map(|(text, count)| (*text, *count)).collect()
    }

    async fn promote_if_ready(&self, id: u64) -> Result<Vec<pb::Member>, RpcError> {
        self.wait_applied().await?;
        let progress = self.progress().await?;
        let matched = |id: u64| progress.iter().find(|(peer, _)| *peer == id).map(|(_, matched)| *matched);
        let Some(of_leader) = matched(self.shared.member_id.0) else { return Err(errors::NOT_LEADER) };
        let Some(of_learner) = matched(id) else { return Err(errors::MEMBER_NOT_FOUND) };
        if u128::from(of_learner) * 100 < u128::from(of_leader) * u128::from(READY_PERCENT) {
            error!("learner-id" = %MemberId(id), "rejecting promote learner: learner is not ready");
            return Err(errors::LEARNER_NOT_READY);
        }
        self.check_quorum("promote", ChangeKind::Promote, id)?;
        self.change(ChangeKind::Promote, id, None).await
    }

    /// Asks the leader to promote a learner. Returns `None` if another leader may answer soon.
    async fn promote_at_leader(&self, id: u64) -> Option<Result<Vec<pb::Member>, RpcError>> {
        let leader = self.shared.raft.leader.load(Ordering::Acquire);
        let token = match &self.caller {
            // Only a leader with an older build needs the token. Newer ones trust this member to have checked its
            // client, and the token stays here.
            Caller::Token(token) if !self.shared.peers.names_itself(leader) => Some(token.as_str()),
            _ => None,
        };
        let names = self.shared.identity_for(leader);
        for url in self.shared.peers.urls_of(leader) {
            let dialer = &self.shared.config.reach;
            let response = match members::request_promotion(dialer, &url, Some(names), id, token).await {
                Ok(response) => response,
                Err(error) => {
                    debug!(url, %error, "failed to forward a promotion to the leader");
                    continue;
                }
            };
            let text = String::from_utf8_lossy(&response.body);
            match response.status {
                StatusCode::OK => {
                    if let Some(members) = members::parse(&response.body) {
                        return Some(Ok(members));
                    }
                }
                StatusCode::NOT_FOUND => return Some(Err(errors::MEMBER_NOT_FOUND)),
                StatusCode::PRECONDITION_FAILED if text.contains(errors::LEARNER_NOT_READY.text) => {
                    return Some(Err(errors::LEARNER_NOT_READY));
                }
                StatusCode::PRECONDITION_FAILED => return Some(Err(errors::MEMBER_NOT_LEARNER)),
                _ => {}
            }
        }
        None
    }

    async fn wait_applied(&self) -> Result<(), RpcError> {
        let raft = &self.shared.raft;
        let committed = raft.committed.load(Ordering::Acquire);
        let applied = async {
            while raft.applied_index.load(Ordering::Acquire) < committed {
                tokio::time::sleep(APPLY_POLL).await;
            }
        };
        timeout(APPLY_TIMEOUT, applied).await.map_err(|_| errors::TIMEOUT_WAIT_APPLIED_INDEX)
    }

    /// Returns how much of the log each member is known to have. The list is empty if this member does not lead.
    pub(crate) async fn progress(&self) -> Result<Vec<(u64, u64)>, RpcError> {
        let (to, response) = oneshot::channel();
        if self.shared.queues.replica.push(ReplicaMessage::GetProgress(to)).is_err() {
            return Err(RETRY_ELSEWHERE);
        }
        response.await.map_err(|_| RETRY_ELSEWHERE)
    }

    fn check_quorum(&self, what: &str, kind: ChangeKind, id: u64) -> Result<(), RpcError> {
        let shared = &self.shared;
        if !shared.config.strict_reconfig {
            return Ok(());
        }
        let now = Instant::now();
        let connected_ms = |id| {
            let since = shared.peers.connected_since(id)?;
            Some(now.saturating_duration_since(since).as_millis() as u64)
        };
        let cluster = shared.cluster();
        let seen =
            ClusterHealth { members: &cluster.members, own: shared.member_id.0, connected_ms: &connected_ms };
        seen.check(kind, id).inspect_err(|error| {
            warn!(
                "member-id" = %MemberId(id),
                error = error.text,
                "rejecting member {what} request; not enough healthy members"
            );
        })
    }

    /// Proposes a change, waits until it is applied, and returns the members after it. The caller decides how long to
    /// wait (CL-12).
    async fn change(
        &self,
        kind: ChangeKind,
        member_id: u64,
        urls: Option<Vec<String>>,
    ) -> Result<Vec<pb::Member>, RpcError> {
        self.check_root_now().await?;
        let shared = &self.shared;
        if shared.life.stopping.load(Ordering::Acquire) {
            return Err(RETRY_ELSEWHERE);
        }
        let member = urls.map(|peer_urls| {
            let attributes = RaftAttributes { peer_urls, is_learner: kind == ChangeKind::AddLearner };
            Record { id: member_id, raft_attributes: Some(attributes), member_attributes: None }
        });
        let request_id = shared.writes.ids.draw();
        let learners_max = shared.config.learners_max;
        let change = ConfChange { request_id, kind, member_id, cluster_id: 0, member, learners_max };
        let data = change.encode();
        if data.len() > shared.config.max_request_bytes {
            return Err(errors::REQUEST_TOO_LARGE);
        }
        let permit = shared.writes.admission.enter(self.client, data.len(), 0).await?;
        let (to, response) = oneshot::channel();
        let reply_to =
            ReplyTo::Client { to, permit, runtime: Handle::current(), stopwatch: Stopwatch::current() };
        let carried = ProposalContext { command: None, by: None, answer: reply_to };
        let kind = EntryKind::ConfChangeV2;
        let proposal = Proposal { id: request_id, kind, leader_only: false, data, carried };
        if shared.queues.replica.push(Input::Propose(vec![proposal]).into()).is_err() {
            return Err(RETRY_ELSEWHERE);
        }
        let started = Instant::now();
        // The sender was dropped without an answer: the member ended.
        let result = response.await.unwrap_or(Err(errors::STOPPED));
        let explain =
            |error: RpcError| if error == errors::TIMEOUT { self.timeout_error(started) } else { error };
        match result.map_err(explain)? {
            ApplyResult::Members(members) => Ok(members.iter().map(record).collect()),
            other => unreachable!("a change of the membership came to {other:?}"),
        }
    }
}
