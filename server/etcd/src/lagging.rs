// SPDX-License-Identifier: Apache-2.0
//! Finds the replays that etcd 3.4's lagging index makes uncertain.
//!
//! etcd 3.4 advances the index of its database only with a change of keys, and from 3.4.8 with one of users. So the
//! database may have alarms, leases and users from entries that are replayed, and they may admit a request that etcd
//! has refused. Only the first change of keys is in doubt: if etcd made it, the database ends before it.
//!
//! Owns      the orders of entries for which the files allow both outcomes.
//! Never     applies an entry.

use super::release::{ApplyRule, Release};
use cairn_core::{Command, auth::Auth};
use cairn_proto::etcdserverpb::{self as pb, alarm_request::AlarmAction, request_op::Request};
use std::collections::BTreeSet;

/// What a request has to do with the small tables.
pub(super) enum TableUse {
    /// It attaches keys to these leases, which may be none.
    Leases(Vec<i64>),
    Grant(i64),
    Disarm,
    Auth,
}

/// What a request has changed in the replay.
#[derive(Clone, Copy, Default)]
pub(super) struct ReplayEffects {
    pub keys: bool,
    pub alarms: bool,
    pub users: bool,
}

/// A request whose outcome the files do not show.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Doubt {
    pub index: u64,
    pub why: &'static str,
    /// A later patch release has no such doubt.
    pub depends_on_patch: bool,
}

pub(super) struct LaggingIndex {
    lags_behind_users: bool,
    /// The index of the first change of keys, and its leases that no earlier entry grants.
    first_change: Option<(u64, Vec<i64>)>,
    earlier_grants: BTreeSet<i64>,
    has_disarmed: bool,
}

impl TableUse {
    pub(crate) fn of(command: &Command) -> TableUse {
        match command {
            Command::Put(put) => TableUse::Leases(Vec::from_iter(lease_of(put))),
            Command::Txn(txn) => TableUse::Leases(leases_of(txn)),
            Command::LeaseGrant(grant) => TableUse::Grant(grant.id),
            Command::Alarm(alarm) if alarm.action() == AlarmAction::Deactivate => TableUse::Disarm,
            Command::Auth(_) => TableUse::Auth,
            _ => TableUse::Leases(Vec::new()),
        }
    }
}

fn lease_of(put: &pb::PutRequest) -> Option<i64> {
    (put.lease != 0).then_some(put.lease)
}

fn leases_of(txn: &pb::TxnRequest) -> Vec<i64> {
    let leases = |op: &pb::RequestOp| match &op.request {
        Some(Request::RequestPut(put)) => Vec::from_iter(lease_of(put)),
        Some(Request::RequestTxn(inner)) => leases_of(inner),
        _ => Vec::new(),
    };
    txn.success.iter().chain(&txn.failure).flat_map(leases).collect()
}

/// The revision does not count: a repeated grant raises it.
pub(super) fn has_same_users(one: &Auth, other: &Auth) -> bool {
    one.enabled() == other.enabled() && one.users().eq(other.users()) && one.roles().eq(other.roles())
}

impl LaggingIndex {
    /// Returns `None` for a release whose index does not lag.
    pub(crate) fn of(release: Release) -> Option<LaggingIndex> {
        (!release.has(ApplyRule::TablesAdvanceIndex)).then(|| LaggingIndex {
            lags_behind_users: !release.has(ApplyRule::AuthAdvancesIndex),
            first_change: None,
            earlier_grants: BTreeSet::new(),
            has_disarmed: false,
        })
    }

    /// Takes in the next request, after the replay has applied it.
    pub(crate) fn check(&mut self, index: u64, used: TableUse, effects: ReplayEffects) -> Result<(), Doubt> {
        let first_index = self.first_change.as_ref().map(|(index, _)| *index);
        match used {
            TableUse::Leases(mut leases) => {
                if effects.keys && first_index.is_none() {
                    leases.retain(|lease| !self.earlier_grants.contains(lease));
                    self.first_change = Some((index, leases));
                }
            }
            TableUse::Grant(lease) => match &self.first_change {
                Some((index, leases)) if leases.contains(&lease) => {
                    return Err(Doubt { index: *index, why: LATER_LEASE, depends_on_patch: false });
                }
                Some(_) => {}
                None => {
                    self.earlier_grants.insert(lease);
                }
            },
            TableUse::Disarm => {
                self.has_disarmed |= effects.alarms;
                if let Some(index) = first_index
                    && !self.has_disarmed
                {
                    return Err(Doubt { index, why: EARLIER_ALARM, depends_on_patch: false });
                }
            }
            TableUse::Auth if self.lags_behind_users => {
                if first_index.is_some() || effects.users {
                    let index = first_index.unwrap_or(index);
                    return Err(Doubt { index, why: UNRECORDED_USERS, depends_on_patch: true });
                }
            }
            TableUse::Auth => {}
        }
        Ok(())
    }
}

const LATER_LEASE: &str = "etcd 3.4 does not record whether its lease existed at that time";
const EARLIER_ALARM: &str = "etcd 3.4 does not record whether an alarm was on at that time";
pub(super) const UNRECORDED_USERS: &str =
    "before 3.4.8, etcd does not record which changes of users its database has";

#[cfg(test)]
mod tests {
    use super::*;
    use TableUse::{Auth, Disarm, Grant};

    const NONE: ReplayEffects = ReplayEffects { keys: false, alarms: false, users: false };
    const KEYS: ReplayEffects = ReplayEffects { keys: true, ..NONE };
    const ALARMS: ReplayEffects = ReplayEffects { alarms: true, ..NONE };
    const USERS: ReplayEffects = ReplayEffects { users: true, ..NONE };

    fn put(leases: &[i64]) -> (TableUse, ReplayEffects) {
        (TableUse::Leases(leases.to_vec()), KEYS)
    }

    /// Returns the index of the request that is in doubt. The first has index 1.
    fn doubted<const N: usize>(release: &str, log: [(TableUse, ReplayEffects); N]) -> Option<u64> {
        let mut lagging = LaggingIndex::of(release.parse().expect("a release"))?;
        let mut results = (1..).zip(log).map(|(index, (used, effects))| lagging.check(index, used, effects));
        results.find_map(Result::err).map(|doubt| doubt.index)
    }

    #[test]
    fn a_write_is_in_doubt_if_the_database_lacks_an_alarm_that_is_disarmed_later() {
        assert_eq!(doubted("3.4.23", [put(&[]), put(&[]), (Disarm, NONE)]), Some(1));
        assert_eq!(doubted("3.4.23", [(Disarm, NONE), put(&[])]), None);
        assert_eq!(doubted("3.4.23", [put(&[]), (Disarm, ALARMS), (Disarm, NONE)]), None);
        assert_eq!(doubted("3.5.0", [put(&[]), (Disarm, NONE)]), None);
    }

    #[test]
    fn the_first_write_is_in_doubt_if_its_lease_is_granted_only_later() {
        assert_eq!(doubted("3.4.23", [(Grant(6), NONE), put(&[7]), (Grant(7), NONE)]), Some(2));
        assert_eq!(doubted("3.4.23", [(Grant(7), NONE), put(&[7]), (Grant(7), NONE)]), None);
        assert_eq!(doubted("3.4.23", [put(&[6]), put(&[7]), (Grant(7), NONE)]), None);
    }

    #[test]
    fn before_3_4_8_a_change_of_users_is_in_doubt_and_so_is_a_write_before_any_request_about_users() {
        assert_eq!(doubted("3.4.7", [(Auth, NONE), (Auth, USERS)]), Some(2));
        assert_eq!(doubted("3.4.7", [put(&[]), (Auth, NONE)]), Some(1));
        assert_eq!(doubted("3.4.7", [(Auth, NONE), put(&[])]), None);
        assert_eq!(doubted("3.4.8", [put(&[]), (Auth, USERS)]), None);
    }
}
