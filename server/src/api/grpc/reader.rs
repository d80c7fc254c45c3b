// SPDX-License-Identifier: Apache-2.0
//! Reads the messages of a request, each with a reservation.
//!
//! Owns      what a message costs, and how long its client may stall.
//! Holds     1. a message is received only after its announced length is reserved. The reservation lasts until the next
//!              message is asked for, or until the reader is dropped;
//!           2. each message has a buffer of its own, so an idle stream keeps nothing of a large one;
//!           3. [`MessageReader::next`] may be dropped at any await and called again.
//! Never     decodes a message. tonic decompresses it, and rejects one that is malformed or too large.

use super::{
    GrpcCall,
    message::{END_TIMEOUT, HEAD_BYTES, NO_MESSAGE, RawCodec, translate_tonic_error},
    status::RpcStatus,
};
use bytes::Bytes;
use cairn_core::validate::TXN_TOTAL_FACTOR;
use cairn_host::{
    memory::{Account, MemoryPool, Reservation},
    net::transport::{stall::StallTimer, upload::IncomingBody},
};
use cairn_member::StreamPacer;
use cairn_proto::{methods::MethodKind, policy::Rpc, txn};
use std::future::poll_fn;
use tokio::time::timeout;
use tonic::{Code, Streaming, codec::CompressionEncoding};

/// A message that costs no more than this is part of its stream's memory.
const FREE_COST_BYTES: usize = 2 << 10;
/// A compare or an operation of a transaction takes this much once it is decoded.
const TXN_PART_BYTES: usize = 256;
/// Each part of a transaction that passes its first check has at least this many bytes on the wire.
const TXN_PART_WIRE_BYTES: usize = 4;
/// Most transactions have no more parts than this.
const TXN_FEW_PARTS: usize = 8;
/// Each byte of a watcher's filters becomes a number of this size.
const FILTER_BYTES: usize = size_of::<i32>();

/// As an extension of a request: its maker has reserved the [`MessageCost`] for each message.
#[derive(Clone, Copy)]
pub(crate) struct PrepaidMemory;

/// The most memory that the messages of a call take, by their length.
#[derive(Clone, Copy)]
pub(crate) struct MessageCost {
    /// Copies of the message, such as the one that is received and the one for the Raft log.
    copies: usize,
    parts_max: usize,
}

impl MessageCost {
    pub(super) fn new(rpc: Rpc, txn_ops_max: usize) -> MessageCost {
        match rpc {
            Rpc::Txn => MessageCost { copies: 2, parts_max: txn_ops_max.saturating_mul(TXN_TOTAL_FACTOR) },
            Rpc::Watch => MessageCost { copies: 1 + FILTER_BYTES, parts_max: 0 },
            _ => MessageCost { copies: 2, parts_max: 0 },
        }
    }

    pub(crate) fn for_len(self, len: usize) -> usize {
        self.copies * len + TXN_PART_BYTES * self.parts_max.min(len / TXN_PART_WIRE_BYTES)
    }

    /// Returns the cost of a message that has arrived. By its length alone, a transaction costs up to 66 times that.
    pub(crate) fn for_message(self, message: &[u8]) -> usize {
        let has_few_parts =
            self.parts_max > TXN_FEW_PARTS && !txn::has_too_many_parts(message, TXN_FEW_PARTS);
        let parts_max = if has_few_parts { TXN_FEW_PARTS } else { self.parts_max };
        MessageCost { parts_max, ..self }.for_len(message.len())
    }
}

pub(super) struct MessageReader {
    upload: IncomingBody,
    account: Account,
    /// `None` if the messages are prepaid.
    cost: Option<MessageCost>,
    compression: Option<CompressionEncoding>,
    bytes_max: usize,
    /// The beginning of the next message, with its header.
    frame: Vec<u8>,
    reservation: Option<Reservation>,
    /// `None` between the messages of a stream, where a client may be silent.
    stall: Option<StallTimer>,
    /// Set for a stream whose requests count against the rate limit of its user.
    pacer: Option<StreamPacer>,
    has_ended: bool,
}

impl GrpcCall {
    pub(super) fn message_cost(&self) -> Option<MessageCost> {
        (!self.is_prepaid).then(|| MessageCost::new(self.route.rpc, self.api.options().max_txn_ops))
    }

    pub(super) fn reader(&self, upload: IncomingBody) -> MessageReader {
        MessageReader {
            upload,
            account: self.account.clone(),
            cost: self.message_cost(),
            compression: self.request_encoding.compression(),
            bytes_max: self.message_bytes_max(),
            frame: Vec::new(),
            reservation: None,
            stall: (self.route.method.kind != MethodKind::BidiStream).then(StallTimer::start),
            pacer: None,
            has_ended: false,
        }
    }
}

pub(super) fn is_free(cost: Option<MessageCost>, len: usize) -> bool {
    cost.is_none_or(|cost| cost.for_len(len) <= FREE_COST_BYTES)
}

/// Waits for the reservation of a message, unless it is prepaid.
pub(super) async fn reserve(account: &Account, cost: Option<MessageCost>, len: usize) -> Option<Reservation> {
    let bytes = cost?.for_len(len);
    Some(account.reserve(MemoryPool::Requests, bytes).await)
}

impl MessageReader {
    pub(crate) fn with_pacer(self, pacer: Option<StreamPacer>) -> MessageReader {
        MessageReader { pacer, ..self }
    }

    /// Returns the next message, or `None` after the client's last one.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, RpcStatus> {
        if self.frame.is_empty() {
            self.reservation = None;
        }
        if let Some(pacer) = &mut self.pacer {
            poll_fn(|context| pacer.poll_paid(context)).await;
        }
        let message = self.read_message().await?;
        if let (Some(pacer), Some(message)) = (&mut self.pacer, &message) {
            pacer.charge(|| message.len());
        }
        Ok(message)
    }

    async fn read_message(&mut self) -> Result<Option<Bytes>, RpcStatus> {
        if self.has_ended {
            return Ok(None);
        }
        let is_plain = self.receive().await.inspect_err(|_| self.has_ended = true)?;
        self.stall = None;
        let frame = Bytes::from(std::mem::take(&mut self.frame));
        if is_plain {
            return Ok(Some(frame.slice(HEAD_BYTES..)));
        }
        let mut decoder = Streaming::new_request(
            RawCodec,
            IncomingBody::from(frame),
            self.compression,
            Some(self.bytes_max),
        );
        let message = decoder.message().await;
        self.has_ended = !matches!(message, Ok(Some(_)));
        if let (Ok(Some(message)), Some(reservation), Some(cost)) =
            (&message, &mut self.reservation, self.cost)
        {
            reservation.resize(cost.for_len(message.len()));
        }
        message.map_err(|status| translate_tonic_error(&status, self.bytes_max))
    }

    /// Returns the only message of a call with its reservation, once the request has ended. Some clients send the end
    /// in a frame of its own. An earlier response would have to reset the stream, and some clients then lose it.
    pub(super) async fn only(&mut self) -> Result<(Bytes, Option<Reservation>), RpcStatus> {
        let message = self.next().await?.ok_or(NO_MESSAGE)?;
        // The call is served even if its request does not end properly.
        drop(timeout(END_TIMEOUT, self.fill(HEAD_BYTES)).await);
        Ok((message, self.reservation.take()))
    }

    /// Receives a message, or as much as shows what is wrong with it. Returns true if it is whole and uncompressed.
    async fn receive(&mut self) -> Result<bool, RpcStatus> {
        if !self.fill(HEAD_BYTES).await? {
            return Ok(false);
        }
        let [flag, len @ ..] = *self.frame.first_chunk::<HEAD_BYTES>().expect("it was filled");
        let len = u32::from_be_bytes(len) as usize;
        let plain_len = match flag {
            _ if len > self.bytes_max => return Ok(false),
            0 => len,
            1 if self.compression.is_some() => self.bytes_max,
            _ => return Ok(false),
        };
        if self.reservation.is_none() && !is_free(self.cost, plain_len) {
            self.reservation = reserve(&self.account, self.cost, plain_len).await;
            self.stall = None;
        }
        self.frame.reserve_exact(HEAD_BYTES + len - self.frame.len());
        Ok(self.fill(HEAD_BYTES + len).await? && flag == 0)
    }

    /// Returns false if the request ends before the frame has `len` bytes.
    async fn fill(&mut self, len: usize) -> Result<bool, RpcStatus> {
        let filled = poll_fn(|context| {
            let polled = self.upload.poll_fill(context, &mut self.frame, len);
            let may_be_silent = self.frame.is_empty() && self.stall.is_none();
            if polled.is_ready() || may_be_silent {
                return polled;
            }
            let stall = self.stall.get_or_insert_with(StallTimer::start);
            stall.poll_expired(context, self.frame.len(), self.reservation.as_ref()).map(Err)
        });
        match filled.await {
            // As in tonic, a client that cancels has sent its last message.
            Err(status) if status.code() == Code::Cancelled => {
                self.frame.clear();
                Ok(false)
            }
            filled => filled.map_err(|status| translate_tonic_error(&status, self.bytes_max)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};
    use prost::Message as _;

    #[test]
    fn a_transaction_that_has_arrived_costs_little_unless_it_has_many_parts() {
        let cost = MessageCost::new(Rpc::Txn, 128);
        let put = Request::RequestPut(PutRequest { value: vec![7; 4000].into(), ..Default::default() });
        let update = TxnRequest { success: vec![RequestOp { request: Some(put) }], ..Default::default() };
        let update = update.encode_to_vec();
        assert_eq!(cost.for_message(&update), 2 * update.len() + TXN_FEW_PARTS * TXN_PART_BYTES);
        let many = [0x12, 2, 0x0a, 0].repeat(1000);
        assert_eq!(cost.for_message(&many), 2 * many.len() + 1000 * TXN_PART_BYTES);
    }
}
