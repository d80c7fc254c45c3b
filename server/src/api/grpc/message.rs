// SPDX-License-Identifier: Apache-2.0
//! Decodes and counts the messages of gRPC streams, and connects them with tonic's codec.
//!
//! Owns      the codec of all calls, and grpc-go's texts for messages that tonic refuses.
//! Holds     1. the `Bytes` fields of a message are slices of the buffer that received it;
//!           2. a message that is too large is refused by its header, before it is received or decompressed;
//!           3. [`RequestStream::next`] may be dropped at any await and called again.

use super::reader::MessageReader;
use super::status::{INTERNAL, RESOURCE_EXHAUSTED, RpcStatus, UNIMPLEMENTED};
use crate::telemetry::metrics::Metrics;
use bytes::{Buf, BufMut, Bytes};
use cairn_host::memory::Reservation;
use cairn_proto::errors;
use prost::{
    DecodeError, Message,
    encoding::{DecodeContext, WireType, skip_field},
};
use std::{
    borrow::Cow,
    fmt::Display,
    marker::PhantomData,
    sync::{Arc, OnceLock},
    time::Duration,
};
use sync_wrapper::SyncWrapper;
use tokio::time::timeout;
use tonic::codec::CompressionEncoding;
use tonic::{
    Code, Streaming,
    codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder},
};

/// The header of a message: whether it is compressed, and its length.
pub(super) const HEAD_BYTES: usize = 5;
/// The longest message that gRPC implementations accept (LIMIT-2).
const MESSAGE_BYTES_MAX: u64 = i32::MAX as u64;
/// How long a unary call waits for the end of its request after the message.
pub(super) const END_TIMEOUT: Duration = Duration::from_millis(250);
/// The first size of a call's buffers. It is enough for most requests and responses.
const BUFFER_BYTES: usize = 1024;
/// Responses that are ready together are sent together, up to about this size.
pub(super) const BATCH_BYTES: usize = 32 * 1024;

pub(super) const NO_MESSAGE: RpcStatus =
    RpcStatus { code: INTERNAL, message: Cow::Borrowed("grpc: the call carried no message") };

/// The compression of messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MessageEncoding {
    Identity,
    Gzip,
}

impl MessageEncoding {
    pub(super) fn compression(self) -> Option<CompressionEncoding> {
        (self == MessageEncoding::Gzip).then_some(CompressionEncoding::Gzip)
    }

    pub(super) fn from_header(name: Option<&[u8]>) -> Result<MessageEncoding, RpcStatus> {
        match name {
            None | Some(b"" | b"identity") => Ok(MessageEncoding::Identity),
            Some(b"gzip") => Ok(MessageEncoding::Gzip),
            Some(other) => Err(RpcStatus::new(
                UNIMPLEMENTED,
                format!(
                    "grpc: Decompressor is not installed for grpc-encoding {:?}",
                    String::from_utf8_lossy(other)
                ),
            )),
        }
    }
}

/// Decodes requests `Q`, encodes responses `M`, and counts both.
pub(crate) struct MeteredCodec<Q, M> {
    metrics: Arc<Metrics>,
    /// The method, as an index into `cairn_proto::methods::ALL`.
    method: usize,
    messages: PhantomData<fn(Q) -> M>,
}

impl<Q, M> MeteredCodec<Q, M> {
    pub(crate) fn new(metrics: Arc<Metrics>, method: usize) -> MeteredCodec<Q, M> {
        MeteredCodec { metrics, method, messages: PhantomData }
    }

    fn count_received(&self, bytes: usize) {
        self.metrics.grpc.received(self.method);
        self.metrics.client_received_bytes.add(bytes as u64);
    }

    fn decode_with(
        &self,
        decode: fn(Bytes) -> Result<Q, DecodeError>,
        message: Bytes,
    ) -> Result<Q, RpcStatus> {
        self.count_received(message.len());
        decode(message).map_err(decode_error)
    }
}

impl<Q, M> Clone for MeteredCodec<Q, M> {
    fn clone(&self) -> MeteredCodec<Q, M> {
        MeteredCodec::new(self.metrics.clone(), self.method)
    }
}

impl<Q: Message + Default + 'static, M: Message + 'static> Codec for MeteredCodec<Q, M> {
    type Encode = M;
    type Decode = Q;
    type Encoder = MeteredCodec<Q, M>;
    type Decoder = MeteredCodec<Q, M>;

    fn encoder(&mut self) -> MeteredCodec<Q, M> {
        self.clone()
    }

    fn decoder(&mut self) -> MeteredCodec<Q, M> {
        self.clone()
    }
}

impl<Q, M: Message> Encoder for MeteredCodec<Q, M> {
    type Item = M;
    type Error = tonic::Status;

    fn encode(&mut self, message: M, to: &mut EncodeBuf<'_>) -> Result<(), tonic::Status> {
        let bytes = message.encoded_len();
        to.reserve(bytes);
        message.encode_raw(to);
        self.metrics.grpc.sent(self.method);
        self.metrics.client_sent_bytes.add(bytes as u64);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BATCH_BYTES)
    }
}

impl<Q: Message + Default, M> Decoder for MeteredCodec<Q, M> {
    type Item = Q;
    type Error = tonic::Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Q>, tonic::Status> {
        self.count_received(from.remaining());
        Ok(Some(Q::decode(from).map_err(decode_error)?))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BATCH_BYTES)
    }
}

/// Passes messages through tonic as bytes.
pub(super) struct RawCodec;

impl Encoder for RawCodec {
    type Item = Bytes;
    type Error = tonic::Status;

    fn encode(&mut self, message: Bytes, to: &mut EncodeBuf<'_>) -> Result<(), tonic::Status> {
        to.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BATCH_BYTES)
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = tonic::Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, tonic::Status> {
        Ok(Some(from.copy_to_bytes(from.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BATCH_BYTES)
    }
}

/// The message of a tonic service while it is outside that service. Decoding and encoding leave its bytes as they are.
#[derive(Default)]
pub(super) struct EncodedMessage(pub Bytes);

impl Message for EncodedMessage {
    fn encode_raw(&self, to: &mut impl BufMut) {
        to.put_slice(&self.0);
    }

    fn encoded_len(&self) -> usize {
        self.0.len()
    }

    fn decode(mut from: impl Buf) -> Result<EncodedMessage, DecodeError> {
        Ok(EncodedMessage(from.copy_to_bytes(from.remaining())))
    }

    fn merge_field(
        &mut self,
        tag: u32,
        kind: WireType,
        from: &mut impl Buf,
        context: DecodeContext,
    ) -> Result<(), DecodeError> {
        skip_field(kind, tag, from, context)
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

/// Returns the header of an uncompressed message, or the error of grpc-go if the message is too long.
pub(super) fn frame_header(len: u64) -> Result<[u8; HEAD_BYTES], RpcStatus> {
    if len > MESSAGE_BYTES_MAX {
        let text = format!("grpc: trying to send message larger than max ({len} vs. {MESSAGE_BYTES_MAX})");
        return Err(RpcStatus::new(RESOURCE_EXHAUSTED, text));
    }
    let [.., a, b, c, d] = len.to_be_bytes();
    Ok([0, a, b, c, d])
}

pub(super) fn decode_error(error: impl Display) -> RpcStatus {
    RpcStatus::new(INTERNAL, format!("grpc: error unmarshalling request: {error}"))
}

/// The messages in the body of a request.
pub struct RequestStream<Q>(MessageSource<Q>);

enum MessageSource<Q> {
    Reader {
        /// The wrapper keeps [`RequestStream`] `Sync`, although the body of a request is not.
        reader: SyncWrapper<Box<MessageReader>>,
        codec: MeteredCodec<Q, ()>,
        decode: fn(Bytes) -> Result<Q, DecodeError>,
        /// Gets the reservation of the only message, because the response may keep parts of that message.
        request_memory: Arc<OnceLock<Reservation>>,
    },
    /// With the size of the largest message.
    Tonic(Box<Streaming<Q>>, usize),
}

impl<Q> RequestStream<Q> {
    /// Takes the messages from tonic. They are outside the memory budget.
    pub fn new(stream: Streaming<Q>, message_bytes_max: usize) -> RequestStream<Q> {
        RequestStream(MessageSource::Tonic(Box::new(stream), message_bytes_max))
    }

    pub(super) fn from_reader(
        reader: MessageReader,
        codec: MeteredCodec<Q, ()>,
        request_memory: Arc<OnceLock<Reservation>>,
    ) -> RequestStream<Q>
    where
        Q: Message + Default,
    {
        RequestStream(MessageSource::Reader {
            reader: SyncWrapper::new(Box::new(reader)),
            codec,
            decode: |message| Q::decode(message),
            request_memory,
        })
    }

    /// Returns the next message, or `None` after the client's last one.
    pub async fn next(&mut self) -> Result<Option<Q>, RpcStatus> {
        match &mut self.0 {
            MessageSource::Reader { reader, codec, decode, .. } => {
                reader.get_mut().next().await?.map(|message| codec.decode_with(*decode, message)).transpose()
            }
            MessageSource::Tonic(stream, bytes_max) => {
                stream.message().await.map_err(|status| translate_tonic_error(&status, *bytes_max))
            }
        }
    }

    /// Returns the only message of a call, once the request has ended.
    pub async fn only(&mut self) -> Result<Q, RpcStatus> {
        if let MessageSource::Reader { reader, codec, decode, request_memory } = &mut self.0 {
            let (message, reservation) = reader.get_mut().only().await?;
            if let Some(reservation) = reservation {
                request_memory.get_or_init(|| reservation);
            }
            return codec.decode_with(*decode, message);
        }
        let message = self.next().await?.ok_or(NO_MESSAGE)?;
        // The call is served even if its request does not end properly.
        drop(timeout(END_TIMEOUT, self.next()).await);
        Ok(message)
    }
}

/// Turns tonic's error into grpc-go's code and words (LIMIT-2). tonic only gives the cause in its text.
pub(super) fn translate_tonic_error(status: &tonic::Status, bytes_max: usize) -> RpcStatus {
    let found = status.message().split_once("too large: found ").map(|(_, rest)| rest);
    match (status.code(), found.and_then(|rest| rest.split(' ').next()).and_then(|n| n.parse().ok())) {
        (Code::OutOfRange, Some(len)) => {
            RpcStatus::new(errors::MESSAGE_TOO_LARGE.code, errors::message_too_large(len, bytes_max))
        }
        (Code::ResourceExhausted, _) => RpcStatus::new(
            RESOURCE_EXHAUSTED,
            format!("grpc: received message after decompression larger than max {bytes_max}"),
        ),
        _ => RpcStatus::from_tonic(status),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::{StreamExt as _, stream};
    use tokio::time::{Instant, sleep};

    #[tokio::test(start_paused = true)]
    async fn a_unary_call_begins_when_its_request_ends_or_times_out() {
        for end_after in [Duration::ZERO, END_TIMEOUT / 2, END_TIMEOUT * 100] {
            let empty_message = http_body::Frame::data(bytes::Bytes::from_static(&[0; 5]));
            let frames = stream::iter([Ok::<_, tonic::Status>(empty_message)])
                .chain(stream::pending().take_until(sleep(end_after)));
            let decoder = tonic_prost::ProstCodec::<(), ()>::default().decoder();
            let request =
                Streaming::new_request(decoder, http_body_util::StreamBody::new(frames), None, None);
            let since = Instant::now();
            assert_eq!(RequestStream::new(request, 100).only().await, Ok(()));
            assert_eq!(since.elapsed(), end_after.min(END_TIMEOUT));
        }
    }
}
