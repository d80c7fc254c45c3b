// SPDX-License-Identifier: Apache-2.0
//! Calls with one request and one response.
//!
//! Owns      the way of such a call: its message, its deadline, its stopwatch, and the form of its reply.
//! Holds     1. a small request that arrived whole and uncompressed is decoded in place. `reader` collects any other;
//!           2. a request keeps its reservation until it is done, and a large response leaves only with one;
//!           3. this code exists once, and not once for each method.
//! Never     knows a service.

use super::{
    Call,
    ended::Ended,
    message::{Encoding, HEAD_BYTES, undecodable},
    outgoing::Outgoing,
    pieces::Pieces,
    reader,
    routes::{AuthRpc, Rpc},
    slow::{self, Describe, Subject},
    status::{RESOURCE_EXHAUSTED, Status},
    writer::compress,
};
use crate::{
    stages::{self, Stage, Stopwatch},
    transport::{
        body::Body,
        reply::{Reply, one_message},
        room::{FREE_BYTES, Share},
        upload::Upload,
    },
};
use bytes::{Buf as _, BufMut as _, Bytes};
use cairn_core::door::TXN_TOTAL_FACTOR;
use cairn_proto::{errors, etcdserverpb::TxnRequest, methods::Route as AnswerRoute, txn};
use futures_util::FutureExt as _;
use prost::{
    Message,
    encoding::{DecodeContext, decode_key, skip_field},
};
use std::pin::{Pin, pin};
use tokio::time::{Instant, timeout_at};

/// A larger request of a caller without the permission is not decoded. It could take many times its size.
const REFUSED_BYTES_MAX: usize = 16 << 10;
/// A request with more fields is not decoded, for the same reason. Transactions have a bound of their own.
const FIELDS_MAX: usize = 4096;

/// The message that answers a call.
pub enum Answer<M> {
    Whole(M),
    /// A whole message with its share of the room for responses.
    Sharing(M, Share),
    /// A large message, made in pieces as the client reads it.
    Pieces(Outgoing),
}

/// An answer whose message is encoded, with its header.
pub(super) type Framed = Answer<Bytes>;

impl<M: Message> Answer<M> {
    pub(super) fn with(message: M, share: Option<Share>) -> Answer<M> {
        match share {
            Some(share) => Answer::Sharing(message, share),
            None => Answer::Whole(message),
        }
    }

    pub(super) fn framed(self) -> Result<Framed, Status> {
        Ok(match self {
            Answer::Whole(message) => Answer::Whole(frame(&message)?),
            Answer::Sharing(message, share) => Answer::Sharing(frame(&message)?, share),
            Answer::Pieces(outgoing) => Answer::Pieces(outgoing),
        })
    }
}

impl Framed {
    /// Gives a whole message a share of its size.
    fn covered_by(self, share: Share) -> Framed {
        let Answer::Whole(framed) = self else { return self };
        let share = share.resized(framed.len());
        Answer::Sharing(framed, share)
    }

    fn message_bytes(&self) -> usize {
        match self {
            Answer::Whole(framed) | Answer::Sharing(framed, _) => framed.len() - HEAD_BYTES,
            Answer::Pieces(outgoing) => outgoing.len(),
        }
    }
}

fn frame(message: &impl Message) -> Result<Bytes, Status> {
    let len = message.encoded_len();
    let head = super::message::head(len as u64)?;
    let mut framed = Vec::with_capacity(HEAD_BYTES + len);
    framed.put_slice(&head);
    message.encode_raw(&mut framed);
    Ok(framed.into())
}

/// Encodes a response that is one whole message.
pub(super) fn whole(message: impl Message) -> Result<Framed, Status> {
    frame(&message).map(Answer::Whole)
}

/// The request of a call. A handler gets it only if the caller may make the call.
pub(super) struct Asked {
    message: Bytes,
    admitted: Result<(), Status>,
    /// What the log may say about it, once it is decoded.
    subject: Option<Subject>,
}

impl Asked {
    /// As in etcd, a message that cannot be decoded is reported before a missing permission, unless it is large.
    pub fn decode<Q: Describe + Default>(&mut self) -> Result<Q, Status> {
        if has_too_many_fields(&self.message) {
            self.admitted.clone()?;
            return Err(Status::new(
                RESOURCE_EXHAUSTED,
                format!("etcdserver: request has more than {FIELDS_MAX} fields"),
            ));
        }
        self.decode_counted()
    }

    fn decode_counted<Q: Describe + Default>(&mut self) -> Result<Q, Status> {
        let request_bytes = self.message.len();
        if request_bytes > REFUSED_BYTES_MAX {
            self.admitted.clone()?;
        }
        let request =
            Q::decode(&mut std::mem::take(&mut self.message)).map_err(|error| undecodable(&error))?;
        self.subject = Some(Subject { request_bytes, ..request.subject() });
        self.admitted.clone().map(|()| request)
    }

    /// Decodes a transaction, unless it has more parts than `--max-txn-ops` allows on all levels together.
    pub fn decode_txn(&mut self, ops_max: usize) -> Result<TxnRequest, Status> {
        if txn::has_too_many_parts(&self.message, ops_max.saturating_mul(TXN_TOTAL_FACTOR)) {
            self.admitted.clone()?;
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

impl Call {
    pub(super) async fn unary(&self, upload: Upload) -> Result<Reply, Status> {
        let mut ended = self.count();
        match self.timed(upload, &mut ended).await {
            Ok(answer) => self.reply_with(answer, ended),
            Err(status) => {
                let status = self.repeatable_if_safe(status);
                ended.with(status.code);
                Err(status)
            }
        }
    }

    /// Returns the answer, or an error once the deadline has passed. Reports where the time went.
    async fn timed(&self, mut upload: Upload, ended: &mut Ended) -> Result<Framed, Status> {
        let since = Instant::from_std(ended.since);
        let (message, mut reservation, arrived) = match upload
            .whole()
            .and_then(|body| self.only_message(body))
        {
            Some(message) if reader::is_free(self.message_cost(), message.len()) => (message, None, since),
            Some(message) => {
                let reserved =
                    reader::reserve(self.room.account(), self.message_cost(), message.len()).map(Ok);
                (message, self.in_time(since, pin!(reserved)).await?, since)
            }
            None => {
                let mut reader = self.reader(upload);
                let (message, reservation) = self.in_time(since, pin!(reader.only())).await?;
                // The time begins afterwards, because the server is not responsible for a client that sends slowly.
                (message, reservation, Instant::now())
            }
        };
        if let (Some(reservation), Some(cost)) = (&mut reservation, self.message_cost()) {
            reservation.resize(cost.of_message(&message));
        }
        self.front.metrics.grpc.received(self.route.index);
        self.front.metrics.client_received_bytes.add(message.len() as u64);
        let stopwatch = Stopwatch::start(arrived.into_std());
        let mut asked = Asked { message, admitted: Ok(()), subject: None };
        let result = self.in_time(since, pin!(self.work(&mut asked, &stopwatch))).await;
        if let Some(subject) = &asked.subject {
            let spent = stopwatch.stop(Instant::now().into_std());
            ended.spent(spent, self.route.rpc);
            let bytes = || result.as_ref().map_or(0, Framed::message_bytes);
            slow::record(self, spent, subject, result.as_ref().err(), bytes);
        }
        result
    }

    /// Takes the message from a body that is exactly one message, uncompressed and not too large.
    fn only_message(&self, body: &mut Bytes) -> Option<Bytes> {
        let (&[0, a, b, c, d], message) = body.split_first_chunk::<HEAD_BYTES>()? else { return None };
        let len = u32::from_be_bytes([a, b, c, d]) as usize;
        (len == message.len() && len <= self.message_bytes_max()).then(|| {
            body.advance(HEAD_BYTES);
            std::mem::take(body)
        })
    }

    async fn work(&self, asked: &mut Asked, stopwatch: &Stopwatch) -> Result<Framed, Status> {
        let rate = self.member.wait_for_rate(self.route.method, asked.message.len(), self.deadline).await?;
        asked.admitted = self.admit().await;
        let answer = self.answer_within_share(asked, stopwatch).await?;
        if let Some(rate) = rate {
            rate.charge(answer.message_bytes());
        }
        Ok(answer)
    }

    async fn answer_within_share(&self, asked: &mut Asked, stopwatch: &Stopwatch) -> Result<Framed, Status> {
        let repeatable = self.is_read_only().then(|| asked.message.clone());
        let answer = stages::CURRENT.scope(stopwatch.clone(), pin!(self.answer(asked))).await?;
        stopwatch.enter(Stage::Send, Instant::now().into_std());
        let len = match answer {
            Answer::Whole(framed) if framed.len() > FREE_BYTES => match self.room.try_take(framed.len()) {
                Some(share) => return Ok(Answer::Sharing(framed, share)),
                None if repeatable.is_some() => framed.len(),
                None => return Ok(Answer::Whole(framed).covered_by(self.room.charge(0))),
            },
            Answer::Sharing(framed, share) => return Ok(Answer::Whole(framed).covered_by(share)),
            answer => return Ok(answer),
        };
        // A response that finds no memory is dropped, and made again once it has a reservation.
        asked.message = repeatable.unwrap_or_default();
        Box::pin(async {
            let share = self.room.take(len).await;
            Ok(self.answer(asked).await?.covered_by(share))
        })
        .await
    }

    /// Returns true if the call changes nothing, and the size of its response is known only once that is made.
    fn is_read_only(&self) -> bool {
        use AuthRpc::{RoleGet, RoleList, UserGet, UserList};
        match (self.route.rpc, self.route.method.route) {
            (Rpc::Auth(rpc), _) => matches!(rpc, UserGet | UserList | RoleGet | RoleList),
            (_, route) => matches!(
                route,
                AnswerRoute::Local
                    | AnswerRoute::LocalOrReadIndex
                    | AnswerRoute::ReadIndex
                    | AnswerRoute::Leader
            ),
        }
    }

    async fn in_time<T>(
        &self,
        since: Instant,
        work: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> Result<T, Status> {
        match self.deadline {
            None => work.await,
            Some(deadline) => timeout_at(deadline, work).await.unwrap_or_else(|_| Err(self.late(since))),
        }
    }

    /// Returns the error for a missed deadline. A proposal may still take effect later, so its error has other words
    /// (RT-9).
    fn late(&self, since: Instant) -> Status {
        match self.route.method.route {
            AnswerRoute::Raft | AnswerRoute::ConfChange => self.member.why_late(since.into_std()).into(),
            _ => errors::CONTEXT_DEADLINE_EXCEEDED.into(),
        }
    }

    fn reply_with(&self, answer: Framed, ended: Ended) -> Result<Reply, Status> {
        self.front.metrics.grpc.sent(self.route.index);
        self.front.metrics.client_sent_bytes.add(answer.message_bytes() as u64);
        let (framed, share) = match answer {
            Answer::Whole(framed) => (framed, None),
            Answer::Sharing(framed, share) => (framed, Some(share)),
            Answer::Pieces(outgoing) => {
                let pieces = tonic::body::Body::new(Pieces::new(outgoing.into_pieces(), ended));
                return Ok(self.reply(Body::from(pieces).impatient()));
            }
        };
        ended.with(0);
        let body = match self.encoding {
            Encoding::Identity if share.is_none() => return Ok(Reply::Message(framed)),
            Encoding::Identity => one_message(framed),
            Encoding::Gzip => {
                let compressed = compress(framed.slice(HEAD_BYTES..), self.encoding);
                one_message(
                    compressed
                        .map_err(|status| Status::new(status.code() as u32, status.message().to_owned()))?,
                )
            }
        };
        Ok(self.reply(body.sharing(share)))
    }
}
