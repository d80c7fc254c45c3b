// SPDX-License-Identifier: Apache-2.0
//! The body of every gRPC stream: encodes its messages within the client's share of the memory.
//!
//! Owns      the batches in which messages leave, their reservations, and the trailers.
//! Holds     1. a large message is encoded only after it has a reservation, and a batch keeps its own until it is sent;
//!           2. while its connection has used up its share, a stream makes no message. So only one message of a
//!              connection waits for memory, and that is a watch's, whose events other streams usually share;
//!           3. each batch has a buffer of its own, so an idle stream keeps nothing of a large one.

use super::message::{BATCH_BYTES, EncodedMessage, HEAD_BYTES, MessageEncoding, RawCodec, frame_header};
use super::observed::StreamLoad;
use crate::telemetry::metrics::Metrics;
use bytes::Bytes;
use cairn_engine::HAS_DEBUG_ASSERTIONS;
use cairn_host::{
    memory::{Account, MemoryPool, Reservation},
    net::transport::{body::WhenUnread, reply, response_memory::FREE_BYTES},
};
use cairn_proto::{etcdserverpb::LeaseKeepAliveResponse, serve::WatchResponse};
use futures_util::{
    FutureExt as _, StreamExt as _,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use http::HeaderMap;
use http_body::Frame;
use http_body_util::BodyExt as _;
use prost::Message;
use std::{
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Poll, ready},
};
use tonic::{Status, codec::EncodeBody};

/// A message of a stream.
pub(super) trait StreamMessage: Message + 'static {
    /// Takes the last bytes out of the message, if they are worth sending without a copy.
    fn take_tail(&mut self) -> Option<Bytes> {
        None
    }
}

impl StreamMessage for EncodedMessage {}
impl StreamMessage for LeaseKeepAliveResponse {}
impl StreamMessage for WatchResponse {}

pub(super) struct MessageWriter<M> {
    /// `None` after the last message.
    messages: Option<BoxStream<'static, Result<M, Status>>>,
    /// Why the messages ended. `None` after the trailers are sent.
    outcome: Option<Result<(), Box<Status>>>,
    /// A message that was too large for the last batch.
    large: Option<Box<M>>,
    /// The end of the last message of the last batch, with its reservation.
    tail: Option<Bytes>,
    reserving: Option<BoxFuture<'static, Reservation>>,
    /// True from the first poll for a message until it comes.
    is_making: bool,
    settings: WriterSettings,
}

pub(super) struct WriterSettings {
    pub account: Account,
    pub when_unread: WhenUnread,
    /// The stream reads or copies its messages, so it makes one only while the share allows a large one.
    pub owns_messages: bool,
    pub encoding: MessageEncoding,
    pub metrics: Arc<Metrics>,
    /// The method, as an index into `methods::served`.
    pub method: usize,
    pub load: Arc<StreamLoad>,
}

impl<M: StreamMessage> MessageWriter<M> {
    pub(super) fn new(
        messages: BoxStream<'static, Result<M, Status>>,
        settings: WriterSettings,
    ) -> MessageWriter<M> {
        MessageWriter {
            messages: Some(messages),
            outcome: Some(Ok(())),
            large: None,
            tail: None,
            reserving: None,
            is_making: false,
            settings,
        }
    }

    /// Returns true if the stream must not be polled while its connection has used up its share. A stream that ends
    /// when it is not read may hold a reservation while it makes a message, so it must be allowed to finish that.
    fn may_pause(&self) -> bool {
        match self.settings.when_unread {
            WhenUnread::Pause => true,
            WhenUnread::End => !self.is_making,
            WhenUnread::Wait => false,
        }
    }

    fn is_share_used_up(&self) -> bool {
        let WriterSettings { account, owns_messages, .. } = &self.settings;
        account.is_congested() || (*owns_messages && !account.allows_large(MemoryPool::Responses))
    }

    /// Waits until the next batch may be made. Returns its reservation, if it had to ask for one.
    fn poll_permission(&mut self, context: &mut Context<'_>) -> Poll<Option<Reservation>> {
        if self.reserving.is_none() {
            let account = &self.settings.account;
            if let Some(message) = &self.large {
                let account = account.clone();
                let bytes = message.encoded_len();
                self.reserving =
                    Some(async move { account.reserve(MemoryPool::Responses, bytes).await }.boxed());
            } else if self.messages.is_some() && self.may_pause() && self.is_share_used_up() {
                let account = account.clone();
                self.reserving =
                    Some(async move { account.reserve_unknown(MemoryPool::Responses).await }.boxed());
            }
        }
        let Some(reserving) = &mut self.reserving else { return Poll::Ready(None) };
        let reservation = ready!(reserving.as_mut().poll(context));
        self.reserving = None;
        Poll::Ready(Some(reservation))
    }

    /// Encodes the messages that are ready. Leaves a large one for later, unless it is the first and `is_reserved`.
    fn fill(&mut self, context: &mut Context<'_>, is_reserved: bool) -> Vec<u8> {
        let mut batch = Vec::new();
        while batch.len() < BATCH_BYTES && self.tail.is_none() {
            let Some(message) = self.next_message(context) else { break };
            let len = message.encoded_len();
            // A stream that ends when it is not read has had the memory while it made the message.
            let is_covered =
                (is_reserved && batch.is_empty()) || self.settings.when_unread == WhenUnread::End;
            if len > BATCH_BYTES && !is_covered {
                self.large = Some(Box::new(message));
                break;
            }
            if let Err(status) = self.encode(message, len, &mut batch) {
                self.end(Err(status));
            }
        }
        batch
    }

    /// Returns the message that the last batch has left over, or else one that is ready.
    fn next_message(&mut self, context: &mut Context<'_>) -> Option<M> {
        if let Some(large) = self.large.take() {
            return Some(*large);
        }
        let polled = self.messages.as_mut()?.poll_next_unpin(context);
        self.is_making = polled.is_pending();
        match polled {
            Poll::Ready(Some(Ok(message))) => return Some(message),
            Poll::Ready(end) => self.end(end.transpose().map(drop)),
            Poll::Pending => {}
        }
        None
    }

    fn end(&mut self, outcome: Result<(), Status>) {
        self.messages = None;
        self.outcome = Some(outcome.map_err(Box::new));
    }

    fn encode(&mut self, mut message: M, len: usize, batch: &mut Vec<u8>) -> Result<(), Status> {
        let WriterSettings { account, encoding, metrics, method, load, .. } = &self.settings;
        assert!(self.tail.is_none(), "no message is encoded between another one and its tail");
        let head = frame_header(len as u64)?;
        if *encoding == MessageEncoding::Identity {
            self.tail = message
                .take_tail()
                .map(|tail| account.charge(MemoryPool::Responses, tail.len()).attach(tail));
            let copied_bytes = len - self.tail.as_ref().map_or(0, Bytes::len);
            if HAS_DEBUG_ASSERTIONS {
                assert_eq!(message.encoded_len(), copied_bytes, "a message and its tail fill their frame");
            }
            batch.reserve(HEAD_BYTES + copied_bytes);
            batch.extend_from_slice(&head);
            message.encode_raw(batch);
        } else {
            batch.extend_from_slice(&compress(message.encode_to_vec().into(), *encoding)?);
        }
        metrics.grpc.sent(*method);
        metrics.client_sent_bytes.add(len as u64);
        load.count(0, len);
        Ok(())
    }

    fn counted(&self, batch: Vec<u8>, reservation: Option<Reservation>) -> Bytes {
        if batch.len() <= FREE_BYTES {
            return batch.into();
        }
        let mut reservation =
            reservation.unwrap_or_else(|| self.settings.account.charge(MemoryPool::Responses, 0));
        reservation.resize(batch.len());
        reservation.attach(batch)
    }
}

/// Lets tonic compress a message. Returns it with its header.
pub(super) fn compress(message: Bytes, encoding: MessageEncoding) -> Result<Bytes, Status> {
    let messages = stream::iter([Ok(message)]);
    let body = EncodeBody::new_server(RawCodec, messages, encoding.compression(), Default::default(), None);
    let frame = pin!(body).frame().now_or_never().flatten().expect("the message is ready")?;
    frame.into_data().map_err(|_| Status::internal("grpc: cannot compress the response"))
}

impl<M: StreamMessage> http_body::Body for MessageWriter<M> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if let Some(tail) = self.tail.take() {
            return Poll::Ready(Some(Ok(Frame::data(tail))));
        }
        loop {
            let reservation = ready!(self.poll_permission(context));
            let batch = self.fill(context, reservation.is_some());
            if !batch.is_empty() {
                return Poll::Ready(Some(Ok(Frame::data(self.counted(batch, reservation)))));
            }
            // A large message that was left over gets its reservation in the next turn.
            if self.large.is_none() {
                break;
            }
        }
        if self.messages.is_some() {
            return Poll::Pending;
        }
        assert!(self.tail.is_none(), "the trailers follow the last byte of the last message");
        Poll::Ready(self.outcome.take().map(|outcome| {
            let Err(status) = outcome else { return Ok(reply::success()) };
            let mut trailers = HeaderMap::new();
            status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.outcome.is_none()
    }
}
