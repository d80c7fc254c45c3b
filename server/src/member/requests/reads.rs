// SPDX-License-Identifier: Apache-2.0
//! How the member reads its store for clients.
//!
//! Owns      the estimate of how long a read takes, which decides where it runs, and how much of a large answer is
//!           read at a time.
//! Holds     1. a read that may look at many keys never runs on the threads that serve connections, because these
//!              also receive the heartbeats of peers;
//!           2. a long read ends soon after its caller has gone.
//! Never     writes, or decides who may read.

use crate::{
    member::stages::{self, RequestStage},
    member::{Member, RpcError, auth::AuthContext},
};
use bytes::Bytes;
use cairn_core::auth::needs;
use cairn_mvcc::{
    Op, OpDone, OpError, Pairs, RangeChunk, RangeEnd, RangeOp, RangeParts, RangeStream, RangeTotals, Reader,
    SortTarget, TxnDone, TxnOp,
};
use cairn_proto::{etcdserverpb as pb, serve};
use std::time::Instant;

/// A range of at most this many pairs is read on the spot.
const PAIRS_ON_THE_SPOT: i64 = 64;

/// How much a read may look at, however little it returns.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::member) enum ReadCost {
    /// So little that the read is done on the spot.
    Short,
    /// Each key of an interval.
    Long,
    /// Each key of an interval, and the read has to remember them all before it can answer.
    Sorting,
}

impl ReadCost {
    fn for_range(op: &RangeOp) -> ReadCost {
        let filters = [op.min_mod, op.max_mod, op.min_create, op.max_create] != [0; 4];
        let page = op.count_only || op.limit > 0 && op.limit <= PAIRS_ON_THE_SPOT;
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
    pub(in crate::member) fn for_compares(op: &TxnOp) -> ReadCost {
        let ranged = op.compares.iter().any(|compare| compare.keys.end != RangeEnd::Single);
        let nested = op.success.iter().chain(&op.failure).filter_map(|op| match op {
            Op::Txn(txn) => Some(ReadCost::for_compares(txn)),
            Op::Range(_) | Op::Put(_) | Op::Delete(_) => None,
        });
        nested.fold(if ranged { ReadCost::Long } else { ReadCost::Short }, Ord::max)
    }

    /// Returns how much the ranges of a transaction look at.
    pub(in crate::member) fn for_responses(done: &TxnDone) -> ReadCost {
        let cost_list = done.responses.iter().map(|response| match response {
            OpDone::Range(deferred) => ReadCost::for_range(&deferred.op),
            OpDone::Txn(done) => ReadCost::for_responses(done),
            OpDone::Put(_) | OpDone::Delete(_) => ReadCost::Short,
        });
        cost_list.fold(ReadCost::Short, Ord::max)
    }
}

impl Member {
    /// Reads the next pairs of an answer: at least one, if there are any.
    pub async fn next_pairs(
        &self,
        parts: RangeParts,
        bytes_max: usize,
    ) -> Result<(Vec<Bytes>, RangeParts), RpcError> {
        let (pairs, parts) = self.next_part(parts, bytes_max).await?;
        Ok((pairs.into_messages(), parts))
    }

    /// Does the same as [`Member::next_pairs`], and leaves the pairs in one buffer.
    pub async fn next_part(
        &self,
        mut parts: RangeParts,
        bytes_max: usize,
    ) -> Result<(Pairs, RangeParts), RpcError> {
        let long = parts.left() > PAIRS_ON_THE_SPOT as usize;
        self.read(long, move |reader| Ok((reader.next_part(&mut parts, bytes_max)?, parts))).await
    }

    pub(in crate::member) async fn read_range(
        &self,
        op: RangeOp,
        first_bytes_max: usize,
    ) -> Result<RangeParts, RpcError> {
        let (cost, since) = (ReadCost::for_range(&op), Instant::now());
        let done = self.read_with_cost(cost, move |reader| reader.range_in_parts(&op, first_bytes_max)).await;
        self.shared.observer.ranged(done.is_ok(), since.elapsed().as_secs_f64());
        done
    }

    /// Runs a transaction, and reads no more than `first_bytes_max` bytes of its ranges now.
    pub async fn txn_in_parts(
        &self,
        request: pb::TxnRequest,
        first_bytes_max: usize,
    ) -> Result<TxnResult, RpcError> {
        self.txn_in_parts_with(request, || first_bytes_max).await
    }

    /// As [`Member::txn_in_parts`], but asks for the size once the transaction is done.
    pub(crate) async fn txn_in_parts_with(
        &self,
        request: pb::TxnRequest,
        first_bytes_max: impl FnOnce() -> usize,
    ) -> Result<TxnResult, RpcError> {
        let writes = cairn_core::validate::txn_path(&request) == cairn_core::validate::TxnPath::Propose;
        let done = self.txn_done(request).await?;
        let (header, cost) = (self.header_at(done.revision), ReadCost::for_responses(&done));
        let first_bytes_max = first_bytes_max();
        let read = move |reader: &Reader| {
            let mut range_reader = TxnRangeReader { reader, first_bytes_max, scanned: 0, ranges: Vec::new() };
            let complete = range_reader.read(&done)?;
            Ok(complete.then_some(TxnResult { header, ranges: range_reader.ranges, done }))
        };
        let response = self.read_with_cost(cost, read).await;
        response
            .map_err(|error| if writes { error } else { self.read_error(error) })?
            .ok_or(TXN_SCANS_TOO_MUCH)
    }

    /// Reads from a view. A long read runs outside the runtime's own threads.
    pub(in crate::member) async fn read<T: Send + 'static>(
        &self,
        long: bool,
        read: impl FnOnce(&Reader) -> Result<T, OpError> + Send + 'static,
    ) -> Result<T, RpcError> {
        self.read_with_cost(if long { ReadCost::Long } else { ReadCost::Short }, read).await
    }

    /// Reads from a view, where `cost` decides how. A long read ends soon after its caller has gone.
    pub(in crate::member) async fn read_with_cost<T: Send + 'static>(
        &self,
        cost: ReadCost,
        read: impl FnOnce(&Reader) -> Result<T, OpError> + Send + 'static,
    ) -> Result<T, RpcError> {
        stages::enter(RequestStage::Apply);
        if cost == ReadCost::Short {
            return read(&self.shared.reads.reader).map_err(|error| self.error(error));
        }
        let permit = self.shared.reads.walks.acquire(self.client, cost == ReadCost::Sorting).await;
        let (walk, _waiting) = self.shared.reads.walks.begin(self.client);
        let reader = self.shared.reads.reader.with_scheduler(walk.clone());
        let task = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            walk.run(|| read(&reader))
        });
        match task.await {
            Ok(done) => done.map_err(|error| self.error(error)),
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }
}

/// Once the ranges of a transaction have looked at this many keys and records, no more of them are read.
const TXN_SCANNED_MAX: u64 = 10_000_000;

/// The answer to the client in that case. The writes of the transaction are done.
const TXN_SCANS_TOO_MUCH: RpcError = RpcError {
    symbol: "",
    code: 8,
    text: "etcdserver: txn request was done, but its ranges look at too many keys to be answered",
};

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
                    let parts = self.reader.deferred_in_parts(deferred.clone(), self.first_bytes_max)?;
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

/// Pairs in the first chunk (KV-30).
const FIRST_CHUNK_KEYS: usize = 10;
/// A chunk ends at about this size. etcd makes chunks of up to 3 MiB, but their sizes are not part of its contract.
const CHUNK_BYTES: usize = 256 << 10;

/// A range that is sent in chunks at one revision (KV-27 to KV-31).
pub struct RangeChunks {
    member: Member,
    /// The caller and its request, if authentication is on.
    guard: Option<(AuthContext, pb::RangeRequest)>,
    source: Option<ChunkSource>,
    keys: usize,
    /// The size of the last chunk.
    bytes: usize,
    count_only: bool,
    /// The range is at an old revision. Counting it looks at everything that changed since, however few pairs there
    /// are.
    counts_long: bool,
}

/// Where the pairs of the next chunk come from.
enum ChunkSource {
    InKeyOrder(RangeStream),
    /// A sort target without an order means ascending, as in `Range`. All pairs are ranked before the first chunk.
    Ranked(RangeParts),
}

impl ChunkSource {
    fn chunk(&mut self, reader: &Reader, keys_max: usize) -> Result<Option<RangeChunk>, OpError> {
        match self {
            ChunkSource::InKeyOrder(stream) => reader.range_chunk_within(stream, keys_max, CHUNK_BYTES),
            ChunkSource::Ranked(parts) => {
                let kvs = reader.next_pairs(parts, CHUNK_BYTES)?;
                let totals =
                    RangeTotals { revision: parts.revision(), count: parts.count(), more: parts.more() };
                Ok(Some(RangeChunk { kvs, totals: (parts.left() == 0).then_some(totals) }))
            }
        }
    }
}

impl RangeChunks {
    pub(in crate::member) async fn begin(
        member: Member,
        guard: Option<(AuthContext, pb::RangeRequest)>,
        op: RangeOp,
    ) -> Result<RangeChunks, RpcError> {
        let (count_only, counts_long) = (op.count_only, op.revision > 0);
        let source = if op.sort_target == SortTarget::Key {
            ChunkSource::InKeyOrder(member.read(false, move |reader| reader.range_stream(&op)).await?)
        } else {
            ChunkSource::Ranked(member.read_range(op, 0).await?)
        };
        Ok(RangeChunks {
            member,
            guard,
            source: Some(source),
            keys: FIRST_CHUNK_KEYS,
            bytes: 0,
            count_only,
            counts_long,
        })
    }

    /// Returns about how large the next message is. A chunk has at most twice the keys of the one before.
    pub fn next_bytes(&self) -> usize {
        2 * self.bytes
    }

    /// Returns the next message, or `None` after the last one. Only the last one has header, count and `more`.
    pub async fn next(&mut self) -> Option<Result<serve::RangeStreamResponse, RpcError>> {
        let mut source = self.source.take()?;
        let keys = self.keys;
        let long = self.counts_long || keys > PAIRS_ON_THE_SPOT as usize;
        let chunk = self
            .member
            .read(long, move |reader| {
                let chunk = source.chunk(reader, keys)?;
                Ok((chunk, source))
            })
            .await;
        let (chunk, source) = match chunk {
            Ok((Some(chunk), source)) => (chunk, source),
            Ok((None, _)) => return None,
            Err(error) => return Some(Err(error)),
        };
        if let Some((auth_context, request)) = &self.guard {
            // If the caller loses its right meanwhile, the answer ends.
            let auth = self.member.shared.auth.users.auth();
            if !auth_context.is_of(&auth)
                && let Err(error) = needs::range(&auth_context.grants_in(&auth), request)
            {
                return Some(Err(error));
            }
        }
        self.bytes = chunk.kvs.iter().map(|kv| kv.len()).sum();
        self.adapt();
        let mut response = serve::RangeResponse { kvs: chunk.kvs, ..Default::default() };
        match chunk.totals {
            Some(totals) => {
                response.header = Some(self.member.header_at(totals.revision));
                response.count = totals.count;
                response.more = totals.more && !self.count_only;
            }
            None => self.source = Some(source),
        }
        Some(Ok(serve::RangeStreamResponse { range_response: Some(response) }))
    }

    /// Doubles the keys of a chunk while chunks are small, and halves them after a large one (KV-30).
    fn adapt(&mut self) {
        let bytes = self.bytes;
        let max = self.member.shared.config.max_request_bytes;
        if bytes < max / 2 {
            self.keys = self.keys.saturating_mul(2);
        } else if bytes > max * 2 {
            self.keys = (self.keys / 2).max(1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member::{Observer, config::MemberConfig};
    use cairn_mvcc::{Compare, CompareResult, CompareTarget, KeyRange, SortOrder};
    use std::sync::Arc;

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
        let config = MemberConfig::new(dir.path().to_path_buf(), 7);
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
