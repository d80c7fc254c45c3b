// SPDX-License-Identifier: Apache-2.0
//! Calls with one request and one response.
//!
//! Owns      the handling of such a call: its message, its deadline, its stopwatch, and the form of its reply.
//! Holds     1. a request that arrived in one piece and uncompressed is decoded in place. `reader` collects any other,
//!              and a large one that must wait for memory;
//!           2. a request keeps its reservation until it is done, and a large response leaves only with one;
//!           3. this code exists once, and not once for each method.

use super::{
    GrpcCall,
    large_response::LargeResponse,
    message::{HEAD_BYTES, MessageEncoding, decode_error},
    observed::PendingCall,
    pieces::PieceBody,
    reader,
    recorder::CallRecorder,
    services,
    slow_log::{self, RequestSummary, Summarize},
    status::{RESOURCE_EXHAUSTED, RpcStatus},
    writer::compress,
};
use bytes::{Buf as _, BufMut as _, Bytes};
use cairn_core::validate::TXN_TOTAL_FACTOR;
use cairn_host::{
    memory::{MemoryPool, Reservation},
    net::transport::{
        body::ResponseBody,
        reply::{ServiceResponse, one_message},
        response_memory::{FREE_BYTES, ResponseShare},
        upload::IncomingBody,
    },
};
use cairn_member::{
    stages::{self, RequestStage, Stopwatch},
    track_writes,
};
use cairn_proto::{
    errors,
    etcdserverpb::TxnRequest,
    methods::ExecutionPath,
    policy::{Memory, Rpc},
    txn,
};
use futures_util::FutureExt as _;
use prost::{
    Message,
    encoding::{DecodeContext, decode_key, skip_field},
};
use std::pin::{Pin, pin};
use tokio::time::{Instant, timeout_at};

/// A larger request of a caller without the permission is not decoded. It could take many times its size.
const DENIED_BYTES_MAX: usize = 16 << 10;
/// A request with more fields is not decoded, for the same reason. Transactions have a bound of their own.
const FIELDS_MAX: usize = 4096;

/// The response of a unary call.
pub enum UnaryResponse<M> {
    Whole(M),
    /// A whole message with its reservation.
    Sharing(M, ResponseShare),
    /// A large message, made in pieces as the client reads it.
    Pieces(LargeResponse),
}

/// The response of a call, by the member that has executed it.
enum UnaryOutcome {
    Here(FramedResponse),
    AtPeer(Result<ResponseBody, RpcStatus>),
}

/// A response whose message is encoded, with its header.
pub(super) type FramedResponse = UnaryResponse<Bytes>;

impl<M: Message> UnaryResponse<M> {
    pub(super) fn with(message: M, share: Option<ResponseShare>) -> UnaryResponse<M> {
        match share {
            Some(share) => UnaryResponse::Sharing(message, share),
            None => UnaryResponse::Whole(message),
        }
    }

    pub(super) fn framed(self) -> Result<FramedResponse, RpcStatus> {
        Ok(match self {
            UnaryResponse::Whole(message) => UnaryResponse::Whole(frame(&message)?),
            UnaryResponse::Sharing(message, share) => UnaryResponse::Sharing(frame(&message)?, share),
            UnaryResponse::Pieces(large) => UnaryResponse::Pieces(large),
        })
    }
}

impl FramedResponse {
    /// Gives a whole message a share of its size.
    fn covered_by(self, share: ResponseShare) -> FramedResponse {
        let UnaryResponse::Whole(framed) = self else { return self };
        let share = share.resized(framed.len());
        UnaryResponse::Sharing(framed, share)
    }

    fn message_bytes(&self) -> usize {
        match self {
            UnaryResponse::Whole(framed) | UnaryResponse::Sharing(framed, _) => framed.len() - HEAD_BYTES,
            UnaryResponse::Pieces(large) => large.len(),
        }
    }
}

fn frame(message: &impl Message) -> Result<Bytes, RpcStatus> {
    let len = message.encoded_len();
    let head = super::message::frame_header(len as u64)?;
    let mut framed = Vec::with_capacity(HEAD_BYTES + len);
    framed.put_slice(&head);
    message.encode_raw(&mut framed);
    Ok(framed.into())
}

/// Encodes a response that is one whole message.
pub(super) fn encode_response(message: impl Message) -> Result<FramedResponse, RpcStatus> {
    frame(&message).map(UnaryResponse::Whole)
}

/// The request of a call. A handler gets it only if the caller may make the call.
pub(super) struct UnaryRequest {
    message: Bytes,
    permission: Result<(), RpcStatus>,
    /// What may be logged about it, once it is decoded.
    summary: Option<RequestSummary>,
}

impl UnaryRequest {
    /// As in etcd, a message that cannot be decoded is reported before a missing permission, unless it is large.
    pub(super) fn decode<Q: Summarize + Default>(&mut self) -> Result<Q, RpcStatus> {
        self.check_fields()?;
        self.decode_counted()
    }

    /// Lets a tonic service decode the message and respond. Errors come in the same order as from [`Self::decode`].
    pub(crate) async fn call_service(&mut self, call: &GrpcCall) -> Result<FramedResponse, RpcStatus> {
        self.check_fields()?;
        let message = self.take_message()?;
        call.audit(|audit| audit.note_request(&message));
        // The deadline may end the call within the service.
        self.summary = Some(RequestSummary { request_bytes: message.len(), ..Default::default() });
        let decoded = services::call_unary(call, self.permission.clone(), message).await;
        decoded.inspect_err(|_| self.summary = None)?.map(UnaryResponse::Whole)
    }

    pub(super) fn message(&self) -> &Bytes {
        &self.message
    }

    fn check_fields(&self) -> Result<(), RpcStatus> {
        if !has_too_many_fields(&self.message) {
            return Ok(());
        }
        self.permission.clone()?;
        Err(RpcStatus::new(
            RESOURCE_EXHAUSTED,
            format!("etcdserver: request has more than {FIELDS_MAX} fields"),
        ))
    }

    fn take_message(&mut self) -> Result<Bytes, RpcStatus> {
        if self.message.len() > DENIED_BYTES_MAX {
            self.permission.clone()?;
        }
        Ok(std::mem::take(&mut self.message))
    }

    fn decode_counted<Q: Summarize + Default>(&mut self) -> Result<Q, RpcStatus> {
        let request_bytes = self.message.len();
        let request = Q::decode(&mut self.take_message()?).map_err(decode_error)?;
        self.summary = Some(RequestSummary { request_bytes, ..request.summary() });
        self.permission.clone().map(|()| request)
    }

    /// Decodes a transaction, unless it has more parts than `--max-txn-ops` allows on all levels together.
    pub(crate) fn decode_txn(&mut self, ops_max: usize) -> Result<TxnRequest, RpcStatus> {
        if txn::has_too_many_parts(&self.message, ops_max.saturating_mul(TXN_TOTAL_FACTOR)) {
            self.permission.clone()?;
            return Err(errors::TOO_MANY_OPS.into());
        }
        self.decode_counted()
    }
}

/// Counts the fields of a message, up to the first malformed one.
fn has_too_many_fields(mut message: &[u8]) -> bool {
    let message_len = message.len();
    let skip_one = |_| {
        let (field, wire_type) = decode_key(&mut message)?;
        skip_field(wire_type, field, &mut message, DecodeContext::default())
    };
    // A field takes at least two bytes.
    message_len > 2 * FIELDS_MAX && (0..=FIELDS_MAX).try_for_each(skip_one).is_ok()
}

impl GrpcCall {
    pub(super) async fn unary(&self, upload: IncomingBody) -> Result<ServiceResponse, RpcStatus> {
        let mut recorder = self.start_recorder();
        match self.run_timed(upload, &mut recorder).await {
            Ok(UnaryOutcome::Here(response)) => self.reply_with(response, recorder),
            Ok(UnaryOutcome::AtPeer(result)) => {
                recorder.finish(result.as_ref().map_or_else(|status| status.code, |_| 0));
                result.map(ServiceResponse::Messages)
            }
            Err(status) => {
                recorder.finish(status.code);
                Err(status)
            }
        }
    }

    /// Returns the response, or an error once the deadline has passed. Reports where the time went.
    async fn run_timed(
        &self,
        mut upload: IncomingBody,
        recorder: &mut CallRecorder,
    ) -> Result<UnaryOutcome, RpcStatus> {
        let since = Instant::from_std(recorder.since);
        let (message, mut reservation, arrived) = match upload
            .whole()
            .and_then(|body| self.only_message(body))
        {
            Some(message) if reader::is_free(self.message_cost(), message.len()) => (message, None, since),
            Some(message) => {
                let reserved = reader::reserve(&self.account, self.message_cost(), message.len()).map(Ok);
                (message, self.with_deadline(since, pin!(reserved)).await?, since)
            }
            None => match self.take_arrived(&mut upload) {
                Some((message, reservation)) => (message, Some(reservation), since),
                None => {
                    let mut reader = self.reader(upload);
                    let (message, reservation) = self.with_deadline(since, pin!(reader.only())).await?;
                    // The time begins afterwards, because the server is not responsible for a client that sends slowly.
                    (message, reservation, Instant::now())
                }
            },
        };
        if let (Some(reservation), Some(cost)) = (&mut reservation, self.message_cost()) {
            reservation.resize(cost.for_message(&message));
        }
        self.api.metrics.grpc.received(self.route.rpc.index());
        self.api.metrics.client_received_bytes.add(message.len() as u64);
        let stopwatch = Stopwatch::start(arrived.into_std());
        let pending = PendingCall::new(self, arrived.into_std(), message.len());
        let mut request = UnaryRequest { message, permission: Ok(()), summary: None };
        let result = {
            let execution = pin!(self.execute_anywhere(&mut request, &stopwatch));
            let (result, written) = track_writes(pin!(self.with_deadline(since, execution))).await;
            result.map_err(|cause| self.failure_status(written, cause))
        };
        let spent = stopwatch.stop(Instant::now().into_std());
        let outcome = match &result {
            Ok(UnaryOutcome::Here(response)) => Ok(response.message_bytes()),
            Ok(UnaryOutcome::AtPeer(_)) => {
                pending.discard();
                return result;
            }
            Err(status) => Err(status),
        };
        if let Some(summary) = &request.summary {
            recorder.record_stages(spent, self.route.rpc);
            slow_log::record(self, spent, summary, outcome);
        }
        pending.finish(spent.total(), request.summary.as_ref().map_or(&[], |summary| &summary.key), outcome);
        result
    }

    /// Returns the length of the message, if a body is exactly one message, uncompressed and not too large.
    fn only_message_len(&self, body: &[u8]) -> Option<usize> {
        let (&[0, a, b, c, d], message) = body.split_first_chunk::<HEAD_BYTES>()? else { return None };
        let len = u32::from_be_bytes([a, b, c, d]) as usize;
        (len == message.len() && len <= self.message_bytes_max()).then_some(len)
    }

    /// Takes the message from such a body.
    fn only_message(&self, body: &mut Bytes) -> Option<Bytes> {
        self.only_message_len(body)?;
        body.advance(HEAD_BYTES);
        Some(std::mem::take(body))
    }

    /// Does the same for a body that keeps its part of the connection's window, if it gets its reservation at once.
    fn take_arrived(&self, upload: &mut IncomingBody) -> Option<(Bytes, Reservation)> {
        let (mut body, reservation) = upload.take_arrived(|body| {
            let bytes = self.message_cost()?.for_len(self.only_message_len(body)?);
            self.account.try_reserve(MemoryPool::Requests, bytes)
        })?;
        body.advance(HEAD_BYTES);
        Some((body, reservation))
    }

    async fn execute_anywhere(
        &self,
        request: &mut UnaryRequest,
        stopwatch: &Stopwatch,
    ) -> Result<UnaryOutcome, RpcStatus> {
        if self.should_forward()
            && let Some(result) = Box::pin(self.forward(&request.message)).await
        {
            return Ok(UnaryOutcome::AtPeer(result));
        }
        // A read that arrived just before the disk was found to hang need not wait for it.
        let read = (self.route.rpc == Rpc::Range).then(|| request.message.clone());
        let mut local = pin!(self.execute(request, stopwatch));
        let Some(read) = &read else { return local.await.map(UnaryOutcome::Here) };
        tokio::select! {
            biased;
            response = &mut local => response.map(UnaryOutcome::Here),
            result = self.forward_later(read) => Ok(UnaryOutcome::AtPeer(result)),
        }
    }

    async fn execute(
        &self,
        request: &mut UnaryRequest,
        stopwatch: &Stopwatch,
    ) -> Result<FramedResponse, RpcStatus> {
        if self.may_redirect {
            Box::pin(self.redirect(&request.message)).await?;
        }
        let rate = self.member.wait_for_rate(self.route.rpc, request.message.len(), self.deadline).await?;
        self.admit_to_audit(request.message.len()).await;
        request.permission = self.check_permission().await;
        let response = self.dispatch_within_budget(request, stopwatch).await?;
        self.recheck_permission().await?;
        if let Some(rate) = rate {
            rate.charge(response.message_bytes());
        }
        Ok(response)
    }

    async fn dispatch_within_budget(
        &self,
        request: &mut UnaryRequest,
        stopwatch: &Stopwatch,
    ) -> Result<FramedResponse, RpcStatus> {
        let repeatable = (self.route.policy.memory == Memory::Remade).then(|| request.message.clone());
        let response = stages::CURRENT.scope(stopwatch.clone(), pin!(self.dispatch(request))).await?;
        stopwatch.enter(RequestStage::Send, Instant::now().into_std());
        let len = match response {
            UnaryResponse::Whole(framed) if framed.len() > FREE_BYTES => {
                match self.account.try_reserve_response(framed.len()) {
                    Some(share) => return Ok(UnaryResponse::Sharing(framed, share)),
                    None if repeatable.is_some() => framed.len(),
                    None => {
                        return Ok(UnaryResponse::Whole(framed).covered_by(self.account.charge_response(0)));
                    }
                }
            }
            UnaryResponse::Sharing(framed, share) => {
                return Ok(UnaryResponse::Whole(framed).covered_by(share));
            }
            response => return Ok(response),
        };
        // A response that finds no memory is dropped, and made again once it has a reservation.
        request.message = repeatable.unwrap_or_default();
        Box::pin(async {
            let share = self.account.reserve_response(len).await;
            Ok(self.dispatch(request).await?.covered_by(share))
        })
        .await
    }

    pub(super) async fn with_deadline<T>(
        &self,
        since: Instant,
        future: Pin<&mut impl Future<Output = Result<T, RpcStatus>>>,
    ) -> Result<T, RpcStatus> {
        match self.deadline {
            None => future.await,
            Some(deadline) => {
                timeout_at(deadline, future).await.unwrap_or_else(|_| Err(self.deadline_error(since)))
            }
        }
    }

    /// Returns the error for a missed deadline. A proposal may still take effect later, so its error has a different
    /// message (RT-9).
    fn deadline_error(&self, since: Instant) -> RpcStatus {
        match self.route.method.route {
            ExecutionPath::Raft | ExecutionPath::ConfChange => {
                self.member.timeout_error(since.into_std()).into()
            }
            _ => errors::CONTEXT_DEADLINE_EXCEEDED.into(),
        }
    }

    fn reply_with(
        &self,
        response: FramedResponse,
        recorder: CallRecorder,
    ) -> Result<ServiceResponse, RpcStatus> {
        self.api.metrics.grpc.sent(self.route.rpc.index());
        self.api.metrics.client_sent_bytes.add(response.message_bytes() as u64);
        let (framed, share) = match response {
            UnaryResponse::Whole(framed) => (framed, None),
            UnaryResponse::Sharing(framed, share) => (framed, Some(share)),
            UnaryResponse::Pieces(large) => {
                let pieces = tonic::body::Body::new(PieceBody::new(large.into_pieces(), recorder));
                return Ok(self.reply(ResponseBody::from(pieces).impatient()));
            }
        };
        recorder.finish(0);
        let body = match self.encoding {
            MessageEncoding::Identity if share.is_none() => return Ok(ServiceResponse::Message(framed)),
            MessageEncoding::Identity => one_message(framed),
            MessageEncoding::Gzip => {
                let compressed = compress(framed.slice(HEAD_BYTES..), self.encoding);
                one_message(compressed.map_err(|status| RpcStatus::from_tonic(&status))?)
            }
        };
        Ok(self.reply(body.sharing(share)))
    }
}
