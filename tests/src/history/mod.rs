// SPDX-License-Identifier: Apache-2.0
//! The requests and answers of a cluster's clients, and the changes that really happened.
//!
//! Owns      the record of a request, and of a change as a watcher sees it.
//! Holds     each value is written by only one request, so a value identifies its writer.

/// Makes a [`Contradiction`] from the arguments of `format!`.
macro_rules! contradiction {
    ($($text:tt)*) => { Contradiction(format!($($text)*)) };
}

mod check;

use std::collections::BTreeMap;

use cairn_proto::mvccpb;

pub use check::{HistoryCounts, check, check_locks, check_watch};

/// A live key, as an answer or an event shows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LiveKey {
    pub value: String,
    pub created: i64,
    pub modified: i64,
    pub version: i64,
}

/// One change of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    pub revision: i64,
    pub key: String,
    /// `None` for a delete.
    pub put: Option<LiveKey>,
}

/// A request of a client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    Put {
        key: String,
        value: String,
    },
    Delete {
        key: String,
    },
    /// Puts the key if its last change was at revision `seen`.
    Swap {
        key: String,
        seen: i64,
        value: String,
    },
    /// Puts the same value to both keys, in one transaction.
    Pair {
        keys: [String; 2],
        value: String,
    },
    Get {
        key: String,
    },
    /// A serializable read.
    Stale {
        key: String,
    },
}

/// An answer, with the revision from its header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    Changed(i64),
    /// A delete of a missing key, or a swap that came too late.
    Unchanged(i64),
    Read(i64, Option<LiveKey>),
}

impl Answer {
    fn revision(&self) -> i64 {
        match self {
            Answer::Changed(revision) | Answer::Unchanged(revision) | Answer::Read(revision, _) => *revision,
        }
    }
}

/// One request and its answer. Times are nanoseconds of one clock.
#[derive(Clone, Debug)]
pub struct Op {
    pub begin: u64,
    pub end: u64,
    pub request: Request,
    /// `None` if no answer says what happened.
    pub answer: Option<Answer>,
}

impl LiveKey {
    /// Converts a pair from an answer.
    ///
    /// # Panics
    /// If the value is not text. All clients here write text.
    pub fn from_pair(kv: &mvccpb::KeyValue) -> LiveKey {
        LiveKey {
            value: text(&kv.value),
            created: kv.create_revision,
            modified: kv.mod_revision,
            version: kv.version,
        }
    }
}

impl Event {
    /// Converts an event from a watcher.
    ///
    /// # Panics
    /// If it has no pair, or the pair is not text.
    pub fn from_wire(event: &mvccpb::Event) -> Event {
        let kv = event.kv.as_ref().expect("an event has its pair");
        let put = (event.r#type() == mvccpb::event::EventType::Put).then(|| LiveKey::from_pair(kv));
        Event { revision: kv.mod_revision, key: text(&kv.key), put }
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("the tests write text")
}

/// Something that clients saw, and that no correct store could have shown them.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Contradiction(String);

/// All states of all keys, replayed from the events.
struct KeyHistory {
    /// The states of each key, each with the revision from which it holds.
    states: BTreeMap<String, Vec<(i64, Option<LiveKey>)>>,
    last: i64,
}

impl KeyHistory {
    /// Replays the events.
    ///
    /// # Errors
    /// If events are out of order, a revision is missing, or an event contradicts those before it.
    fn replay(events: &[Event]) -> Result<KeyHistory, Contradiction> {
        let mut past = KeyHistory { states: BTreeMap::new(), last: 1 };
        for event in events {
            if event.revision != past.last && event.revision != past.last + 1 {
                return Err(contradiction!("{event:?} follows revision {}", past.last));
            }
            past.last = event.revision;
            let before = past.at(&event.key, event.revision);
            if let Some(put) = &event.put {
                let (created, version) = match before {
                    Some(before) => (before.created, before.version + 1),
                    None => (event.revision, 1),
                };
                if (put.created, put.modified, put.version) != (created, event.revision, version) {
                    return Err(contradiction!("{event:?} follows {before:?}"));
                }
            } else if before.is_none() {
                return Err(contradiction!("{event:?} deletes nothing"));
            }
            past.states.entry(event.key.clone()).or_default().push((event.revision, event.put.clone()));
        }
        Ok(past)
    }

    /// Returns the key as it was at a revision.
    fn at(&self, key: &str, revision: i64) -> Option<&LiveKey> {
        let states = self.states.get(key)?;
        let after = states.partition_point(|(from, _)| *from <= revision);
        states[..after].last()?.1.as_ref()
    }
}
