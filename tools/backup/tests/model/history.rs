// SPDX-License-Identifier: Apache-2.0
//! One history of a cluster: its Raft log, with the whole state after each entry.
//!
//! Owns      the record that every answer is compared with, and the ways in which a history forks.
//! Holds     the marks of its times come from the daemon's own `Timeline`.

use crate::clock::{LeaderClock, Step, TrueTime};
use bytes::Bytes;
use cairn_backup::files::Pairs;
use cairn_core::{
    mirror::{MirrorChange, UsersStep},
    timeline::Timeline,
};
use cairn_insight::{AccessRules, LeaseChange};
use cairn_proto::mvccpb::KeyValue;
use fastrand::Rng;
use prost::Message as _;
use std::{collections::BTreeMap, rc::Rc};

const KEYS: u8 = 12;
/// Few ids, so that a lease is granted again with another TTL.
const LEASES: i64 = 4;

#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct State {
    pub pairs: Rc<Pairs>,
    pub leases: BTreeMap<i64, i64>,
    pub access: AccessRules,
}

#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub index: u64,
    pub true_ms: i64,
    /// The second that the leader has put into it.
    stamp: Option<i64>,
    /// The second of the newest mark.
    pub second: i64,
    pub revision: i64,
    pub state: State,
    pub lease_change: Option<LeaseChange>,
    pub changes_access: bool,
}

pub(crate) struct History {
    pub time: TrueTime,
    pub clock: LeaderClock,
    pub cluster_id: u64,
    /// 0 until a backup asks.
    pub id: u64,
    /// A machine that is reset to an older disk keeps this number, because nothing tells the cluster of that.
    pub family: usize,
    pub log: Vec<Entry>,
    pub changes: Vec<MirrorChange>,
    pub compact_revision: i64,
    pub timeline: Timeline,
    stamped: Option<i64>,
}

impl History {
    /// Begins with a state that has no past, as a founding or a restore with a bump does.
    pub(crate) fn begin(
        time: TrueTime,
        cluster_id: u64,
        family: usize,
        revision: i64,
        state: State,
    ) -> History {
        let mut changes = Vec::from_iter(state.pairs.values().map(|kv| MirrorChange {
            kv: kv.clone(),
            sub: 0,
            delete: false,
        }));
        changes.sort_by_key(|change| change.kv.mod_revision);
        for (sub, change) in (0..).zip(&mut changes) {
            change.sub = sub;
        }
        let first = Entry {
            index: 1,
            true_ms: time.now_ms(),
            stamp: None,
            second: 0,
            revision,
            state,
            lease_change: None,
            changes_access: false,
        };
        History {
            time,
            clock: LeaderClock::default(),
            cluster_id,
            id: 0,
            family,
            log: vec![first],
            changes,
            compact_revision: if revision > 1 { revision } else { -1 },
            timeline: Timeline::default(),
            stamped: None,
        }
    }

    /// Returns a copy as it was after the entry at `place`, with the same id.
    pub(crate) fn copy_up_to(&self, place: usize) -> History {
        let log = self.log[..=place].to_vec();
        let revision = log[place].revision;
        let mut timeline = Timeline::default();
        for pair in log.windows(2) {
            if let Some(second) = pair[1].stamp {
                timeline.note_stamp(second, pair[0].revision);
            }
        }
        History {
            clock: self.clock.clone(),
            log,
            changes: self
                .changes
                .iter()
                .filter(|change| change.kv.mod_revision <= revision)
                .cloned()
                .collect(),
            compact_revision: self.compact_revision.min(revision),
            timeline,
            stamped: None,
            ..*self
        }
    }

    /// Returns what `--force-new-cluster` and `recover` make: the same Raft log, without the id.
    pub(crate) fn fork(&self, family: usize) -> History {
        History { id: 0, family, ..self.copy_up_to(self.log.len() - 1) }
    }

    /// Returns what `snapshot restore` makes: the same revisions, with a new Raft log and without times.
    pub(crate) fn through_snapshot(&self, family: usize) -> History {
        let Entry { revision, state, .. } = self.last().clone();
        History {
            changes: self.changes.clone(),
            compact_revision: self.compact_revision,
            clock: self.clock.clone(),
            ..History::begin(self.time, self.cluster_id, family, revision, state)
        }
    }

    pub(crate) fn last(&self) -> &Entry {
        self.log.last().expect("a history has a first entry")
    }

    pub(crate) fn clock_ms(&self) -> i64 {
        self.clock.at(self.time.now_ms())
    }

    pub(crate) fn describe(&self) -> String {
        let entry = |entry: &Entry| {
            let Entry { index, true_ms, revision, state, .. } = entry;
            format!(
                "\n  {index} at {true_ms} (clock {}): revision {revision} {:?}",
                self.clock.at(*true_ms),
                state.leases
            )
        };
        format!("{:?}{}", self.clock.steps, String::from_iter(self.log.iter().map(entry)))
    }

    /// Returns the pairs at a revision, also if it is older than the Raft log.
    pub(crate) fn pairs_at(&self, revision: i64) -> Pairs {
        let mut pairs = Pairs::new();
        for MirrorChange { kv, delete, .. } in
            self.changes.iter().filter(|each| each.kv.mod_revision <= revision)
        {
            if *delete {
                pairs.remove(&kv.key);
            } else {
                pairs.insert(kv.key.clone(), kv.clone());
            }
        }
        pairs
    }

    /// Appends an entry that changes nothing so far.
    pub(crate) fn append(&mut self) -> &mut Entry {
        self.append_in(self.clock_ms().div_euclid(1000))
    }

    fn append_in(&mut self, second: i64) -> &mut Entry {
        let mut entry =
            Entry { stamp: None, lease_change: None, changes_access: false, ..self.last().clone() };
        if self.stamped != Some(second) {
            self.stamped = Some(second);
            self.timeline.note_stamp(second, entry.revision);
            entry.stamp = Some(second);
        }
        entry.index += 1;
        entry.true_ms = self.time.now_ms();
        entry.second = self.timeline.from_revision(i64::MAX).next().map_or(0, |mark| mark.second);
        self.log.push(entry);
        self.log.last_mut().expect("it was just added")
    }

    /// A leader stamps both sides of a step back.
    pub(crate) fn set_clock(&mut self, by_ms: i64) {
        let before = self.clock_ms().div_euclid(1000);
        self.clock.steps.push(Step { true_ms: self.time.now_ms(), by_ms });
        if self.clock_ms().div_euclid(1000) < before {
            self.append_in(before);
            self.append();
        }
    }

    pub(crate) fn compact(&mut self, rng: &mut Rng) {
        let revision = self.append().revision;
        self.compact_revision = self.compact_revision.max(revision - rng.i64(0..4)).max(1);
    }

    /// Applies one request of a client.
    pub(crate) fn write(&mut self, rng: &mut Rng) {
        let state = self.last().state.clone();
        let lease = rng.i64(1..=LEASES);
        match rng.u8(0..12) {
            0 => self.change_users(rng),
            1 | 2 if state.leases.contains_key(&lease) => {
                let attached = state.pairs.values().filter(|kv| kv.lease == lease);
                self.change_keys(attached.map(|kv| (kv.key.clone(), None)).collect(), 0);
                self.change_lease(lease, None);
            }
            1 | 2 => {
                self.append();
                self.change_lease(lease, Some(rng.i64(100..1000)));
            }
            3 => self.change_keys(
                state.pairs.keys().take(rng.usize(1..20)).map(|key| (key.clone(), None)).collect(),
                0,
            ),
            _ => {
                // All values have one length, so that no check of sizes tells two histories apart.
                let keys = rng.u8(0..KEYS)..KEYS;
                let count = if rng.u8(0..8) == 0 { usize::MAX } else { 1 };
                let put = |key: u8| {
                    (Bytes::from(vec![b'a' + key]), Some(Bytes::from(rng.u64(..).to_le_bytes().to_vec())))
                };
                let lease = if state.leases.contains_key(&lease) { lease } else { 0 };
                self.change_keys(keys.take(count).map(put).collect(), lease);
            }
        }
    }

    fn change_users(&mut self, rng: &mut Rng) {
        let entry = self.append();
        let users = UsersStep { enabled: rng.bool(), revision: rng.u64(1..1 << 40), ..UsersStep::default() };
        entry.state.access = AccessRules { users: users.encode_to_vec().into(), ..Default::default() };
        entry.changes_access = true;
    }

    /// Makes the last entry grant or end a lease.
    fn change_lease(&mut self, id: i64, ttl_s: Option<i64>) {
        let entry = self.log.last_mut().expect("a history has a first entry");
        match ttl_s {
            Some(ttl_s) => entry.state.leases.insert(id, ttl_s),
            None => entry.state.leases.remove(&id),
        };
        entry.lease_change = Some(LeaseChange { id, ttl_s });
    }

    /// Appends an entry that puts or deletes these keys.
    fn change_keys(&mut self, values: Vec<(Bytes, Option<Bytes>)>, lease: i64) {
        let entry = self.append();
        entry.revision += i64::from(!values.is_empty());
        let mod_revision = entry.revision;
        let pairs = Rc::make_mut(&mut entry.state.pairs);
        let mut changes = Vec::new();
        for (sub, (key, value)) in (0..).zip(values) {
            let old = pairs.remove(&key);
            let mut kv = KeyValue { key: key.clone(), mod_revision, ..KeyValue::default() };
            if let Some(value) = value.clone() {
                kv.create_revision = old.as_ref().map_or(mod_revision, |old| old.create_revision);
                kv.version = old.map_or(1, |old| old.version + 1);
                kv.value = value;
                kv.lease = lease;
                pairs.insert(key, kv.clone());
            }
            changes.push(MirrorChange { kv, sub, delete: value.is_none() });
        }
        self.changes.append(&mut changes);
    }
}
