// SPDX-License-Identifier: Apache-2.0
//! Streams a range of any size.
//!
//! Owns      how much of the range is read at a time.
//! Holds     1. all chunks are of one revision;
//!           2. the stream ends if its caller loses the permission to read it.
//! Never     reads ahead of its client.

use crate::{
    handle::Member,
    service::{
        authorizer::AuthContext,
        reads::{PAIRS_ON_THE_SPOT, ReadCost},
    },
    state::shared::SharedState,
};
use cairn_core::{RpcError, admission::ClientId, auth::needs, convert, validate};
use cairn_mvcc::{OpError, Pairs, RangeParts, RangeStream, RangeTotals, Reader, SortTarget};
use cairn_proto::{etcdserverpb as pb, serve};
use std::sync::Arc;

/// Pairs in the first chunk (KV-30).
const FIRST_CHUNK_KEYS: usize = 10;
/// A chunk ends at about this size. etcd makes chunks of up to 3 MiB, but their sizes are not part of its contract.
const CHUNK_BYTES: usize = 256 << 10;

/// A range that is sent in chunks at one revision (KV-27 to KV-31).
pub struct RangeChunks {
    shared: Arc<SharedState>,
    client: ClientId,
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
    fn chunk(
        &mut self,
        reader: &Reader,
        keys_max: usize,
    ) -> Result<Option<(Pairs, Option<RangeTotals>)>, OpError> {
        match self {
            ChunkSource::InKeyOrder(stream) => reader.next_stream_part(stream, keys_max, CHUNK_BYTES),
            ChunkSource::Ranked(parts) => {
                let pairs = reader.next_part(parts, CHUNK_BYTES)?;
                let totals =
                    RangeTotals { revision: parts.revision(), count: parts.count(), more: parts.more() };
                Ok(Some((pairs, (parts.left() == 0).then_some(totals))))
            }
        }
    }
}

impl Member {
    /// Answers a range in chunks, for responses of any size (KV-27).
    pub async fn range_stream(&self, request: pb::RangeRequest) -> Result<RangeChunks, RpcError> {
        let Member { shared, client } = self;
        validate::check_range_stream(&request)?;
        if !request.serializable {
            shared.linearizer.catch_up().await?;
            shared.cluster.check_not_reverted()?;
        }
        let auth_context = shared.auth.auth_context(client).await?;
        if let Some(auth_context) = &auth_context {
            needs::range(&auth_context.grants(), &request)?;
        }
        let guard = auth_context.map(|auth_context| (auth_context, request.clone()));
        let op = convert::range_op(request);
        let count_only = op.count_only;
        let counts_long = op.revision > 0;
        let source = if op.sort_target == SortTarget::Key {
            let begin = move |reader: &Reader| reader.range_stream(&op);
            ChunkSource::InKeyOrder(shared.reads.read_repeatable(client.id, ReadCost::Short, begin).await?)
        } else {
            ChunkSource::Ranked(shared.reads.read_range(client.id, op, 0).await?)
        };
        Ok(RangeChunks {
            shared: shared.clone(),
            client: client.id,
            guard,
            source: Some(source),
            keys: FIRST_CHUNK_KEYS,
            bytes: 0,
            count_only,
            counts_long,
        })
    }
}

impl RangeChunks {
    /// Returns about how large the next message is. A chunk has at most twice the keys of the one before.
    pub fn next_bytes(&self) -> usize {
        2 * self.bytes
    }

    /// Returns the next message, or `None` after the last one. Only the last one has header, count and `more`.
    pub async fn next(&mut self) -> Option<Result<serve::RangeStreamResponse, RpcError>> {
        Some(self.next_part().await?.map(|(pairs, others)| serve::RangeStreamResponse {
            range_response: Some(serve::RangeResponse { kvs: pairs.into_messages(), ..others }),
        }))
    }

    /// Does the same, and returns the pairs in one buffer, apart from the other fields.
    pub async fn next_part(&mut self) -> Option<Result<(Pairs, serve::RangeResponse), RpcError>> {
        let source = self.source.take()?;
        let keys = self.keys;
        let long = self.counts_long || keys > PAIRS_ON_THE_SPOT as usize;
        let chunk = self.read(source, long, move |source, reader| source.chunk(reader, keys)).await;
        let ((pairs, totals), source) = match chunk {
            Ok((Some(chunk), source)) => (chunk, source),
            Ok((None, _)) => return None,
            Err(error) => return Some(Err(error)),
        };
        if let Some((auth_context, request)) = &self.guard {
            // If the caller loses its right meanwhile, the answer ends.
            let auth = self.shared.auth.users.auth();
            if !auth_context.is_of(&auth)
                && let Err(error) = needs::range(&auth_context.grants_in(&auth), request)
            {
                return Some(Err(error));
            }
        }
        self.bytes = pairs.bytes();
        self.adapt();
        let mut response = serve::RangeResponse::default();
        match totals {
            Some(totals) => {
                response.header = Some(self.shared.cluster.header_at(totals.revision));
                response.count = totals.count;
                response.more = totals.more && !self.count_only;
            }
            None => self.source = Some(source),
        }
        Some(Ok((pairs, response)))
    }

    /// Reads from the source, and returns it with the result. Only a stream is cheap to copy for a read on the spot.
    async fn read<T: Send + 'static>(
        &self,
        source: ChunkSource,
        long: bool,
        read: impl Fn(&mut ChunkSource, &Reader) -> Result<T, OpError> + Send + 'static,
    ) -> Result<(T, ChunkSource), RpcError> {
        let reads = &self.shared.reads;
        let client = self.client;
        let read = move |mut source, reader: &Reader| Ok((read(&mut source, reader)?, source));
        match source {
            ChunkSource::InKeyOrder(stream) if !long => {
                let read = move |reader: &Reader| read(ChunkSource::InKeyOrder(stream.clone()), reader);
                reads.read_repeatable(client, ReadCost::Short, read).await
            }
            source => reads.read(client, long, move |reader| read(source, reader)).await,
        }
    }

    /// Doubles the keys of a chunk while chunks are small, and halves them after a large one (KV-30).
    fn adapt(&mut self) {
        let bytes = self.bytes;
        let max = self.shared.cluster.settings.request_bytes_max();
        if bytes < max / 2 {
            self.keys = self.keys.saturating_mul(2);
        } else if bytes > max * 2 {
            self.keys = (self.keys / 2).max(1);
        }
    }
}
