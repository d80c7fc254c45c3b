// SPDX-License-Identifier: Apache-2.0
//! The quota of a store: how much still fits, when the store counts as full, and when to warn the operator.
//!
//! Owns      the two rules for the alarm NOSPACE that a member raises itself, and the steps of the warnings.
//! Holds     1. a store is full from [`FULL_PERCENT`] of its quota on, and the alarm is on only while the store is
//!              full. So a single write that is too large for the remaining space does not stop the others;
//!           2. the member that an alarm names decides when the alarm ends. For a member that is gone, the leader
//!              decides.
//! Never     measures or proposes anything: the caller does.

use crate::{MemberId, state::ClusterView};

/// From this share of its quota on, a store is full.
pub(crate) const FULL_PERCENT: u64 = 90;
/// The shares of the quota at which the operator gets a warning.
const WARN_PERCENTS: [u64; 3] = [70, 85, 95];
/// A warning repeats only after the usage was this far below its step.
const CALM_PERCENT: u64 = 5;

/// The quota of an etcd without `--quota-backend-bytes`.
const ETCD_DEFAULT_BYTES: u64 = 2 << 30;

/// The usage of a store, and its quota.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QuotaUsage {
    /// The bytes in use that cannot be reused.
    pub held_bytes: u64,
    pub quota_bytes: u64,
}

impl QuotaUsage {
    /// Returns whether a write with this cost fits (ALARM-1).
    pub fn admits(self, cost: u64) -> bool {
        self.held_bytes.saturating_add(cost) < self.quota_bytes
    }

    pub fn is_full(self) -> bool {
        self.is_at(FULL_PERCENT)
    }

    /// Returns the usage in whole percent of the quota.
    pub fn percent(self) -> u64 {
        let percent = u128::from(self.held_bytes) * 100 / u128::from(self.quota_bytes.max(1));
        u64::try_from(percent).unwrap_or(u64::MAX)
    }

    fn is_at(self, percent: u64) -> bool {
        u128::from(self.held_bytes) * 100 >= u128::from(self.quota_bytes) * u128::from(percent)
    }
}

/// Returns a quota that a store of `held_bytes` fits and its snapshot does not: the store's own, or etcd's default.
/// etcd keeps all values plain, so with that quota it would start on the snapshot and refuse writes. 0 is no quota.
pub fn exceeded_quota(snapshot_bytes: u64, held_bytes: u64, quota_bytes: u64) -> Option<u64> {
    [quota_bytes, ETCD_DEFAULT_BYTES]
        .into_iter()
        .find(|quota| (held_bytes.max(1)..snapshot_bytes).contains(quota))
}

/// A store that may no longer fit its quota after a restore, which compresses its values with new dictionaries.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NearQuota {
    pub used_bytes: u64,
    pub quota_bytes: u64,
}

impl NearQuota {
    /// Returns `None` if the quota leaves room for that growth. 0 is no quota.
    pub fn of(used_bytes: u64, quota_bytes: u64) -> Option<NearQuota> {
        let near = NearQuota { used_bytes, quota_bytes };
        (1..near.restored_bytes_max()).contains(&quota_bytes).then_some(near)
    }

    /// The largest growth that was measured is 17 %, for a store of a few MB.
    pub fn restored_bytes_max(self) -> u64 {
        self.used_bytes.saturating_add(self.used_bytes / 5)
    }
}

/// Remembers which warnings were given.
#[derive(Clone, Copy, Debug, Default)]
pub struct Warnings {
    issued: usize,
}

impl Warnings {
    /// Returns the step that the store has reached, in percent, if a warning is due.
    pub fn next(&mut self, usage: QuotaUsage) -> Option<u64> {
        let reached = WARN_PERCENTS.iter().take_while(|percent| usage.is_at(**percent)).count();
        if reached > self.issued {
            self.issued = reached;
            return Some(WARN_PERCENTS[reached - 1]);
        }
        while self.issued > reached && !usage.is_at(WARN_PERCENTS[self.issued - 1] - CALM_PERCENT) {
            self.issued -= 1;
        }
        None
    }
}

/// Returns the members whose alarm should end, from the point of view of `own`. A member ends its own alarm once it
/// has room. The leader also ends the alarms of members that are gone. Alarms that an operator raised are not
/// included.
pub fn alarms_over(cluster: &ClusterView, own: MemberId, leads: bool, has_space: bool) -> Vec<u64> {
    let is_over = |member: &u64| {
        if *member == own.0 { has_space } else { leads && cluster.members.get(*member).is_none() }
    };
    cluster.alarms.until_room().filter(is_over).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(held_bytes: u64) -> QuotaUsage {
        QuotaUsage { held_bytes, quota_bytes: 1000 }
    }

    // rule: ALARM-1
    #[test]
    fn a_write_fits_below_the_quota_and_a_store_is_full_from_ninety_percent_on() {
        assert!(usage(0).admits(999) && !usage(0).admits(1000) && !usage(1000).admits(0));
        assert!(!usage(899).is_full() && usage(900).is_full());
        assert_eq!((usage(899).percent(), usage(2000).percent()), (89, 200));
        let huge = QuotaUsage { held_bytes: u64::MAX, quota_bytes: u64::MAX };
        assert!(huge.is_full() && huge.percent() == 100 && !huge.admits(1));
    }

    #[test]
    fn a_snapshot_is_too_large_for_etcd_only_by_a_quota_that_the_store_fits() {
        const GIB: u64 = 1 << 30;
        assert_eq!(exceeded_quota(900, 200, 1000), None);
        assert_eq!(exceeded_quota(1001, 200, 1000), Some(1000));
        assert_eq!(exceeded_quota(1001, 200, 0), None);
        assert_eq!(exceeded_quota(3 * GIB, GIB, 50 * GIB), Some(2 * GIB), "etcd's default");
        assert_eq!(exceeded_quota(30 * GIB, 6 * GIB, 50 * GIB), None, "no default has fitted for long");
    }

    #[test]
    fn each_step_is_warned_of_once_until_the_store_was_well_below_it() {
        let mut warnings = Warnings::default();
        let told: Vec<Option<u64>> = [0, 699, 700, 750, 849, 850, 960, 900, 960, 899, 951, 600, 990]
            .map(|held| warnings.next(usage(held)))
            .into();
        let expected = [
            None,
            None,
            Some(70),
            None,
            None,
            Some(85),
            Some(95),
            None,
            None,
            None,
            Some(95),
            None,
            Some(95),
        ];
        assert_eq!(told, expected);
    }

    #[test]
    fn a_member_ends_its_own_alarm_and_a_leader_those_of_members_that_are_gone() {
        let mut cluster = ClusterView::default();
        let (own, gone, by_hand) = (MemberId(1), 2, 3);
        cluster.alarms.set_until_room(own.0);
        cluster.alarms.set_until_room(gone);
        cluster.alarms.set(by_hand, cairn_proto::etcdserverpb::AlarmType::Nospace as i32);
        let over = |leads, has_space| alarms_over(&cluster, own, leads, has_space);
        assert!(over(false, false).is_empty());
        assert_eq!(over(false, true), [1]);
        assert_eq!(over(true, false), [2]);
        assert_eq!(over(true, true), [1, 2]);
    }
}
