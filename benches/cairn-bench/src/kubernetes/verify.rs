// SPDX-License-Identifier: Apache-2.0
//! Compares the acknowledged writes with what the watchers saw and with what the members hold.
//!
//! Holds     a write without a response may or may not have happened: the watchers say which.

use std::collections::HashMap;

use serde::Serialize;

use super::model::KeyId;
use super::storage_client::KeyListing;

/// One write, as a writer or a watcher saw it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct KeyChange {
    pub revision: i64,
    pub id: KeyId,
    pub is_deletion: bool,
}

#[derive(Default, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct VerifyReport {
    pub acknowledged: u64,
    /// The writes without an acknowledgement.
    pub unknown: u64,
    pub missed_events: u64,
    pub repeated_events: u64,
    pub lost_writes: u64,
    /// The members whose keys were compared.
    pub members: usize,
    pub ok: bool,
}

impl VerifyReport {
    /// Adds one resource: its acknowledged writes, the events of each watcher, and the keys of each member.
    pub(crate) fn add(
        &mut self,
        writes: &[KeyChange],
        mut watchers: Vec<Vec<KeyChange>>,
        members: &[KeyListing],
    ) {
        for events in &mut watchers {
            let count = events.len();
            events.sort_unstable();
            events.dedup();
            self.repeated_events += (count - events.len()) as u64;
            self.missed_events +=
                writes.iter().filter(|write| events.binary_search(write).is_err()).count() as u64;
        }
        self.lost_writes += members.iter().map(|listing| count_lost(writes, &watchers, listing)).sum::<u64>();
        self.acknowledged += writes.len() as u64;
        self.members = members.len();
        self.ok = self.members > 0 && self.missed_events + self.repeated_events + self.lost_writes == 0;
    }
}

/// Counts the written keys that a member does not hold as their last change left them.
fn count_lost(writes: &[KeyChange], watchers: &[Vec<KeyChange>], listing: &KeyListing) -> u64 {
    let mut last = HashMap::new();
    for write in writes {
        let change = last.entry(write.id).or_insert(*write);
        *change = (*change).max(*write);
    }
    for event in watchers.iter().flatten().filter(|event| event.revision <= listing.revision) {
        last.entry(event.id).and_modify(|change| *change = (*change).max(*event));
    }
    let is_lost = |change: &&KeyChange| {
        listing.mod_revision(change.id) != (!change.is_deletion).then_some(change.revision)
    };
    last.values().filter(is_lost).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All changes are of one key, and a negative revision is a deletion. The member lists at revision 9. Returns the
    /// missed events, the repeated ones, and the lost writes.
    fn check(writes: &[i64], events: &[i64], stored: Option<i64>) -> [u64; 3] {
        let id = KeyId::of(0);
        let changes = |revisions: &[i64]| -> Vec<KeyChange> {
            revisions.iter().map(|r| KeyChange { revision: r.abs(), id, is_deletion: *r < 0 }).collect()
        };
        let listing =
            KeyListing { revision: 9, keys: stored.map(|stored| (id, stored)).into_iter().collect() };
        let mut report = VerifyReport::default();
        report.add(&changes(writes), vec![changes(events)], &[listing]);
        let counts = [report.missed_events, report.repeated_events, report.lost_writes];
        assert_eq!(report.ok, counts == [0; 3]);
        counts
    }

    #[test]
    fn each_acknowledged_write_must_be_seen_once() {
        assert_eq!(check(&[2, 3], &[2, 3], Some(3)), [0, 0, 0]);
        assert_eq!(check(&[2, 3], &[3], Some(3)), [1, 0, 0]);
        assert_eq!(check(&[2, 3], &[2, 2, 3], Some(3)), [0, 1, 0]);
    }

    #[test]
    fn a_member_must_hold_the_last_write_or_a_later_one_that_a_watcher_saw() {
        assert_eq!(check(&[2, 3], &[2, 3], Some(2)), [0, 0, 1]);
        assert_eq!(check(&[2], &[2], None), [0, 0, 1]);
        assert_eq!(check(&[2, -3], &[2, -3], Some(2)), [0, 0, 1]);
        assert_eq!(check(&[2], &[2], Some(4)), [0, 0, 1], "nobody saw revision 4");
        assert_eq!(check(&[12], &[12], Some(2)), [0, 0, 1], "the member is behind an acknowledged write");
        assert_eq!(check(&[2], &[2, 4, 10], Some(4)), [0, 0, 0], "revision 10 came after the list");
        assert_eq!(check(&[2], &[2, -4], None), [0, 0, 0], "its lease ended");
    }
}
