// SPDX-License-Identifier: Apache-2.0
//! Decides whether another voter would clearly lead better.
//!
//! Owns      what a leader has seen of its followers and of its own commits, since its election.
//! Holds     each reason is a comparison that has held for a while. So a leader stays if all members are equally slow.
//! Never     names a voter that does not respond.

use super::{HealthReport, LogPosition, cpu};
use std::collections::BTreeMap;

/// In election timeouts.
const COMMITS_STALLED_AFTER: u64 = 2;
/// A hung leader also waits one election timeout for the transfer that its stalled sync has begun.
const DISK_HUNG_AFTER: u64 = 2;

/// A voter that has missed more heartbeats than this gets the lead only if no other can.
const SILENT_TICKS: u64 = 4;

/// Why a leader transfers leadership.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HandoverReason {
    #[error("its disk is much slower than those of the other voters")]
    SlowDisk,
    #[error("a write to its WAL has stalled, and the other voters have gone on without it")]
    SyncStalled,
    #[error("its disk hangs")]
    HungDisk,
    #[error("it has stopped applying entries: check the disk of its store")]
    ApplyStalled,
    #[error("it gets too little CPU time")]
    Starved,
    #[error("another voter reaches more members")]
    FewerVoters,
    #[error("it exchanges heartbeats with the other voters, but no entries: check the MTU")]
    EntriesLost,
}

#[derive(Clone, Copy)]
pub(in crate::replica) struct Handover {
    pub to: u64,
    pub reason: HandoverReason,
}

/// What is wrong with the leader itself at one tick.
#[derive(Clone, Copy)]
pub(super) struct OwnSymptoms {
    /// For this many ticks, one sync has been behind the quorum.
    pub ticks_behind: u64,
    /// The oldest entry that is not synced has waited for this many ticks.
    pub unsynced_ticks: u64,
    /// A healthy disk may stall for this many ticks.
    pub stall_ticks_max: u64,
    pub is_starved: bool,
    pub late_ticks: usize,
    pub is_apply_stalled: bool,
}

#[derive(Clone, Copy, Default)]
struct FollowerEvidence {
    heard_at: Option<u64>,
    report: HealthReport,
    /// The last tick at which it was not fit.
    unfit_at: u64,
    /// A connection to it broke or was blocked while commits were stalled.
    has_link_failed: bool,
}

#[derive(Default)]
pub(super) struct LeaderEvidence {
    election_ticks: u64,
    /// The ticks since the election.
    now: u64,
    followers: BTreeMap<u64, FollowerEvidence>,
    /// Rises with each tick at which the disk is behind, and falls with each other one.
    slow_ticks: u64,
    /// For this many ticks, a follower has reached more voters.
    outreached_ticks: u64,
    committed: u64,
    /// For this many ticks, no entry after `committed` was committed although the Raft log has one.
    stalled_ticks: u64,
}

/// Returns how many of the other voters a leader needs for a quorum.
fn needed(others: &[u64]) -> usize {
    others.len().div_ceil(2)
}

impl LeaderEvidence {
    pub(super) fn new(election_ticks: u64) -> LeaderEvidence {
        LeaderEvidence { election_ticks, ..LeaderEvidence::default() }
    }

    pub(super) fn on_response(&mut self, peer: u64, report: HealthReport) {
        let follower = self.followers.entry(peer).or_default();
        follower.heard_at = Some(self.now);
        follower.report = report;
        if !report.is_fit {
            follower.unfit_at = self.now;
        }
    }

    pub(crate) fn on_link_failure(&mut self, peer: u64) {
        self.followers.entry(peer).or_default().has_link_failed = true;
    }

    pub(super) fn tick(&mut self, log: LogPosition, symptoms: OwnSymptoms, others: &[u64]) {
        self.now += 1;
        self.slow_ticks = if symptoms.ticks_behind > 0 {
            symptoms.stall_ticks_max.min(self.slow_ticks + 1)
        } else {
            self.slow_ticks.saturating_sub(1)
        };
        let is_outreached = self.now > self.election_ticks && self.better_connected(others).is_some();
        self.outreached_ticks = if is_outreached { self.outreached_ticks + 1 } else { 0 };
        if log.committed == self.committed && log.committed < log.last {
            self.stalled_ticks += 1;
        } else {
            self.committed = log.committed;
            self.stalled_ticks = 0;
            self.followers.values_mut().for_each(|follower| follower.has_link_failed = false);
        }
    }

    pub(crate) fn stalled_timeouts(&self) -> u64 {
        self.stalled_ticks / self.election_ticks
    }

    /// Returns the ticks since a quorum has responded, or has elected this member.
    pub(crate) fn ticks_without_quorum(&self, others: &[u64]) -> u64 {
        let silence = |peer: &u64| self.now - self.follower(*peer).heard_at.unwrap_or(0);
        let mut silences = Vec::from_iter(others.iter().map(silence).chain([0]));
        silences.sort_unstable();
        silences[needed(others)]
    }

    pub(crate) fn handover(&self, symptoms: OwnSymptoms, others: &[u64]) -> Option<Handover> {
        let has_quorum_without_self = self.responsive(others).count() > needed(others);
        let any_voter = self.responsive(others).next();
        let fit_voter = self.responsive(others).find(|peer| self.is_fit(*peer));
        // A slow link or a slow follower stalls commits too, but its connection still carries bytes.
        let connected = others.iter().filter(|peer| !self.follower(**peer).has_link_failed).count();
        let is_stalled = self.stalled_timeouts() >= COMMITS_STALLED_AFTER;
        // A leader that receives no large write has none to lose, and small ones still commit now and then.
        let blocked =
            self.responsive(others).filter(|peer| self.follower(*peer).report.is_uplink_blocked).count();
        let loses_entries =
            (is_stalled && connected < needed(others)) || others.len() - blocked < needed(others);
        let OwnSymptoms { ticks_behind, unsynced_ticks, stall_ticks_max, .. } = symptoms;
        let is_sync_stalled = ticks_behind >= self.election_ticks && unsynced_ticks >= stall_ticks_max;
        let is_disk_hung = ticks_behind >= DISK_HUNG_AFTER * self.election_ticks
            && unsynced_ticks >= stall_ticks_max + self.election_ticks;
        let (reason, to) = if loses_entries && has_quorum_without_self {
            (HandoverReason::EntriesLost, any_voter)
        } else if is_disk_hung && has_quorum_without_self {
            (HandoverReason::HungDisk, fit_voter.or(any_voter))
        } else if is_sync_stalled && has_quorum_without_self {
            (HandoverReason::SyncStalled, fit_voter.or(any_voter))
        } else if self.slow_ticks >= stall_ticks_max && has_quorum_without_self {
            // The commits are the comparison, so a voter that reports nothing will do.
            (HandoverReason::SlowDisk, fit_voter.or(any_voter))
        } else if symptoms.is_apply_stalled {
            (HandoverReason::ApplyStalled, fit_voter)
        } else if symptoms.is_starved && has_quorum_without_self {
            (HandoverReason::Starved, self.more_punctual(symptoms.late_ticks, others))
        } else if 2 * self.outreached_ticks >= self.election_ticks {
            (HandoverReason::FewerVoters, self.better_connected(others))
        } else {
            return None;
        };
        Some(Handover { to: to?, reason })
    }

    /// A member that reports nothing is assessed only by its silence.
    pub(crate) fn is_poor_successor(&self, peer: u64, own_connected_voters: usize) -> bool {
        let FollowerEvidence { heard_at, report, .. } = self.follower(peer);
        let is_silent = self.now - heard_at.unwrap_or(0) > SILENT_TICKS;
        is_silent
            || report.is_on_probation
            || report.connected_voters.is_some_and(|count| !report.is_fit || count < own_connected_voters)
    }

    fn follower(&self, peer: u64) -> FollowerEvidence {
        self.followers.get(&peer).copied().unwrap_or_default()
    }

    /// Returns the voters that have responded within an election timeout.
    fn responsive(&self, others: &[u64]) -> impl Iterator<Item = u64> {
        let is_recent = |at| self.now - at <= self.election_ticks;
        others.iter().copied().filter(move |peer| self.follower(*peer).heard_at.is_some_and(is_recent))
    }

    /// Returns whether the peer has been fit for an election timeout.
    fn is_fit(&self, peer: u64) -> bool {
        let follower = self.follower(peer);
        follower.report.is_fit && self.now - follower.unfit_at >= self.election_ticks
    }

    fn more_punctual(&self, late_ticks: usize, others: &[u64]) -> Option<u64> {
        let is_better = |peer| cpu::is_clearly_later(late_ticks, self.follower(peer).report.late_ticks);
        self.responsive(others).find(|peer| self.is_fit(*peer) && is_better(*peer))
    }

    fn better_connected(&self, others: &[u64]) -> Option<u64> {
        let reached = self.responsive(others).count();
        self.responsive(others)
            .find(|peer| self.is_fit(*peer) && self.follower(*peer).report.reached_voters > reached)
    }
}
