// SPDX-License-Identifier: Apache-2.0
//! Any bytes may arrive: they are handled or refused, in bounded time and memory.

#![allow(clippy::disallowed_methods, reason = "a test may block")]

#[path = "../client/mod.rs"]
mod client;
#[path = "../../../../engine/tests/fuzz/harness.rs"]
mod harness;
mod model;

use cairn_engine::fuzz::Target;
use cairn_http2::{
    frame::*,
    hpack::{HpackDecoder, literal},
};
use client::{Client, frame, request, setting, window};

/// A list that was decoded survives another encoding.
fn header_block(input: &[u8]) -> bool {
    let Ok(fields) = HpackDecoder::default().decode(input) else { return false };
    let mut again = Vec::new();
    fields.iter().for_each(|(name, value)| literal(&mut again, name, value));
    assert!(HpackDecoder::default().decode(&again).expect("valid").iter().eq(fields.iter()));
    true
}

fn blocks() -> Vec<Vec<u8>> {
    let mut coded = Vec::new();
    httlib_huffman::encode("/etcdserverpb.KV/Range?ü".as_bytes(), &mut coded).expect("any bytes");
    let stored = [&[0x83, 0x44, 0x80 | coded.len() as u8][..], &coded, b"\xbe\x40\x01x\x01y\xbf"].concat();
    let mut resized = b"\x20\x3f\x20\x40\x01a\x01b\x7e\x01c\xbe".to_vec();
    literal(&mut resized, b"token", &[b't'; 300]);
    vec![stored, resized]
}

/// The reader takes exactly the bytes of each frame.
fn frames(mut input: &[u8]) -> bool {
    loop {
        let before = input.len();
        match read(&mut input) {
            Ok(Some((header, _))) => assert_eq!(before - input.len(), HEADER_BYTES + header.len),
            Ok(None) => return before == 0,
            Err(_) => return false,
        }
    }
}

/// A connection does the same however the bytes are cut into reads.
fn connection(input: &[u8]) -> bool {
    let [whole, cut] = [usize::MAX, 1 + input.len() % 13].map(|len| {
        let mut client = Client::usual();
        (input.chunks(len).try_for_each(|read| client.try_say(read)), client.read(), client.seen)
    });
    assert_eq!(whole, cut);
    whole.0.is_ok()
}

fn conversations() -> Vec<Vec<u8>> {
    let steered = [
        setting(INITIAL_WINDOW_SIZE, 9),
        frame(PING, 0, 0, &[1; 8]),
        frame(HEADERS, PADDED | PRIORITIZED, 1, &[1, 0, 0, 0, 0, 9, 0x83, 0]),
        frame(CONTINUATION, END_HEADERS, 1, &[0x84, 0x86]),
        frame(DATA, PADDED, 1, &[2, 7, 0, 0]),
        window(1, 5),
        frame(HEADERS, END_HEADERS | END_STREAM, 1, &[0x90]),
        frame(RST_STREAM, 0, 1, &[0; 4]),
        frame(GOAWAY, 0, 0, &[0; 8]),
    ];
    let sized =
        [request(1, 0, &[("content-length", "3")]), frame(DATA, END_STREAM, 1, b"abc"), request(3, 0, &[])];
    vec![steered.concat(), sized.concat()]
}

#[test]
fn every_target_takes_any_bytes() {
    let target = |name, run, samples| Target {
        name,
        run,
        fix: |_| {},
        samples,
        anchors: |input| vec![0, input.len() / 2],
    };
    let targets = [
        target("http2-headers", header_block, blocks),
        target("http2-frames", frames, conversations),
        target("http2-connection", connection, conversations),
        target("http2-model", model::run, model::samples),
    ];
    harness::run_all(&targets, "http2-fuzz", 4);
}
