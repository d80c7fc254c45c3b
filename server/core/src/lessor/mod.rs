// SPDX-License-Identifier: Apache-2.0
//! The lessor: which leases exist and, on the leader, when each of them expires.
//!
//! Owns      the leases and their deadlines. The store knows the keys of each lease.
//! Holds     1. only the leader has deadlines (LEASE-5). A keep-alive never renews a lease after its deadline
//!              (LEASE-13);
//!           2. a leader change never makes a lease expire earlier (LEASE-8);
//!           3. `grant`, `revoke` and `checkpoint` change the same things on every member, no matter what the clock
//!              says. The clock only moves deadlines;
//!           4. in the daemon, leases do not run down during a pause of the leader, and no such pause revives one;
//!           5. no checkpoint takes a renewal back, also not one that was still on its way into the Raft log.
//! Never     proposes a revoke: it lists the expired leases, and the member proposes to revoke them.

mod clock;

use self::clock::LeaseClock;
use crate::{mutants::planted, scanned};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The longest TTL that a client can request (LEASE-3).
pub const MAX_TTL_S: i64 = 9_000_000_000;
/// How often the leader looks for expired leases (LEASE-6).
pub const SCAN_INTERVAL_MS: u64 = 500;
/// The most expired leases in the result of one scan (LEASE-6).
pub const REVOKES_PER_SCAN: usize = 500;
/// The maximum number of leases that may expire in one second after a leader change (LEASE-9).
const EXPIRIES_PER_SECOND: usize = 750;
/// The time between two checkpoints of a lease. A lease that has no more than this left gets no checkpoint
/// (LEASE-26).
const CHECKPOINT_INTERVAL_MS: u64 = 300_000;
/// The maximum number of leases in one checkpoint entry (LEASE-26).
pub const CHECKPOINTS_PER_ENTRY: usize = 1000;
/// How many grants and revokes [`Lessor::changes_since`] remembers.
const RECENT_CHANGES_MAX: usize = 16_384;

/// A lease in its stored form.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredLease {
    pub id: i64,
    pub ttl_s: i64,
    /// The remaining time at the last checkpoint, or 0 without a checkpoint.
    pub remaining_s: i64,
    /// The entry that granted the lease. A revoke of an expired lease names this entry, so it never revokes a later
    /// lease with the same id.
    pub granted_index: u64,
}

/// The result of a keep-alive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum KeepAlive {
    Renewed {
        ttl_s: i64,
    },
    NotFound,
    /// The lease has expired, but is not revoked yet. The caller asks again after the revoke was applied (LEASE-13).
    Expiring,
    /// The caller must first clear the lease's checkpoint through the Raft log (LEASE-27), and then ask again.
    ClearCheckpoint,
    /// This member is not the leader, or does not know whether it is (LEASE-25).
    NotPrimary,
}

/// The remaining time of a lease (LEASE-19).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeLeft {
    pub ttl_s: i64,
    pub granted_ttl_s: i64,
}

#[derive(Debug)]
struct Lease {
    ttl_s: i64,
    remaining_s: i64,
    granted_index: u64,
    /// The number of the last grant or renewal. It sorts leases with the same deadline.
    order: u64,
    deadline_ms: Option<u64>,
    checkpoint_ms: Option<u64>,
    /// This leader has proposed a checkpoint, and has not applied the entry that clears it.
    has_proposed_checkpoint: bool,
    /// The lease gets [`EarlyCheckpoints`] until its next renewal.
    is_checkpointed_early: bool,
    /// The member has proposed a revoke, and waits for it until then.
    revoking_until_ms: u64,
}

impl Lease {
    /// Returns the time that a new leader owes the lease: what its last checkpoint left, or else its whole TTL.
    fn promised_ms(&self) -> u64 {
        ms(if self.remaining_s > 0 { self.remaining_s } else { self.ttl_s })
    }
}

/// Each new leader starts a lease's time again from its last checkpoint. After a short term the next may be short too, so
/// its checkpoints begin at once. Otherwise the lease of a dead holder would last for as long as the elections go on.
#[derive(Debug, Default)]
struct EarlyCheckpoints {
    since_ms: u64,
    first_after_ms: u64,
}

impl EarlyCheckpoints {
    /// The intervals double, so a term that lasts costs only a few more entries.
    fn interval_ms(&self, now_ms: u64) -> u64 {
        now_ms.saturating_sub(self.since_ms).max(self.first_after_ms).min(CHECKPOINT_INTERVAL_MS)
    }
}

/// The leases, and on the leader their deadlines.
#[derive(Debug)]
pub struct Lessor {
    min_ttl_s: i64,
    checkpoints: bool,
    early: EarlyCheckpoints,
    /// When this member learned of the leader before the current one, and of the current one.
    elected_ms: [Option<u64>; 2],
    primary: bool,
    /// All deadlines are times of this clock.
    clock: LeaseClock,
    /// No lease expires, because their holders renew them at another cluster.
    paused: bool,
    /// The last scan stopped at its limit.
    scan_was_full: bool,
    orders: u64,
    leases: BTreeMap<i64, Lease>,
    by_deadline: BTreeSet<(u64, u64, i64)>,
    by_checkpoint: BTreeSet<(u64, i64)>,
    /// The newest of `change_count` grants and revokes: the id, and the TTL of a grant.
    recent_changes: VecDeque<(i64, Option<i64>)>,
    change_count: u64,
}

/// Returns the shortest TTL: one and a half election timeouts, in whole seconds (LEASE-4).
pub(crate) fn min_ttl_s(heartbeat_ms: u64, election_ms: u64) -> i64 {
    let ticks = election_ms / heartbeat_ms.max(1);
    let ms = (3 * ticks / 2) * heartbeat_ms;
    i64::try_from(ms.div_ceil(1000)).unwrap_or(MAX_TTL_S)
}

fn ms(seconds: i64) -> u64 {
    u64::try_from(seconds).unwrap_or(0).saturating_mul(1000)
}

impl Lessor {
    pub fn new(min_ttl_s: i64, checkpoints: bool) -> Lessor {
        Lessor {
            min_ttl_s,
            checkpoints,
            early: EarlyCheckpoints::default(),
            elected_ms: [None; 2],
            primary: false,
            clock: LeaseClock::default(),
            paused: false,
            scan_was_full: false,
            orders: 0,
            leases: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
            by_checkpoint: BTreeSet::new(),
            recent_changes: VecDeque::new(),
            change_count: 0,
        }
    }

    /// Returns the TTL that a grant gets, or `None` if the requested one is too large (LEASE-3, LEASE-4). The
    /// proposer calls this, so every member stores the same TTL.
    pub fn effective_ttl_s(&self, requested_s: i64) -> Option<i64> {
        (requested_s <= MAX_TTL_S).then(|| requested_s.max(self.min_ttl_s))
    }

    pub fn contains(&self, id: i64) -> bool {
        self.leases.contains_key(&id)
    }

    pub fn len(&self) -> usize {
        self.leases.len()
    }

    pub fn is_empty(&self) -> bool {
        self.leases.is_empty()
    }

    /// Loads a stored lease at the start. Raises TTLs below the minimum (LEASE-10).
    pub fn restore(&mut self, stored: StoredLease) {
        self.insert(StoredLease { ttl_s: stored.ttl_s.max(self.min_ttl_s), ..stored });
    }

    /// Adds a lease that the entry `index` granted. Returns the lease to store, or `None` if the id is in use
    /// (LEASE-2).
    pub fn grant(&mut self, now_ms: u64, index: u64, id: i64, ttl_s: i64) -> Option<StoredLease> {
        if self.leases.contains_key(&id) {
            return None;
        }
        let lease = StoredLease { id, ttl_s, remaining_s: 0, granted_index: index };
        self.insert(lease);
        self.note_change(id, Some(ttl_s));
        if self.primary {
            let now_ms = self.clock.advance(now_ms);
            self.set_deadline(id, now_ms.saturating_add(ms(ttl_s)));
            self.schedule_checkpoint(now_ms, id);
        }
        Some(lease)
    }

    /// Returns whether this entry granted the lease.
    pub fn is_granted_by(&self, id: i64, index: u64) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.granted_index == index)
    }

    /// Removes a lease. Returns false if it does not exist (LEASE-16).
    pub fn revoke(&mut self, id: i64) -> bool {
        self.clear_times(id);
        let existed = self.leases.remove(&id).is_some();
        if existed {
            self.note_change(id, None);
        }
        existed
    }

    fn note_change(&mut self, id: i64, ttl_s: Option<i64>) {
        if self.recent_changes.len() == RECENT_CHANGES_MAX {
            self.recent_changes.pop_front();
        }
        self.recent_changes.push_back((id, ttl_s));
        self.change_count += 1;
    }

    /// Returns the number of grants and revokes since the start.
    pub fn change_count(&self) -> u64 {
        self.change_count
    }

    /// Returns the grants and revokes after the first `count`, in order: the id, and the TTL of a grant. Returns
    /// `None` if they are too many.
    pub fn changes_since(&self, count: u64) -> Option<Vec<(i64, Option<i64>)>> {
        let newer = usize::try_from(self.change_count.checked_sub(count)?).ok()?;
        let first = self.recent_changes.len().checked_sub(newer)?;
        Some(self.recent_changes.range(first..).copied().collect())
    }

    /// Sets the remaining time from a checkpoint entry. Returns the lease to store (LEASE-27).
    pub fn checkpoint(&mut self, id: i64, remaining_s: i64) -> Option<StoredLease> {
        let lease = self.leases.get_mut(&id)?;
        lease.remaining_s = remaining_s;
        lease.has_proposed_checkpoint &= remaining_s > 0;
        Some(StoredLease { id, ttl_s: lease.ttl_s, remaining_s, granted_index: lease.granted_index })
    }

    /// Renews a lease for its full TTL (LEASE-11).
    pub fn keep_alive(&mut self, now_ms: u64, id: i64) -> KeepAlive {
        if !self.primary {
            return KeepAlive::NotPrimary;
        }
        let now_ms = self.clock.advance(now_ms);
        let Some(lease) = self.leases.get_mut(&id) else {
            if planted("ended-lease-kept-alive") {
                return KeepAlive::Renewed { ttl_s: self.min_ttl_s };
            }
            return KeepAlive::NotFound;
        };
        if !self.paused && lease.deadline_ms.is_some_and(|d| d <= now_ms) {
            return KeepAlive::Expiring;
        }
        lease.is_checkpointed_early = false;
        // The next leader would go on from the checkpoint, and so take this renewal back.
        let has_checkpoint = lease.remaining_s > 0 || lease.has_proposed_checkpoint;
        let ttl_s = lease.ttl_s;
        // The lease must not expire, nor get another checkpoint, while the entry that clears this one is on its way.
        self.set_deadline(id, now_ms.saturating_add(ms(ttl_s)));
        self.schedule_checkpoint(now_ms, id);
        if has_checkpoint { KeepAlive::ClearCheckpoint } else { KeepAlive::Renewed { ttl_s } }
    }

    /// Returns the remaining time of a lease in whole seconds, rounded down, or `None` if the lease does not exist
    /// (LEASE-20).
    pub fn time_left(&self, now_ms: u64, id: i64) -> Option<TimeLeft> {
        let now_ms = self.clock.read(now_ms);
        let lease = self.leases.get(&id)?;
        let left_ms = lease.deadline_ms.map_or(0, |d| d.saturating_sub(now_ms));
        let ttl_s = i64::try_from(left_ms / 1000).unwrap_or(i64::MAX);
        Some(TimeLeft { ttl_s, granted_ttl_s: lease.ttl_s })
    }

    /// Returns all ids. The leader sorts them by deadline, and equal deadlines by the order of grants and renewals
    /// (LEASE-24).
    pub fn ids(&self) -> Vec<i64> {
        scanned::add(self.leases.len());
        if self.primary {
            self.by_deadline.iter().map(|&(_, _, id)| id).collect()
        } else {
            self.leases.keys().copied().collect()
        }
    }

    /// Returns all leases in their stored form, sorted by id.
    pub fn stored(&self) -> Vec<StoredLease> {
        let stored = |(&id, lease): (&i64, &Lease)| {
            let Lease { ttl_s, remaining_s, granted_index, .. } = *lease;
            StoredLease { id, ttl_s, remaining_s, granted_index }
        };
        self.leases.iter().map(stored).collect()
    }

    /// Starts the deadlines, because this member now leads. Every lease gets its remaining time plus `extend_ms`
    /// (LEASE-8). At most a few hundred leases expire within one second (LEASE-9).
    pub fn promote(&mut self, now_ms: u64, extend_ms: u64) {
        self.primary = true;
        let now_ms = self.clock.advance(now_ms);
        let start_ms = now_ms.saturating_add(extend_ms);
        self.early = EarlyCheckpoints { since_ms: now_ms, first_after_ms: extend_ms.saturating_add(ms(1)) };
        let last_term_ms = match self.elected_ms {
            [Some(begin_ms), Some(end_ms)] => end_ms.saturating_sub(begin_ms).saturating_sub(extend_ms),
            _ => u64::MAX,
        };
        let mut ends = Vec::with_capacity(self.leases.len());
        for (&id, lease) in &self.leases {
            let left_ms = if planted("lease-not-extended-by-a-new-leader") { 0 } else { lease.promised_ms() };
            ends.push((start_ms.saturating_add(left_ms), lease.order, id));
        }
        ends.sort_unstable();
        // Each lease ends at least a second after the one that is `EXPIRIES_PER_SECOND` places before it.
        for i in EXPIRIES_PER_SECOND..ends.len() {
            ends[i].0 = ends[i].0.max(ends[i - EXPIRIES_PER_SECOND].0.saturating_add(1000));
        }
        for (deadline_ms, _, id) in ends {
            self.set_deadline(id, deadline_ms);
            let lease = self.leases.get_mut(&id).expect("listed above");
            // The old leader may have renewed the lease just before it was deposed.
            let earliest_ms = start_ms.saturating_add(lease.promised_ms());
            assert!(deadline_ms >= earliest_ms, "a new leader shortens no lease");
            lease.revoking_until_ms = 0;
            // A longer term would have ended the lease of a dead holder, or would have made a regular checkpoint.
            let counted_after_ms = ms(lease.ttl_s).min(CHECKPOINT_INTERVAL_MS) + 2 * SCAN_INTERVAL_MS;
            lease.is_checkpointed_early = last_term_ms < counted_after_ms;
            self.schedule_checkpoint(now_ms, id);
        }
    }

    /// Keeps all leases from expiring while the cluster mirrors another one.
    pub fn pause(&mut self) {
        self.paused = true;
    }

    /// Ends the pause. Every lease begins its time again, as under a new leader.
    pub fn resume(&mut self, now_ms: u64) {
        self.paused = false;
        if self.primary {
            self.promote(now_ms, 0);
        }
    }

    /// Drops the deadlines, because this member no longer leads. The leases stay.
    pub fn demote(&mut self) {
        if planted("deposed-leader-ends-leases") {
            return;
        }
        self.primary = false;
        self.by_deadline.clear();
        self.by_checkpoint.clear();
        for lease in self.leases.values_mut() {
            lease.deadline_ms = None;
            lease.checkpoint_ms = None;
            lease.has_proposed_checkpoint = false;
        }
    }

    /// Returns expired leases that have no revoke on its way, with the entries that granted them: at most
    /// [`REVOKES_PER_SCAN`]. Returns a lease again if it still exists after `retry_ms` (LEASE-6).
    pub fn expired(&mut self, now_ms: u64, retry_ms: u64) -> Vec<(i64, u64)> {
        let now_ms = self.clock.advance(now_ms);
        let mut ids = Vec::new();
        for &(deadline_ms, _, id) in &self.by_deadline {
            if self.paused || deadline_ms > now_ms || ids.len() == REVOKES_PER_SCAN {
                break;
            }
            let lease = self.leases.get_mut(&id).expect("every deadline has its lease");
            if lease.revoking_until_ms <= now_ms {
                lease.revoking_until_ms = now_ms + retry_ms;
                ids.push((id, lease.granted_index));
            }
        }
        self.scan_was_full = ids.len() == REVOKES_PER_SCAN;
        ids
    }

    /// Returns true if the next scan should not wait for its time: the last one left expired leases behind, and the
    /// revokes before them are applied. So leases expire as fast as the cluster deletes, one group at a time.
    pub fn has_backlog(&self, now_ms: u64) -> bool {
        let now_ms = self.clock.read(now_ms);
        let waits = |&(deadline_ms, _, id): &(u64, u64, i64)| {
            deadline_ms <= now_ms && self.leases[&id].revoking_until_ms == 0
        };
        self.scan_was_full && self.by_deadline.first().is_some_and(waits)
    }

    /// Makes [`Lessor::expired`] return leases again at once. The caller uses this when the reason for which their
    /// revokes were refused is gone.
    pub(crate) fn retry_ends(&mut self) {
        for lease in self.leases.values_mut() {
            lease.revoking_until_ms = 0;
        }
    }

    /// Returns leases that are due for a checkpoint, with their remaining time, rounded up: at most `max` (LEASE-26).
    /// The caller must propose them before it serves the next keep-alive.
    pub fn checkpoints_due(&mut self, now_ms: u64, max: usize) -> Vec<(i64, i64)> {
        let now_ms = self.clock.advance(now_ms);
        let mut due = Vec::new();
        while !self.paused && due.len() < max {
            let Some(&(when_ms, id)) = self.by_checkpoint.first() else { break };
            if when_ms > now_ms {
                break;
            }
            let lease = self.leases.get_mut(&id).expect("every checkpoint has its lease");
            let left_ms = lease.deadline_ms.map_or(0, |d| d.saturating_sub(now_ms));
            let remaining_s = i64::try_from(left_ms.div_ceil(1000)).unwrap_or(i64::MAX);
            if left_ms > 0 && remaining_s < lease.ttl_s {
                lease.has_proposed_checkpoint = true;
                due.push((id, remaining_s));
            }
            self.schedule_checkpoint(now_ms, id);
        }
        due
    }

    fn insert(&mut self, stored: StoredLease) {
        let lease = Lease {
            ttl_s: stored.ttl_s,
            remaining_s: stored.remaining_s,
            granted_index: stored.granted_index,
            order: self.next_order(),
            deadline_ms: None,
            checkpoint_ms: None,
            has_proposed_checkpoint: false,
            is_checkpointed_early: false,
            revoking_until_ms: 0,
        };
        self.leases.insert(stored.id, lease);
    }

    fn next_order(&mut self) -> u64 {
        self.orders += 1;
        self.orders
    }

    fn set_deadline(&mut self, id: i64, deadline_ms: u64) {
        assert!(self.primary, "only the leader has deadlines");
        let order = self.next_order();
        let lease = self.leases.get_mut(&id).expect("the caller found it");
        if let Some(old) = lease.deadline_ms {
            self.by_deadline.remove(&(old, lease.order, id));
        }
        lease.deadline_ms = Some(deadline_ms);
        lease.order = order;
        self.by_deadline.insert((deadline_ms, order, id));
    }

    fn schedule_checkpoint(&mut self, now_ms: u64, id: i64) {
        let lease = self.leases.get_mut(&id).expect("the caller found it");
        if let Some(old) = lease.checkpoint_ms.take() {
            self.by_checkpoint.remove(&(old, id));
        }
        let left_ms = lease.deadline_ms.map_or(0, |d| d.saturating_sub(now_ms));
        let interval_ms =
            if lease.is_checkpointed_early { self.early.interval_ms(now_ms) } else { CHECKPOINT_INTERVAL_MS };
        if self.checkpoints && left_ms > interval_ms {
            let when_ms = now_ms + interval_ms;
            lease.checkpoint_ms = Some(when_ms);
            self.by_checkpoint.insert((when_ms, id));
        }
    }

    fn clear_times(&mut self, id: i64) {
        let Some(lease) = self.leases.get(&id) else { return };
        if let Some(deadline_ms) = lease.deadline_ms {
            self.by_deadline.remove(&(deadline_ms, lease.order, id));
        }
        if let Some(when_ms) = lease.checkpoint_ms {
            self.by_checkpoint.remove(&(when_ms, id));
        }
    }
}

impl Lessor {
    /// Stops the time of all leases during each later pause. The caller scans at least every `SCAN_INTERVAL_MS`.
    pub fn credit_pauses(&mut self, now_ms: u64) {
        self.clock.notice_pauses(now_ms);
    }

    /// Stops the time of all leases while nothing can be committed. A renewal may need an entry: a login, or the end
    /// of a checkpoint.
    pub fn set_commits_stalled(&mut self, now_ms: u64, are_stalled: bool) {
        self.clock.set_stopped(now_ms, are_stalled);
    }

    /// Notes that a leader was elected, which may be any member.
    pub fn note_election(&mut self, now_ms: u64) {
        self.elected_ms = [self.elected_ms[1], Some(now_ms)];
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leading() -> Lessor {
        let mut lessor = Lessor::new(2, true);
        lessor.promote(0, 0);
        lessor
    }

    fn grant(lessor: &mut Lessor, now_ms: u64, id: i64, ttl_s: i64) -> bool {
        lessor.grant(now_ms, 9, id, ttl_s).is_some()
    }

    fn expired(lessor: &mut Lessor, now_ms: u64, retry_ms: u64) -> Vec<i64> {
        lessor.expired(now_ms, retry_ms).into_iter().map(|(id, _)| id).collect()
    }

    // rule: LEASE-4
    #[test]
    fn the_shortest_ttl_follows_the_election_timeout() {
        assert_eq!(min_ttl_s(100, 1000), 2);
        assert_eq!(min_ttl_s(500, 5000), 8);
        assert_eq!(min_ttl_s(100, 1050), 2, "ticks are whole");
        assert_eq!(min_ttl_s(1, 10), 1);
    }

    // rule: LEASE-3, LEASE-4
    #[test]
    fn a_ttl_is_raised_to_the_minimum_and_refused_above_the_maximum() {
        let lessor = leading();
        for (asked, effective) in [(-5, Some(2)), (0, Some(2)), (1, Some(2)), (3, Some(3))] {
            assert_eq!(lessor.effective_ttl_s(asked), effective, "asked {asked}");
        }
        assert_eq!(lessor.effective_ttl_s(MAX_TTL_S), Some(MAX_TTL_S));
        assert_eq!(lessor.effective_ttl_s(MAX_TTL_S + 1), None);
    }

    // rule: LEASE-2, LEASE-6
    #[test]
    fn an_id_is_taken_until_its_revoke_is_applied() {
        let mut lessor = leading();
        assert!(grant(&mut lessor, 0, -7, 2));
        assert!(!grant(&mut lessor, 0, -7, 5));
        assert_eq!(expired(&mut lessor, 1_999, 7_000), [0; 0]);
        assert_eq!(expired(&mut lessor, 2_000, 7_000), [-7]);
        assert!(!grant(&mut lessor, 2_000, -7, 5), "still being revoked");
        assert_eq!(expired(&mut lessor, 2_500, 7_000), [0; 0], "its revoke is on its way");
        assert_eq!(expired(&mut lessor, 9_000, 7_000), [-7], "and is tried again");
        assert!(expired(&mut lessor, 9_500, 7_000).is_empty());
        lessor.retry_ends();
        assert_eq!(expired(&mut lessor, 9_500, 7_000), [-7], "an alarm that refused it is over");
        assert!(lessor.revoke(-7));
        assert!(!lessor.revoke(-7));
        assert!(lessor.grant(9_000, 12, -7, 5).is_some());
        assert!(lessor.is_granted_by(-7, 12) && !lessor.is_granted_by(-7, 9), "an old end cannot hit it");
    }

    // rule: LEASE-11, LEASE-12, LEASE-13
    #[test]
    fn a_keep_alive_resets_the_deadline_and_never_revives() {
        let mut lessor = leading();
        assert_eq!(lessor.keep_alive(0, 1), KeepAlive::NotFound);
        assert!(grant(&mut lessor, 0, 1, 10));
        assert_eq!(lessor.keep_alive(9_999, 1), KeepAlive::Renewed { ttl_s: 10 });
        assert_eq!(expired(&mut lessor, 19_998, 7_000), [0; 0]);
        assert_eq!(lessor.keep_alive(19_999, 1), KeepAlive::Expiring);
        assert_eq!(expired(&mut lessor, 19_999, 7_000), [1]);
        assert_eq!(lessor.keep_alive(20_000, 1), KeepAlive::Expiring);
        assert!(lessor.revoke(1));
        assert_eq!(lessor.keep_alive(20_001, 1), KeepAlive::NotFound);
    }

    #[test]
    fn a_pause_of_the_leader_costs_a_lease_one_scan_interval_and_revives_none() {
        let mut lessor = leading();
        lessor.credit_pauses(0);
        for (id, ttl_s) in [(1, 2), (2, 5), (3, 5)] {
            assert!(grant(&mut lessor, 0, id, ttl_s));
        }
        let scan = |lessor: &mut Lessor, from_ms: u64, to_ms: u64| -> Vec<i64> {
            (from_ms..=to_ms).step_by(500).flat_map(|now_ms| expired(lessor, now_ms, 60_000)).collect()
        };
        assert_eq!(scan(&mut lessor, 0, 2_000), [1]);

        assert_eq!(lessor.time_left(20_000, 3), Some(TimeLeft { ttl_s: 2, granted_ttl_s: 5 }));
        assert_eq!(lessor.keep_alive(20_000, 1), KeepAlive::Expiring, "its end is proposed");
        // This thread read the time before the pause.
        assert_eq!(lessor.keep_alive(2_001, 2), KeepAlive::Renewed { ttl_s: 5 });
        assert_eq!(scan(&mut lessor, 20_000, 22_000), [0; 0]);
        assert_eq!(scan(&mut lessor, 22_500, 24_500), [3], "its holder is dead");
        assert_eq!(scan(&mut lessor, 25_000, 25_000), [2]);
    }

    // rule: LEASE-19, LEASE-20
    #[test]
    fn time_left_is_rounded_down_and_never_negative() {
        let mut lessor = leading();
        assert!(grant(&mut lessor, 0, 1, 10));
        assert_eq!(lessor.time_left(1, 1), Some(TimeLeft { ttl_s: 9, granted_ttl_s: 10 }));
        assert_eq!(lessor.time_left(12_000, 1), Some(TimeLeft { ttl_s: 0, granted_ttl_s: 10 }));
        assert_eq!(lessor.time_left(0, 2), None);
    }

    // rule: LEASE-24
    #[test]
    fn the_leader_lists_the_soonest_end_first_and_equal_ones_as_granted_or_renewed() {
        let mut lessor = leading();
        for (id, ttl) in [(9, 30), (3, 10), (5, 20), (4, 10)] {
            assert!(grant(&mut lessor, 0, id, ttl));
        }
        assert_eq!(lessor.ids(), [3, 4, 5, 9]);
        assert_eq!(lessor.keep_alive(0, 3), KeepAlive::Renewed { ttl_s: 10 });
        assert_eq!(lessor.ids(), [4, 3, 5, 9], "renewed within the same millisecond");
        assert_eq!(lessor.keep_alive(5_000, 3), KeepAlive::Renewed { ttl_s: 10 });
        assert_eq!(lessor.ids(), [4, 3, 5, 9]);
    }

    // rule: LEASE-5, LEASE-8, LEASE-25
    #[test]
    fn a_change_of_leader_gives_the_whole_time_again_and_the_election_timeout_on_top() {
        let mut lessor = leading();
        assert!(grant(&mut lessor, 0, 1, 10));
        lessor.demote();
        assert_eq!(lessor.keep_alive(1_000, 1), KeepAlive::NotPrimary);
        assert_eq!(expired(&mut lessor, 60_000, 7_000), [0; 0], "only a leader lets leases expire");
        lessor.promote(60_000, 1_000);
        assert_eq!(expired(&mut lessor, 70_999, 7_000), [0; 0]);
        assert_eq!(expired(&mut lessor, 71_000, 7_000), [1]);
    }

    // rule: LEASE-9
    #[test]
    fn many_leases_do_not_end_together_after_a_change_of_leader() {
        let mut lessor = Lessor::new(2, true);
        for id in 1..=3_000 {
            lessor.restore(StoredLease { id, ttl_s: 10, remaining_s: 0, granted_index: 1 });
        }
        lessor.promote(0, 1_000);
        let mut left = 3_000;
        for second in 11..15 {
            let mut ended = 0;
            loop {
                let batch = expired(&mut lessor, second * 1_000, 1_000_000);
                if batch.is_empty() {
                    break;
                }
                ended += batch.len();
            }
            assert!(ended <= EXPIRIES_PER_SECOND, "{ended} in second {second}");
            left -= ended;
        }
        assert_eq!(left, 0);
    }

    // rule: LEASE-6
    #[test]
    fn the_next_group_of_expired_leases_is_due_once_the_one_before_is_revoked() {
        let mut lessor = Lessor::new(1, false);
        lessor.promote(0, 0);
        for id in 1..=1200 {
            lessor.grant(0, 1, id, 1);
        }
        lessor.grant(1, 1, 1201, 1);
        for (leases, more) in [(500, true), (500, true), (200, false)] {
            let group = lessor.expired(1000, 7000);
            assert_eq!(group.len(), leases);
            for (id, _) in group {
                assert!(!lessor.has_backlog(1000), "lease {id} is on its way");
                lessor.revoke(id);
            }
            assert_eq!(lessor.has_backlog(1000), more);
        }
        assert!(!lessor.has_backlog(1001), "a single lease waits for the next scan");
    }

    // rule: LEASE-6
    #[test]
    fn one_scan_gives_up_at_most_five_hundred() {
        let mut lessor = leading();
        for id in 1..=1_200 {
            assert!(grant(&mut lessor, 0, id, 2));
        }
        let scans: Vec<usize> = (0..4).map(|i| expired(&mut lessor, 2_000 + i * 500, 7_000).len()).collect();
        assert_eq!(scans, [500, 500, 200, 0]);
    }

    // rule: LEASE-10
    #[test]
    fn stored_ttls_below_the_minimum_are_raised() {
        let mut lessor = Lessor::new(5, true);
        lessor.restore(StoredLease { id: 1, ttl_s: 2, remaining_s: 0, granted_index: 1 });
        lessor.promote(0, 0);
        assert_eq!(lessor.time_left(0, 1), Some(TimeLeft { ttl_s: 5, granted_ttl_s: 5 }));
    }

    // rule: LEASE-26, LEASE-27
    #[test]
    fn remaining_times_are_recorded_every_five_minutes_and_used_by_the_next_leader() {
        let mut lessor = leading();
        assert!(grant(&mut lessor, 0, 1, 1_000));
        assert!(grant(&mut lessor, 0, 2, 300));
        assert!(lessor.checkpoints_due(299_999, 10).is_empty());
        assert_eq!(lessor.checkpoints_due(300_001, 10), [(1, 700)], "rounded up; 300 s is too short");
        let stored = lessor.checkpoint(1, 700).expect("it is there");
        assert_eq!(stored, StoredLease { id: 1, ttl_s: 1_000, remaining_s: 700, granted_index: 9 });
        assert_eq!(lessor.checkpoint(3, 1), None);

        let mut next = Lessor::new(2, true);
        next.restore(stored);
        next.promote(0, 1_000);
        assert_eq!(next.time_left(0, 1), Some(TimeLeft { ttl_s: 701, granted_ttl_s: 1_000 }));
        assert_eq!(next.keep_alive(0, 1), KeepAlive::ClearCheckpoint);
        assert!(next.checkpoint(1, 0).is_some());
        assert_eq!(next.keep_alive(0, 1), KeepAlive::Renewed { ttl_s: 1_000 });
    }

    /// Returns when a lease of 60 s without a holder expires, if a new leader is elected after each `term_ms`.
    fn end_ms_of_dead_lease(term_ms: u64) -> Option<u64> {
        let mut lessor = Lessor::new(2, true);
        lessor.grant(0, 1, 7, 60);
        (0..3_600_000).step_by(SCAN_INTERVAL_MS as usize).find(|&now_ms| {
            if now_ms % term_ms == 0 {
                lessor.demote();
                lessor.note_election(now_ms);
                lessor.promote(now_ms + 1, 1000);
            }
            for (id, remaining_s) in lessor.checkpoints_due(now_ms, 1) {
                lessor.checkpoint(id, remaining_s);
            }
            !lessor.expired(now_ms, 1000).is_empty()
        })
    }

    #[test]
    fn the_lease_of_a_dead_holder_ends_although_every_term_is_shorter_than_its_ttl() {
        for term_ms in (3_000..70_000).step_by(SCAN_INTERVAL_MS as usize) {
            let end_ms = end_ms_of_dead_lease(term_ms).expect("it ends");
            assert!((60_000..=7 * 60_000).contains(&end_ms), "{end_ms} ms with terms of {term_ms} ms");
        }
    }

    #[test]
    fn a_renewal_clears_a_checkpoint_that_is_proposed_and_not_yet_applied() {
        let mut lessor = Lessor::new(2, true);
        lessor.promote(0, 0);
        lessor.grant(0, 1, 7, 1000);
        assert_eq!(lessor.checkpoints_due(300_000, 1), [(7, 700)]);
        assert_eq!(lessor.keep_alive(300_001, 7), KeepAlive::ClearCheckpoint);
        lessor.checkpoint(7, 700);
        lessor.checkpoint(7, 0);
        assert_eq!(lessor.keep_alive(300_002, 7), KeepAlive::Renewed { ttl_s: 1000 });
    }
}
