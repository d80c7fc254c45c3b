// SPDX-License-Identifier: Apache-2.0
//! Compares this member's etcd files with every other member, before any seal.
//!
//! Owns      the verdict on each member.
//! Holds     1. a running etcd is compared ahead. After its swap only the later changes are, because clients wait then;
//!           2. this member asks one etcd at a time for a hash, which holds up that etcd's writes.
//! Never     decides which of two members is right.

use super::{
    Takeover,
    etcd_peer::{HASH_TIMEOUT, HashError, fetch_hash},
    in_thread,
    survey::{ClusterSurvey, name_of},
    wire::{CallError, HashResponse, Report, Step},
};
use cairn_etcd::DatabaseHashes;
use cairn_proto::etcdserverpb::{self as pb, maintenance_client::MaintenanceClient};
use cairn_takeover::{DatabasePosition, HashScope, ScopedHash, TakeoverError};
use std::{convert::Infallible, time::Duration};
use tokio::{
    sync::OnceCell,
    time::{Instant, sleep, timeout},
};
use tracing::info;

const RETRY: Duration = Duration::from_secs(1);
/// The operator may repair a member, and the hash of a store without keys differs during a compaction.
const RECHECK_DIFFERENCE: Duration = Duration::from_secs(60);
const CATCH_UP_POLL: Duration = Duration::from_millis(100);
/// This bounds the time and not the polls, because etcd 3.4 may take five seconds for each.
const CATCH_UP_TIME: Duration = Duration::from_secs(2);

/// A member, and a peer URL at which it answers.
type EtcdMember = (pb::Member, String);

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Verdict {
    /// It has the data of this member's files.
    Same,
    /// This member's files are too old, but all members of etcd have one hash.
    SameAsOthers,
    /// The two have no revision in common, or it computes no hash.
    Incomparable,
    /// It runs etcd, and lacks the last revision of this member's database.
    Behind,
    Differs(String),
    /// Its users, its roles or its auth status contradict this member's.
    AuthDiffers,
    Failed(String),
}

/// Why the files of two swapped members cannot be compared.
#[derive(Debug, thiserror::Error)]
enum CompareError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    OwnFiles(#[from] TakeoverError),
    #[error("this member's files are closed")]
    OwnFilesClosed,
    #[error("its files have changed")]
    OtherFilesChanged,
}

#[derive(Clone)]
pub(super) struct Comparison {
    pub verdict: Verdict,
    /// It is `None` for a running etcd.
    position: Option<DatabasePosition>,
    made_at: Instant,
}

impl Verdict {
    fn passes(&self) -> bool {
        matches!(self, Verdict::Same | Verdict::SameAsOthers | Verdict::Incomparable)
    }

    pub(crate) fn of_hashes(own: ScopedHash, other: u32, own_name: &str) -> Verdict {
        if own.hash == other {
            return Verdict::Same;
        }
        Verdict::Differs(format!(
            "its hash at revision {} is {other}, and {own_name} has {}",
            own.scope.revision, own.hash
        ))
    }
}

impl ClusterSurvey {
    pub(crate) fn verdict_on(&self, id: u64) -> Option<&Verdict> {
        self.comparisons.get(&id).map(|comparison| &comparison.verdict)
    }

    /// Returns whether this member may use another one for a ballot.
    pub(super) fn may_agree(&self, own: &Report, other: &Report) -> bool {
        // No member can vouch for itself, and the longer log may become the origin.
        let last_index = |report: &Report| report.log.as_ref().map(|log| log.last_index);
        let needs_consent = last_index(own) > last_index(other);
        let has_consent = !needs_consent || other.accepted_ids.contains(&own.member_id);
        let has_skipped = |id| self.reports().any(|(_, third)| third.skipping_ids.contains(&id));
        self.accepts(other) && has_consent && !has_skipped(own.member_id) && !has_skipped(other.member_id)
    }

    /// Another member acts on this consent later, so it is not given while a late voter may still speak against it.
    pub(crate) fn accepted_ids(&self) -> Vec<u64> {
        self.reports()
            .filter(|(_, report)| !self.awaits_voter && self.accepts(report))
            .map(|(_, report)| report.member_id)
            .collect()
    }

    /// Returns whether a swapped member has passed. One that has closed etcd's files has nothing left to compare.
    fn accepts(&self, report: &Report) -> bool {
        match self.comparisons.get(&report.member_id) {
            _ if self.has_skipped_writes(report.member_id) => false,
            Some(comparison) => comparison.position == report.position && comparison.verdict.passes(),
            None => report.position.is_none(),
        }
    }

    /// Returns whether each member that answers has passed.
    pub(crate) fn has_compared_all(&self) -> bool {
        let has_passed = |member: &pb::Member| self.verdict_on(member.id).is_some_and(Verdict::passes);
        self.etcd_members().all(|(member, _)| has_passed(member) || self.is_stuck_behind(member))
            && self.reports().all(|(_, report)| self.accepts(report))
    }

    /// Without a quorum, an etcd that lags never catches up. Its files are compared after its swap.
    fn is_stuck_behind(&self, member: &pb::Member) -> bool {
        self.verdict_on(member.id) == Some(&Verdict::Behind) && self.spare_voters_of_etcd() < 0
    }

    /// Describes a member that answers and has not passed.
    pub(crate) fn comparison_obstacle(&self) -> Option<String> {
        if self.is_ahead_of_etcd {
            return Some(
                "this member has revisions that a majority of etcd lacks, as after a restore without it: stop it, \
                 remove it, and add it again with an empty directory"
                    .to_owned(),
            );
        }
        let mut differences = Vec::new();
        let mut advice =
            "swap one more member, or put etcd back and compare the users and roles on each endpoint";
        let mut failure = None;
        for member in self.members.iter().filter(|member| self.is_up(member)) {
            match self.verdict_on(member.id) {
                Some(Verdict::Differs(how)) => {
                    differences.push(format!("{} differs: {how}", name_of(member)));
                    advice = "with etcd on all members, replace the one that `etcdctl endpoint hashkv --cluster` \
                              shows to be wrong";
                }
                Some(Verdict::AuthDiffers) => differences.push(format!(
                    "{} differs: it has other users or roles, or another auth status",
                    name_of(member)
                )),
                Some(Verdict::Failed(cause)) => {
                    failure = Some(format!("cannot compare {}: {cause}", name_of(member)))
                }
                Some(Verdict::Behind) if !self.is_stuck_behind(member) => {
                    failure = Some(format!("cannot compare {}: {}", name_of(member), HashError::Behind))
                }
                _ => {}
            }
        }
        if differences.is_empty() && self.is_left_behind_by_restore() {
            return Some(
                "a majority of etcd does not continue this member's log, as after a restore without it: stop it, \
                 remove it, and add it again with an empty directory"
                    .to_owned(),
            );
        }
        if differences.is_empty() {
            return failure.or_else(|| self.skipping_obstacle());
        }
        Some(format!("etcd's members have diverged ({}): {advice}", differences.join("; ")))
    }

    fn record(&mut self, id: u64, comparison: Comparison) {
        if matches!(comparison.verdict, Verdict::Same | Verdict::SameAsOthers) {
            self.is_ahead_of_etcd = false;
        }
        self.comparisons.insert(id, comparison);
        // A database has only committed revisions, and within one history each quorum has those.
        let is_behind = |member: &pb::Member| self.verdict_on(member.id) == Some(&Verdict::Behind);
        self.is_ahead_of_etcd |= self.spare_voters(is_behind) >= 0;
    }

    fn is_comparison_due(&self, id: u64, position: Option<DatabasePosition>) -> bool {
        self.comparisons.get(&id).is_none_or(|last| match last.verdict {
            _ if last.position != position => true,
            Verdict::Behind | Verdict::Failed(_) => last.made_at.elapsed() > RETRY,
            Verdict::Differs(_) | Verdict::AuthDiffers => {
                position.is_none() && last.made_at.elapsed() > RECHECK_DIFFERENCE
            }
            _ => false,
        })
    }
}

impl Takeover {
    /// Compares members as they appear, until the caller drops this future.
    pub(super) async fn keep_comparing(&self, own: DatabasePosition) -> Infallible {
        let with_etcd = async {
            loop {
                self.compare_etcd_members(own).await;
                sleep(CATCH_UP_POLL).await;
            }
        };
        let with_swapped = async {
            let mut surveys = self.survey.subscribe();
            loop {
                self.compare_swapped_members(own).await;
                surveys.changed().await.expect("the sender lives as long as `self`");
            }
        };
        tokio::select! {
            never = with_etcd => never,
            never = with_swapped => never,
        }
    }

    /// Returns `None` if this member's database does not cover the scope.
    pub(super) async fn hash_files(
        &self,
        scope: HashScope,
    ) -> cairn_takeover::Result<Option<DatabaseHashes>> {
        let Some(files) = self.files() else { return Ok(None) };
        in_thread(move || files.hash(scope)).await
    }

    async fn compare_etcd_members(&self, own: DatabasePosition) {
        let members = Vec::from_iter(
            self.survey.borrow().etcd_members().map(|(member, url)| (member.clone(), url.clone())),
        );
        for (member, url) in &members {
            if !self.survey.borrow().is_comparison_due(member.id, None) {
                continue;
            }
            let result = match self.compare_etcd(own, url).await {
                Err(HashError::Compacted) => {
                    let result = self.compare_with_each_other(&members).await;
                    return members.iter().for_each(|(member, _)| self.record_etcd_verdict(member, &result));
                }
                Err(HashError::Behind) => Ok(Verdict::Behind),
                result => result,
            };
            self.record_etcd_verdict(member, &result);
        }
    }

    async fn compare_etcd(&self, own: DatabasePosition, url: &str) -> Result<Verdict, HashError> {
        // At the revision of a compaction, etcd refuses, or returns the hash from before that compaction.
        let revision = if own.revision == own.compact_revision { 0 } else { own.revision };
        match self.compare_etcd_at(url, revision).await {
            // A member that has skipped an entry never catches up.
            Err(HashError::Behind) => difference_or_lag(self.compare_etcd_at(url, 0).await),
            // That was the hash of a compaction, which has a rule of its own for a store without keys.
            Ok(Verdict::Differs(_))
                if revision > 0 && self.fetch_etcd_hash(url, 0).await?.scope.floor >= revision =>
            {
                Err(HashError::Compacted)
            }
            result => result,
        }
    }

    async fn compare_etcd_at(&self, url: &str, revision: i64) -> Result<Verdict, HashError> {
        let ScopedHash { scope, hash } = self.fetch_etcd_hash(url, revision).await?;
        let hashes = self.hash_files(scope).await.map_err(|error| HashError::Failed(error.to_string()))?;
        let own_hash = hashes.ok_or(HashError::Compacted)?.of_etcd;
        Ok(Verdict::of_hashes(ScopedHash { scope, hash: own_hash }, hash, &self.options.name))
    }

    /// Returns one verdict for all, because nothing shows which of them is right.
    async fn compare_with_each_other(&self, members: &[EtcdMember]) -> Result<Verdict, HashError> {
        let (first, others) = members.split_first().expect("one of them was asked");
        for other in others {
            let verdict = match self.compare_pair(first, other).await {
                Err(HashError::Behind) => difference_or_lag(self.compare_pair(other, first).await)?,
                result => result?,
            };
            if !verdict.passes() {
                return Ok(verdict);
            }
        }
        Ok(Verdict::SameAsOthers)
    }

    /// Compares two members at the current revision of the first.
    async fn compare_pair(
        &self,
        (one, url): &EtcdMember,
        (other, other_url): &EtcdMember,
    ) -> Result<Verdict, HashError> {
        let expected = self.fetch_etcd_hash(url, 0).await?;
        let HashScope { revision, floor, .. } = expected.scope;
        let found = self.fetch_etcd_hash(other_url, if revision == floor { 0 } else { revision }).await?;
        if found.scope != expected.scope {
            return Err(HashError::Behind);
        }
        if found == expected {
            return Ok(Verdict::SameAsOthers);
        }
        let [one, other] = [one, other].map(name_of);
        Ok(Verdict::Differs(format!("{one} and {other} have different hashes at revision {revision}")))
    }

    /// Waits for a member that is a little behind, but not for one that has stopped answering.
    pub(super) async fn fetch_etcd_hash(&self, url: &str, revision: i64) -> Result<ScopedHash, HashError> {
        self.warm_up_etcd(url).await;
        let began = Instant::now();
        while began.elapsed() < CATCH_UP_TIME {
            match self.while_answering(url, fetch_hash(&self.options.dialer, url, revision)).await {
                Ok(Err(HashError::Behind)) => sleep(CATCH_UP_POLL).await,
                result => return result.map_err(|error| HashError::Failed(error.to_string()))?,
            }
        }
        Err(HashError::Behind)
    }

    /// Has a running etcd read its database into memory before it is asked for `HashKV`. etcd applies no write during
    /// `HashKV`, even while it waits for its disk. `Hash` reads the same pages, and lets writes go on. If etcd refuses
    /// the call, its writes only pause for longer.
    async fn warm_up_etcd(&self, peer_url: &str) {
        for url in self.urls_to_warm_up(peer_url) {
            let mut client = MaintenanceClient::new(self.forwarder.channel_to(&url));
            let call = timeout(HASH_TIMEOUT, client.hash(pb::HashRequest {}));
            if matches!(self.while_answering(peer_url, call).await, Ok(Ok(Ok(_)))) {
                return;
            }
        }
    }

    fn urls_to_warm_up(&self, peer_url: &str) -> Vec<String> {
        let survey = self.survey.borrow();
        // Without a quorum, the clients wait for the takeover and not for etcd.
        let takes_writes = survey.spare_voters_of_etcd() >= 0;
        if !takes_writes || !self.has_large_database() {
            return Vec::new();
        }
        let member = survey.etcd_members().find(|(_, url)| *url == peer_url);
        member.map(|(member, _)| member.client_urls.clone()).unwrap_or_default()
    }

    fn record_etcd_verdict(&self, member: &pb::Member, result: &Result<Verdict, HashError>) {
        let verdict = match result {
            Ok(verdict) => verdict.clone(),
            Err(HashError::Unsupported) => Verdict::Incomparable,
            Err(error) => Verdict::Failed(error.to_string()),
        };
        if self.survey.borrow().runs_etcd(member) {
            self.record_verdict(member.id, None, verdict);
        }
    }

    async fn compare_swapped_members(&self, own: DatabasePosition) {
        // Any member may be the one that shows a skipped write.
        if !self.survey.borrow().is_complete(self.member_id) {
            return;
        }
        if !self.survey.borrow().skipping_ids().is_empty() {
            self.refresh_positions().await;
        }
        let reports =
            Vec::from_iter(self.survey.borrow().reports().map(|(url, report)| (url.clone(), report.clone())));
        // These members have all stopped their etcd by now, so one reading serves for all.
        let refreshed = OnceCell::new();
        for (url, Report { member_id, position, auth, .. }) in reports {
            let Some(other) = position else { continue };
            if self.survey.borrow().is_comparison_due(member_id, position) {
                let has_other_users =
                    self.auth_digest.zip(auth).is_some_and(|(own, other)| own.contradicts(other));
                let verdict = if has_other_users {
                    Ok(Verdict::AuthDiffers)
                } else {
                    tokio::join!(
                        self.compare_files(own, member_id, &url, other),
                        refreshed.get_or_init(|| self.refresh_positions())
                    )
                    .0
                };
                let verdict = verdict.unwrap_or_else(|error| Verdict::Failed(error.to_string()));
                self.record_verdict(member_id, position, verdict);
            }
        }
    }

    async fn compare_files(
        &self,
        own: DatabasePosition,
        id: u64,
        url: &str,
        other: DatabasePosition,
    ) -> Result<Verdict, CompareError> {
        let name = &self.options.name;
        if own.has_skipped_entry_of(other) || other.has_skipped_entry_of(own) {
            let [own, other] =
                [own, other].map(|at| format!("revision {} at index {}", at.revision, at.index));
            return Ok(Verdict::Differs(format!("it has {other}, and {name} has {own}")));
        }
        if own.contradicts(other) {
            return Ok(Verdict::Differs(format!(
                "it has another history than {name}, as after a restore without one of them"
            )));
        }
        let earlier = self.survey.borrow().verdict_on(id).cloned();
        if let Some(earlier @ (Verdict::Same | Verdict::SameAsOthers)) = earlier {
            let followed = self.followed.lock().filter(|followed| other.covers(followed.scope));
            let Some(followed) = followed else { return Ok(earlier) };
            let verdict =
                Verdict::of_hashes(followed, self.fetch_file_hash(url, followed.scope).await?, name);
            return Ok(if verdict.passes() { earlier } else { verdict });
        }
        let Some(scope) = own.common_scope(other) else { return Ok(Verdict::Incomparable) };
        let (hashes, other_hash) = tokio::join!(self.hash_files(scope), self.fetch_file_hash(url, scope));
        let hash = hashes?.ok_or(CompareError::OwnFilesClosed)?.of_store;
        Ok(Verdict::of_hashes(ScopedHash { scope, hash }, other_hash?, name))
    }

    async fn fetch_file_hash(&self, url: &str, scope: HashScope) -> Result<u32, CompareError> {
        let call = self.call::<HashResponse>(url, Some(Step::Hash(scope)), HASH_TIMEOUT);
        let response = self.while_answering(url, call).await.flatten()?;
        response.hash.ok_or(CompareError::OtherFilesChanged)
    }

    fn record_verdict(&self, id: u64, position: Option<DatabasePosition>, verdict: Verdict) {
        let earlier = self.survey.borrow().verdict_on(id).cloned();
        let verdict = match (verdict, earlier.clone()) {
            // Only equal hashes end a difference.
            (
                Verdict::Incomparable | Verdict::Behind | Verdict::Failed(_),
                Some(difference @ (Verdict::Differs(_) | Verdict::AuthDiffers)),
            ) => difference,
            (verdict, _) => verdict,
        };
        if earlier.as_ref() != Some(&verdict) {
            info!("remote-peer-id" = %cairn_core::MemberId(id), ?verdict, "compared etcd's data with a member");
        }
        let comparison = Comparison { verdict, position, made_at: Instant::now() };
        self.survey.send_modify(|survey| survey.record(id, comparison));
    }
}

/// A member that is behind does not pass by an older revision, but it may fail by one.
fn difference_or_lag(result: Result<Verdict, HashError>) -> Result<Verdict, HashError> {
    result.ok().filter(|verdict| !verdict.passes()).ok_or(HashError::Behind)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_consents_to_nobody_while_it_waits_for_a_late_voter() {
        let mut survey = ClusterSurvey::new(Vec::new());
        survey.answers.insert("2".to_owned(), Ok(Report { member_id: 2, ..Report::default() }));
        assert!(survey.accepted_ids().is_empty());
        survey.awaits_voter = false;
        assert_eq!(survey.accepted_ids(), [2]);
    }

    #[test]
    fn an_etcd_that_lags_holds_up_the_next_swap_only_while_it_can_catch_up() {
        for (voters, is_held_up) in [(3, true), (2, false)] {
            let member = |id: u64| pb::Member { id, peer_urls: vec![id.to_string()], ..Default::default() };
            let mut survey = ClusterSurvey::new((0..voters).map(member).collect());
            for (id, verdict) in (1..voters).zip([Verdict::Behind, Verdict::Same]) {
                survey.answers.insert(id.to_string(), Err(CallError::Etcd));
                survey.record(id, Comparison { verdict, position: None, made_at: Instant::now() });
            }
            assert_eq!(survey.comparison_obstacle().is_some(), is_held_up);
            assert_eq!(survey.has_compared_all(), !is_held_up);
        }
    }
}
