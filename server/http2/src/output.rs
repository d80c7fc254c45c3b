// SPDX-License-Identifier: Apache-2.0
//! The bytes that wait for the socket.
//!
//! Owns      one buffer of whole frames, and the state of header compression that follows their order.
//! Holds     the buffer has copies. So a reset frees all data of a stream, even if the client never reads again.
//! Never     decides what is sent.

use crate::{
    error::ErrorCode,
    frame::{self, CONTINUATION, END_HEADERS, HEADERS, RST_STREAM, StreamId, WINDOW_UPDATE},
    hpack::{HeaderBlock, HpackEncoder},
    limits::{FRAME_BYTES_MAX, OUTPUT_BYTES, TURN_BYTES},
};

/// An idle connection keeps a buffer up to this size.
const IDLE_BYTES_MAX: usize = 16 << 10;

#[derive(Default)]
pub(crate) struct OutputBuffer {
    bytes: Vec<u8>,
    written: usize,
    pub encoder: HpackEncoder,
}

impl OutputBuffer {
    pub fn unwritten(&self) -> &[u8] {
        &self.bytes[self.written..]
    }

    pub fn advance(&mut self, len: usize) {
        self.written += len;
        // The rest is moved only when that costs less than the bytes that were written.
        if self.written >= self.unwritten().len() {
            self.bytes.drain(..std::mem::take(&mut self.written));
        }
    }

    pub fn shrink(&mut self) {
        if self.bytes.is_empty() && self.bytes.capacity() > IDLE_BYTES_MAX {
            self.bytes = Vec::new();
        }
    }

    pub fn frame(&mut self, kind: u8, flags: u8, stream: StreamId, payload: &[u8]) {
        if payload.len() >= IDLE_BYTES_MAX && self.bytes.capacity() < OUTPUT_BYTES {
            // A large response begins. Growing in steps would copy it several times.
            self.bytes.reserve_exact(OUTPUT_BYTES + TURN_BYTES + frame::HEADER_BYTES);
        }
        frame::write(&mut self.bytes, kind, flags, stream, payload);
    }

    pub fn headers(&mut self, stream: StreamId, block: &HeaderBlock, flags: u8) {
        let joined;
        let mut rest = match self.encoder.encode(block) {
            [[], bytes] => bytes,
            parts => {
                joined = parts.concat();
                &joined
            }
        };
        let (mut kind, mut flags) = (HEADERS, flags);
        // Every client takes frames of this size.
        while let Some(part) = rest.split_off(..FRAME_BYTES_MAX) {
            self.frame(kind, flags, stream, part);
            (kind, flags) = (CONTINUATION, 0);
        }
        self.frame(kind, flags | END_HEADERS, stream, rest);
    }

    pub fn reset(&mut self, stream: StreamId, code: ErrorCode) {
        self.frame(RST_STREAM, 0, stream, &(code as u32).to_be_bytes());
    }

    pub fn window_update(&mut self, stream: StreamId, due: Option<usize>) {
        if let Some(bytes) = due {
            self.frame(WINDOW_UPDATE, 0, stream, &(bytes as u32).to_be_bytes());
        }
    }
}
