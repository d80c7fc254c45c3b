// SPDX-License-Identifier: Apache-2.0
//! What a connection promises beyond RFC 9113. h2spec tests the RFC itself, against the daemon.

mod client;

use bytes::Bytes;
use cairn_http2::{
    AfterData, Connection, ErrorCode, HeaderBlock, KeepAlive, PREFACE, PingPolicy, Settings, StallPolicy,
    frame::*, hpack::HpackDecoder, limits::*,
};
use client::{Client, Seen, USUAL, frame, note, request, setting, window};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

const SECOND: Duration = Duration::from_secs(1);
const GRPC: (&str, &str) = ("content-type", "application/grpc");

fn ping() -> Vec<u8> {
    frame(PING, 0, 0, &[0; 8])
}

fn reset(id: StreamId) -> Vec<u8> {
    frame(RST_STREAM, 0, id, &[0, 0, 0, 8])
}

/// Repeats a step with new stream numbers. Returns how many steps were allowed, and why the connection ended.
fn flood(client: &mut Client, step: impl Fn(StreamId) -> Vec<u8>) -> (u32, &'static str) {
    let end = (0..10_000).find_map(|n| Some((n, client.try_say(&step(2 * n + 101)).err()?)));
    let (allowed, error) = end.expect("the connection ends");
    let (header, payload) = client.read().pop().expect("a last frame");
    assert_eq!(
        (header.kind, &payload[4..8], &payload[8..]),
        (GOAWAY, &[0, 0, 0, 11][..], error.reason.as_bytes())
    );
    (allowed, error.reason)
}

#[test]
fn an_authority_is_any_text_without_control_characters() {
    for authority in ["", "/run/etcd.sock", "tmp%2Fetcd.sock", "a:1,b:2", "#initially=[a:1;b:2]", "münchen 1"]
    {
        let mut client = Client::usual();
        client.say(&request(1, 0, &[(":authority", authority)]));
        assert_eq!(client.seen, [(1, Seen::Head)], "{authority}");
    }
    for authority in ["a\nb", "a\rb", "\0", "\x1b[2J", "\x7f"] {
        let mut client = Client::usual();
        client.say(&request(1, 0, &[(":authority", authority)]));
        assert_eq!(client.numbers(RST_STREAM), [(1, ErrorCode::Protocol as u32)], "{authority:?}");
        assert_eq!(client.seen, []);
    }
}

#[test]
fn good_answers_have_three_bytes_of_headers_unless_the_client_wants_no_table() {
    let (mut client, mut decoder) = (Client::usual(), HpackDecoder::default());
    let sizes = [1, 3, 5, 7].map(|id| {
        if id == 5 {
            client.say(&setting(HEADER_TABLE_SIZE, 0));
        }
        client.say(&request(id, END_STREAM, &[]));
        client.answer(id, 5, StallPolicy::Endless);
        let (mut text, mut size) = (Vec::new(), 0);
        for (_, block) in client.read().iter().filter(|(header, _)| header.kind == HEADERS) {
            text.extend(
                decoder
                    .decode(block)
                    .expect("valid")
                    .iter()
                    .flat_map(|(name, value)| [name, b"=", value, b" "].concat()),
            );
            size += block.len();
        }
        assert_eq!(text, b":status=200 content-type=application/grpc grpc-status=0 ");
        size
    });
    assert_eq!(sizes, [34, 3, 36, 35]);
}

#[test]
fn a_new_answer_waits_for_one_frame_of_each_large_one() {
    let mut client = Client::usual();
    client.say(&[setting(INITIAL_WINDOW_SIZE, 1 << 30), window(0, 1 << 30)].concat());
    for id in (1..=21).step_by(2) {
        client.say(&request(id, END_STREAM, &[]));
        client.answer(id, if id == 21 { 10 } else { 1 << 20 }, StallPolicy::Endless);
    }
    let before = client.numbers(DATA).iter().position(|(id, _)| *id == 21);
    assert_eq!(before, Some(OUTPUT_BYTES / FRAME_BYTES_MAX + 10));
}

#[test]
fn only_streams_of_limited_patience_whose_data_stands_still_are_abandoned() {
    let mut client = Client::usual();
    client.say(&setting(INITIAL_WINDOW_SIZE, 0));
    for (id, stall_policy) in
        [(1, StallPolicy::Limited), (3, StallPolicy::Limited), (5, StallPolicy::Endless)]
    {
        client.say(&request(id, END_STREAM, &[]));
        client.answer(id, 20_000, stall_policy);
    }
    client.wait(SECOND).expect("it stays");
    client.say(&[window(1, 1), window(3, 17_000)].concat());
    client.read();
    client.server.abandon(SECOND, &mut note(&mut client.seen));
    assert_eq!(client.numbers(RST_STREAM), [(1, ErrorCode::Internal as u32)]);
    assert_eq!(client.server.unsent_bytes(), 23_000);
}

// rule: LIMIT-15
#[test]
fn the_third_early_ping_ends_a_connection() {
    let mut client = Client::usual();
    client.say(&request(1, 0, &[]));
    for _ in 0..10 {
        client.now += 5 * SECOND;
        client.say(&ping());
    }
    client.say(&reset(1));
    client.now += 5 * SECOND;
    assert_eq!(
        flood(&mut client, |_| ping()),
        (2, "too_many_pings"),
        "without a stream, five seconds are early"
    );
}

// rule: LIMIT-15
#[test]
fn pings_are_forgiven_by_each_piece_of_an_answer_that_is_written() {
    let mut client = Client::usual();
    client.say(&request(1, END_STREAM, &[]));
    client.answer(1, 50_000, StallPolicy::Endless);
    for _ in 0..50 {
        client.server.wrote(1_000);
        client.say(&ping());
    }
    // The end of the answer forgives one more. The answers to pings forgive none.
    let allowed = (0..10).take_while(|_| {
        client.server.wrote(client.server.output().len());
        client.try_say(&ping()).is_ok()
    });
    assert_eq!(allowed.count(), 3);
}

#[test]
fn pings_of_a_peer_may_come_in_heaps_and_are_bounded_all_the_same() {
    let mut client = Client::with(Settings { pings: PingPolicy::Counted(10), ..USUAL }, None, Instant::now());
    for _ in 0..10 {
        client.say(&ping().repeat(10));
        client.now += COUNT_PERIOD;
    }
    assert_eq!(flood(&mut client, |_| ping()), (10, "too_many_pings"));
}

#[test]
fn each_flood_ends_at_its_bound() {
    let after = |first: &[u8], step: fn(StreamId) -> Vec<u8>| {
        let mut client = Client::usual();
        client.now += COUNT_PERIOD;
        client.say(first);
        flood(&mut client, step)
    };
    assert_eq!(after(&[], |_| setting(ENABLE_PUSH, 0)), (100, "too_many_settings"));
    assert_eq!(
        after(&[], |id| [request(id, 0, &[]), window(id, 0)].concat()),
        (1_024, "too_many_internal_resets")
    );
    assert_eq!(after(&request(1, 0, &[]), |_| frame(DATA, 0, 1, &[])), (1_000, "too_much_empty_data"));
    let begun = frame(HEADERS, 0, 1, &[]);
    assert_eq!(after(&begun, |_| frame(CONTINUATION, 0, 1, &[])), (63, "too_many_continuations"));
    assert_eq!(after(&begun, |_| frame(CONTINUATION, 0, 1, &[0; 16 << 10])), (16, "too_many_continuations"));
    assert_eq!(
        after(&[], |id| frame(HEADERS, END_HEADERS, id, &[0x90; 5_000])),
        (0, "header_list_too_large")
    );
}

#[test]
fn rapid_resets_slow_a_connection_down_and_never_end_it() {
    let seconds = |debts, has_answers: bool| {
        let begin = Instant::now();
        let mut client = Client::with(USUAL, debts, begin);
        client.say(&[setting(INITIAL_WINDOW_SIZE, 1 << 30), window(0, 1 << 30), request(1, 0, &[])].concat());
        for round in 0..44 {
            let ids = (0..1_000).map(|n| 2 * (1_000 * round + n) + 3);
            client.say(&ids.flat_map(|id| [request(id, 0, &[]), reset(id)].concat()).collect::<Vec<_>>());
            if has_answers {
                // These four frames pay the whole debt.
                client.server.send(
                    1,
                    vec![0; 64 << 10].into(),
                    cairn_http2::AfterData::More,
                    StallPolicy::Endless,
                );
                client.read();
            }
        }
        (client.now - begin).as_secs()
    };
    assert_eq!(seconds(None, false), 10, "a peer has no budget");
    assert_eq!(seconds(Some(Arc::default()), true), 10);
    assert_eq!(seconds(Some(Arc::default()), false), 21, "the budget is stricter");
}

#[test]
fn a_reset_of_a_stream_without_headers_is_ignored() {
    let mut client = Client::usual();
    client.say(&[reset(1), reset(2), reset(7), request(3, 0, &[]), reset(5), reset(1)].concat());
    assert_eq!(client.seen, [(3, Seen::Head)]);
    assert_eq!(client.read(), []);
}

#[test]
fn after_a_grpc_call_a_connection_forgives_the_frames_that_grpc_go_forgives() {
    let strays = [frame(DATA, 0, 5, b"x"), frame(DATA, 0, 2, b"x"), window(5, 1), window(0, U31_MAX)];
    for stray in strays {
        let mut client = Client::usual();
        client.say(&request(1, 0, &[]));
        assert!(client.try_say(&stray).is_err(), "{stray:?}");

        let mut client = Client::usual();
        client.say(&[request(1, 0, &[GRPC]), stray, window(1, U31_MAX), request(5, 0, &[GRPC])].concat());
        assert_eq!(client.seen, [(1, Seen::Head), (5, Seen::Head)]);
        assert_eq!(client.read(), []);
        client.answer(1, 5, StallPolicy::Endless);
        assert_eq!(client.numbers(DATA).len(), 1);
    }
}

#[test]
fn a_grpc_call_may_have_the_headers_that_grpc_go_forgives() {
    let is_served = |fields: &[(&str, &str)]| {
        let mut client = Client::usual();
        client.say(&request(1, END_STREAM, fields));
        client.seen == [(1, Seen::Head), (1, Seen::End)]
    };
    for field in [
        ("te", "gzip"),
        ("keep-alive", "timeout=5"),
        ("proxy-connection", "keep-alive"),
        ("transfer-encoding", "chunked"),
        ("upgrade", "h2c"),
        ("content-length", "7"),
        ("content-length", "-1"),
    ] {
        assert_eq!((is_served(&[field, GRPC]), is_served(&[field])), (true, false), "{field:?}");
    }
    assert!(!is_served(&[GRPC, ("connection", "close")]));
}

#[test]
fn a_list_of_headers_above_the_limit_gets_status_431() {
    let mut client = Client::usual();
    client.say(&request(1, END_STREAM, &[("x", &"v".repeat(HEAD_BYTES_MAX))]));
    assert!(client.read()[0].1.ends_with(b"431"));
    client.say(&request(3, 0, &[("x", &"v".repeat(HEAD_BYTES_MAX - 200))]));
    assert_eq!(client.seen, [(3, Seen::Head)]);
}

#[test]
fn a_client_that_gets_responses_is_neither_slowed_down_nor_ended() {
    let begin = Instant::now();
    let mut client = Client::with(USUAL, Some(Arc::default()), begin);
    let token = "t".repeat(8 << 10);
    for id in (1..6 * RESETS_MAX).step_by(2) {
        client.say(&request(id, 0, &[("token", &token)]));
        client.answer(id, 20, StallPolicy::Endless);
        client.read();
        // These frames cross the answer on their way.
        client.say(&[frame(DATA, END_STREAM, id, &[]), ping(), window(0, 20), reset(id)].concat());
        assert_eq!(client.numbers(RST_STREAM), []);
    }
    assert_eq!(client.now, begin);
}

#[test]
fn frames_without_responses_are_handled_at_a_rate_and_those_of_a_member_are_not() {
    let seconds = [Some(Arc::default()), None].map(|debts| {
        let begin = Instant::now();
        let mut client = Client::with(USUAL, debts, begin);
        client.say(&window(0, 1).repeat(41_000));
        (client.now - begin).as_secs()
    });
    assert_eq!(seconds, [10, 0]);
}

#[test]
fn connections_with_debts_share_a_rate_and_a_new_one_does_not_wait_for_them() {
    let (debts, begin) = (Some(Arc::default()), Instant::now());
    let mut now = begin;
    for _ in 0..100 {
        let mut client = Client::with(USUAL, debts.clone(), now);
        client.say(&request(1, 0, &[]));
        assert_eq!(client.now, now);
        client.say(&window(0, 1).repeat(440));
        now = client.now;
    }
    assert_eq!((now - begin).as_secs(), 5);
}

#[test]
fn an_answer_ends_a_pause() {
    use cairn_http2::budget::{FrameBudget, FrameCost, ReadAllowance};
    let now = Instant::now();
    let mut budget = FrameBudget::new(Arc::default(), now);
    (0..2_000).for_each(|_| budget.charge(FrameCost::Data(10, false)));
    assert!(matches!(budget.allowance(now), ReadAllowance::NothingUntil(_)));
    // One frame that holds as many small answers.
    budget.pay(32 << 10);
    assert_eq!(budget.allowance(now), ReadAllowance::Plenty);
}

#[test]
fn the_first_settings_must_arrive_in_ten_seconds() {
    let now = Instant::now();
    let mut client = Client { server: Connection::new(USUAL, None, now), now, seen: Vec::new() };
    client.say(PREFACE);
    assert_eq!(client.server.deadline(), Some(now + 10 * SECOND));
    assert!(client.wait(10 * SECOND).is_err());
    assert_eq!(Client::usual().server.deadline(), None, "afterwards a connection may be idle");
}

#[test]
fn a_silent_client_is_pinged_and_must_answer() {
    let keep_alive = Some(KeepAlive { after: 60 * SECOND, timeout: SECOND });
    let mut client = Client::with(Settings { keep_alive, ..USUAL }, None, Instant::now());
    for answers in [true, true, false] {
        client.wait(60 * SECOND).expect("it stays");
        let (header, payload) = client.read().remove(0);
        assert_eq!((header.kind, header.flags), (PING, 0));
        if answers {
            client.say(&frame(PING, ACK, 0, &payload));
        }
        assert_eq!(client.wait(SECOND).is_ok(), answers);
    }
}

#[test]
fn a_shutdown_serves_the_requests_that_were_on_their_way() {
    for answers_ping in [true, false] {
        let mut client = Client::usual();
        client.server.shut_down();
        client.say(&request(1, END_STREAM, &[]));
        let (_, payload) = client.read().remove(1);
        if answers_ping {
            client.say(&frame(PING, ACK, 0, &payload));
        } else {
            client.wait(NOTICE_TIMEOUT).expect("it stays");
        }
        assert_eq!(client.numbers(GOAWAY), [(0, 1)]);
        client.say(&request(3, END_STREAM, &[]));
        assert_eq!(client.numbers(RST_STREAM), [(3, ErrorCode::RefusedStream as u32)]);
        client.answer(1, 5, StallPolicy::Endless);
        assert!(!client.server.is_finished());
        client.read();
        assert!(client.server.is_finished());
    }
}

#[test]
fn a_client_may_cancel_any_number_of_watches_or_late_calls_at_once() {
    for are_watches in [true, false] {
        let (mut client, ids) = (Client::usual(), (1..6 * RESETS_MAX).step_by(2));
        for id in ids.clone() {
            client.say(&request(id, 0, &[]));
            if are_watches {
                client.server.send(id, "created".into(), cairn_http2::AfterData::More, StallPolicy::Endless);
            }
        }
        client.now += if are_watches { Duration::ZERO } else { RAPID_RESET };
        let begin = client.now;
        client.say(&ids.flat_map(reset).collect::<Vec<_>>());
        assert_eq!(client.now, begin, "nothing was slowed down");
    }
}

/// Returns a client whose streams 1 and 3 have each sent half of the connection's least window.
fn with_clogged_window() -> Client {
    let now = Instant::now();
    let server = Connection::with_window(USUAL, None, now, 0);
    let mut client = Client { server, now, seen: Vec::new() };
    client.say(&[PREFACE, &frame(SETTINGS, 0, 0, &[]), &frame(SETTINGS, ACK, 0, &[])].concat());
    for id in [1, 3] {
        client.say(&[request(id, 0, &[GRPC]), frame(DATA, 0, id, &[0; 16_383]).repeat(2)].concat());
    }
    assert_eq!(client.numbers(WINDOW_UPDATE), []);
    client
}

#[test]
fn a_throttle_frees_the_window_once_the_client_has_confirmed_it_and_only_for_allowed_streams() {
    let mut client = with_clogged_window();
    client.server.release(3, 2 * 16_383);
    client.server.allow(3, 100_000);
    client.read();
    client.server.announce_streams_max(10);
    client.server.set_throttled(true);
    client.say(&frame(SETTINGS, ACK, 0, &[]));
    assert_eq!(client.numbers(WINDOW_UPDATE), [], "that confirmed the earlier setting");
    client.say(&frame(SETTINGS, ACK, 0, &[]));
    let mut updates = client.numbers(WINDOW_UPDATE);
    updates.sort_unstable();
    assert_eq!(updates, [(0, 2 * 16_383), (3, 100_000 + 2 * 16_383 - THROTTLED_WINDOW_BYTES as u32)]);

    client.say(&[request(5, 0, &[GRPC]), frame(DATA, 0, 5, &[0; THROTTLED_WINDOW_BYTES])].concat());
    client.say(&[1, 3, 5].map(|id| frame(DATA, 0, id, &[0])).concat());
    let flow_control = ErrorCode::FlowControl as u32;
    assert_eq!(client.numbers(RST_STREAM), [(1, flow_control), (5, flow_control)]);
    client.server.set_throttled(false);
    client.say(&[request(7, 0, &[GRPC]), frame(DATA, 0, 7, &[0; FRAME_BYTES_MAX])].concat());
    assert_eq!(client.numbers(RST_STREAM), []);
}

#[test]
fn a_window_grows_at_once_and_shrinks_only_as_the_client_uses_it() {
    let mut client = with_clogged_window();
    client.server.resize_window(1 << 20);
    assert_eq!(client.numbers(WINDOW_UPDATE), [(0, (1 << 20) - FIRST_WINDOW_BYTES as u32)]);
    client.server.resize_window(FIRST_WINDOW_BYTES);
    assert_eq!(client.server.promised_bytes(), 1 << 20);
    client.server.release(1, 2 * 16_383);
    assert_eq!(
        (client.numbers(WINDOW_UPDATE), client.server.promised_bytes()),
        (vec![], (1 << 20) - 2 * 16_383)
    );
}

/// The ping by which grpc-go measures its bandwidth.
fn probe() -> Vec<u8> {
    frame(PING, 0, 0, &[2, 4, 16, 16, 9, 14, 7, 7])
}

fn kinds(client: &mut Client) -> Vec<u8> {
    client.read().into_iter().map(|(header, _)| header.kind).filter(|kind| *kind != HEADERS).collect()
}

#[test]
fn a_probe_of_the_bandwidth_is_acknowledged_before_half_the_window_is_sent() {
    let mut client = Client::usual();
    client.say(&probe());
    for id in [1, 3, 5, 7] {
        client.say(&request(id, END_STREAM, &[]));
        client.answer(id, 10_000, StallPolicy::Endless);
    }
    assert_eq!(kinds(&mut client), [DATA, DATA, DATA, PING, DATA]);
    client.say(&[window(0, 1 << 20), request(9, END_STREAM, &[])].concat());
    client.answer(9, 30_000, StallPolicy::Endless);
    client.say(&probe());
    assert_eq!(kinds(&mut client), [DATA, DATA, PING], "the window may have to grow, so nothing waits");
}

#[test]
fn a_probe_waits_for_at_most_a_second_and_never_behind_another_ping() {
    let mut client = Client::usual();
    client.say(&probe());
    assert_eq!((client.read().len(), client.server.deadline()), (0, Some(client.now + SECOND)));
    client.wait(SECOND).expect("it stays");
    assert_eq!((client.numbers(PING), client.server.deadline()), (vec![(0, 0x0204_1010)], None));
    client.say(&[probe(), ping()].concat());
    assert_eq!(client.numbers(PING), [(0, 0x0204_1010), (0, 0)]);
}

/// Sends `data` in parts on several streams. The socket takes `step` bytes at a time, and the owner copies the
/// payloads before every `copy_every`-th write. Returns all output, and how much of it the socket read from `data`.
fn written(data: &Bytes, is_shared: bool, step: usize, copy_every: usize) -> (Vec<u8>, usize) {
    let mut client = Client::usual();
    client.say(&[setting(INITIAL_WINDOW_SIZE, 1 << 30), window(0, 1 << 30)].concat());
    if is_shared {
        client.server.share_payloads();
    }
    for (id, part) in [(1, 0..100), (3, 100..40_000), (5, 40_000..45_000), (7, 45_000..data.len())] {
        client.say(&request(id, END_STREAM, &[]));
        client.server.respond(id, &HeaderBlock::GrpcHead, false);
        client.server.send(id, data.slice(part), AfterData::End, StallPolicy::Endless);
    }
    let (mut output, mut uncopied) = (Vec::new(), 0);
    for writes in 1.. {
        client.server.fill(&mut note(&mut client.seen));
        if writes % copy_every == 0 {
            client.server.copy_payloads();
        }
        let before = output.len();
        for slice in client.server.output_slices() {
            let part = &slice[..slice.len().min(before + step - output.len())];
            uncopied += if data.as_ptr_range().contains(&part.as_ptr()) { part.len() } else { 0 };
            output.extend_from_slice(part);
            if output.len() == before + step {
                break;
            }
        }
        if output.len() == before {
            break;
        }
        client.server.wrote(output.len() - before);
    }
    assert_eq!((client.server.output_bytes(), client.server.open_streams()), (0, 0));
    (output, uncopied)
}

#[test]
fn frames_that_refer_to_their_payloads_have_the_same_bytes_and_copy_only_small_ones() {
    let data: Bytes = (0..45_000 + 20 * FRAME_BYTES_MAX).map(|n| (n % 251) as u8).collect();
    let (copied, uncopied) = written(&data, false, 1 << 20, usize::MAX);
    assert_eq!(uncopied, 0);
    for step in [7, 4096, FRAME_BYTES_MAX + HEADER_BYTES, 50_000, 1 << 20] {
        let (output, uncopied) = written(&data, true, step, usize::MAX);
        assert!(output == copied && uncopied == data.len() - 100, "{uncopied} in steps of {step}");
        assert!(written(&data, true, step, 3).0 == copied, "in steps of {step}");
    }
}
