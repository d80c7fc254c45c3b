// SPDX-License-Identifier: Apache-2.0
//! A client that writes frames by hand, and the connection that it talks to.
//!
//! Owns      the clock, and the list of what the connection has reported.
//! Holds     it passes bytes only when the connection asks for them, as a real owner does.
//! Never     checks what it writes.
#![allow(dead_code, reason = "each test program uses a part")]

use bytes::Bytes;
use cairn_http2::{
    AfterData, Connection, ConnectionError, HeaderBlock, InputAction, PREFACE, PingPolicy, Settings,
    StallPolicy, StreamEvent, StreamId,
    budget::ListenerDebt,
    frame::{self, CONTINUATION, END_HEADERS, FrameHeader, HEADERS, SETTINGS, WINDOW_UPDATE},
    hpack::literal,
    limits::FRAME_BYTES_MAX,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

pub(crate) const USUAL: Settings =
    Settings { streams_max: 32_768, pings: PingPolicy::Apart(Duration::from_secs(5)), keep_alive: None };

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Seen {
    Head,
    Data(usize),
    End,
    Drained,
    Reset,
}

pub(crate) struct Client {
    pub server: Connection,
    pub now: Instant,
    pub seen: Vec<(StreamId, Seen)>,
}

pub(crate) fn note(seen: &mut Vec<(StreamId, Seen)>) -> impl FnMut(StreamId, StreamEvent<'_>) {
    |id, event| {
        let event = match event {
            StreamEvent::Head(_) => Seen::Head,
            StreamEvent::Data(bytes) => Seen::Data(bytes.len()),
            StreamEvent::End => Seen::End,
            StreamEvent::Drained => Seen::Drained,
            StreamEvent::Reset => Seen::Reset,
        };
        seen.push((id, event));
    }
}

pub(crate) fn frame(kind: u8, flags: u8, id: StreamId, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::write(&mut out, kind, flags, id, payload);
    out
}

pub(crate) fn setting(name: u16, value: u32) -> Vec<u8> {
    frame(SETTINGS, 0, 0, &[&name.to_be_bytes()[..], &value.to_be_bytes()].concat())
}

pub(crate) fn window(id: StreamId, bytes: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, id, &bytes.to_be_bytes())
}

/// Returns the frames of `POST /` with these further fields.
pub(crate) fn request(id: StreamId, flags: u8, fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = vec![0x83, 0x84, 0x86];
    fields.iter().for_each(|(name, value)| literal(&mut block, name.as_bytes(), value.as_bytes()));
    let (mut out, last) = (Vec::new(), (block.len() - 1) / FRAME_BYTES_MAX);
    for (n, part) in block.chunks(FRAME_BYTES_MAX).enumerate() {
        let (kind, flags) = if n == 0 { (HEADERS, flags) } else { (CONTINUATION, 0) };
        frame::write(&mut out, kind, flags | if n == last { END_HEADERS } else { 0 }, id, part);
    }
    out
}

pub(crate) fn number(payload: &[u8]) -> u32 {
    u32::from_be_bytes(*payload.first_chunk().expect("four bytes"))
}

impl Client {
    pub(crate) fn usual() -> Client {
        Client::with(USUAL, None, Instant::now())
    }

    /// Returns a client after both greetings.
    pub(crate) fn with(settings: Settings, debts: Option<Arc<ListenerDebt>>, now: Instant) -> Client {
        let mut client = Client { server: Connection::new(settings, debts, now), now, seen: Vec::new() };
        client.say(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat());
        client.read();
        client
    }

    /// Lets the server handle the bytes, in as many turns and as much time as it wants.
    pub(crate) fn try_say(&mut self, mut bytes: &[u8]) -> Result<(), ConnectionError> {
        loop {
            self.server.tick(self.now);
            let read = match self.server.next_input() {
                InputAction::Read if !bytes.is_empty() => bytes.split_off(..bytes.len().min(64 << 10)),
                InputAction::Read | InputAction::Write => return Ok(()),
                InputAction::Yield => None,
                InputAction::WaitUntil(time) => {
                    self.now = time;
                    continue;
                }
            };
            self.server.receive(read.unwrap_or_default(), &mut note(&mut self.seen))?;
        }
    }

    #[track_caller]
    pub(crate) fn say(&mut self, bytes: &[u8]) {
        self.try_say(bytes).expect("the connection stays");
    }

    pub(crate) fn wait(&mut self, time: Duration) -> Result<(), ConnectionError> {
        self.now += time;
        self.server.tick(self.now);
        self.server.expire()
    }

    /// Lets the server answer a stream with `len` bytes.
    pub(crate) fn answer(&mut self, id: StreamId, len: usize, stall_policy: StallPolicy) {
        self.server.respond(id, &HeaderBlock::GrpcHead, false);
        self.server.send(
            id,
            Bytes::from(vec![7; len]),
            AfterData::Trailers(HeaderBlock::GrpcOk),
            stall_policy,
        );
    }

    /// Reads all frames that the server can send.
    pub(crate) fn read(&mut self) -> Vec<(FrameHeader, Vec<u8>)> {
        let mut frames = Vec::new();
        loop {
            self.server.fill(&mut note(&mut self.seen));
            let Some((header, rest)) = self.server.output().split_first_chunk() else { return frames };
            let header = FrameHeader::decode(*header);
            frames.push((header, rest[..header.len].to_vec()));
            self.server.wrote(frame::HEADER_BYTES + header.len);
        }
    }

    /// Reads, and returns the stream and the first number of each frame of one type.
    pub(crate) fn numbers(&mut self, kind: u8) -> Vec<(StreamId, u32)> {
        let frames = self.read().into_iter().filter(|(header, _)| header.kind == kind);
        frames.map(|(header, payload)| (header.stream, number(&payload))).collect()
    }
}
