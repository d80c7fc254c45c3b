// SPDX-License-Identifier: Apache-2.0
//! A client that writes frames by hand, and the connection that it talks to.
//!
//! Owns      the clock, and the list of what the connection has reported.
//! Holds     it passes bytes only when the connection asks for them, as a real owner does.
//! Never     checks what it writes.
#![allow(dead_code, reason = "each test program uses a part")]

use bytes::Bytes;
use cairn_http2::{
    Block, Connection, Error, Event, Next, PREFACE, Patience, Pings, Settings, StreamId, Then,
    budget::Debts,
    frame::{self, CONTINUATION, END_HEADERS, HEADERS, Header, SETTINGS, WINDOW_UPDATE},
    hpack::literal,
    limits::FRAME_BYTES_MAX,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

pub const USUAL: Settings =
    Settings { streams_max: 32_768, pings: Pings::Apart(Duration::from_secs(5)), keep_alive: None };

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Seen {
    Head,
    Data(usize),
    End,
    Drained,
    Reset,
}

pub struct Client {
    pub server: Connection,
    pub now: Instant,
    pub seen: Vec<(StreamId, Seen)>,
}

pub fn note(seen: &mut Vec<(StreamId, Seen)>) -> impl FnMut(StreamId, Event<'_>) {
    |id, event| {
        let event = match event {
            Event::Head(_) => Seen::Head,
            Event::Data(bytes) => Seen::Data(bytes.len()),
            Event::End => Seen::End,
            Event::Drained => Seen::Drained,
            Event::Reset => Seen::Reset,
        };
        seen.push((id, event));
    }
}

pub fn frame(kind: u8, flags: u8, id: StreamId, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::write(&mut out, kind, flags, id, payload);
    out
}

pub fn setting(name: u16, value: u32) -> Vec<u8> {
    frame(SETTINGS, 0, 0, &[&name.to_be_bytes()[..], &value.to_be_bytes()].concat())
}

pub fn window(id: StreamId, bytes: u32) -> Vec<u8> {
    frame(WINDOW_UPDATE, 0, id, &bytes.to_be_bytes())
}

/// Returns the frames of `POST /` with these further fields.
pub fn request(id: StreamId, flags: u8, fields: &[(&str, &str)]) -> Vec<u8> {
    let mut block = vec![0x83, 0x84, 0x86];
    fields.iter().for_each(|(name, value)| literal(&mut block, name.as_bytes(), value.as_bytes()));
    let (mut out, last) = (Vec::new(), (block.len() - 1) / FRAME_BYTES_MAX);
    for (n, part) in block.chunks(FRAME_BYTES_MAX).enumerate() {
        let (kind, flags) = if n == 0 { (HEADERS, flags) } else { (CONTINUATION, 0) };
        frame::write(&mut out, kind, flags | if n == last { END_HEADERS } else { 0 }, id, part);
    }
    out
}

pub fn number(payload: &[u8]) -> u32 {
    u32::from_be_bytes(*payload.first_chunk().expect("four bytes"))
}

impl Client {
    pub fn usual() -> Client {
        Client::with(USUAL, None, Instant::now())
    }

    /// Returns a client after both greetings.
    pub fn with(settings: Settings, debts: Option<Arc<Debts>>, now: Instant) -> Client {
        let mut client = Client { server: Connection::new(settings, debts, now), now, seen: Vec::new() };
        client.say(&[PREFACE, &frame(SETTINGS, 0, 0, &[])].concat());
        client.read();
        client
    }

    /// Lets the server handle the bytes, in as many turns and as much time as it wants.
    pub fn try_say(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        loop {
            self.server.tick(self.now);
            let read = match self.server.next_input() {
                Next::Read if !bytes.is_empty() => bytes.split_off(..bytes.len().min(64 << 10)),
                Next::Read | Next::Write => return Ok(()),
                Next::Yield => None,
                Next::WaitUntil(time) => {
                    self.now = time;
                    continue;
                }
            };
            self.server.receive(read.unwrap_or_default(), &mut note(&mut self.seen))?;
        }
    }

    #[track_caller]
    pub fn say(&mut self, bytes: &[u8]) {
        self.try_say(bytes).expect("the connection stays");
    }

    pub fn wait(&mut self, time: Duration) -> Result<(), Error> {
        self.now += time;
        self.server.tick(self.now);
        self.server.expire()
    }

    /// Lets the server answer a stream with `len` bytes.
    pub fn answer(&mut self, id: StreamId, len: usize, patience: Patience) {
        self.server.respond(id, &Block::GrpcHead, false);
        self.server.send(id, Bytes::from(vec![7; len]), Then::Trailers(Block::GrpcOk), patience);
    }

    /// Reads all frames that the server can send.
    pub fn read(&mut self) -> Vec<(Header, Vec<u8>)> {
        let mut frames = Vec::new();
        loop {
            self.server.fill(&mut note(&mut self.seen));
            let Some((header, rest)) = self.server.output().split_first_chunk() else { return frames };
            let header = Header::decode(*header);
            frames.push((header, rest[..header.len].to_vec()));
            self.server.wrote(frame::HEADER_BYTES + header.len);
        }
    }

    /// Reads, and returns the stream and the first number of each frame of one type.
    pub fn numbers(&mut self, kind: u8) -> Vec<(StreamId, u32)> {
        let frames = self.read().into_iter().filter(|(header, _)| header.kind == kind);
        frames.map(|(header, payload)| (header.stream, number(&payload))).collect()
    }
}
