// SPDX-License-Identifier: Apache-2.0
//! The record of a drill: every acknowledged operation, and the state that follows from them.
//!
//! Owns      a model of etcd's keys, history, leases, users and roles.
//! Holds     one client writes at a time, so the operations have one order and at most one lacks its response.
//! Never     talks to a server, or shares code with one.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use cairn_proto::mvccpb::{Event, KeyValue, event::EventType};

/// Each write also puts this key, and only succeeds at the expected version. So a repeated write counts once.
pub(crate) const SEQUENCE_KEY: &str = "sequence";
pub(crate) const ROOT_PASSWORD: &str = "secret";

#[derive(Clone, Debug)]
pub(crate) struct Put {
    pub key: Bytes,
    pub value: Bytes,
    pub lease: i64,
}

#[derive(Clone, Debug)]
pub(crate) enum Operation {
    /// One transaction that deletes a prefix, puts keys outside it, and puts [`SEQUENCE_KEY`].
    Write {
        delete_prefix: Option<Bytes>,
        puts: Vec<Put>,
    },
    /// This many revisions that only put [`SEQUENCE_KEY`].
    Burst(i64),
    Compact(i64),
    GrantLease {
        id: i64,
        ttl_s: i64,
    },
    RevokeLease(i64),
    AddRole(String),
    /// Lets a role read a prefix.
    Permit {
        role: String,
        prefix: String,
    },
    AddUser {
        name: String,
        password: String,
    },
    SetPassword {
        name: String,
        password: String,
    },
    GrantRole {
        user: String,
        role: String,
    },
    DeleteUser(String),
    EnableAuth,
    /// What `cairnctl put` does.
    Put(Put),
    /// What `cairnctl del --prefix` does.
    DeletePrefix(Bytes),
    /// What `--bump-revision` with `--mark-compacted` does.
    Bump(i64),
}

/// The part of a state that changes without a revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Catalog {
    /// The granted TTL and the keys of each lease.
    pub leases: BTreeMap<i64, (i64, BTreeSet<Bytes>)>,
    /// The prefixes that each role may read.
    pub roles: BTreeMap<String, BTreeSet<String>>,
    /// The roles of each user.
    pub users: BTreeMap<String, BTreeSet<String>>,
    pub auth_enabled: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct State {
    pub revision: i64,
    /// Zero before the first compaction.
    pub compact_revision: i64,
    pub pairs: BTreeMap<Bytes, KeyValue>,
    /// The pairs at the compact revision, and the events after it.
    pub oldest_pairs: BTreeMap<Bytes, KeyValue>,
    pub events: Vec<Event>,
    pub catalog: Catalog,
    pub passwords: BTreeMap<String, String>,
}

impl Default for State {
    fn default() -> State {
        State {
            revision: 1,
            compact_revision: 0,
            pairs: BTreeMap::new(),
            oldest_pairs: BTreeMap::new(),
            events: Vec::new(),
            catalog: Catalog::default(),
            passwords: BTreeMap::new(),
        }
    }
}

impl State {
    pub(crate) fn sequence(&self) -> i64 {
        self.pairs.get(SEQUENCE_KEY.as_bytes()).map_or(0, |pair| pair.version)
    }

    pub(crate) fn apply(&mut self, operation: &Operation) {
        let Catalog { leases, roles, users, auth_enabled } = &mut self.catalog;
        match operation.clone() {
            Operation::Write { delete_prefix, mut puts } => {
                puts.push(sequence_put());
                self.commit(delete_prefix.map(|prefix| self.keys_under(&prefix)).unwrap_or_default(), puts);
            }
            Operation::Burst(count) => (0..count).for_each(|_| self.commit(Vec::new(), vec![sequence_put()])),
            Operation::Put(put) => self.commit(Vec::new(), vec![put]),
            Operation::DeletePrefix(prefix) => self.commit(self.keys_under(&prefix), Vec::new()),
            Operation::Compact(revision) => self.compact(revision),
            Operation::Bump(by) => {
                self.revision += by;
                self.compact(self.revision);
            }
            Operation::GrantLease { id, ttl_s } => drop(leases.insert(id, (ttl_s, BTreeSet::new()))),
            Operation::RevokeLease(id) => {
                let (_, keys) = leases.remove(&id).expect("only a known lease is revoked");
                self.commit(keys.into_iter().collect(), Vec::new());
            }
            Operation::AddRole(name) => drop(roles.insert(name, BTreeSet::new())),
            Operation::Permit { role, prefix } => roles.entry(role).or_default().extend([prefix]),
            Operation::AddUser { name, password } | Operation::SetPassword { name, password } => {
                users.entry(name.clone()).or_default();
                self.passwords.insert(name, password);
            }
            Operation::GrantRole { user, role } => users.entry(user).or_default().extend([role]),
            Operation::DeleteUser(name) => {
                users.remove(&name);
                self.passwords.remove(&name);
            }
            Operation::EnableAuth => *auth_enabled = true,
        }
    }

    fn keys_under(&self, prefix: &Bytes) -> Vec<Bytes> {
        let keys = self.pairs.range(prefix.clone()..).map(|(key, _)| key);
        keys.take_while(|key| key.starts_with(prefix)).cloned().collect()
    }

    /// Makes one revision, unless nothing changes.
    fn commit(&mut self, deletes: Vec<Bytes>, puts: Vec<Put>) {
        if deletes.is_empty() && puts.is_empty() {
            return;
        }
        self.revision += 1;
        let mod_revision = self.revision;
        for key in deletes {
            self.remove(&key);
            let kv = Some(KeyValue { key, mod_revision, ..KeyValue::default() });
            self.events.push(Event { r#type: EventType::Delete as i32, kv, prev_kv: None });
        }
        for Put { key, value, lease } in puts {
            let (create_revision, version) =
                self.remove(&key).map_or((mod_revision, 1), |old| (old.create_revision, old.version + 1));
            if let Some((_, keys)) = self.catalog.leases.get_mut(&lease) {
                keys.insert(key.clone());
            }
            let pair = KeyValue { key: key.clone(), create_revision, mod_revision, version, value, lease };
            self.events.push(Event { r#type: EventType::Put as i32, kv: Some(pair.clone()), prev_kv: None });
            self.pairs.insert(key, pair);
        }
    }

    fn remove(&mut self, key: &Bytes) -> Option<KeyValue> {
        let old = self.pairs.remove(key)?;
        if let Some((_, keys)) = self.catalog.leases.get_mut(&old.lease) {
            keys.remove(key);
        }
        Some(old)
    }

    fn compact(&mut self, revision: i64) {
        self.compact_revision = revision;
        let dropped = self.events.partition_point(|event| pair_of(event).mod_revision <= revision);
        for event in self.events.drain(..dropped) {
            let pair = pair_of(&event).clone();
            match event.r#type() {
                EventType::Put => self.oldest_pairs.insert(pair.key.clone(), pair),
                EventType::Delete => self.oldest_pairs.remove(&pair.key),
            };
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    pub acknowledged: Vec<Operation>,
    /// The operation that was sent and has no response. A server may have it or not.
    pub pending: Option<Operation>,
    /// The state after all acknowledged operations.
    pub state: State,
}

impl Record {
    pub(crate) fn acknowledge(&mut self, operation: Operation) {
        self.state.apply(&operation);
        self.acknowledged.push(operation);
        self.pending = None;
    }

    /// Returns each state at `revision` that contains the first `required` operations, with its number of operations.
    pub(crate) fn states_at(&self, revision: i64, required: usize) -> Vec<(usize, State)> {
        let mut state = State::default();
        let mut found = Vec::new();
        let mut operations = self.acknowledged.iter().chain(&self.pending);
        for count in 0.. {
            if count >= required && state.revision == revision {
                found.push((count, state.clone()));
            }
            let Some(operation) = operations.next() else { break };
            state.apply(operation);
        }
        found
    }

    /// Returns the number of operations up to the one that made `revision`.
    pub(crate) fn count_until(&self, revision: i64) -> usize {
        let mut state = State::default();
        let before = |operation: &&Operation| {
            let needed = state.revision < revision;
            state.apply(operation);
            needed
        };
        self.acknowledged.iter().take_while(before).count()
    }

    /// Continues from the state that a server was found to have.
    pub(crate) fn rebase(&mut self, count: usize, state: State) {
        self.acknowledged.extend(self.pending.take());
        self.acknowledged.truncate(count);
        self.state = state;
    }
}

pub(crate) fn sequence_put() -> Put {
    Put { key: SEQUENCE_KEY.into(), value: Bytes::new(), lease: 0 }
}

pub(crate) fn pair_of(event: &Event) -> &KeyValue {
    event.kv.as_ref().expect("an event has a pair")
}

/// Returns the end of the range of a prefix, which must end in a byte below 255.
pub(crate) fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    end.into()
}
