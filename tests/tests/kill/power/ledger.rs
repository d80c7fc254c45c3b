// SPDX-License-Identifier: Apache-2.0
//! What the clients were told, and whether a member still has it.
//!
//! Owns      the acknowledged writes, and those whose response was lost.
//! Holds     1. a write without a response may be there or not. Once a read has shown it, it counts as acknowledged;
//!           2. each revision belongs to one write, over all starts.
//! Never     sends a write.

use std::collections::BTreeMap;

use bytes::Bytes;
use cairn_proto::errors::{COMPACTED, FUTURE_REV};
use cairn_proto::etcdserverpb::{RangeRequest, RangeResponse};
use cairn_proto::mvccpb::KeyValue;
use cairn_tests::client::Client;
use cairn_tests::cluster::accepted;
use cairn_tests::request::{all_keys, get};

/// A put or a delete of one key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Write {
    pub key: String,
    /// No two writes have the same id.
    pub id: u64,
    /// `None` for a delete.
    pub value_bytes: Option<usize>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Violation {
    #[error("{write:?} was acknowledged at revision {revision}, and is lost")]
    Lost { write: Write, revision: i64 },
    #[error("revision {revision} was given to {first:?} and to {second:?}")]
    RevisionGivenTwice { revision: i64, first: Write, second: Write },
    #[error("{key} has a value at revision {revision} that nobody wrote there")]
    Invented { key: String, revision: i64 },
    #[error("the compaction at revision {0} was acknowledged, and is lost")]
    CompactionLost(i64),
    #[error("the members differ at revision {0}")]
    MembersDiffer(i64),
    #[error("a member does not start:\n{0}")]
    NoStart(String),
    #[error("`engine check` fails:\n{0}")]
    Damaged(String),
}

#[derive(Default)]
pub(super) struct Ledger {
    by_revision: BTreeMap<i64, Write>,
    /// By key, the revision of its newest write.
    newest: BTreeMap<String, i64>,
    /// The acknowledgements since the last check.
    unchecked: Vec<(i64, Write)>,
    unanswered: Vec<Write>,
    compaction_requested: i64,
    compaction_acknowledged: i64,
}

impl Write {
    /// Returns the value of a put. Each part of it tells the write.
    pub(super) fn value(&self) -> Option<Bytes> {
        let value_bytes = self.value_bytes?;
        let pattern = self.id.to_be_bytes();
        assert!(value_bytes >= pattern.len(), "the value must tell its write");
        let mut value = pattern.repeat(value_bytes.div_ceil(pattern.len()));
        value.truncate(value_bytes);
        Some(value.into())
    }

    /// Returns true if a read shows the key as this write left it.
    fn explains(&self, revision: i64, found: Option<&KeyValue>) -> bool {
        found.map(|pair| (pair.mod_revision, pair.value.clone()))
            == self.value().map(|value| (revision, value))
    }
}

impl Ledger {
    pub(super) fn acknowledge(&mut self, revision: i64, write: Write) {
        self.unchecked.push((revision, write));
    }

    pub(super) fn miss_response(&mut self, write: Write) {
        self.unanswered.push(write);
    }

    pub(super) fn request_compaction(&mut self, revision: i64) {
        self.compaction_requested = self.compaction_requested.max(revision);
    }

    pub(super) fn acknowledge_compaction(&mut self, revision: i64) {
        self.compaction_acknowledged = self.compaction_acknowledged.max(revision);
    }

    pub(super) fn unchecked_count(&self) -> usize {
        self.unchecked.len()
    }

    pub(super) fn newest_unchecked_revision(&self) -> Option<i64> {
        self.unchecked.last().map(|(revision, _)| *revision)
    }

    /// Compares the members with the ledger. All of them must have started anew since the last write was sent, so that
    /// no write can still take effect. Returns the number of acknowledged writes that are new since the last check.
    pub(super) async fn check(&mut self, members: &[Client]) -> Result<usize, Violation> {
        let unchecked = std::mem::take(&mut self.unchecked);
        for (revision, write) in &unchecked {
            self.enter(*revision, write.clone())?;
        }
        let current = read(&members[0], all_keys()).await.expect("the newest revision is readable");
        self.check_current(&current)?;
        let revision = current.header.as_ref().expect("a header").revision;
        for member in &members[1..] {
            let other = read(member, all_keys()).await.expect("the newest revision is readable");
            if other.kvs != current.kvs {
                return Err(Violation::MembersDiffer(revision));
            }
        }
        for ((revision, write), member) in unchecked.iter().zip(members.iter().cycle()) {
            if *revision < self.compaction_requested {
                continue;
            }
            let past = read(member, RangeRequest { revision: *revision, ..get(&write.key) }).await;
            if !past.is_some_and(|past| write.explains(*revision, past.kvs.first())) {
                return Err(Violation::Lost { write: write.clone(), revision: *revision });
            }
        }
        self.check_compaction(members).await?;
        self.unanswered.clear();
        Ok(unchecked.len())
    }

    fn enter(&mut self, revision: i64, write: Write) -> Result<(), Violation> {
        if let Some(first) = self.by_revision.insert(revision, write.clone()) {
            return Err(Violation::RevisionGivenTwice { revision, first, second: write });
        }
        let newest = self.newest.entry(write.key).or_default();
        *newest = revision.max(*newest);
        Ok(())
    }

    fn check_current(&mut self, current: &RangeResponse) -> Result<(), Violation> {
        let lost =
            |(revision, write): (&i64, &Write)| Violation::Lost { write: write.clone(), revision: *revision };
        let revision = current.header.as_ref().expect("a header").revision;
        if let Some(ahead) = self.by_revision.range(revision + 1..).next() {
            return Err(lost(ahead));
        }
        let key_of = |pair: &KeyValue| String::from_utf8_lossy(&pair.key).into_owned();
        let found: BTreeMap<String, &KeyValue> =
            current.kvs.iter().map(|pair| (key_of(pair), pair)).collect();
        for write in self.unanswered.clone() {
            match found.get(&write.key) {
                Some(pair) if write.explains(pair.mod_revision, Some(pair)) => {
                    self.enter(pair.mod_revision, write)?
                }
                // No read tells the revision of a delete.
                None if write.value_bytes.is_none() => drop(self.newest.remove(&write.key)),
                _ => {}
            }
        }
        for (key, revision) in &self.newest {
            let write = &self.by_revision[revision];
            if !write.explains(*revision, found.get(key).copied()) {
                return Err(lost((revision, write)));
            }
        }
        match found.into_iter().find(|(key, _)| !self.newest.contains_key(key)) {
            Some((key, pair)) => Err(Violation::Invented { key, revision: pair.mod_revision }),
            None => Ok(()),
        }
    }

    async fn check_compaction(&self, members: &[Client]) -> Result<(), Violation> {
        let revision = self.compaction_acknowledged - 1;
        if revision < 1 {
            return Ok(());
        }
        for member in members {
            if read(member, RangeRequest { revision, ..get("any") }).await.is_some() {
                return Err(Violation::CompactionLost(self.compaction_acknowledged));
            }
        }
        Ok(())
    }
}

/// Makes a linearizable read, also while the leader changes. `None` if the member lacks the revision.
async fn read(member: &Client, request: RangeRequest) -> Option<RangeResponse> {
    accepted(async || match member.kv.clone().range(request.clone()).await {
        Ok(response) => Ok(Some(response.into_inner())),
        Err(status) if [COMPACTED.text, FUTURE_REV.text].contains(&status.message()) => Ok(None),
        Err(status) => Err(status),
    })
    .await
}
