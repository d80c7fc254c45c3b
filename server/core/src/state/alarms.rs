// SPDX-License-Identifier: Apache-2.0
//! The active alarms, and which requests they forbid.
//!
//! Owns      the set of (member, type) pairs, and the way in which each alarm ends.
//! Holds     1. an alarm ends only through an entry of the Raft log, so all members agree (ALARM-7). A member that
//!              raised NOSPACE because it was full ends that alarm itself. An operator ends all others;
//!           2. CORRUPT takes precedence over NOSPACE (ALARM-6).
//! Never     raises or ends an alarm on its own: the member that finds a reason proposes it.

use crate::{Command, RpcError, validate::txn_cost};
use bytes::Bytes;
use cairn_proto::{errors, etcdserverpb as pb};
use pb::AlarmType;
use std::collections::BTreeMap;

/// The active alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Alarms {
    /// Sorted by type first, so that all alarms of one type are a range.
    active: BTreeMap<(i32, u64), ClearedBy>,
}

/// Who ends an alarm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClearedBy {
    Operator,
    /// The member that raised it, once it has room.
    Member,
}

/// The length of an alarm's key in the store: type and member, both big-endian.
const KEY_BYTES: usize = 12;
/// The stored value of an alarm that its member ends. Other alarms have an empty value.
const UNTIL_SPACE: &[u8] = b"until room";

impl Alarms {
    /// Raises an alarm that an operator must end. This also applies if its member raised it before. Returns false if
    /// it was already on.
    pub fn set(&mut self, member: u64, alarm: i32) -> bool {
        self.active.insert((alarm, member), ClearedBy::Operator).is_none()
    }

    /// Raises a member's NOSPACE, which ends once the member has room. Returns the value to store, or `None` if the
    /// alarm was already on.
    pub(crate) fn set_until_room(&mut self, member: u64) -> Option<Bytes> {
        let key = (AlarmType::Nospace as i32, member);
        if self.active.contains_key(&key) {
            return None;
        }
        self.active.insert(key, ClearedBy::Member);
        Some(Bytes::from_static(UNTIL_SPACE))
    }

    /// Returns the members whose NOSPACE ends once they have room.
    pub fn until_room(&self) -> impl Iterator<Item = u64> {
        let by_member = self.active.iter().filter(|(_, end)| **end == ClearedBy::Member);
        by_member.map(|((_, member), _)| *member)
    }

    /// Ends an alarm. Returns false if it was not on.
    pub fn clear(&mut self, member: u64, alarm: i32) -> bool {
        self.active.remove(&(alarm, member)).is_some()
    }

    /// Returns whether this alarm is on for one member.
    pub fn is_on(&self, member: u64, alarm: AlarmType) -> bool {
        self.active.contains_key(&(alarm as i32, member))
    }

    /// Returns whether this alarm is on for any member.
    pub fn has(&self, alarm: AlarmType) -> bool {
        let alarm = alarm as i32;
        self.active.range((alarm, 0)..=(alarm, u64::MAX)).next().is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// Lists the alarms of one type, or all alarms for NONE (AL-2).
    pub fn list(&self, alarm: i32) -> Vec<pb::AlarmMember> {
        let all = alarm == AlarmType::None as i32;
        let matching = self.active.keys().filter(|(a, _)| all || *a == alarm);
        matching.map(|&(alarm, member_id)| pb::AlarmMember { member_id, alarm }).collect()
    }

    /// Checks whether the active alarms allow a client's request. The check of the sender's permissions comes later
    /// (AL-7).
    ///
    /// # Errors
    /// The error of the alarm that forbids the request.
    pub fn admit_command(&self, command: &Command) -> Result<(), RpcError> {
        match command {
            Command::Put(_) | Command::LeaseGrant(_) | Command::Mirror(_) => self.admit(true),
            Command::Txn(r) => self.admit(txn_cost(r) > 0),
            Command::DeleteRange(_)
            | Command::Compact(_)
            | Command::LeaseRevoke(_)
            | Command::LeaseEnd { .. } => self.admit(false),
            _ => Ok(()),
        }
    }

    /// Checks whether the active alarms allow a request. `grows` means that the request needs space (ALARM-4 to
    /// ALARM-6).
    pub fn admit(&self, grows: bool) -> Result<(), RpcError> {
        if self.has(AlarmType::Corrupt) {
            Err(errors::CORRUPT)
        } else if grows && self.has(AlarmType::Nospace) {
            Err(errors::NO_SPACE)
        } else {
            Ok(())
        }
    }

    pub fn key(member: u64, alarm: i32) -> [u8; KEY_BYTES] {
        let mut key = [0; KEY_BYTES];
        key[..4].copy_from_slice(&alarm.to_be_bytes());
        key[4..].copy_from_slice(&member.to_be_bytes());
        key
    }

    /// Loads a stored alarm. Returns false if the bytes are not an alarm.
    pub(crate) fn restore_entry(&mut self, key: &Bytes, value: &Bytes) -> bool {
        let Ok(key) = <[u8; KEY_BYTES]>::try_from(&key[..]) else { return false };
        let (alarm, member) = key.split_at(4);
        let alarm = i32::from_be_bytes(alarm.try_into().expect("four bytes"));
        let member = u64::from_be_bytes(member.try_into().expect("eight bytes"));
        let end = if &value[..] == UNTIL_SPACE { ClearedBy::Member } else { ClearedBy::Operator };
        self.active.insert((alarm, member), end);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: ALARM-4, ALARM-5, ALARM-6, ALARM-7
    #[test]
    fn nospace_forbids_growth_and_corrupt_forbids_writes() {
        let mut alarms = Alarms::default();
        assert_eq!(alarms.admit(true), Ok(()));
        alarms.set(7, AlarmType::Nospace as i32);
        alarms.set(8, AlarmType::Nospace as i32);
        assert_eq!(alarms.admit(true), Err(errors::NO_SPACE));
        assert_eq!(alarms.admit(false), Ok(()));
        alarms.set(7, AlarmType::Corrupt as i32);
        assert_eq!((alarms.admit(true), alarms.admit(false)), (Err(errors::CORRUPT), Err(errors::CORRUPT)));
        assert!(alarms.clear(7, AlarmType::Corrupt as i32));
        assert!(!alarms.clear(7, AlarmType::Corrupt as i32));
        assert!(alarms.clear(7, AlarmType::Nospace as i32));
        assert_eq!(alarms.admit(true), Err(errors::NO_SPACE), "the other member's is still on");
    }

    // rule: AL-2
    #[test]
    fn alarms_are_listed_by_type_and_come_back_from_their_keys() {
        let mut alarms = Alarms::default();
        alarms.set(u64::MAX, AlarmType::Nospace as i32);
        alarms.set(3, AlarmType::Corrupt as i32);
        let mut restored = Alarms::default();
        for alarm in alarms.list(0) {
            let key = Alarms::key(alarm.member_id, alarm.alarm);
            assert!(restored.restore_entry(&Bytes::copy_from_slice(&key), &Bytes::new()));
        }
        assert_eq!(restored, alarms);
        assert_eq!(alarms.list(1), [pb::AlarmMember { member_id: u64::MAX, alarm: 1 }]);
        assert!(!restored.restore_entry(&Bytes::from_static(b"short"), &Bytes::new()));
    }

    #[test]
    fn an_alarm_that_its_member_ends_stays_one_over_a_restart_until_an_operator_raises_it_too() {
        let nospace = AlarmType::Nospace as i32;
        let mut alarms = Alarms::default();
        let value = alarms.set_until_room(7).expect("it was off");
        assert_eq!(alarms.set_until_room(7), None, "it is on");
        alarms.set(8, nospace);
        assert_eq!(alarms.set_until_room(8), None, "an operator ends it");
        assert_eq!(alarms.admit(true), Err(errors::NO_SPACE));
        let mut restored = Alarms::default();
        assert!(restored.restore_entry(&Bytes::copy_from_slice(&Alarms::key(7, nospace)), &value));
        assert!(restored.restore_entry(&Bytes::copy_from_slice(&Alarms::key(8, nospace)), &Bytes::new()));
        assert_eq!(restored, alarms);
        assert_eq!(restored.until_room().collect::<Vec<_>>(), [7]);
        restored.set(7, nospace);
        assert_eq!(restored.until_room().next(), None);
    }
}
