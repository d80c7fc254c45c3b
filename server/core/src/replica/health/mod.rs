// SPDX-License-Identifier: Apache-2.0
//! Decides whether a member makes progress, and whether another one would lead better.
//!
//! Owns      the evidence about this member's disk, its CPU time, its apply and its contact with the cluster.
//! Holds     it counts ticks, so a pause of this process is no evidence against its disk or its peers.
//! Never     affects safety: a wrong result costs an election, or a client's retry.

mod cpu;
mod disk;
mod leader;
mod report;

pub(super) use leader::Handover;
pub use leader::HandoverReason;
pub(super) use report::HealthReport;

use cpu::CpuEvidence;
use disk::DiskEvidence;
use leader::{LeaderEvidence, OwnSymptoms};

/// These times are in election timeouts.
const PARTITIONED_AFTER: u64 = 2;
const ENTRIES_MISSING_AFTER: u64 = 2;
const APPLY_STALLED_AFTER: u64 = 2;
/// A disk that has stalled tends to stall again, so it must keep up for this long before it counts as healthy.
const RECOVERED_AFTER: u64 = 5;
/// A voter without a leader requests a pre-vote at least this often.
const PRE_VOTE_INTERVAL: u64 = 2;
/// The pause after a leadership transfer doubles with each one, until twice the longest has passed without any.
const HANDOVER_PAUSE_MIN: u64 = 4;
const HANDOVER_PAUSE_MAX: u64 = 64;
/// A connection for entries counts as blocked for this long. It is soon replaced, and blocks again with a large one.
const BLOCKED_UPLINK_MEMORY: u64 = 5;
/// Only a leader can show whether its entries get through, and each trial stops all writes for a moment.
const PROBATION_AFTER_LOST_ENTRIES: u64 = 300;

/// In half election timeouts. Within two whole ones, each voter that has lost its leader requests a pre-vote.
const ISOLATED_AFTER_HALVES: u64 = 5;

/// A healthy disk on an overloaded machine stalls for over a second now and then, whatever the timers are. A leader
/// renews no lease meanwhile, and etcd's Go client waits 3 s for the renewal of a lease of 5 s.
const STALL_MAX_MS: u64 = 2_000;
/// etcd's default heartbeat interval.
const DEFAULT_TICK_MS: u64 = 100;

/// Whether a member can serve requests that need consensus.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Health {
    #[default]
    Healthy,
    /// The disk keeps up, but was behind a few seconds ago.
    Recovering,
    /// An entry has been ready to apply for an election timeout.
    ApplyStalled,
    /// A quorum has synced an entry that this member's disk is still writing.
    DiskBehind,
    /// That has lasted for an election timeout.
    DiskHung,
    /// The leader's heartbeats arrive, but none of the entries that the others have committed. Or this member's own
    /// entries do not reach the leader.
    EntriesMissing,
    /// The same, because the member is receiving a snapshot in their place.
    CatchingUp,
    /// The member has heard no leader for an election timeout, or as the leader no quorum.
    Disconnected,
    /// That has lasted for longer than an ordinary election.
    Partitioned,
    /// The same, and no peer has sent a Raft message. So no election is under way that could end it.
    Isolated,
}

impl Health {
    /// Each state, with its name in metrics and reports.
    pub const NAMES: [(Health, &str); 10] = [
        (Health::Healthy, "healthy"),
        (Health::Recovering, "recovering"),
        (Health::ApplyStalled, "apply-stalled"),
        (Health::DiskBehind, "disk-behind"),
        (Health::DiskHung, "disk-hung"),
        (Health::EntriesMissing, "entries-missing"),
        (Health::CatchingUp, "catching-up"),
        (Health::Disconnected, "disconnected"),
        (Health::Partitioned, "partitioned"),
        (Health::Isolated, "isolated"),
    ];

    pub fn name(self) -> &'static str {
        Health::NAMES.iter().find(|(health, _)| *health == self).expect("each state has a name").1
    }

    /// Returns whether the member applies nothing although it hears a leader, and will not for a while.
    pub fn is_left_behind(self) -> bool {
        matches!(self, Health::DiskHung | Health::EntriesMissing | Health::CatchingUp)
    }

    /// Returns whether the member has been without a leader for longer than an ordinary election.
    pub fn is_partitioned(self) -> bool {
        matches!(self, Health::Partitioned | Health::Isolated)
    }

    /// Returns whether the member gets the leader's entries, apart from a short interruption.
    pub fn follows_leader(self) -> bool {
        !self.is_left_behind() && !self.is_partitioned()
    }

    /// Returns whether a client should try another member. A large entry stalls the apply of all members alike.
    #[inline]
    pub fn redirects_clients(self) -> bool {
        !matches!(self, Health::Healthy | Health::Recovering | Health::ApplyStalled)
    }
}

/// What only the host can see. It reports this before each tick.
#[derive(Clone, Copy, Default)]
pub struct HostStatus {
    /// The process did not run when the tick was due, and for long enough that clients notice.
    pub is_late: bool,
    /// A large message is arriving, as over a slow link.
    pub is_receiving: bool,
    /// A snapshot is arriving, or waits only for this member's own disk.
    pub is_receiving_snapshot: bool,
    /// A write to the WAL has waited for an election timeout. It need not be that of an entry.
    pub has_hung_write: bool,
    /// The apply waits for a checkpoint, whether or not an entry is ready.
    pub awaits_checkpoint: bool,
    /// The other voters with which this member has a connection in each direction.
    pub connected_voters: usize,
    /// The time between two ticks, or 0 for the default.
    pub tick_ms: u64,
}

/// How far the Raft log has come on this member.
#[derive(Clone, Copy)]
pub(super) struct LogPosition {
    pub last: u64,
    pub persisted: u64,
    pub committed: u64,
    pub applied: u64,
    /// The others have elected a leader in a term that this member has not synced.
    pub lacks_term: bool,
}

#[derive(Default)]
pub(super) struct HealthMonitor {
    election_ticks: u64,
    now: u64,
    host: HostStatus,
    /// The tick of the last contact with a leader, or with a quorum.
    contact_at: u64,
    /// The tick of the last message from any peer.
    message_at: u64,
    /// The leader that was heard last, and the tick since which it has been heard without a gap.
    heard_leader: u64,
    heard_since: u64,
    /// Until this tick, the connection for entries to that leader counts as blocked.
    uplink_blocked_until: u64,
    disk: DiskEvidence,
    /// From this tick on, the disk counts as healthy again.
    recovered_at: u64,
    cpu: CpuEvidence,
    applied: u64,
    /// For this many ticks, the entry after `applied` has been ready to apply.
    unapplied_ticks: u64,
    /// The last entry of the Raft log, the one that the leader expects there, and the ticks for which no entry has
    /// come.
    last: u64,
    expected: u64,
    missing_ticks: u64,
    /// Until this tick, a snapshot counts as arriving.
    snapshot_until: u64,
    /// A leader that has transferred leadership because of lost entries expects none before this tick.
    distrusts_links_until: u64,
    /// The tick at which another voter last requested a pre-vote although this member had a leader.
    pre_vote_at: Option<u64>,
    leading: Option<LeaderEvidence>,
    /// The tick of the last leadership transfer, and the pause after it in election timeouts.
    handover_at: u64,
    handover_pause: u64,
    /// Until this tick, the member asks not to become leader again. It could not transfer leadership again during the
    /// pause.
    probation_until: u64,
}

impl HealthMonitor {
    pub(super) fn new(election_ticks: usize) -> HealthMonitor {
        let election_ticks = election_ticks as u64;
        HealthMonitor {
            election_ticks,
            disk: DiskEvidence::new(election_ticks),
            cpu: CpuEvidence::new(election_ticks),
            ..HealthMonitor::default()
        }
    }

    /// `persisted` is the last entry that is synced now, so a recovery shows before the next tick.
    #[inline]
    pub(super) fn health(&self, persisted: u64) -> Health {
        let silent_ticks = self.now - self.contact_at;
        let ticks_behind = self.disk.ticks_behind(persisted);
        if silent_ticks > PARTITIONED_AFTER * self.election_ticks {
            if self.hears_nobody() { Health::Isolated } else { Health::Partitioned }
        } else if ticks_behind >= self.election_ticks || self.is_blocked_by_disk() {
            Health::DiskHung
        } else if silent_ticks > self.election_ticks {
            Health::Disconnected
        } else if ticks_behind > 0 {
            Health::DiskBehind
        } else if self.missing_ticks >= ENTRIES_MISSING_AFTER * self.election_ticks
            || self.now < self.distrusts_links_until.max(self.uplink_blocked_until)
        {
            if self.now < self.snapshot_until { Health::CatchingUp } else { Health::EntriesMissing }
        } else if self.unapplied_ticks >= self.election_ticks {
            Health::ApplyStalled
        } else if self.now < self.recovered_at {
            Health::Recovering
        } else {
            Health::Healthy
        }
    }

    fn hears_nobody(&self) -> bool {
        2 * (self.now - self.message_at) > ISOLATED_AFTER_HALVES * self.election_ticks
    }

    /// A member that cannot sync a new term gets no entry, so no comparison of syncs shows its hung disk.
    fn is_blocked_by_disk(&self) -> bool {
        self.host.has_hung_write && self.missing_ticks > 1
    }

    /// Returns whether an idle leader needs an entry to compare its hung disk with those of the others.
    pub(crate) fn needs_trial_entry(&self, log: LogPosition) -> bool {
        (self.host.has_hung_write && log.last == log.persisted)
            || (self.host.awaits_checkpoint && log.last == log.applied)
    }

    /// Returns what a follower reports to its leader.
    pub(super) fn report(&self, persisted: u64) -> HealthReport {
        let is_recent = |at| self.now - at <= PRE_VOTE_INTERVAL * self.election_ticks;
        // A connection outlives a partition by seconds. Only a pre-vote shows that the voter is really there.
        let hears_leaderless_voter = self.pre_vote_at.is_some_and(is_recent);
        HealthReport {
            is_fit: self.health(persisted) == Health::Healthy
                && self.cpu.is_punctual()
                && self.unapplied_ticks <= 1,
            is_uplink_blocked: self.now < self.uplink_blocked_until,
            is_on_probation: self.now < self.probation_until,
            connected_voters: Some(self.host.connected_voters),
            late_ticks: self.cpu.late_ticks(),
            reached_voters: if hears_leaderless_voter { self.host.connected_voters } else { 0 },
        }
    }

    /// Returns whether this member leads, and has evidence that the peer would lead badly.
    pub(crate) fn is_poor_successor(&self, peer: u64) -> bool {
        self.leading
            .as_ref()
            .is_some_and(|leading| leading.is_poor_successor(peer, self.host.connected_voters))
    }

    /// Returns whether this member has just given up the lead because its entries were lost.
    pub(crate) fn distrusts_links(&self) -> bool {
        self.now < self.distrusts_links_until
    }

    #[inline]
    pub(super) fn commit_stall(&self) -> u64 {
        self.leading.as_ref().map_or(0, LeaderEvidence::stalled_timeouts)
    }

    pub(crate) fn on_leadership(&mut self, leads: bool) {
        self.leading = leads.then(|| LeaderEvidence::new(self.election_ticks));
        self.pre_vote_at = None;
        if leads {
            self.distrusts_links_until = 0;
            self.expected = 0;
            self.on_contact(0);
        }
    }

    pub(crate) fn on_host_status(&mut self, status: HostStatus) {
        self.host = status;
        if status.is_receiving || status.is_receiving_snapshot {
            self.on_message();
        }
    }

    #[inline]
    pub(crate) fn on_message(&mut self) {
        self.message_at = self.now;
    }

    /// `leader` is 0 if this member has just been elected.
    pub(crate) fn on_contact(&mut self, leader: u64) {
        if leader != self.heard_leader {
            self.uplink_blocked_until = 0;
        }
        if leader != self.heard_leader || self.has_gap_in_contact() {
            self.heard_since = self.now;
        }
        self.heard_leader = leader;
        self.contact_at = self.now;
    }

    fn has_gap_in_contact(&self) -> bool {
        2 * (self.now - self.contact_at) > self.election_ticks
    }

    /// Follows a long silence on the connection for entries to `peer`.
    pub(crate) fn on_link_blocked(&mut self, peer: u64) {
        self.on_link_failure(peer);
        // A leader that was paused or unreachable has been silent on every connection.
        let has_heard_leader =
            !self.has_gap_in_contact() && self.now - self.heard_since >= self.election_ticks;
        if peer == self.heard_leader && has_heard_leader {
            self.uplink_blocked_until = self.now + BLOCKED_UPLINK_MEMORY * self.election_ticks;
        }
    }

    pub(crate) fn on_expected_index(&mut self, index: u64) {
        self.expected = index;
    }

    pub(crate) fn on_pre_vote(&mut self) {
        self.pre_vote_at = Some(self.now);
    }

    pub(crate) fn on_heartbeat_response(&mut self, peer: u64, report: HealthReport) {
        if let Some(leading) = &mut self.leading {
            leading.on_response(peer, report);
        }
    }

    pub(crate) fn on_link_failure(&mut self, peer: u64) {
        if let Some(leading) = &mut self.leading {
            leading.on_link_failure(peer);
        }
    }

    pub(super) fn tick(&mut self, log: LogPosition) {
        self.now += 1;
        self.cpu.tick(self.now, self.host.is_late);
        let is_stuck = log.applied == self.applied && log.applied < log.committed.min(log.persisted);
        self.unapplied_ticks = if is_stuck { self.unapplied_ticks + 1 } else { 0 };
        self.applied = log.applied;
        // The leader sends nothing more to a member that has not synced what it has.
        let is_missing = log.last == self.last && log.last == log.persisted && log.committed < self.expected;
        self.missing_ticks = if is_missing && !self.host.is_receiving { self.missing_ticks + 1 } else { 0 };
        self.last = log.last;
        if self.host.is_receiving_snapshot {
            self.snapshot_until = self.now + ENTRIES_MISSING_AFTER * self.election_ticks;
        }
        self.disk.tick(log, self.expected, !self.cpu.is_punctual());
        if self.disk.ticks_behind(log.persisted) > 0 || self.is_blocked_by_disk() {
            self.recovered_at = self.now + RECOVERED_AFTER * self.election_ticks;
        }
    }

    /// Operators choose their leases' TTLs by the election timeout, so that bounds the result.
    fn stall_ticks_max(&self) -> u64 {
        let ticks = STALL_MAX_MS.checked_div(self.host.tick_ms).unwrap_or(STALL_MAX_MS / DEFAULT_TICK_MS);
        ticks.clamp(self.election_ticks, 2 * self.election_ticks)
    }

    /// Follows [`HealthMonitor::tick`] on the leader. `others` are the other voters, the best successor first.
    pub(crate) fn tick_as_leader(
        &mut self,
        log: LogPosition,
        others: &[u64],
        is_handing_over: bool,
    ) -> Option<Handover> {
        let symptoms = OwnSymptoms {
            ticks_behind: self.disk.ticks_behind(log.persisted),
            unsynced_ticks: self.disk.unsynced_ticks(),
            stall_ticks_max: self.stall_ticks_max(),
            is_starved: self.cpu.is_starved(),
            late_ticks: self.cpu.late_ticks(),
            is_apply_stalled: self.unapplied_ticks >= APPLY_STALLED_AFTER * self.election_ticks,
        };
        let leading = self.leading.as_mut()?;
        leading.tick(log, symptoms, others);
        self.contact_at = self.now - leading.ticks_without_quorum(others);

        let handover = leading.handover(symptoms, others)?;
        // A transfer gets its time, and lengthens the pause only once. A hung leader has no time left: leases run down.
        if is_handing_over && handover.reason != HandoverReason::HungDisk {
            return None;
        }
        let timeouts_since = (self.now - self.handover_at) / self.election_ticks;
        // Such a leader renews no lease, so it must not wait for the end of the pause.
        let is_hung = matches!(
            handover.reason,
            HandoverReason::SyncStalled | HandoverReason::HungDisk | HandoverReason::ApplyStalled
        );
        if timeouts_since < self.handover_pause && !is_hung {
            return None;
        }
        let doubled = if timeouts_since > 2 * HANDOVER_PAUSE_MAX { 0 } else { 2 * self.handover_pause };
        self.handover_pause = doubled.clamp(HANDOVER_PAUSE_MIN, HANDOVER_PAUSE_MAX);
        self.handover_at = self.now;
        self.probation_until = self.now + self.handover_pause * self.election_ticks;
        if handover.reason == HandoverReason::EntriesLost {
            self.probation_until = self.now + PROBATION_AFTER_LOST_ENTRIES * self.election_ticks;
            // By then, the new leader's heartbeats have shown whether entries are missing.
            self.distrusts_links_until = self.now + 2 * ENTRIES_MISSING_AFTER * self.election_ticks;
        }
        Some(handover)
    }
}
