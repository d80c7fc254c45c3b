// SPDX-License-Identifier: Apache-2.0
//! The bytes that wait for the socket.
//!
//! Owns      one buffer of whole frames, the large payloads that these only refer to, and the state of header
//!           compression that follows their order.
//! Holds     after [`OutputBuffer::copy_payloads`] the buffer has only copies. So it keeps no data of a stream alive,
//!           even if the client never reads again.

use crate::{
    error::ErrorCode,
    frame::{
        self, CONTINUATION, DATA, END_HEADERS, FrameHeader, HEADERS, RST_STREAM, StreamId, WINDOW_UPDATE,
    },
    hpack::{HeaderBlock, HpackEncoder},
    limits::{FRAME_BYTES_MAX, OUTPUT_BYTES, TURN_BYTES},
};
use bytes::{Buf as _, Bytes};
use std::collections::VecDeque;

/// An idle connection keeps a buffer up to this size.
const IDLE_BYTES_MAX: usize = 16 << 10;
/// A smaller payload is always copied.
const SHARED_BYTES_MIN: usize = 4 << 10;

#[derive(Default)]
pub(crate) struct OutputBuffer {
    bytes: Vec<u8>,
    written: usize,
    /// True if the owner writes several slices at once, so that large payloads need no copy.
    pub is_vectored: bool,
    /// The payloads that are not in `bytes`, each with the place in `bytes` before which it belongs.
    payloads: VecDeque<(usize, Bytes)>,
    payload_bytes: usize,
    pub encoder: HpackEncoder,
}

impl OutputBuffer {
    pub(crate) fn unwritten_bytes(&self) -> usize {
        self.bytes.len() - self.written + self.payload_bytes
    }

    /// Returns the unwritten bytes in their order. No slice is empty.
    pub(crate) fn slices(&self) -> impl Iterator<Item = &[u8]> {
        let mut from = self.written;
        let payloads = self.payloads.iter().map(|(at, payload)| (*at, &payload[..]));
        payloads
            .chain([(self.bytes.len(), &[][..])])
            .flat_map(move |(at, payload)| [&self.bytes[std::mem::replace(&mut from, at)..at], payload])
            .filter(|slice| !slice.is_empty())
    }

    pub(crate) fn has_payloads(&self) -> bool {
        !self.payloads.is_empty()
    }

    pub(crate) fn copy_payloads(&mut self) {
        if self.has_payloads() {
            let mut bytes = Vec::with_capacity(self.unwritten_bytes());
            self.slices().for_each(|slice| bytes.extend_from_slice(slice));
            self.bytes = bytes;
            self.written = 0;
            self.payload_bytes = 0;
            self.payloads.clear();
        }
    }

    pub(crate) fn advance(&mut self, mut len: usize) {
        while let Some((at, payload)) = self.payloads.front_mut()
            && len > *at - self.written
        {
            len -= *at - self.written;
            self.written = *at;
            let part = len.min(payload.len());
            payload.advance(part);
            len -= part;
            self.payload_bytes -= part;
            if payload.is_empty() {
                self.payloads.pop_front();
            }
        }
        self.written += len;
        // The rest is moved only when that costs less than the bytes that were written.
        if self.written >= self.bytes.len() - self.written {
            self.payloads.iter_mut().for_each(|(at, _)| *at -= self.written);
            self.bytes.drain(..self.written);
            self.written = 0;
        }
    }

    pub(crate) fn shrink(&mut self) {
        if self.bytes.is_empty() && self.bytes.capacity() > IDLE_BYTES_MAX {
            self.bytes = Vec::new();
        }
    }

    pub(crate) fn frame(&mut self, kind: u8, flags: u8, stream: StreamId, payload: &[u8]) {
        if payload.len() >= IDLE_BYTES_MAX && self.bytes.capacity() < OUTPUT_BYTES {
            // A large response begins. Growing in steps would copy it several times.
            self.bytes.reserve_exact(OUTPUT_BYTES + TURN_BYTES + frame::HEADER_BYTES);
        }
        frame::write(&mut self.bytes, kind, flags, stream, payload);
    }

    /// Adds a DATA frame with the first `len` bytes of `data`, and takes them from it.
    pub(crate) fn data(&mut self, flags: u8, stream: StreamId, data: &mut Bytes, len: usize) {
        if self.is_vectored && len >= SHARED_BYTES_MIN {
            self.bytes.extend_from_slice(&FrameHeader { len, kind: DATA, flags, stream }.encode());
            self.payloads.push_back((self.bytes.len(), data.split_to(len)));
            self.payload_bytes += len;
        } else {
            self.frame(DATA, flags, stream, &data[..len]);
            data.advance(len);
        }
    }

    pub(crate) fn headers(&mut self, stream: StreamId, block: &HeaderBlock, mut flags: u8) {
        let joined;
        let mut rest = match self.encoder.encode(block) {
            [[], bytes] => bytes,
            parts => {
                joined = parts.concat();
                &joined
            }
        };
        let mut kind = HEADERS;
        // Every client takes frames of this size.
        while let Some(part) = rest.split_off(..FRAME_BYTES_MAX) {
            self.frame(kind, flags, stream, part);
            kind = CONTINUATION;
            flags = 0;
        }
        self.frame(kind, flags | END_HEADERS, stream, rest);
    }

    pub(crate) fn reset(&mut self, stream: StreamId, code: ErrorCode) {
        self.frame(RST_STREAM, 0, stream, &(code as u32).to_be_bytes());
    }

    pub(crate) fn window_update(&mut self, stream: StreamId, due: Option<usize>) {
        if let Some(bytes) = due {
            self.frame(WINDOW_UPDATE, 0, stream, &(bytes as u32).to_be_bytes());
        }
    }
}
