// SPDX-License-Identifier: Apache-2.0
//! Checks what a member of Cairn needs, and would first use after the seal.
//!
//! Owns      the checks of the JWT keys, of the members, of the free disk space, and of HTTP/2 at the peer URLs.
//! Holds     a peer URL that this member cannot reach at all is no obstacle, because a NAT may hide it from itself.

use super::{
    Takeover,
    etcd_peer::{HashError, fetch_hash},
    in_thread,
    survey::{ClusterSurvey, name_of},
    wire::Report,
};
use crate::config::DaemonOptions;
use cairn_core::state::members::peer_urls_of;
use cairn_host::security::jwt::JwtProvider;
use cairn_member::{MemberId, StartError, TokenKind, printable, probe_http2};
use cairn_proto::etcdserverpb as pb;
use cairn_takeover::{EtcdFiles, TakeoverError, agreement::LogSummary};
use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    time::Duration,
};
use tokio::time::sleep;

const INTERVAL: Duration = Duration::from_secs(1);

/// The names of the members on which two accounts of the voters disagree.
#[derive(Debug, thiserror::Error)]
#[error(
    "etcd's member list and the Raft configuration in this member's files disagree on who votes ({}), so a swap of \
     any member could split the cluster: if these files are current, replace each named member in turn, with an empty \
     directory",
    .0.join(", ")
)]
pub(crate) struct DisputedVoters(Vec<String>);

/// The name of a member that knows of later events than this member's files.
#[derive(Debug, thiserror::Error)]
#[error(
    "this member's files are outdated, because {0} has joined or got writes after them: start on the current files, or \
     accept the loss of all that came later with --force-new-cluster"
)]
pub(crate) struct OutdatedFiles(String);

/// The names of the voters that have never answered.
#[derive(Debug, thiserror::Error)]
#[error(
    "the takeover waits for {}, which may have writes that the other members have skipped: start etcd or Cairn there, \
     or accept the loss of such writes by starting the other members with --take-over-without={}",
    .0.join(" and "),
    .0.join(",")
)]
pub(super) struct UnheardVoters(Vec<String>);

/// etcd accepts weaker keys than Cairn does.
pub(crate) fn check_token_keys(options: &DaemonOptions) -> Result<(), StartError> {
    if let TokenKind::Jwt(keys) = &options.auth.tokens {
        JwtProvider::open(keys.clone())?;
    }
    Ok(())
}

/// After a restore by etcd 3.4, etcd 3.6 also lists the members of the old cluster. Cairn would wait for their votes.
pub(super) fn check_listed_members(log: &LogSummary) -> cairn_takeover::Result<()> {
    let mut urls = BTreeMap::new();
    for member in &log.members {
        for url in peer_urls_of(member) {
            if urls.insert(url.clone(), member.id).is_some_and(|other| other != member.id) {
                return Err(TakeoverError::SharedPeerUrl(printable(url.as_bytes())));
            }
        }
    }
    Ok(())
}

impl Takeover {
    /// Compares the voters in this member's files, from which the quorum is counted, with those that etcd lists.
    pub(crate) async fn check_voters(&self) -> Result<(), DisputedVoters> {
        let Some(files) = self.files() else { return Ok(()) };
        let mut surveys = self.survey.subscribe();
        let urls = self.urls_to_ask();
        let is_known = |survey: &ClusterSurvey| {
            survey.etcd_members().next().is_some() || urls.iter().all(|url| survey.answers.contains_key(url))
        };
        let survey = surveys.wait_for(is_known).await.expect("the sender lives as long as `self`");
        let listed = BTreeSet::from_iter(survey.voters().map(|voter| voter.id));
        let mut disputed = BTreeSet::new();
        for set in &files.summary.voter_sets {
            disputed.extend(&listed ^ &BTreeSet::from_iter(set.ids.iter().copied()));
        }
        // A member that lags may still list a voter that has been removed.
        disputed.retain(|id| !files.summary.removed_ids.contains(id));
        let name = |id: &u64| {
            let member = survey.members.iter().find(|member| member.id == *id);
            member.map_or_else(|| MemberId(*id).to_string(), name_of)
        };
        if disputed.is_empty() { Ok(()) } else { Err(DisputedVoters(disputed.iter().map(name).collect())) }
    }

    /// The only voter has every entry of its cluster. So its files are old if a learner is unknown to them, or is ahead.
    /// Call this after [`Takeover::check_voters`], which waits for the first answers.
    pub(super) async fn check_learners(&self) -> Result<(), OutdatedFiles> {
        let Some(files) = self.files() else { return Ok(()) };
        let log = &files.summary;
        let members = self.survey.borrow().members.clone();
        for member in members.iter().filter(|member| member.id != self.member_id) {
            if log.removed_ids.contains(&member.id) {
                continue;
            }
            let is_known = log.members.iter().any(|known| known.id == member.id);
            if !is_known || self.is_ahead_of(member, &files).await {
                return Err(OutdatedFiles(name_of(member)));
            }
        }
        Ok(())
    }

    /// Returns false for a member that does not answer.
    async fn is_ahead_of(&self, member: &pb::Member, files: &EtcdFiles) -> bool {
        let answer = self.survey.borrow().answer_of(member).cloned();
        if let Some(Ok(report)) = answer {
            return report.log.is_some_and(|log| log.committed > files.summary.last_index);
        }
        for url in &member.peer_urls {
            // etcd refuses a future revision at once, so only a member that is ahead computes this hash.
            let request = fetch_hash(&self.options.dialer, url, files.revision_max() + 1);
            if matches!(self.while_answering(url, request).await, Ok(Ok(_) | Err(HashError::Compacted))) {
                return true;
            }
        }
        false
    }

    /// A silent voter may be the only one that shows a divergence of the others, and no wait is long enough to prove
    /// that it stays down. After the seal, a proposer has already made this check.
    pub(super) fn check_all_voters_heard(&self, survey: &ClusterSurvey) -> Result<(), UnheardVoters> {
        let unheard = survey.voters().filter(|voter| voter.id != self.member_id && !survey.was_heard(voter));
        let names = Vec::from_iter(unheard.map(name_of));
        let are_abandoned = names.iter().all(|name| self.abandoned_voters.contains(name));
        if are_abandoned || self.is_sealed() { Ok(()) } else { Err(UnheardVoters(names)) }
    }

    /// A disk may fill up while this member waits for the next swap.
    pub(super) async fn keep_checking_space(&self) -> Infallible {
        loop {
            let dirs = self.dirs.clone();
            let obstacle =
                in_thread(move || dirs.check_headroom()).await.err().map(|error| error.to_string());
            self.survey.send_modify(|survey| survey.space_obstacle = obstacle);
            sleep(INTERVAL).await;
        }
    }

    /// Returns once no proxy blocks HTTP/2 to this member. etcd and the agreement need only HTTP/1.1.
    pub(super) async fn wait_for_http2(&self) {
        while let Some(obstacle) = self.find_http1_proxy().await {
            self.survey.send_modify(|survey| survey.transport_obstacle = Some(obstacle));
            sleep(INTERVAL).await;
        }
        self.survey.send_modify(|survey| survey.transport_obstacle = None);
    }

    async fn find_http1_proxy(&self) -> Option<String> {
        let timeouts = self.options.peer_timeouts();
        let own = self.survey.borrow().members.iter().find(|member| member.id == self.member_id).cloned()?;
        let mut obstacle = None;
        for url in &own.peer_urls {
            if self.call::<Report>(url, None, timeouts.request()).await.is_err() {
                continue;
            }
            // The peers try each URL in turn, so one that works is enough.
            let error = probe_http2(&self.options.dialer, url, timeouts).await.err()?;
            obstacle = Some(format!(
                "{url} does not carry HTTP/2, which Cairn's peers use ({error}): let its proxy pass TCP through, or \
                 put etcd back"
            ));
        }
        obstacle
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::membershippb::{Member, RaftAttributes};

    #[test]
    fn two_listed_members_with_one_peer_url_are_refused() {
        let check = |urls: [&str; 2]| {
            let member = |(id, url): (u64, &str)| Member {
                id,
                raft_attributes: Some(RaftAttributes { peer_urls: vec![url.to_owned()], is_learner: false }),
                ..Member::default()
            };
            check_listed_members(&LogSummary {
                members: (1..).zip(urls).map(member).collect(),
                ..LogSummary::default()
            })
        };
        assert!(check(["a", "b"]).is_ok());
        assert!(matches!(check(["a", "a"]), Err(TakeoverError::SharedPeerUrl(url)) if url == "a"));
    }
}
