// SPDX-License-Identifier: Apache-2.0
//! Changes of the membership that operators ask for.
//!
//! Owns      the checks before a change is proposed, and the way to the leader for promotions, which only a leader
//!           can judge.
//! Holds     1. a change is answered when it is applied here, and Raft takes the next change after that (CL-11);
//!           2. apply checks whether a change fits the records, in the same way on every member (CL-2).
//! Never     adds or removes a member on its own.

use crate::{
    member::{
        Caller, Member, Refusal,
        auth::wall_s,
        config::Level,
        peers::members,
        requests::maintenance::record,
        shared::{ReplicaMessage, ReplyTo},
    },
    stages::Stopwatch,
    urls::{check_announced, printed},
};
use ::http::StatusCode;
use cairn_core::{
    MemberId, RETRY_ELSEWHERE,
    replica::{
        Input, Proposal,
        conf::{ConfChange, Kind},
        log::EntryKind,
    },
    state::{Applied, Carried, reconfig::Seen},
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

/// The pause before a leader is asked again.
const RETRY: Duration = Duration::from_millis(50);
/// Time for the leader to apply what is committed before it judges a learner (CL-8).
const APPLY_PATIENCE: Duration = Duration::from_secs(1);
const APPLY_POLL: Duration = Duration::from_millis(5);
/// A learner with less than this share of the leader's log is not in sync (CL-8).
const READY_PERCENT: u64 = 90;

impl Member {
    pub async fn member_add(&self, r: pb::MemberAddRequest) -> Result<pb::MemberAddResponse, Refusal> {
        let mut urls: Vec<String> = r.peer_urls.iter().map(|url| printed(url.trim())).collect();
        if urls.is_empty() || urls.iter().any(|url| check_announced(url).is_err()) {
            return Err(errors::MEMBER_BAD_URLS);
        }
        // In the log 0 means no limit, so a member that allows no learners refuses them here.
        if r.is_learner && self.shared.config.learners_max == 0 {
            return Err(errors::TOO_MANY_LEARNERS);
        }
        urls.sort_unstable();
        let id = MemberId::when_added(&urls, wall_s()).0;
        let kind = if r.is_learner { Kind::AddLearner } else { Kind::AddVoter };
        self.check_can_answer().await?;
        self.check_quorum("add", kind, id)?;
        let members = self.change(kind, id, Some(urls)).await?;
        let member = members.iter().find(|member| member.id == id).cloned();
        Ok(pb::MemberAddResponse { header: Some(self.cluster_header()), member, members })
    }

    pub async fn member_remove(
        &self,
        r: pb::MemberRemoveRequest,
    ) -> Result<pb::MemberRemoveResponse, Refusal> {
        self.check_can_answer().await?;
        self.check_quorum("remove", Kind::Remove, r.id)?;
        let members = self.change(Kind::Remove, r.id, None).await?;
        Ok(pb::MemberRemoveResponse { header: Some(self.cluster_header()), members })
    }

    /// Changes the URLs of a member. Text that is no URL is accepted too (CL-6).
    pub async fn member_update(
        &self,
        r: pb::MemberUpdateRequest,
    ) -> Result<pb::MemberUpdateResponse, Refusal> {
        self.check_can_answer().await?;
        let members = self.change(Kind::Update, r.id, Some(r.peer_urls)).await?;
        Ok(pb::MemberUpdateResponse { header: Some(self.cluster_header()), members })
    }

    /// Promotes a learner. The leader judges whether the learner is in sync (CL-7).
    pub async fn member_promote(
        &self,
        r: pb::MemberPromoteRequest,
    ) -> Result<pb::MemberPromoteResponse, Refusal> {
        self.check_can_answer().await?;
        let promoting = async {
            loop {
                let alone = !self.has_peers();
                let promoted = if self.leads() || alone {
                    Some(self.promote_here(r.id).await)
                        .filter(|done| alone || *done != Err(errors::NOT_LEADER))
                } else {
                    self.promote_at_leader(r.id).await
                };
                if let Some(done) = promoted {
                    return done;
                }
                tokio::time::sleep(RETRY).await;
            }
        };
        let patience = Duration::from_millis(self.shared.config.request_timeout_ms());
        let members = tokio::select! {
            members = timeout(patience, promoting) => members.unwrap_or(Err(errors::TIMEOUT))?,
            _ = self.shared.wait_ended() => return Err(errors::STOPPED),
        };
        Ok(pb::MemberPromoteResponse { header: Some(self.cluster_header()), members })
    }

    /// Promotes a learner on the leader (CL-8).
    pub(in crate::member) async fn promote_here(&self, id: u64) -> Result<Vec<pb::Member>, Refusal> {
        let done = self.promote_if_ready(id).await;
        let raft = &self.shared.raft;
        match &done {
            Ok(_) => drop(raft.learners_promoted.fetch_add(1, Ordering::Relaxed)),
            Err(refusal) => {
                let mut refused = raft.promotions_refused.lock().expect("nothing fails under this lock");
                *refused.entry(refusal.text).or_default() += 1;
            }
        }
        done
    }

    /// Returns how often promotions were refused, by the text of the refusal.
    pub(in crate::member) fn promotions_refused(&self) -> Vec<(&'static str, u64)> {
        let refused = self.shared.raft.promotions_refused.lock().expect("nothing fails under this lock");
        refused.iter().map(|(text, count)| (*text, *count)).collect()
    }

    async fn promote_if_ready(&self, id: u64) -> Result<Vec<pb::Member>, Refusal> {
        self.wait_applied().await?;
        let progress = self.progress().await?;
        let matched = |id: u64| progress.iter().find(|(peer, _)| *peer == id).map(|(_, matched)| *matched);
        let Some(of_leader) = matched(self.shared.member_id.0) else { return Err(errors::NOT_LEADER) };
        let Some(of_learner) = matched(id) else { return Err(errors::MEMBER_NOT_FOUND) };
        if u128::from(of_learner) * 100 < u128::from(of_leader) * u128::from(READY_PERCENT) {
            let fields = [("learner-id", format!("{id:x}"))];
            self.shared.log(Level::Error, "rejecting promote learner: learner is not ready", &fields);
            return Err(errors::LEARNER_NOT_READY);
        }
        self.check_quorum("promote", Kind::Promote, id)?;
        self.change(Kind::Promote, id, None).await
    }

    /// Asks the leader to promote a learner. Returns `None` if another leader may answer soon.
    async fn promote_at_leader(&self, id: u64) -> Option<Result<Vec<pb::Member>, Refusal>> {
        let leader = self.shared.raft.leader.load(Ordering::Acquire);
        let token = match &self.caller {
            // Only a leader with an older build needs the token. Newer ones trust this member to have checked its
            // client, and the token stays here.
            Caller::Token(token) if !self.shared.peers.names_itself(leader) => Some(token.as_str()),
            _ => None,
        };
        let names = self.shared.names_to(leader);
        for url in self.shared.peers.urls_of(leader) {
            let reach = &self.shared.config.reach;
            let Ok(answer) = members::ask_to_promote_as(reach, &url, Some(names), id, token).await else {
                continue;
            };
            let text = String::from_utf8_lossy(&answer.body);
            match answer.status {
                StatusCode::OK => {
                    if let Some(members) = members::parse(&answer.body) {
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

    async fn wait_applied(&self) -> Result<(), Refusal> {
        let raft = &self.shared.raft;
        let committed = raft.committed.load(Ordering::Acquire);
        let applied = async {
            while raft.applied_index.load(Ordering::Acquire) < committed {
                tokio::time::sleep(APPLY_POLL).await;
            }
        };
        timeout(APPLY_PATIENCE, applied).await.map_err(|_| errors::TIMEOUT_WAIT_APPLIED_INDEX)
    }

    /// Returns how much of the log each member is known to have. The list is empty if this member does not lead.
    pub(crate) async fn progress(&self) -> Result<Vec<(u64, u64)>, Refusal> {
        let (to, answer) = oneshot::channel();
        if self.shared.queues.replica.push(ReplicaMessage::AskProgress(to)).is_err() {
            return Err(RETRY_ELSEWHERE);
        }
        answer.await.map_err(|_| RETRY_ELSEWHERE)
    }

    fn check_quorum(&self, what: &str, kind: Kind, id: u64) -> Result<(), Refusal> {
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
        let seen = Seen { members: &cluster.members, own: shared.member_id.0, connected_ms: &connected_ms };
        seen.check(kind, id).inspect_err(|refusal| {
            let text = format!("rejecting member {what} request; not enough healthy members");
            let fields = [("member-id", format!("{id:x}")), ("error", refusal.text.to_owned())];
            shared.log(Level::Warn, &text, &fields);
        })
    }

    /// Proposes a change, waits until it is applied, and returns the members after it. The caller decides how long to
    /// wait (CL-12).
    async fn change(
        &self,
        kind: Kind,
        member_id: u64,
        urls: Option<Vec<String>>,
    ) -> Result<Vec<pb::Member>, Refusal> {
        self.check_root_now().await?;
        let shared = &self.shared;
        if shared.life.stopping.load(Ordering::Acquire) {
            return Err(RETRY_ELSEWHERE);
        }
        let member = urls.map(|peer_urls| {
            let attributes = RaftAttributes { peer_urls, is_learner: kind == Kind::AddLearner };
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
        let (to, answer) = oneshot::channel();
        let answer_to =
            ReplyTo::Client { to, permit, runtime: Handle::current(), stopwatch: Stopwatch::current() };
        let carried = Carried { command: None, by: None, answer: answer_to };
        let kind = EntryKind::ConfChangeV2;
        let proposal = Proposal { id: request_id, kind, leader_only: false, data, carried };
        if shared.queues.replica.push(Input::Propose(vec![proposal]).into()).is_err() {
            return Err(RETRY_ELSEWHERE);
        }
        let started = Instant::now();
        // The sender was dropped without an answer: the member ended.
        let answered = answer.await.unwrap_or(Err(errors::STOPPED));
        let why =
            |refusal: Refusal| if refusal == errors::TIMEOUT { self.why_late(started) } else { refusal };
        match answered.map_err(why)? {
            Applied::Members(members) => Ok(members.iter().map(record).collect()),
            other => unreachable!("a change of the membership came to {other:?}"),
        }
    }
}
