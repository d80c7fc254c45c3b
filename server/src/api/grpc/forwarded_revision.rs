// SPDX-License-Identifier: Apache-2.0
//! Keeps a connection from reading a state that is older than a response which a peer has given it.
//!
//! A member of etcd acknowledges a write only after it has applied it, so even a serializable read there sees that
//! write. A member that forwards has not applied the writes that it acknowledges.
//!
//! Holds     only a connection that has received a forwarded response ever waits here.

use super::{GrpcCall, message::HEAD_BYTES, status::RpcStatus};
use bytes::{Buf as _, Bytes};
use cairn_proto::{errors, etcdserverpb::ResponseHeader};
use futures_util::{StreamExt as _, stream};
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use prost::Message as _;
use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::time::sleep;
use tonic::body::Body;

/// The error for a read that would be too old. Clients retry a read after its code, `Unavailable`.
pub(super) const MEMBER_IS_BEHIND: errors::WireError = errors::TIMEOUT_WAIT_APPLIED_INDEX;

/// A read checks this often whether the member has caught up, and so waits for at most half a second.
const CATCH_UP_CHECKS_MAX: usize = 50;
const CATCH_UP_PAUSE: Duration = Duration::from_millis(10);

/// The first byte of every response that can be forwarded. It announces field 1, the header.
const HEADER_TAG: u8 = 0x0a;
/// A header has four numbers, so it ends within this many bytes of the body.
const HEADER_END_MAX: usize = 64;

/// The highest revision among the forwarded responses of one connection. Clones share it.
#[derive(Clone, Default, Debug)]
pub(crate) struct ForwardedRevision(Arc<AtomicI64>);

impl ForwardedRevision {
    pub(super) fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }

    pub(super) fn raise(&self, revision: i64) {
        self.0.fetch_max(revision, Relaxed);
    }
}

impl GrpcCall {
    /// Returns whether the client has received a response from a revision that this member has not applied.
    #[inline]
    pub(super) fn is_behind_client(&self) -> bool {
        let seen = self.remote.forwarded_revision.get();
        seen > 0 && self.forwarder().own_revision() < seen
    }

    /// Comes before a serializable read. A linearizable one catches up by itself.
    pub(super) async fn catch_up_with_client(&self) -> Result<(), RpcStatus> {
        let seen = self.remote.forwarded_revision.get();
        for _ in 0..CATCH_UP_CHECKS_MAX {
            if self.forwarder().own_revision() >= seen {
                return Ok(());
            }
            sleep(CATCH_UP_PAUSE).await;
        }
        Err(MEMBER_IS_BEHIND.into())
    }
}

/// Returns the revision in the header of a peer's response, and the whole response. Returns `None` if the response ends
/// before its header.
pub(super) async fn peek_revision(mut body: Body) -> Option<(i64, Body)> {
    let mut chunks: Vec<Bytes> = Vec::new();
    let mut prefix = Vec::with_capacity(HEADER_END_MAX);
    while prefix.len() < HEADER_END_MAX {
        let chunk = body.frame().await?.ok()?.into_data().ok()?;
        let missing = HEADER_END_MAX - prefix.len();
        prefix.extend_from_slice(&chunk[..missing.min(chunk.len())]);
        chunks.push(chunk);
        if let Some(header) = decode_header(&prefix) {
            let peeked = stream::iter(chunks).map(|chunk| Ok(Frame::data(chunk)));
            let whole = StreamBody::new(peeked.chain(BodyStream::new(body)));
            return Some((header.revision, Body::new(whole)));
        }
    }
    None
}

fn decode_header(prefix: &[u8]) -> Option<ResponseHeader> {
    let mut message = prefix.get(HEAD_BYTES..)?;
    if message.try_get_u8().ok()? != HEADER_TAG {
        return None;
    }
    ResponseHeader::decode_length_delimited(message).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::etcdserverpb::RangeResponse;

    fn body_of(bytes: &[u8], chunk_bytes: usize) -> Body {
        let frames = bytes.chunks(chunk_bytes).map(|chunk| Frame::data(Bytes::copy_from_slice(chunk)));
        Body::new(StreamBody::new(stream::iter(Vec::from_iter(frames)).map(Ok::<_, tonic::Status>)))
    }

    #[tokio::test]
    async fn the_revision_is_found_in_frames_of_any_size_and_no_byte_is_lost() {
        let largest = u64::MAX;
        let header = ResponseHeader {
            cluster_id: largest,
            member_id: largest,
            revision: i64::MAX,
            raft_term: largest,
        };
        let response = RangeResponse { header: Some(header), count: 7, ..RangeResponse::default() };
        let bytes = [&[0; HEAD_BYTES][..], &response.encode_to_vec()].concat();
        for chunk_bytes in 1..=bytes.len() {
            let (revision, body) = peek_revision(body_of(&bytes, chunk_bytes)).await.expect("a header");
            assert_eq!(revision, i64::MAX);
            assert_eq!(body.collect().await.expect("a body").to_bytes(), bytes);
        }
        assert!(peek_revision(body_of(&bytes[..20], 3)).await.is_none());
    }
}
