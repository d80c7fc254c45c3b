// SPDX-License-Identifier: Apache-2.0
//! The layout of frames (RFC 9113, sections 4 and 6).
//!
//! Owns      the checks that need only the frame itself.
//! Holds     a frame that is too large is refused by its header.
//! Never     knows the state of a stream, or copies a payload.

use crate::{
    error::{ConnectionError, ErrorCode},
    limits::FRAME_BYTES_MAX,
};

/// The first bytes of every client.
pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
pub const HEADER_BYTES: usize = 9;
/// The largest stream number, and the largest window.
pub const U31_MAX: u32 = u32::MAX >> 1;

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub(crate) const PRIORITY: u8 = 2;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub(crate) const PUSH_PROMISE: u8 = 5;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

pub const END_STREAM: u8 = 1;
pub const ACK: u8 = 1;
pub const END_HEADERS: u8 = 4;
pub const PADDED: u8 = 8;
pub const PRIORITIZED: u8 = 0x20;

pub const HEADER_TABLE_SIZE: u16 = 1;
pub const ENABLE_PUSH: u16 = 2;
pub(crate) const MAX_CONCURRENT_STREAMS: u16 = 3;
pub const INITIAL_WINDOW_SIZE: u16 = 4;
pub(crate) const MAX_FRAME_SIZE: u16 = 5;
pub(crate) const MAX_HEADER_LIST_SIZE: u16 = 6;

/// A payload is copied in pieces of this size. glibc copies more with a single instruction, which is several times
/// slower on AMD's Zen 3 and 4 if the target lies a few bytes later in its page than the source (bug 30994).
const COPY_BYTES: usize = 2 << 10;

const WRONG_SIZE: ConnectionError = ErrorCode::FrameSize.because("a frame has the wrong size for its type");

/// The number of a stream. 0 stands for the connection.
pub type StreamId = u32;

/// The first nine bytes of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameHeader {
    pub len: usize,
    pub kind: u8,
    pub flags: u8,
    pub stream: StreamId,
}

impl FrameHeader {
    pub fn decode([a, b, c, kind, flags, stream @ ..]: [u8; HEADER_BYTES]) -> FrameHeader {
        FrameHeader { len: u32::from_be_bytes([0, a, b, c]) as usize, kind, flags, stream: u31(stream) }
    }

    pub fn encode(self) -> [u8; HEADER_BYTES] {
        let [.., a, b, c] = self.len.to_be_bytes();
        let [d, e, f, g] = self.stream.to_be_bytes();
        [a, b, c, self.kind, self.flags, d, e, f, g]
    }

    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }
}

/// The content of a client's frame, without its padding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Frame<'a> {
    Data(&'a [u8]),
    Headers(&'a [u8]),
    Continuation(&'a [u8]),
    Reset,
    Settings(&'a [[u8; 6]]),
    Ping([u8; 8]),
    WindowUpdate(u32),
    /// A priority, a GOAWAY, the acknowledgement of settings, or a frame of an unknown type.
    Ignored,
}

/// Takes the first frame from `input`. Takes nothing and returns `None` if the frame is not whole yet.
///
/// # Errors
/// If no client may send this frame.
pub fn read<'a>(input: &mut &'a [u8]) -> Result<Option<(FrameHeader, Frame<'a>)>, ConnectionError> {
    let Some((header, rest)) = input.split_first_chunk() else { return Ok(None) };
    let header = FrameHeader::decode(*header);
    if header.len > FRAME_BYTES_MAX {
        return Err(ErrorCode::FrameSize.because("a frame is larger than the settings allow"));
    }
    let Some((payload, rest)) = rest.split_at_checked(header.len) else { return Ok(None) };
    *input = rest;
    Ok(Some((header, parse(header, payload)?)))
}

fn parse(header: FrameHeader, payload: &[u8]) -> Result<Frame<'_>, ConnectionError> {
    match (header.kind, header.stream) {
        (DATA | HEADERS | PRIORITY | RST_STREAM | CONTINUATION, 0) => {
            Err(ErrorCode::Protocol.because("a frame for a stream names no stream"))
        }
        (SETTINGS | PING | GOAWAY, 1..) => {
            Err(ErrorCode::Protocol.because("a frame for the connection names a stream"))
        }
        (PUSH_PROMISE, _) => Err(ErrorCode::Protocol.because("a client may not push")),
        (DATA, _) => unpadded(header, payload).map(Frame::Data),
        (HEADERS, _) if header.has(PRIORITIZED) => {
            let (priority, fragment) = unpadded(header, payload)?.split_first_chunk().ok_or(WRONG_SIZE)?;
            check_priority(header, *priority).map(|()| Frame::Headers(fragment))
        }
        (HEADERS, _) => unpadded(header, payload).map(Frame::Headers),
        (CONTINUATION, _) => Ok(Frame::Continuation(payload)),
        (PRIORITY, _) => check_priority(header, exactly(payload)?).map(|()| Frame::Ignored),
        (RST_STREAM, _) => exactly::<4>(payload).map(|_| Frame::Reset),
        (SETTINGS, _) if header.has(ACK) => exactly::<0>(payload).map(|_| Frame::Ignored),
        (SETTINGS, _) => match payload.as_chunks() {
            (settings, []) => Ok(Frame::Settings(settings)),
            _ => Err(WRONG_SIZE),
        },
        (PING, _) => exactly(payload).map(Frame::Ping),
        (GOAWAY, _) if payload.len() < 8 => Err(WRONG_SIZE),
        (WINDOW_UPDATE, _) => exactly(payload).map(u31).map(Frame::WindowUpdate),
        _ => Ok(Frame::Ignored),
    }
}

fn u31(bytes: [u8; 4]) -> u32 {
    u32::from_be_bytes(bytes) & U31_MAX
}

fn exactly<const LEN: usize>(payload: &[u8]) -> Result<[u8; LEN], ConnectionError> {
    payload.try_into().map_err(|_| WRONG_SIZE)
}

fn unpadded(header: FrameHeader, payload: &[u8]) -> Result<&[u8], ConnectionError> {
    if !header.has(PADDED) {
        return Ok(payload);
    }
    let (&padding, rest) = payload.split_first().ok_or(WRONG_SIZE)?;
    let len = rest.len().checked_sub(padding.into());
    len.map(|len| &rest[..len]).ok_or(ErrorCode::Protocol.because("the padding is longer than its frame"))
}

fn check_priority(header: FrameHeader, [parent @ .., _weight]: [u8; 5]) -> Result<(), ConnectionError> {
    if u31(parent) == header.stream {
        Err(ErrorCode::Protocol.because("a stream depends on itself"))
    } else {
        Ok(())
    }
}

/// Appends a frame to `out`.
pub fn write(out: &mut Vec<u8>, kind: u8, flags: u8, stream: StreamId, payload: &[u8]) {
    out.extend_from_slice(&FrameHeader { len: payload.len(), kind, flags, stream }.encode());
    out.reserve(payload.len());
    payload.chunks(COPY_BYTES).for_each(|piece| out.extend_from_slice(piece));
}

/// Returns the payload of a GOAWAY frame. The server has served no stream after `last`.
pub(crate) fn goaway(last: StreamId, error: ConnectionError) -> Vec<u8> {
    [&last.to_be_bytes(), &(error.code as u32).to_be_bytes(), error.reason.as_bytes()].concat()
}
