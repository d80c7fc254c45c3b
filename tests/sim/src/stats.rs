// SPDX-License-Identifier: Apache-2.0
//! Counts what happened in a run.
//!
//! Owns      the counts, which tests compare with minimums.
//! Never     says whether a count is high enough: the tests do.

use crate::swarm::CrashMoment;

macro_rules! counts {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counts of what happened, to check minimums.
        #[derive(Clone, Copy, Default, Debug, PartialEq, Eq)]
        pub struct Stats {
            $($(#[$doc])* pub $name: u64,)*
            /// Crashes at a chosen state, by [`CrashMoment`].
            pub crashes_at: [u64; CrashMoment::ALL.len()],
            /// The longest delay after a lease's time, among the timed leases.
            pub lease_late_ms: u64,
        }

        impl Stats {
            pub fn add(&mut self, other: &Stats) {
                $(self.$name += other.$name;)*
                self.lease_late_ms = self.lease_late_ms.max(other.lease_late_ms);
                for (sum, one) in self.crashes_at.iter_mut().zip(other.crashes_at) {
                    *sum += one;
                }
            }
        }
    };
}

counts! {
    steps,
    /// The time that passed for the members.
    simulated_ms,
    /// Seeds that ran twice with the same result.
    repeated,
    entries,
    acked,
    unknown,
    refused,
    reads,
    events,
    resumed,
    cut_off,
    crashes,
    failures,
    checkpoints,
    compactions,
    purges,
    expired,
    /// Leases whose end was timed, because nothing disturbed it.
    leases_timed,
    hashes,
    /// Leases that were revoked and granted again while their expiry was on its way.
    leases_anew,
    /// Changes of users and logins; requests that lacked permission; comparisons of a member's users while
    /// authentication was on.
    users_changed,
    without_rights,
    users_held,
    /// Raised alarms; requests that an alarm refused; requests that the quota refused.
    alarms,
    forbidden,
    over_quota,
    /// Linearizable reads that a learner has begun.
    learner_reads,
    defragmentations,
    /// Ranges with an order or a filter; watch responses in several fragments.
    sorted,
    fragmented,
    elections,
    partitions,
    pauses,
    delivered,
    answered_by_followers,
    snapshots,
    /// Snapshots that arrived when the receiver already had more.
    snapshots_late,
    installs,
    /// Installs in which a disk operation failed.
    installs_cut,
    /// How often entries were replaced by those of another leader.
    truncations,
    /// Log entries that were compared with those of other members.
    matched,
    /// Members that joined, became voters, were removed, or lost their disks; refused changes.
    joined,
    promoted,
    removed,
    lost,
    changes_refused,
    /// Members that continued alone after all others were lost; how many of them had possibly uncommitted changes of
    /// the membership in their logs; how many lacked entries that others had answered.
    forced,
    forced_pending,
    forced_behind,
    /// Damaged stores; how many of them had damage only outside the newest checkpoint; how many were found damaged;
    /// how many were replaced by a peer's store.
    rotted,
    rot_unmet,
    rot_found,
    repaired,
    /// Damaged logs, in total and by the place of the damage; logs in which the damaged part was no longer needed;
    /// members that did not start because of the damage; how many of these another voter had replaced at the end.
    logs_rotted,
    logs_rotted_sealed,
    logs_rotted_newest,
    logs_rotted_last,
    logs_unharmed,
    logs_lost,
    logs_replaced,
    /// How often all members were damaged at once; starts that found a gap in the log; runs in which no running peer
    /// could fill a gap; how many of these ended because no log had a copy either.
    all_damaged,
    gaps,
    needed_an_operator,
    without_a_copy,
}
