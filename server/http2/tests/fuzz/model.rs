// SPDX-License-Identifier: Apache-2.0
//! Drives a connection with any steps of a correct client and a correct owner, beside a model of the windows.
//!
//! Owns      the model: for each stream, both windows and the bytes that are on their way.
//! Holds     1. the server sends each byte once, in order, and within the windows;
//!           2. it keeps nothing back that the windows allow;
//!           3. it lets the client send again what the owner has released, and no more.
//! Never     breaks a rule of the protocol: the other targets do.

use crate::client::{Client, Seen, frame, number, request, setting, window};
use cairn_engine::sim::SplitMix;
use cairn_http2::{AfterData, ErrorCode, HeaderBlock, StallPolicy, frame::*, limits::*};
use std::collections::BTreeMap;

/// Fewer than any flood has.
const STEPS_MAX: usize = 90;

#[derive(Default)]
struct Stream {
    /// What the server may send, and what the client may.
    down: i64,
    up: usize,
    held: usize,
    unsent: Vec<u8>,
    is_blocked: bool,
    ends: bool,
}

struct Model {
    client: Client,
    streams: BTreeMap<StreamId, Stream>,
    next_id: StreamId,
    first_window: i64,
    down: i64,
    up: usize,
}

pub(crate) fn samples() -> Vec<Vec<u8>> {
    let sample = |seed| {
        let mut steps = vec![0; 3 * STEPS_MAX];
        SplitMix::new(seed).fill(&mut steps);
        steps
    };
    (0..8).map(sample).collect()
}

/// Three bytes are a step. Returns false if the input ends inside one.
pub(crate) fn run(input: &[u8]) -> bool {
    let (client, streams, up) = (Client::usual(), BTreeMap::new(), CONNECTION_WINDOW_BYTES);
    let mut model = Model { client, streams, next_id: 1, first_window: 65_535, down: 65_535, up };
    let (steps, rest) = input.as_chunks();
    for &[kind, which, size] in steps.iter().take(STEPS_MAX) {
        let size = u32::from(size).pow(2);
        match (kind % 12, model.streams.keys().nth(usize::from(which) % model.streams.len().max(1))) {
            (0 | 1, _) | (_, None) => model.open(),
            (2, _) => model.set_windows(size),
            (kind, Some(&id)) => model.step(kind, id, size),
        }
        model.read();
        model.check();
    }
    rest.is_empty()
}

impl Model {
    fn open(&mut self) {
        let id = self.next_id;
        self.next_id += 2;
        self.client.say(&request(id, 0, &[]));
        assert_eq!(self.client.seen.pop(), Some((id, Seen::Head)));
        self.client.server.respond(id, &HeaderBlock::GrpcHead, false);
        self.streams
            .insert(id, Stream { down: self.first_window, up: STREAM_WINDOW_BYTES, ..Stream::default() });
    }

    fn set_windows(&mut self, size: u32) {
        self.client.say(&setting(INITIAL_WINDOW_SIZE, size));
        self.streams.values_mut().for_each(|stream| stream.down += i64::from(size) - self.first_window);
        self.first_window = size.into();
    }

    fn step(&mut self, kind: u8, id: StreamId, size: u32) {
        let (client, stream) = (&mut self.client, self.streams.get_mut(&id).expect("it is open"));
        match kind {
            3 | 4 => {
                let (id, down) = if kind == 3 { (0, &mut self.down) } else { (id, &mut stream.down) };
                *down += i64::from(size + 1);
                client.say(&window(id, size + 1));
            }
            5 | 6 => {
                let data = frame(DATA, 0, id, &[0; FRAME_BYTES_MAX]);
                for _ in 0..(64 * size as usize).min(stream.up).min(self.up) / FRAME_BYTES_MAX {
                    client.say(&data);
                    assert_eq!(client.seen.pop(), Some((id, Seen::Data(FRAME_BYTES_MAX))));
                    stream.held += FRAME_BYTES_MAX;
                    stream.up -= FRAME_BYTES_MAX;
                    self.up -= FRAME_BYTES_MAX;
                }
            }
            7 => client.server.release(id, std::mem::take(&mut stream.held)),
            8 if size.is_multiple_of(2) => {
                client.say(&frame(RST_STREAM, 0, id, &[0; 4]));
                assert_eq!(client.seen.pop(), Some((id, Seen::Reset)));
                self.streams.remove(&id);
            }
            8 => {
                client.server.reset(id, ErrorCode::NoError);
                self.streams.remove(&id);
            }
            _ if stream.is_blocked => {}
            _ => {
                (stream.unsent, stream.ends) =
                    ([id as u8, kind, size as u8].repeat(size as usize / 3), kind == 9);
                let then = if stream.ends { AfterData::End } else { AfterData::More };
                stream.is_blocked =
                    !client.server.send(id, stream.unsent.clone().into(), then, StallPolicy::Endless);
            }
        }
    }

    fn read(&mut self) {
        for (header, payload) in self.client.read() {
            match (header.kind, self.streams.get_mut(&header.stream)) {
                (DATA, Some(stream)) => {
                    let len = header.len as i64;
                    assert!(header.len <= FRAME_BYTES_MAX && len <= stream.down.min(self.down).max(0));
                    assert!(stream.unsent.drain(..header.len).as_slice() == payload);
                    (stream.down, self.down) = (stream.down - len, self.down - len);
                    assert_eq!(header.has(END_STREAM), stream.ends && stream.unsent.is_empty());
                    if header.has(END_STREAM) {
                        self.streams.remove(&header.stream);
                    }
                }
                (WINDOW_UPDATE, Some(stream)) => stream.up += number(&payload) as usize,
                (WINDOW_UPDATE, None) if header.stream == 0 => self.up += number(&payload) as usize,
                (RST_STREAM, None) => assert_eq!(number(&payload), 0),
                (HEADERS, Some(_)) | (SETTINGS, None) => {}
                _ => panic!("unexpected: {header:?}"),
            }
        }
        for (id, seen) in self.client.seen.drain(..) {
            let stream = self.streams.get_mut(&id).expect("it is open");
            assert!(seen == Seen::Drained && std::mem::take(&mut stream.is_blocked));
        }
    }

    fn check(&self) {
        let is_fair = |up: usize, free: usize| up <= free && 3 * up >= 2 * free;
        for stream in self.streams.values() {
            assert_eq!(stream.is_blocked, !stream.unsent.is_empty());
            assert!(stream.unsent.is_empty() || stream.down.min(self.down) <= 0, "data is kept back");
            assert!(is_fair(stream.up, STREAM_WINDOW_BYTES - stream.held));
        }
        let sum = |of: fn(&Stream) -> usize| self.streams.values().map(of).sum::<usize>();
        assert!(is_fair(self.up, CONNECTION_WINDOW_BYTES - sum(|stream| stream.held)));
        assert_eq!(self.client.server.unsent_bytes(), sum(|stream| stream.unsent.len()));
    }
}
