// SPDX-License-Identifier: Apache-2.0
//! How the member reads its store for clients.
//!
//! Owns      the estimate of how long a read takes, which decides where it runs.
//! Holds     1. a read that may look at many keys never runs on the threads that serve connections, because these
//!              also receive the heartbeats of peers;
//!           2. nor does a read that waits for the disk;
//!           3. a long read ends soon after its caller has gone.
//! Never     writes, or decides who may read.

use crate::{
    scheduling::{
        disk_reads::DiskReadPool,
        hashing::{HashRequest, HashScheduler},
        scans::ScanScheduler,
    },
    state::{ClusterState, Lifecycle},
    types::{
        MemberClock,
        observer::Observer,
        stages::{self, RequestStage},
    },
};
use cairn_core::{RpcError, admission::ClientId, convert, repair, state::FatalError};
use cairn_engine::{Error as EngineError, io, rechecking};
use cairn_etcd::SaveError;
use cairn_host::run_blocking;
use cairn_mvcc::{
    HashDone, Op, OpDone, OpError, Pairs, RangeEnd, RangeOp, RangeParts, Reader, SortTarget, TxnDone, TxnOp,
};
use cairn_proto::{errors, etcdserverpb as pb};
use std::{sync::Arc, time::Instant};
use tokio::sync::watch;

/// The response to a read of corrupt data. Clients retry a read with this code at another member.
pub(crate) const STORE_DAMAGED: RpcError = RpcError {
    symbol: "",
    code: errors::STOPPED.code,
    text: "etcdserver: the response needs a damaged part of this member's store: use another member, and run `cairnctl doctor`",
};
/// The same where no retry can help.
pub(crate) const ONLY_STORE_DAMAGED: RpcError = RpcError {
    symbol: "",
    code: errors::CORRUPT.code,
    text: "etcdserver: the response needs a damaged part of the store: run `cairnctl doctor`",
};

/// A range of at most this many pairs is read on the spot.
pub(crate) const PAIRS_ON_THE_SPOT: i64 = 64;

/// How much a read may look at, however little it returns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum ReadCost {
    /// So little that the read is done on the spot if its pages are in memory.
    Short,
    /// Each key of an interval.
    Long,
    /// Each key of an interval, and the read has to remember them all before it can answer.
    Sorting,
}

impl ReadCost {
    fn for_range(op: &RangeOp) -> ReadCost {
        let filters = [op.min_mod, op.max_mod, op.min_create, op.max_create] != [0; 4];
        let page = op.count_only || (1..=PAIRS_ON_THE_SPOT).contains(&op.limit);
        if op.keys.end == RangeEnd::Single {
            ReadCost::Short
        } else if op.sort_target != SortTarget::Key && !op.count_only {
            ReadCost::Sorting
        } else if page && !filters && op.revision <= 0 {
            ReadCost::Short
        } else {
            // Counting at an old revision looks at everything that changed since.
            ReadCost::Long
        }
    }

    /// Returns how much the compares of a transaction look at. They decide which branches run.
    pub(crate) fn for_compares(op: &TxnOp) -> ReadCost {
        let ranged = op.compares.iter().any(|compare| compare.keys.end != RangeEnd::Single);
        let nested = op.success.iter().chain(&op.failure).filter_map(|op| match op {
            Op::Txn(txn) => Some(ReadCost::for_compares(txn)),
            Op::Range(_) | Op::Put(_) | Op::Delete(_) => None,
        });
        nested.fold(if ranged { ReadCost::Long } else { ReadCost::Short }, Ord::max)
    }

    /// Returns how much the ranges of a transaction look at.
    pub(crate) fn for_responses(done: &TxnDone) -> ReadCost {
        let cost_list = done.responses.iter().map(|response| match response {
            OpDone::Range(deferred) => ReadCost::for_range(&deferred.op),
            OpDone::Txn(done) => ReadCost::for_responses(done),
            OpDone::Put(_) | OpDone::Delete(_) => ReadCost::Short,
        });
        cost_list.fold(ReadCost::Short, Ord::max)
    }
}

/// Reads the store: short reads on the spot, and long ones on threads of their own.
pub(crate) struct StoreReader {
    pub observer: Arc<dyn Observer>,
    pub cluster: Arc<ClusterState>,
    pub life: Arc<Lifecycle>,
    pub reader: Reader,
    pub clock: MemberClock,
    pub disk_reads: DiskReadPool,
    pub scans: ScanScheduler,
    pub hashing: Arc<HashScheduler>,
    /// Everything up to this compact revision is purged.
    pub purged: watch::Sender<i64>,
}

impl StoreReader {
    /// Returns the full header for an answer that is given now (HDR-3).
    pub(crate) fn header(&self) -> pb::ResponseHeader {
        self.cluster.header_at(self.reader.revision().unwrap_or_default())
    }

    /// Reads the next pairs of a response into one buffer: at least one, if there are any.
    pub(crate) async fn next_part(
        &self,
        client: ClientId,
        mut parts: RangeParts,
        bytes_max: usize,
    ) -> Result<(Pairs, RangeParts), RpcError> {
        let long = parts.left() > PAIRS_ON_THE_SPOT as usize;
        let read = move |reader: &Reader| Ok((reader.next_part(&mut parts, bytes_max)?, parts));
        // The box keeps the future of a small request small.
        Box::pin(self.read(client, long, read)).await
    }

    pub(crate) async fn read_range(
        &self,
        client: ClientId,
        op: RangeOp,
        first_bytes_max: usize,
    ) -> Result<RangeParts, RpcError> {
        let cost = ReadCost::for_range(&op);
        let since = Instant::now();
        let mut is_counted = false;
        let read = move |reader: &Reader| {
            // A read that is repeated on another thread counts once in the statistics.
            if is_counted {
                return reader.uncounted().range_in_parts(&op, first_bytes_max);
            }
            is_counted = true;
            reader.range_in_parts(&op, first_bytes_max)
        };
        let done = self.read_repeatable(client, cost, read).await;
        self.observer.ranged(done.is_ok(), since.elapsed().as_secs_f64());
        done
    }

    /// Reads no more than `first_bytes_max` bytes of the ranges of a transaction that is done.
    pub(crate) async fn read_txn_ranges(
        &self,
        client: ClientId,
        done: TxnDone,
        first_bytes_max: usize,
    ) -> Result<TxnResult, RpcError> {
        let header = self.cluster.header_at(done.revision);
        let cost = ReadCost::for_responses(&done);
        let mut done = Some(done);
        let read = move |reader: &Reader| {
            let mut range_reader = TxnRangeReader { reader, first_bytes_max, scanned: 0, ranges: Vec::new() };
            let complete = range_reader.read(done.as_ref().expect("only a read that failed is repeated"))?;
            let done = done.take();
            if !complete {
                return Ok(None);
            }
            Ok(done.map(|done| TxnResult { header, ranges: range_reader.ranges, done }))
        };
        self.read_repeatable(client, cost, read).await?.ok_or(TXN_SCANS_TOO_MUCH)
    }

    /// Reads from a view. A short read runs on the spot. If it needs the disk it fails there and runs again on
    /// another thread, so a failure must leave `read` as it was.
    pub(crate) async fn read_repeatable<T: Send + 'static>(
        &self,
        client: ClientId,
        cost: ReadCost,
        mut read: impl FnMut(&Reader) -> Result<T, OpError> + Send + 'static,
    ) -> Result<T, RpcError> {
        if cost == ReadCost::Short {
            stages::enter(RequestStage::Apply);
            match io::without_waiting(self.clock.now_ms(), || read(&self.reader)) {
                Err(OpError::Engine(EngineError::NotResident)) => {}
                done => return done.map_err(|error| self.rpc_error(error)),
            }
        }
        // The box keeps the future of a get small.
        Box::pin(self.read_with_cost(client, cost, read)).await
    }

    /// Reads from a view, outside the runtime's own threads.
    pub(crate) fn read<T: Send + 'static>(
        &self,
        client: ClientId,
        long: bool,
        read: impl FnOnce(&Reader) -> Result<T, OpError> + Send + 'static,
    ) -> impl Future<Output = Result<T, RpcError>> {
        self.read_with_cost(client, if long { ReadCost::Long } else { ReadCost::Short }, read)
    }

    /// Reads from a view outside the runtime's own threads, where `cost` decides how. A long read ends soon after its
    /// caller has gone.
    pub(crate) async fn read_with_cost<T: Send + 'static>(
        &self,
        client: ClientId,
        cost: ReadCost,
        read: impl FnOnce(&Reader) -> Result<T, OpError> + Send + 'static,
    ) -> Result<T, RpcError> {
        stages::enter(RequestStage::Apply);
        if cost == ReadCost::Short {
            let reader = self.reader.clone();
            return self
                .disk_reads
                .run(client, move || read(&reader))
                .await
                .map_err(|error| self.rpc_error(error));
        }
        let permit = self.scans.acquire(client, cost == ReadCost::Sorting).await;
        let (scan, _waiting) = self.scans.begin(client);
        let reader = self.reader.with_scheduler(scan.clone());
        let clock = self.clock;
        let done = run_blocking(move || {
            let _permit = permit;
            scan.run(|| io::waiting(clock.now_ms(), Some(scan.clone()), || read(&reader)))
        });
        done.await.map_err(|error| self.rpc_error(error))
    }

    /// Returns the hash at a revision, where 0 is the current one. One hash is made at a time, and callers with the
    /// same question share it. A hash that a compaction left is returned at once, unless `anew` is set.
    pub(crate) async fn hash_store(
        self: &Arc<Self>,
        client: ClientId,
        revision: i64,
        is_fresh: bool,
    ) -> Result<HashDone, RpcError> {
        let is_of_revision = |done: &HashDone| done.hash_revision == revision && revision != 0;
        if !is_fresh && self.reader.compaction_hashes().iter().any(is_of_revision) {
            return self.read(client, true, move |reader| reader.hash_kv(revision)).await;
        }
        let reads = self.clone();
        let make = move |permit| async move {
            let scan = move |reader: &Reader| {
                let done =
                    if is_fresh { reader.hash_kv_uncached(revision) } else { reader.hash_kv(revision) };
                drop(permit);
                Ok(done)
            };
            reads.read(client, true, scan).await?.map_err(|error| reads.rpc_error(error))
        };
        self.hashing.request(HashRequest { revision, is_fresh }, make).await
    }

    /// Returns the refusal for a snapshot or a base that could not be made, and reports corruption that is the cause.
    pub(crate) fn backup_error(&self, error: SaveError) -> RpcError {
        match error {
            SaveError::Store(OpError::Engine(damage)) | SaveError::State(FatalError::Engine(damage))
                if repair::is_of_store(&damage) =>
            {
                self.rpc_error(OpError::Engine(damage))
            }
            _ => errors::CORRUPT,
        }
    }

    /// Returns the refusal for a failed read. Corrupt data are never served: the read fails, and a repair begins.
    pub(crate) fn rpc_error(&self, error: OpError) -> RpcError {
        match convert::rpc_error(error) {
            Ok(error) => error,
            Err(damage) if repair::is_of_store(&damage) => {
                self.life.damage.report(damage);
                if self.cluster.has_peers() { STORE_DAMAGED } else { ONLY_STORE_DAMAGED }
            }
            Err(engine) => {
                self.life.fail(engine);
                errors::STOPPED
            }
        }
    }
}

/// Once the ranges of a transaction have looked at this many keys and records, no more of them are read.
const TXN_SCANNED_MAX: u64 = 10_000_000;

/// The error in that case.
const TXN_SCANS_TOO_MUCH: RpcError =
    RpcError { symbol: "", code: 8, text: "etcdserver: the ranges of the txn request look at too many keys" };

/// The result of a transaction. Parts of its ranges may still have to be read.
pub struct TxnResult {
    pub header: pb::ResponseHeader,
    pub done: TxnDone,
    /// In the same order as in `done`.
    pub ranges: Vec<RangeParts>,
}

/// Reads the first part of each range of a transaction.
struct TxnRangeReader<'r> {
    reader: &'r Reader,
    first_bytes_max: usize,
    scanned: u64,
    ranges: Vec<RangeParts>,
}

impl TxnRangeReader<'_> {
    /// Returns false if the ranges look at too much.
    fn read(&mut self, done: &TxnDone) -> Result<bool, OpError> {
        for response in &done.responses {
            match response {
                OpDone::Range(deferred) => {
                    if self.scanned > TXN_SCANNED_MAX {
                        return Ok(false);
                    }
                    // The transaction may have deleted the pairs, so its client cannot read them again.
                    let parts =
                        rechecking(|| self.reader.deferred_in_parts(deferred.clone(), self.first_bytes_max))?;
                    self.first_bytes_max -= parts.first_bytes().min(self.first_bytes_max);
                    self.scanned += parts.looked();
                    self.ranges.push(parts);
                }
                OpDone::Txn(done) => {
                    if !self.read(done)? {
                        return Ok(false);
                    }
                }
                OpDone::Put(_) | OpDone::Delete(_) => {}
            }
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Member, MemberOptions};
    use cairn_mvcc::{Compare, CompareResult, CompareTarget, KeyRange, SortOrder};

    struct Quiet;

    impl Observer for Quiet {}

    /// Puts the keys from number `from` to number `to`.
    async fn fill(member: &Member, from: usize, to: usize) {
        for first in (from..to).step_by(100) {
            let put = |n| {
                pb::request_op::Request::RequestPut(pb::PutRequest {
                    key: format!("k{n:05}").into(),
                    value: "v".into(),
                    ..Default::default()
                })
            };
            let ops = (first..first + 100).map(|n| pb::RequestOp { request: Some(put(n)) });
            member.txn(pb::TxnRequest { success: ops.collect(), ..Default::default() }).await.expect("put");
        }
    }

    fn ranges() -> Vec<RangeOp> {
        let mut ops = Vec::new();
        for n in 0..64 {
            ops.push(RangeOp {
                limit: if n & 1 == 0 { 0 } else { 3 },
                count_only: n & 2 != 0,
                revision: if n & 4 == 0 { 0 } else { 2 },
                sort_order: if n & 8 == 0 { SortOrder::None } else { SortOrder::Descend },
                sort_target: if n & 16 == 0 { SortTarget::Key } else { SortTarget::Value },
                max_mod: if n & 32 == 0 { 0 } else { 1 },
                ..RangeOp::new(KeyRange::all())
            });
        }
        ops
    }

    #[tokio::test]
    async fn what_is_read_on_the_spot_looks_at_as_little_however_many_keys_there_are() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = MemberOptions::new(dir.path().to_path_buf(), 7);
        let member = Member::start(config, Arc::new(Quiet)).await.expect("it starts");
        let (mut keys, mut costs) = (0, Vec::new());
        for size in [300, 3000] {
            fill(&member, keys, size).await;
            keys = size;
            let scanned = ranges().into_iter().map(|op| {
                let parts = member.shared.reads.reader.range_in_parts(&op, usize::MAX).expect("reads");
                parts.looked()
            });
            costs.push(scanned.collect::<Vec<_>>());
        }
        let mut short = 0;
        for (n, op) in ranges().iter().enumerate() {
            let (few, many) = (costs[0][n], costs[1][n]);
            if ReadCost::for_range(op) == ReadCost::Short {
                assert!(many <= few + 2, "{few} of 300 keys, {many} of 3000: {op:?}");
                short += 1;
            }
        }
        assert!(short >= 6, "counts and small pages are answered on the spot, {short} are");

        let compare = |end| Compare {
            keys: KeyRange { key: "a".into(), end },
            target: CompareTarget::Version(0),
            result: CompareResult::Greater,
        };
        let txn = |end| TxnOp { compares: vec![compare(end)], ..TxnOp::default() };
        let nested = |end| TxnOp { failure: vec![Op::Txn(txn(end))], ..TxnOp::default() };
        for (end, cost) in [(RangeEnd::Single, ReadCost::Short), (RangeEnd::FromKey, ReadCost::Long)] {
            let of_both = [txn(end.clone()), nested(end)].map(|op| ReadCost::for_compares(&op));
            assert_eq!(of_both, [cost; 2]);
        }
        member.stop().await;
    }
}
