// SPDX-License-Identifier: Apache-2.0
//! Responses of KV that are too large to be built in memory as a whole.
//!
//! Owns      the message as a list of parts with known lengths, and its encoding in pieces.
//! Holds     1. the joined pieces are exactly the bytes that prost would write;
//!           2. pairs are only read after the client has read the ones before, and if the memory budget allows it.

use super::message::{HEAD_BYTES, frame_header};
use super::pieces::Piece;
use super::status::{INTERNAL, RpcStatus};
use bytes::{Bytes, BytesMut};
use cairn_host::{memory::Account, net::transport::response_memory::ResponseShare};
use cairn_member::Member;
use cairn_mvcc::RangeParts;
use futures_util::stream::{self, BoxStream, StreamExt as _};
use prost::encoding;
use std::{collections::VecDeque, sync::Arc};

/// The size of a piece, which becomes one or more DATA frames.
const PIECE_BYTES: usize = 64 << 10;
/// This much of a range is read at a time.
const READ_BYTES: usize = 256 << 10;
/// While little memory is reserved, this much is read at a time. Most pages of a list then need one walk, and one
/// change of thread.
pub(super) const AMPLE_READ_BYTES: usize = 1 << 20;
/// Larger parts become pieces of their own, without a copy.
const SHARED_BYTES_MIN: usize = 16 << 10;

enum MessagePart {
    Bytes(Bytes),
    /// The pairs of a range that are not read yet.
    Unread(Box<RangeParts>),
}

/// A message that is written from its end to its beginning. So the length of each part is known before its header is
/// written.
#[derive(Default)]
pub(crate) struct ReverseEncoder {
    /// The last part of the message comes first.
    parts: Vec<MessagePart>,
    len: u64,
}

impl ReverseEncoder {
    /// Adds encoded fields before the rest.
    pub(super) fn fields(&mut self, fields: Vec<u8>) {
        self.len += fields.len() as u64;
        if !fields.is_empty() {
            self.parts.push(MessagePart::Bytes(fields.into()));
        }
    }

    /// Adds the pairs of a range before the rest, as the field `kvs`.
    pub(super) fn pairs(&mut self, mut range: RangeParts) {
        self.len += range.field_bytes();
        let first = range.take_first_part().into_field();
        self.parts.extend([MessagePart::Unread(Box::new(range)), MessagePart::Bytes(first)]);
    }

    /// Adds a field before the rest that is itself a message.
    pub(super) fn message(&mut self, field: u32, write: impl FnOnce(&mut ReverseEncoder)) {
        let before = self.len;
        write(self);
        let mut head = Vec::with_capacity(8);
        encoding::encode_key(field, encoding::WireType::LengthDelimited, &mut head);
        encoding::encode_varint(self.len - before, &mut head);
        self.fields(head);
    }

    /// Returns the message, ready to send. `share` belongs to the pairs that were already read, and `previous` to
    /// the old pairs of writes.
    ///
    /// # Errors
    /// The error of grpc-go, if the message is too long.
    pub(super) fn finish(
        mut self,
        member: &Member,
        account: &Account,
        share: Option<ResponseShare>,
        previous: Option<ResponseShare>,
    ) -> Result<LargeResponse, RpcStatus> {
        self.parts.push(MessagePart::Bytes(frame_header(self.len)?.to_vec().into()));
        let len = self.len as u32;
        self.parts.reverse();
        Ok(LargeResponse {
            len: len as usize,
            unsent: i64::from(len) + HEAD_BYTES as i64,
            parts: self.parts.into(),
            ready: BytesMut::new(),
            pieces: VecDeque::new(),
            member: member.clone(),
            account: account.clone(),
            share: share.map(Arc::new),
            previous,
        })
    }
}

/// A message that is being sent.
pub struct LargeResponse {
    /// The length of the message without its header.
    len: usize,
    /// How many bytes are still to be sent, with the header.
    unsent: i64,
    parts: VecDeque<MessagePart>,
    /// Encoded bytes that are not in a piece yet. `pieces` holds those before them.
    ready: BytesMut,
    pieces: VecDeque<Piece>,
    member: Member,
    account: Account,
    /// The share of the pairs that were read last.
    share: Option<Arc<ResponseShare>>,
    /// The share of the old pairs of writes.
    previous: Option<ResponseShare>,
}

impl LargeResponse {
    pub fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn into_pieces(self) -> BoxStream<'static, Result<Piece, tonic::Status>> {
        stream::unfold(Some(self), |response| async {
            let mut response = response?;
            match response.next().await {
                Ok(piece) => Some((Ok(piece?), Some(response))),
                Err(status) => Some((Err(status.into()), None)),
            }
        })
        .boxed()
    }

    async fn next(&mut self) -> Result<Option<Piece>, RpcStatus> {
        loop {
            if let Some(piece) = self.pieces.pop_front() {
                return Ok(Some(piece));
            }
            let is_last_piece = self.parts.is_empty() && !self.ready.is_empty();
            if self.ready.len() >= PIECE_BYTES || is_last_piece {
                self.cut();
                continue;
            }
            match self.parts.pop_front() {
                None if self.unsent == 0 => return Ok(None),
                None => {
                    let text = format!("{} bytes of the answer are missing", self.unsent);
                    return Err(RpcStatus::new(INTERNAL, text));
                }
                Some(MessagePart::Bytes(bytes)) => self.put(bytes),
                Some(MessagePart::Unread(range)) if range.left() == 0 => {}
                Some(MessagePart::Unread(range)) if self.ready.is_empty() => {
                    self.read_next_pairs(*range).await?
                }
                Some(unread) => {
                    // The client reads these bytes while the next pairs are read.
                    self.cut();
                    self.parts.push_front(unread);
                }
            }
        }
    }

    /// Reads the next pairs, once the memory budget allows it.
    async fn read_next_pairs(&mut self, range: RangeParts) -> Result<(), RpcStatus> {
        self.share = None;
        let bytes = if self.account.may_read_ahead() { AMPLE_READ_BYTES } else { READ_BYTES };
        let wanted = range.largest().max(bytes);
        // A response that holds a share could wait for itself.
        let share = if self.previous.is_some() {
            self.account.charge_response(wanted)
        } else {
            self.account.reserve_response(wanted).await
        };
        let (read, range) = self.member.next_part(range, bytes).await?;
        self.share = Some(Arc::new(share));
        self.parts.push_front(MessagePart::Unread(Box::new(range)));
        self.put(read.into_field());
        Ok(())
    }

    fn put(&mut self, mut bytes: Bytes) {
        if bytes.len() < SHARED_BYTES_MIN {
            self.ready.extend_from_slice(&bytes);
            return;
        }
        self.cut();
        while !bytes.is_empty() {
            let piece = bytes.split_to(bytes.len().min(PIECE_BYTES));
            self.push_piece(piece);
        }
    }

    /// Makes a piece of the encoded bytes.
    fn cut(&mut self) {
        if !self.ready.is_empty() {
            let piece = std::mem::take(&mut self.ready).freeze();
            self.push_piece(piece);
        }
    }

    fn push_piece(&mut self, piece: Bytes) {
        self.unsent -= piece.len() as i64;
        self.pieces.push_back((piece, self.share.clone()));
    }
}
