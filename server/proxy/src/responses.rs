// SPDX-License-Identifier: Apache-2.0
//! Reads the responses of a call to a member, whole or in pieces.
//!
//! Owns      the buffer of the message that is arriving, and the errors that clients get from a member.
//! Holds     1. a large message is collected only after it has its memory, which its bytes then keep;
//!           2. each message has a buffer of its own, so an idle stream keeps nothing of a large one;
//!           3. each future may be dropped at any await without losing a byte.
//! Never     decodes a message.

use crate::{
    codec::HEAD_BYTES,
    memory::{MemoryGuard, MemoryShare},
};
use bytes::Bytes;
use cairn_client::TransportError;
use http::{HeaderMap, Response, StatusCode};
use http_body::Frame;
use http_body_util::BodyExt as _;
use std::sync::Arc;
use tonic::{Code, Status, body::Body};

/// A message up to this size is part of the memory of its call or its watcher.
pub(crate) const FREE_BYTES: usize = 4 << 10;
/// A message that is held whole is encoded once more for the client.
const COPIES: usize = 2;
/// A message up to this size is passed on in one piece.
const FIRST_PIECE_BYTES: usize = 32 << 10;

/// The share of the memory that a whole message uses.
#[derive(Clone, Copy)]
pub(crate) enum MemoryPayer<'m> {
    /// The message waits for memory.
    Client(&'m dyn MemoryShare),
    /// Many clients read the message. It fails if it finds no memory, because it must not wait for the slowest.
    Shared(&'m dyn MemoryShare),
}

pub(crate) struct ResponseReader {
    /// `None` after the status.
    body: Option<Body>,
    bytes_max: usize,
    /// The rest of the last data.
    unread: Bytes,
    /// The beginning of the next message, with its header.
    frame: Vec<u8>,
    reserved: Option<MemoryGuard>,
    /// What is missing of a message whose beginning was passed on.
    passing: usize,
}

struct ReservedFrame {
    frame: Vec<u8>,
    _reserved: Option<MemoryGuard>,
}

impl AsRef<[u8]> for ReservedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

impl ResponseReader {
    pub(crate) fn new(
        response: Result<Response<Body>, Status>,
        bytes_max: usize,
    ) -> Result<ResponseReader, Status> {
        let (head, body) = response.map_err(for_client)?.into_parts();
        let has_ended = has_succeeded(&head.headers)?;
        if head.status != StatusCode::OK {
            return Err(Status::unavailable(format!("the proxy's endpoint answered with {}", head.status)));
        }
        let body = if has_ended { None } else { Some(body) };
        Ok(ResponseReader {
            body,
            bytes_max,
            unread: Bytes::new(),
            frame: Vec::new(),
            reserved: None,
            passing: 0,
        })
    }

    /// Returns the next message without its header, or `None` after a good end.
    pub(crate) async fn message(&mut self, payer: MemoryPayer<'_>) -> Result<Option<Bytes>, Status> {
        let Some(len) = self.next_len().await? else { return Ok(None) };
        if self.reserved.is_none() {
            let full = || Status::unavailable("the proxy has no memory for a shared watch");
            self.reserved = match payer {
                MemoryPayer::Client(_) if len <= FREE_BYTES => None,
                MemoryPayer::Client(memory) => Some(memory.reserve_response(COPIES * len).await),
                MemoryPayer::Shared(memory) => Some(memory.try_reserve_response(len).ok_or_else(full)?),
            };
        }
        self.fill(HEAD_BYTES + len).await?;
        Ok(Some(self.take_frame().slice(HEAD_BYTES..)))
    }

    /// Returns the only message of a call.
    pub(crate) async fn single_message(mut self, memory: &dyn MemoryShare) -> Result<Bytes, Status> {
        let message = self.message(MemoryPayer::Client(memory)).await?.ok_or_else(no_response)?;
        self.finish().await?;
        Ok(message)
    }

    /// Waits for the status. Without it the member would count the call as cancelled.
    pub(crate) async fn finish(&mut self) -> Result<(), Status> {
        self.next_len().await.map(drop)
    }

    /// Returns the next bytes as they are on the wire, or `None` after a good end.
    pub(crate) async fn piece(&mut self) -> Result<Option<Bytes>, Status> {
        if self.passing > 0 {
            if !self.receive().await? {
                return Err(cut_off());
            }
            let len = self.passing.min(self.unread.len());
            self.passing -= len;
            return Ok(Some(self.unread.split_to(len)));
        }
        let Some(len) = self.next_len().await? else { return Ok(None) };
        self.fill(HEAD_BYTES + len.min(FIRST_PIECE_BYTES)).await?;
        self.passing = HEAD_BYTES + len - self.frame.len();
        Ok(Some(self.take_frame()))
    }

    /// Returns true if the last piece has ended a message.
    pub(crate) fn is_between_messages(&self) -> bool {
        self.passing == 0
    }

    /// Returns the next small message, and drops large ones before it.
    pub(crate) async fn small_message(&mut self) -> Result<Option<Bytes>, Status> {
        loop {
            let is_first = self.is_between_messages();
            let Some(piece) = self.piece().await? else { return Ok(None) };
            if is_first && self.is_between_messages() {
                return Ok(Some(piece.slice(HEAD_BYTES..)));
            }
        }
    }

    fn take_frame(&mut self) -> Bytes {
        Bytes::from_owner(ReservedFrame {
            frame: std::mem::take(&mut self.frame),
            _reserved: self.reserved.take(),
        })
    }

    /// Returns the length of the next message.
    async fn next_len(&mut self) -> Result<Option<usize>, Status> {
        if self.frame.is_empty() && !self.receive().await? {
            return Ok(None);
        }
        self.fill(HEAD_BYTES).await?;
        let [flag, len @ ..] = *self.frame.first_chunk::<HEAD_BYTES>().expect("it was filled");
        match (flag, u32::from_be_bytes(len) as usize) {
            (0, len) if len <= self.bytes_max => Ok(Some(len)),
            (0, len) => Err(Status::out_of_range(format!(
                "Error, decoded message length too large: found {len} bytes, the limit is: {} bytes",
                self.bytes_max
            ))),
            _ => Err(Status::internal(
                "the member compressed an answer, although the proxy did not ask for that",
            )),
        }
    }

    async fn fill(&mut self, len: usize) -> Result<(), Status> {
        while let missing @ 1.. = len.saturating_sub(self.frame.len()) {
            if !self.receive().await? {
                return Err(cut_off());
            }
            self.frame.reserve_exact(missing);
            self.frame.extend_from_slice(&self.unread.split_to(missing.min(self.unread.len())));
        }
        Ok(())
    }

    /// Waits for unread data. Returns false after a good end.
    pub(crate) async fn receive(&mut self) -> Result<bool, Status> {
        while self.unread.is_empty() {
            let Some(body) = &mut self.body else { return Ok(false) };
            match body.frame().await.transpose().map_err(for_client)?.map(Frame::into_data) {
                Some(Ok(data)) => self.unread = data,
                Some(Err(frame)) if frame.trailers_ref().map_or(Ok(false), has_succeeded)? => {
                    self.body = None
                }
                _ => return Err(cut_off()),
            }
        }
        Ok(true)
    }
}

pub(crate) fn no_response() -> Status {
    Status::internal("the member sent no answer")
}

fn cut_off() -> Status {
    Status::unavailable("the proxy lost its connection to a member: an answer broke off")
}

/// Returns false if the headers have no status.
fn has_succeeded(headers: &HeaderMap) -> Result<bool, Status> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => Err(for_client(status)),
        status => Ok(status.is_some()),
    }
}

/// Keeps a member's own error. A broken connection is Unavailable, the code after which clients retry.
fn for_client(status: Status) -> Status {
    match TransportError::from_status(&status) {
        Some(error @ TransportError::Connect { cause, .. }) => {
            let mut status = Status::unavailable(format!("the proxy reaches no member: {cause}"));
            // The source proves that no member has seen the call.
            status.set_source(Arc::new(error.clone()));
            status
        }
        Some(error) => Status::unavailable(format!("the proxy lost its connection to a member: {error}")),
        None => Status::new(status.code(), status.message()),
    }
}
