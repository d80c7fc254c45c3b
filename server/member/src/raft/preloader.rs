// SPDX-License-Identifier: Apache-2.0
//! Loads the pages that writes will read, so that the thread which applies them seldom waits for the disk.
//!
//! Owns      which keys and old values a command reads, and when a look at them is worth its time.
//! Holds     1. while the store is cold, a client's write waits for its own pages before it is proposed, and a batch
//!              loads what is still absent in parallel before it is applied;
//!           2. while it is not, only one entry in each [`SAMPLE_EVERY_MS`] is looked at.
//! Never     changes or refuses a write.

use crate::{scheduling::disk_reads::DiskReadPool, state::LocalProposal, types::MemberClock};
use bytes::Bytes;
use cairn_core::{
    Command,
    admission::ClientId,
    replica::{CommittedEntry, log::EntryKind},
};
use cairn_engine::io;
use cairn_mvcc::{KeyRange, Preload, RangeEnd, Reader};
use cairn_proto::etcdserverpb::{self as pb, compare::TargetUnion, request_op::Request};
use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// How often an entry is looked at, to notice that the store has become cold.
const SAMPLE_EVERY_MS: u64 = 10;
/// After this time a write is proposed without its pages. Its own timeout begins then.
const PRELOAD_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Preloader {
    clock: MemberClock,
    reader: Reader,
    pool: DiskReadPool,
    next_sample_ms: AtomicU64,
    /// A watcher wants the values that writes replace.
    old_values_wanted: AtomicBool,
}

impl Preloader {
    pub(crate) fn new(clock: MemberClock, reader: Reader, pool: DiskReadPool) -> Preloader {
        Preloader { clock, reader, pool, next_sample_ms: 0.into(), old_values_wanted: false.into() }
    }

    /// Waits until the pages that a client's command will read are in memory. It never blocks the thread.
    pub(crate) async fn before_proposal(&self, client: ClientId, command: &Command) {
        let now_ms = self.clock.now_ms();
        // The proposer itself looks up the size of a value that a put keeps.
        if !self.reader.is_cold(now_ms) && !keeps_a_value(command) {
            return;
        }
        let mut keys = self.collector();
        keys.command(command);
        let preload = keys.preload;
        if preload.is_short() && io::without_waiting(now_ms, || self.reader.preload(&preload)) {
            return;
        }
        let reader = self.reader.clone();
        let load = self.pool.run(client, move || reader.preload(&preload));
        Box::pin(tokio::time::timeout(PRELOAD_TIMEOUT, load)).await.ok();
    }

    /// Loads the pages that committed entries will read, and blocks meanwhile. `old_values_wanted` returns whether a
    /// watcher wants the values that they replace.
    pub(crate) fn before_apply(
        &self,
        now_ms: u64,
        batch: &[CommittedEntry<LocalProposal>],
        old_values_wanted: impl FnOnce() -> bool,
    ) {
        let is_cold = self.reader.is_cold(now_ms);
        if !is_cold && now_ms < self.next_sample_ms.load(Relaxed) {
            return;
        }
        self.next_sample_ms.store(now_ms + SAMPLE_EVERY_MS, Relaxed);
        self.old_values_wanted.store(old_values_wanted(), Relaxed);
        let mut rest = batch;
        if !is_cold {
            // The sample may show that the store has become cold.
            let sample_len = batch.len().min(1);
            self.load(now_ms, &batch[..sample_len]);
            rest = &batch[sample_len..];
        }
        if !rest.is_empty() && self.reader.is_cold(now_ms) {
            self.load(now_ms, rest);
        }
    }

    fn load(&self, now_ms: u64, entries: &[CommittedEntry<LocalProposal>]) {
        let mut keys = self.collector();
        for CommittedEntry { entry, carried: context } in entries {
            if let Some(command) = context.as_ref().and_then(|context| context.command.as_ref()) {
                keys.command(command);
            } else if entry.kind == EntryKind::Normal
                && let Ok(command) = Command::decode(entry.data.clone())
            {
                keys.command(&command);
            }
        }
        io::waiting(now_ms, None, || self.reader.preload(&keys.preload));
    }

    fn collector(&self) -> KeyCollector {
        KeyCollector { preload: Preload::default(), old_values_wanted: self.old_values_wanted.load(Relaxed) }
    }
}

/// Collects the keys that commands read while they are applied. The ranges of a transaction are read later.
struct KeyCollector {
    preload: Preload,
    old_values_wanted: bool,
}

impl KeyCollector {
    fn command(&mut self, command: &Command) {
        match command {
            Command::Put(put) => self.put(put),
            Command::DeleteRange(delete) => self.delete(delete),
            Command::Txn(txn) => self.txn(txn),
            Command::LeaseRevoke(pb::LeaseRevokeRequest { id }) | Command::LeaseEnd { id, .. } => {
                self.preload.add_lease(*id, self.old_values_wanted);
            }
            _ => {}
        }
    }

    fn txn(&mut self, txn: &pb::TxnRequest) {
        for compare in &txn.compare {
            let with_values = matches!(compare.target_union, Some(TargetUnion::Value(_)));
            self.add(&compare.key, &compare.range_end, with_values);
        }
        for request in requests(txn) {
            match request {
                Request::RequestPut(put) => self.put(put),
                Request::RequestDeleteRange(delete) => self.delete(delete),
                Request::RequestTxn(nested) => self.txn(nested),
                Request::RequestRange(_) => {}
            }
        }
    }

    fn put(&mut self, put: &pb::PutRequest) {
        self.add(&put.key, &Bytes::new(), put.prev_kv || put.ignore_value || self.old_values_wanted);
    }

    fn delete(&mut self, delete: &pb::DeleteRangeRequest) {
        self.add(&delete.key, &delete.range_end, delete.prev_kv || self.old_values_wanted);
    }

    fn add(&mut self, key: &Bytes, range_end: &Bytes, with_values: bool) {
        self.preload.add_keys(
            KeyRange { key: key.clone(), end: RangeEnd::from_wire(range_end.clone()) },
            with_values,
        );
    }
}

fn keeps_a_value(command: &Command) -> bool {
    fn in_txn(txn: &pb::TxnRequest) -> bool {
        requests(txn).any(|request| match request {
            Request::RequestPut(put) => put.ignore_value,
            Request::RequestTxn(nested) => in_txn(nested),
            Request::RequestRange(_) | Request::RequestDeleteRange(_) => false,
        })
    }
    match command {
        Command::Put(put) => put.ignore_value,
        Command::Txn(txn) => in_txn(txn),
        _ => false,
    }
}

/// Returns the requests of both branches.
fn requests(txn: &pb::TxnRequest) -> impl Iterator<Item = &Request> {
    txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref())
}
