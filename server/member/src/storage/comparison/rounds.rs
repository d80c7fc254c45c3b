// SPDX-License-Identifier: Apache-2.0
//! The leader's comparison in slices: in each period the recent changes first, and then a part of a round over all.
//!
//! Owns      which members take part in a period, which slice is next, and the attempts to hash it on all of them.
//! Holds     1. two hashes are compared only if they have the same revisions and the same horizon;
//!           2. a member gets the blame only if its hash differs twice in a row;
//!           3. a member that is silent or far behind delays a period once, and the others are compared without it;
//!           4. nothing is held between two slices, so a round outlasts any number of compactions.
//! Never     evaluates the hashes, which `cairn_core::divergence` does, and never sets the pace, which `progress` does.

use super::checker::every;
use crate::{
    handle::Member,
    peer::client::{
        hashes::HashError,
        slices::{PeerSliceHash, SliceClient, is_out_of_step},
    },
    types::{RevisionSlice, SLICE_COST, SliceError},
};
use cairn_core::{
    MemberId,
    divergence::{HashComparison, compare_compaction},
};
use cairn_mvcc::{HashDone, Revision, SliceHash};
use cairn_proto::etcdserverpb::AlarmType;
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    time::{Duration, SystemTime, UNIX_EPOCH},
};
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

/// Time for a peer to hash a slice. It has its status at once.
const SLICE_TIME: Duration = Duration::from_secs(30);
/// How often a slice is hashed before the comparison does without the members that have no hash of it.
const ATTEMPTS_MAX: u32 = 4;
/// The pause in which all members apply a compaction that has come between their hashes.
const RETRY: Duration = Duration::from_millis(50);

/// Recent changes count with this part of their cost, because they need neither the disk nor the index.
const RECENT_COST_PART: u64 = 4;

/// Compares slices in each period in which this member leads, until the caller drops this future.
pub(super) async fn run(member: &Member, period: Duration) {
    let mut due = every(period);
    let mut applied_index = 0;
    loop {
        due.tick().await;
        let applied_before = applied_index;
        applied_index = member.shared.slices.status().applied_index;
        if let Some(mut comparison) = PeriodComparison::begin(member, period, applied_before).await {
            comparison.run().await;
        }
    }
}

/// Returns whether this member leads, and no member is known to hold wrong data.
fn may_compare(member: &Member) -> bool {
    *member.shared.life.ready.borrow() && !member.shared.cluster.view().alarms.has(AlarmType::Corrupt)
}

/// Returns a client for requests on which a peer works for this long.
fn client(member: &Member, work: Duration) -> SliceClient {
    SliceClient {
        dialer: member.shared.options.dialer.clone(),
        cluster: member.shared.cluster.cluster_id,
        own: member.shared.cluster.member_id,
        progress: Some(member.shared.slices.progress()),
        timeout: work + member.shared.options.peer_timeouts().request(),
    }
}

/// The work of one period.
struct PeriodComparison<'c> {
    member: &'c Member,
    period: Duration,
    began: Instant,
    /// The peers that take part.
    peers: BTreeSet<u64>,
    /// All of them have the revisions before this one.
    end: Revision,
}

/// The hashes of one slice.
struct HashedSlice {
    slice: RevisionSlice,
    own: SliceHash,
    /// All other members, with or without a hash.
    peers: Vec<(u64, Option<HashDone>)>,
    /// The most that the slice has cost any member.
    cost: u64,
}

impl<'c> PeriodComparison<'c> {
    /// Finds the peers that have applied at least what this member had a period ago. Returns `None` if there is
    /// nothing to compare.
    async fn begin(member: &'c Member, period: Duration, applied_before: u64) -> Option<Self> {
        if !may_compare(member) {
            return None;
        }
        let own = member.shared.slices.status();
        let mut peers = BTreeSet::new();
        let mut revision = own.revision;
        let mut has_newcomer = own.is_newcomer;
        for (id, status) in client(member, Duration::ZERO).statuses(&member.peers_to_compare()).await {
            let Ok(status) = status.inspect_err(|error| log_absence(id, error)) else { continue };
            member.shared.slices.adopt(status.progress);
            if status.applied_index >= applied_before {
                peers.insert(id);
                revision = revision.min(status.revision);
                has_newcomer |= status.is_newcomer;
            }
        }
        if peers.is_empty() {
            return None;
        }
        let end = Revision::new(revision + 1, 0);
        member.shared.slices.update(|progress| progress.begin_period(end, has_newcomer));
        member.shared.slices.note_compared();
        Some(PeriodComparison { member, period, began: Instant::now(), peers, end })
    }

    /// Returns `None` if the period ends early.
    async fn run(&mut self) -> Option<()> {
        self.compare_recent().await?;
        self.continue_round().await
    }

    /// Compares the changes since the last period, for at most half of this one. The round finds the rest.
    async fn compare_recent(&mut self) -> Option<()> {
        let slices = &self.member.shared.slices;
        let end = self.end;
        let mut from = slices.progress().recent;
        while from < end {
            let reached = self.compare(from, RECENT_COST_PART).await?.own.end;
            from = if self.began.elapsed() < self.period / 2 { reached } else { end };
            slices.update(|progress| progress.recent = from);
        }
        Some(())
    }

    /// Continues the round to its end, or to the end of the period.
    async fn continue_round(&mut self) -> Option<()> {
        let slices = &self.member.shared.slices;
        while let Some(from) = slices.progress().next_in_round() {
            if from < self.end {
                let HashedSlice { own, peers, .. } = self.compare(from, 1).await?;
                let by_all = peers.iter().all(|(_, hash)| hash.is_some());
                slices.update(|progress| progress.advance(own.end, own.percent, by_all));
            }
            if slices.progress().position.next >= self.end {
                self.end_round().await;
            }
            if self.began.elapsed() >= self.period {
                break;
            }
        }
        let progress = slices.progress();
        if progress.position.next != Revision::default() {
            info!(percent = progress.percent, revision = progress.position.next.main, "comparing members");
        }
        Some(())
    }

    async fn end_round(&self) {
        let member = self.member;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        member.shared.slices.update(|progress| progress.end_round(now.as_secs() as i64));
        member.shared.observer.compared(false);
        let complete = !member.shared.slices.progress().has_gaps;
        // The peers learn of the end from the question. Their answers are of no use.
        let mut peers = member.peers_to_compare();
        peers.retain(|peer| self.peers.contains(&peer.id));
        client(member, Duration::ZERO).statuses(&peers).await;
        info!(revision = self.end.main - 1, complete, "finished a round of comparisons");
    }

    /// Compares the slice that begins at `from`, and rests for this part of its cost. Returns `None` if no peer was
    /// compared, or if members differ.
    async fn compare(&mut self, from: Revision, cost_part: u64) -> Option<HashedSlice> {
        let member = self.member;
        let began = Instant::now();
        let own_id = member.shared.cluster.member_id;
        let mut hashed = self.hash_on_all(from..self.end).await?;
        if !hashed.compare(own_id).blamed().is_empty() {
            hashed = self.hash_on_all(hashed.slice.revisions).await?;
            let decision = hashed.compare(own_id);
            if !decision.blamed().is_empty() {
                member.shared.observer.compared(true);
                let own = hashed.slice.as_hash(hashed.own.hash);
                member.raise_alarms(&decision, &own, &hashed.peers, Some(from.main)).await;
                return None;
            }
            warn!("from-revision" = from.main, "hashes of a slice differed once, and not again");
        }
        sleep(member.shared.slices.progress().rest(hashed.cost / cost_part, began.elapsed(), self.period))
            .await;
        Some(hashed)
    }

    /// Hashes a beginning of `revisions` here and on the peers. Returns `None` if no peer has a hash of it.
    async fn hash_on_all(&mut self, mut revisions: Range<Revision>) -> Option<HashedSlice> {
        let member = self.member;
        let mut cost = 0;
        for attempt in 1..=ATTEMPTS_MAX {
            if !may_compare(member) {
                return None;
            }
            let horizon = member.shared.reads.reader.compact_revision().ok()?;
            let mut slice = RevisionSlice { revisions: revisions.clone(), horizon };
            let own = match member.shared.slices.hash(slice.clone(), SLICE_COST).await {
                Ok(own) => own,
                Err(SliceError::OutOfStep) => continue,
                Err(SliceError::Unreadable) => return None,
            };
            slice.revisions.end = own.end;
            let responses = self.fetch_peer_hashes(&slice).await;
            cost = responses.values().map(|response| response.cost).fold(own.cost.max(cost), u64::max);
            revisions.end = responses.values().map(|response| response.end).fold(own.end, Ord::min);
            let is_incomplete = revisions.end < own.end || responses.len() < self.peers.len();
            if is_incomplete && attempt < ATTEMPTS_MAX {
                sleep(RETRY).await;
                continue;
            }
            let hash_of = |id: u64| responses.get(&id).and_then(|response| slice.comparable(response));
            let peers: Vec<_> =
                member.peers_to_compare().iter().map(|peer| (peer.id, hash_of(peer.id))).collect();
            self.peers = peers.iter().filter_map(|(id, hash)| hash.map(|_| *id)).collect();
            return (!self.peers.is_empty()).then_some(HashedSlice { slice, own, peers, cost });
        }
        None
    }

    /// Returns the hashes of the peers that take part. One that fails takes no further part in this period.
    async fn fetch_peer_hashes(&mut self, slice: &RevisionSlice) -> BTreeMap<u64, PeerSliceHash> {
        let mut peers = self.member.peers_to_compare();
        peers.retain(|peer| self.peers.contains(&peer.id));
        let responses = client(self.member, SLICE_TIME).hashes(&peers, slice).await;
        let stays = |response: &Result<_, _>| response.as_ref().err().is_none_or(is_out_of_step);
        self.peers = responses.iter().filter(|(_, response)| stays(response)).map(|(id, _)| *id).collect();
        let hashes = responses.into_iter().filter_map(|(id, response)| {
            Some((id, response.inspect_err(|error| log_absence(id, error)).ok()?))
        });
        hashes.collect()
    }
}

impl HashedSlice {
    fn compare(&self, own_id: MemberId) -> HashComparison {
        compare_compaction((own_id.0, self.slice.as_hash(self.own.hash)), &self.peers)
    }
}

impl RevisionSlice {
    /// Returns a hash of this slice in the form that `cairn_core::divergence` compares.
    pub(super) fn as_hash(&self, hash: u32) -> HashDone {
        let end = self.revisions.end;
        let last = end.main - i64::from(end.sub == 0);
        HashDone { revision: last, hash, compact_revision: self.horizon, hash_revision: last }
    }

    /// Does the same for a peer's hash, if it covers the whole slice.
    pub(super) fn comparable(&self, response: &PeerSliceHash) -> Option<HashDone> {
        (response.end == self.revisions.end).then(|| self.as_hash(response.hash))
    }
}

fn log_absence(id: u64, error: &HashError) {
    debug!("remote-peer-id" = %MemberId(id), %error, "a peer told no hash to compare with");
}
