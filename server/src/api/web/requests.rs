// SPDX-License-Identifier: Apache-2.0
//! The requests of local calls, each with its reservation.
//!
//! Owns      what a request in JSON costs, and the search for requests in the text of a stream.
//! Holds     1. a [`PaidRequest`] can only be made with a reservation, and a call takes nothing else;
//!           2. a request of a stream has no announced length. So it reserves the longest text once it outgrows
//!              [`FREE_TEXT_BYTES`], and its real cost when it is complete;
//!           3. a client may be silent between requests, but not within one.
//! Never     waits for memory while it holds some.

use super::{
    local_call::LocalClient,
    upload::{FREE_TEXT_BYTES, RequestBody, ReservedBody, reserve},
};
use crate::{
    api::{ApiState, grpc::MessageCost},
    config::MESSAGE_OVERHEAD_BYTES,
};
use bytes::{Buf as _, Bytes};
use cairn_host::{
    memory::{Account, MemoryPool, Reservation},
    net::transport::{stall::StallTimer, upload::IncomingBody},
};
use cairn_json::{HEAD_BYTES, JsonSplitter, routes::GatewayRoute};
use prost::Message;
use std::future::poll_fn;
use tonic::Status;

/// A request with a reservation is read in pieces of this size.
const PIECE_BYTES: usize = 16 << 10;

/// The frame of one request, with the memory that its call needs for it.
pub(super) struct PaidRequest {
    frame: Bytes,
    reservation: Reservation,
}

impl PaidRequest {
    /// Encodes a message. `reservation` is that of the body from which the message was made.
    pub(super) fn encode(
        message: impl Message,
        cost: MessageCost,
        mut reservation: Reservation,
    ) -> PaidRequest {
        let len = message.encoded_len();
        let mut frame = Vec::with_capacity(HEAD_BYTES + len);
        frame.push(0);
        frame.extend(u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes());
        message.encode_raw(&mut frame);
        reservation.resize(cost.for_message(&frame[HEAD_BYTES..]));
        PaidRequest { frame: frame.into(), reservation }
    }

    pub(super) fn into_parts(self) -> (Bytes, Reservation) {
        (self.frame, self.reservation)
    }
}

/// Returns the largest request in JSON. Base64 and names make it larger than its message.
pub(super) fn request_bytes_max(api: &ApiState) -> usize {
    api.request_bytes_max().saturating_add(MESSAGE_OVERHEAD_BYTES).saturating_mul(2)
}

/// Translates the requests of one call.
#[derive(Clone)]
pub(crate) struct JsonParser {
    route: &'static GatewayRoute,
    account: Account,
    cost: MessageCost,
    bytes_max: usize,
}

impl JsonParser {
    pub(super) fn new(caller: &LocalClient, route: &'static GatewayRoute) -> JsonParser {
        JsonParser {
            route,
            account: caller.account().clone(),
            cost: caller.message_cost(route.rpc()),
            bytes_max: request_bytes_max(&caller.api),
        }
    }

    /// Reads a body that is one request.
    pub(super) async fn read_one(&self, body: RequestBody) -> Result<PaidRequest, Status> {
        let ReservedBody { bytes, reservation } =
            body.read(self.bytes_max, |len| self.text_cost(len)).await?;
        self.parse(&bytes, reservation)
    }

    /// Returns the requests in the body of a stream.
    pub(crate) async fn read_many(self, mut body: RequestBody) -> Result<JsonRequests<RequestBody>, Status> {
        // A client that names the length has all its requests ready. Any other may wait for responses between them.
        if body.announced_len().is_some() {
            let ReservedBody { mut bytes, .. } = body.read(self.bytes_max, |len| len).await?;
            if bytes.len() > FREE_TEXT_BYTES {
                // The text stays for as long as the client does not read the responses.
                let reservation = self.account.try_reserve(MemoryPool::Streams, bytes.len());
                bytes = reservation.ok_or_else(|| self.refuse_stream())?.attach(bytes);
            }
            body = RequestBody::new(IncomingBody::from(bytes), self.account.clone());
        }
        Ok(JsonRequests::new(self, body))
    }

    fn refuse_stream(&self) -> Status {
        self.account.count_rejection(MemoryPool::Streams);
        Status::resource_exhausted(
            "this client has used up its share of the memory budget: close streams, or raise --memory-budget-bytes",
        )
    }

    /// The text and its frame exist together, and then the frame and its copies. Only the filters of a watcher are
    /// longer in a frame than in JSON, and the cost of a watch allows for that.
    fn text_cost(&self, len: usize) -> usize {
        self.cost.for_len(len.min(self.bytes_max / 2)).max(2 * len)
    }

    fn parse(&self, json: &[u8], mut reservation: Reservation) -> Result<PaidRequest, Status> {
        let frame = cairn_json::parse(self.route.request, json)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        // The call refuses a message above its limit without a copy.
        let accepted = &frame[HEAD_BYTES..frame.len().min(HEAD_BYTES + self.bytes_max / 2)];
        reservation.resize(self.cost.for_message(accepted).max(frame.len()));
        Ok(PaidRequest { frame: frame.into(), reservation })
    }
}

/// Where the text of a stream comes from.
pub(crate) trait TextSource {
    /// Returns at most `len` bytes as soon as any have arrived, or `None` at the end.
    fn next_piece(&mut self, len: usize) -> impl Future<Output = Result<Option<Bytes>, Status>> + Send;
}

impl TextSource for RequestBody {
    async fn next_piece(&mut self, len: usize) -> Result<Option<Bytes>, Status> {
        self.piece(len).await
    }
}

/// Why a stream has no further request.
pub(crate) enum StreamError {
    /// The text is no request. The source is still intact.
    Unreadable(Status),
    Broken(Status),
}

impl From<StreamError> for Status {
    fn from(error: StreamError) -> Status {
        let (StreamError::Unreadable(status) | StreamError::Broken(status)) = error;
        status
    }
}

/// The requests in the text of a stream.
pub(crate) struct JsonRequests<S> {
    parser: JsonParser,
    source: S,
    /// The rest of the last piece.
    unread: Bytes,
}

impl<S: TextSource> JsonRequests<S> {
    pub(super) fn new(parser: JsonParser, source: S) -> JsonRequests<S> {
        JsonRequests { parser, source, unread: Bytes::new() }
    }

    /// Returns the next request, or `None` at the end of the text.
    pub(super) async fn next(&mut self) -> Result<Option<PaidRequest>, StreamError> {
        let Some((json, reservation)) = self.next_text().await.map_err(StreamError::Broken)? else {
            return Ok(None);
        };
        let reservation = match reservation {
            Some(reservation) => reservation,
            None => reserve(&self.parser.account, self.parser.text_cost(json.len())).await,
        };
        self.parser.parse(&json, reservation).map(Some).map_err(|status| {
            // After the first request, the client gets no error.
            tracing::debug!(error = status.message(), "a request of a JSON stream cannot be read");
            StreamError::Unreadable(status)
        })
    }

    /// Drops the rest of the text as it arrives.
    pub(super) async fn discard(mut self) -> Result<(), Status> {
        while self.source.next_piece(FREE_TEXT_BYTES).await?.is_some() {}
        Ok(())
    }

    async fn next_text(&mut self) -> Result<Option<(Vec<u8>, Option<Reservation>)>, Status> {
        let JsonRequests { parser, source, unread } = self;
        let mut values = JsonSplitter::new(parser.bytes_max);
        let mut reservation = None;
        let mut stall = None;
        loop {
            // A body may hold a million tiny requests. Other connections of this thread get their turns between them.
            tokio::task::coop::consume_budget().await;
            let mut rest = &unread[..];
            let value =
                values.take(&mut rest).map_err(|error| Status::resource_exhausted(error.to_string()))?;
            unread.advance(unread.len() - rest.len());
            if unread.is_empty() {
                // Even an empty view would keep the memory.
                *unread = Bytes::new();
            }
            if let Some(json) = value {
                return Ok(Some((json, reservation)));
            }
            let received = values.unfinished_bytes();
            if received > FREE_TEXT_BYTES && reservation.is_none() {
                reservation = Some(reserve(&parser.account, parser.bytes_max).await);
                stall = None;
            }
            let expired = poll_fn(|context| {
                stall.get_or_insert_with(StallTimer::start).poll_expired(
                    context,
                    received,
                    reservation.as_ref(),
                )
            });
            let len = if reservation.is_some() { PIECE_BYTES } else { FREE_TEXT_BYTES };
            let piece = tokio::select! {
                biased;
                status = expired, if received > 0 => return Err(status),
                piece = source.next_piece(len) => piece?,
            };
            match piece {
                Some(piece) => *unread = piece,
                None => return Ok(values.rest().map(|json| (json, reservation))),
            }
        }
    }
}
