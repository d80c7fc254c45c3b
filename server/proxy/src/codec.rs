// SPDX-License-Identifier: Apache-2.0
//! Messages as bytes, so that the same code passes on every call.
//!
//! Owns      the frames that the proxy writes on both of its sides, and the response that carries them.
//! Holds     a message that nothing decodes keeps the fields that this version does not know.
//! Never     knows a method.

use bytes::{Buf as _, Bytes};
use futures_util::{
    StreamExt as _,
    stream::{self, BoxStream},
};
use http::{HeaderMap, HeaderValue, Response, header};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message;
use tonic::{
    Status,
    body::Body,
    codec::{DecodeBuf, Decoder},
};

/// The header of a message: whether it is compressed, and its length.
pub(crate) const HEAD_BYTES: usize = 5;
pub(crate) const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// The responses of a call with their headers, in pieces of any size.
pub(crate) type ResponseChunks = BoxStream<'static, Result<Bytes, Status>>;

pub(crate) fn head(len: usize) -> [u8; HEAD_BYTES] {
    let [a, b, c, d] = u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes();
    [0, a, b, c, d]
}

/// Encodes a message with its header.
pub(crate) fn frame(message: &impl Message) -> Bytes {
    let len = message.encoded_len();
    let mut frame = Vec::with_capacity(HEAD_BYTES + len);
    frame.extend(head(len));
    message.encode_raw(&mut frame);
    frame.into()
}

/// Returns the response of a call that has begun. The first error becomes its status.
pub(crate) fn response(chunks: ResponseChunks) -> Response<Body> {
    let frames = stream::unfold(Some(chunks), |chunks| async {
        let mut chunks = chunks?;
        let status = match chunks.next().await {
            Some(Ok(piece)) => return Some((Ok(Frame::data(piece)), Some(chunks))),
            Some(Err(status)) => status,
            None => Status::ok(""),
        };
        let mut trailers = HeaderMap::new();
        Some((status.add_header(&mut trailers).map(|()| Frame::trailers(trailers)), None))
    });
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(header::CONTENT_TYPE, GRPC);
    response
}

pub(crate) fn encode(message: &impl Message) -> Bytes {
    message.encode_to_vec().into()
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Status> {
    M::decode(bytes)
        .map_err(|error| Status::internal(format!("grpc: error unmarshalling a message: {error}")))
}

pub(crate) struct RawDecoder;

impl Decoder for RawDecoder {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }
}
