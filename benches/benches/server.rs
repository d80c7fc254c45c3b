// SPDX-License-Identifier: Apache-2.0
//! Measures the CPU time of the hot parts above the engine: HTTP/2 frames, apply, and the fan-out to watchers.
//!
//! Owns      the sizes: batches of 64 puts with values of 256 bytes, and up to 1,000 watchers of one key.
//! Holds     1. each iteration counts its results, so a bench fails if it measures no work;
//!           2. the making of input is not timed, and neither are checkpoints.
//! Never     opens a socket, or starts a thread.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_benches::cputime::{self, CpuTime};
use cairn_core::lessor::Lessor;
use cairn_core::replica::CommittedEntry;
use cairn_core::replica::log::{EntryKind, LogEntry};
use cairn_core::state::{BatchOutcome, State};
use cairn_core::watch::{Hub, HubOptions, ReaderHistory};
use cairn_core::{Command, EntryId};
use cairn_engine::{Db, InstallId, Options};
use cairn_http2::frame::{self, DATA, END_HEADERS, END_STREAM, HEADERS, SETTINGS};
use cairn_http2::{
    AfterData, Connection, HeaderBlock, InputAction, PREFACE, PingPolicy, Settings, StallPolicy, StreamEvent,
    hpack,
};
use cairn_mvcc::{SCHEMA, Store};
use cairn_proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use criterion::{Criterion, Throughput, criterion_group, criterion_main};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BATCH: u32 = 64;
const KEYS: u64 = 100_000;
const VALUE: &[u8] = &[7; 256];

/// Returns the result of `work`, and adds its CPU time to `total`.
fn timed<T>(total: &mut Duration, work: impl FnOnce() -> T) -> T {
    let begin = cputime::now();
    let result = work();
    *total += cputime::now() - begin;
    result
}

/// Returns the frames of a batch of unary calls, on the streams from `first` on.
fn calls(first: u32) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", "/etcdserverpb.KV/Put"),
        ("content-type", "application/grpc"),
    ] {
        hpack::literal(&mut block, name.as_bytes(), value.as_bytes());
    }
    let mut frames = Vec::new();
    for stream in (0..BATCH).map(|call| first + 2 * call) {
        frame::write(&mut frames, HEADERS, END_HEADERS, stream, &block);
        frame::write(&mut frames, DATA, END_STREAM, stream, VALUE);
    }
    frames
}

/// Reads `input`, responds to each whole request, and takes the output. Returns the number of responses.
fn exchange(connection: &mut Connection, mut input: &[u8]) -> usize {
    let mut requests = Vec::new();
    while !input.is_empty() || connection.next_input() == InputAction::Yield {
        connection.tick(Instant::now());
        let mut on_event = |stream, event: StreamEvent<'_>| {
            requests.extend(matches!(event, StreamEvent::End).then_some(stream))
        };
        connection.receive(std::mem::take(&mut input), &mut on_event).expect("valid frames");
    }
    for &stream in &requests {
        connection.release(stream, VALUE.len());
        connection.respond(stream, &HeaderBlock::GrpcHead, false);
        let trailers = AfterData::Trailers(HeaderBlock::GrpcOk);
        connection.send(stream, Bytes::from_static(&[0; 32]), trailers, StallPolicy::Limited);
    }
    assert_eq!(connection.unsent_bytes(), 0, "the windows take every response");
    connection.wrote(connection.output().len());
    requests.len()
}

fn frames(criterion: &mut Criterion<CpuTime>) {
    let mut greeting = PREFACE.to_vec();
    frame::write(&mut greeting, SETTINGS, 0, 0, &[]);
    // The largest window for responses, so that the client needs no further updates.
    frame::write(&mut greeting, frame::WINDOW_UPDATE, 0, 0, &(i32::MAX - 65_535).to_be_bytes());
    let mut group = criterion.benchmark_group("http2");
    group.throughput(Throughput::Elements(BATCH.into())).bench_function("unary call", |bencher| {
        bencher.iter_custom(|iterations| {
            let settings = Settings {
                streams_max: 1024,
                pings: PingPolicy::Apart(Duration::from_secs(5)),
                keep_alive: None,
            };
            let mut connection = Connection::new(settings, None, Instant::now());
            let mut total = Duration::ZERO;
            exchange(&mut connection, &greeting);
            for iteration in 0..iterations as u32 {
                let input = calls(1 + 2 * BATCH * iteration);
                assert_eq!(timed(&mut total, || exchange(&mut connection, &input)), BATCH as usize);
            }
            total
        });
    });
}

/// A member's state over a new store.
struct BenchState {
    db: Db,
    state: State,
    _dir: tempfile::TempDir,
}

impl BenchState {
    fn new() -> BenchState {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let db = Db::create(dir.path(), SCHEMA, InstallId(1), Options::default()).expect("a new store");
        let store = Store::open(db.clone()).expect("a new store");
        let lessor = Arc::new(Mutex::new(Lessor::new(1, false)));
        let state = State::open(store, lessor, EntryId::default()).expect("a new state");
        BenchState { db, state, _dir: dir }
    }

    /// Applies `puts` entries as a follower does, which must decode them. Adds the time of that to `total`.
    fn apply(&mut self, puts: u32, key: impl Fn(u64) -> Bytes, total: &mut Duration) -> BatchOutcome<()> {
        let entry = |index| {
            let put =
                PutRequest { key: key(index), value: Bytes::from_static(VALUE), ..PutRequest::default() };
            let data = Command::Put(put).encode_by(index, None);
            CommittedEntry {
                entry: LogEntry { index, term: 1, kind: EntryKind::Normal, data },
                carried: None,
            }
        };
        let entries = (self.state.last_applied().index.0 + 1..).take(puts as usize).map(entry).collect();
        let mut outcome = BatchOutcome::default();
        timed(total, || self.state.apply(0, entries, &mut outcome, |_, _| {})).expect("a sound store");
        assert_eq!(outcome.events.len(), puts as usize, "each put makes a revision");
        if self.db.checkpoint_due(0).is_some() {
            self.db.checkpoint().expect("a checkpoint");
        }
        outcome
    }
}

fn apply(criterion: &mut Criterion<CpuTime>) {
    let key = |index: u64| {
        Bytes::from(format!("/registry/pods/{:017x}", (index % KEYS).wrapping_mul(0x9e37_79b9_7f4a_7c15)))
    };
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(BATCH.into())).bench_function("put", |bencher| {
        bencher.iter_custom(|iterations| {
            let mut member = BenchState::new();
            let mut total = Duration::ZERO;
            for _ in 0..iterations {
                member.apply(BATCH, key, &mut total);
            }
            total
        });
    });
}

/// Returns the time in which the hub gives each of `puts` puts to `streams` streams, and these take their responses.
fn fan_out_time(streams: usize, puts: u64) -> Duration {
    let key = Bytes::from_static(b"/registry/leases/leader");
    let mut member = BenchState::new();
    let mut hub = Hub::new(1, HubOptions::default());
    let history = ReaderHistory::new(member.state.reader());
    let open = |_| {
        let (stream, outbox) = hub.open_stream(0, Arc::new(|| ()));
        hub.create(stream, &WatchCreateRequest { key: key.clone(), ..WatchCreateRequest::default() }, 1);
        outbox.pop().expect("the response to the creation");
        outbox
    };
    let outboxes: Vec<_> = (0..streams).map(open).collect();
    let mut total = Duration::ZERO;
    for _ in 0..puts {
        let events = member.apply(1, |_| key.clone(), &mut Duration::default()).events;
        let delivered = timed(&mut total, || {
            hub.publish(&events, &history).expect("a sound store");
            outboxes.iter().filter_map(|outbox| outbox.pop()).count()
        });
        assert_eq!(delivered, streams, "each stream gets the event");
    }
    total
}

fn fan_out(criterion: &mut Criterion<CpuTime>) {
    let mut group = criterion.benchmark_group("fan-out");
    for streams in [10, 1000] {
        group.throughput(Throughput::Elements(streams as u64));
        group.bench_function(format!("{streams} streams"), |bencher| {
            bencher.iter_custom(|puts| fan_out_time(streams, puts))
        });
    }
}

criterion_group! {
    name = benches;
    config = Criterion::default().with_measurement(CpuTime);
    targets = frames, apply, fan_out
}
criterion_main!(benches);
