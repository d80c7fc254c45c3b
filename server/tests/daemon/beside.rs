// SPDX-License-Identifier: Apache-2.0
//! Measures what an attack costs another client. That client puts a key and gets it, again and again: alone, during
//! the attack, and during the same attack on a sink.
//!
//! Owns      the client, the sink, the time windows for each case, and their figures.
//! Holds     1. client, attacker and sink have a thread each, so none waits for another on its thread;
//!           2. in a full run the attacker has the lowest priority. If no CPU is free, it does not take time from
//!              the server, just as an attacker on another machine could not;
//!           3. each round runs all three windows in turn, so that other load on the machine affects all alike;
//!           4. the figure of a window is the p99 of the client's calls, and the result is the median over all rounds,
//!              so one disturbed window decides nothing;
//!           5. the sink gets as much data as the daemon, in the same time. If the client is slower during that, the
//!              machine's CPUs are the cause, and no server could avoid it;
//!           6. every put of the client is answered, and the get after it returns its value.
//! Never     fails because of a time.

use crate::{
    frames::{DATA, END_HEADERS, HEADERS, PREFACE, SETTINGS, WINDOW_UPDATE, field, frame},
    support::{WAIT_MAX, run},
};
use cairn_proto::etcdserverpb::{self as pb, kv_client::KvClient};
use cairn_tests::request::with_token;
use cairn_tests::server::Server;
use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicU8, AtomicUsize, Ordering::SeqCst},
        mpsc::{Receiver, channel},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::oneshot,
};
use tonic::transport::{Channel, Endpoint};

/// What happens while the client runs.
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
enum Window {
    Alone,
    Attack,
    Sink,
    /// The time between two windows, which does not count.
    Between,
    Over,
}

const WINDOWS: usize = 3;
/// The number of puts before caches and connections are warm.
const WARM_UP: i64 = 50;
/// The time for leftovers of an attack to end.
const SETTLE: Duration = Duration::from_millis(50);

/// How long the client is measured: the number of rounds, and the least length of a window.
#[derive(Clone, Copy)]
pub(crate) struct Span {
    rounds: usize,
    window: Duration,
}

impl Span {
    /// Returns the short span for CI, or the long one if `CAIRN_FULL=1`.
    pub(crate) fn of_run() -> Span {
        let (rounds, ms) = if is_full() { (5, 1_000) } else { (1, 300) };
        Span { rounds, window: Duration::from_millis(ms) }
    }
}

/// Returns true if `CAIRN_FULL=1` asks for the large numbers.
pub(crate) fn is_full() -> bool {
    std::env::var_os("CAIRN_FULL").is_some_and(|v| v == "1")
}

/// The measurements of one attack.
pub(crate) struct Beside<T> {
    /// The p99 of a call in each kind of window, as the median over all rounds.
    pub alone: Duration,
    pub attack: Duration,
    pub sink: Duration,
    /// The CPUs that were used during the attack.
    pub server_cpus: f64,
    pub attacker_cpus: f64,
    /// The result of each run of the attack on the daemon.
    pub runs: Vec<T>,
}

/// Measures the client through all windows. An attack is repeated until its window is over, and at least `runs_min`
/// times. From the result of a run on the daemon, `closes_after` returns after how many bytes the sink closes the
/// connection.
pub(crate) fn watch<T: Send>(
    daemon: &Server,
    span: Span,
    runs_min: usize,
    grpc_code: u32,
    attack: impl AsyncFn(&str) -> T + Sync,
    closes_after: impl Fn(&T) -> usize,
) -> Beside<T> {
    let sink = Sink::start(grpc_code);
    let client = Client::start(daemon.url(), "");
    let mut runs = Vec::new();
    let (mut lengths, mut server, mut attacker) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
    for _ in 0..span.rounds {
        let (new, length, [of_server, of_attacker]) = round(&client, daemon, span, runs_min, &attack);
        (lengths, server, attacker) = (lengths + length, server + of_server, attacker + of_attacker);
        let bytes = new.iter().map(&closes_after).max().expect("it was run");
        sink.closes_after.store(bytes, SeqCst);
        client.enter(Window::Sink);
        let address = &sink.address;
        let count = u32::try_from(new.len()).expect("few runs");
        in_thread(async || {
            let begin = Instant::now();
            for run in 1..=count {
                attack(address).await;
                let due = length * run / count;
                tokio::time::sleep(due.saturating_sub(begin.elapsed())).await;
            }
            ((), length)
        });
        client.enter(Window::Between);
        thread::sleep(SETTLE);
        runs.extend(new);
    }
    let (times, _) = client.end();
    let [alone, attack, beside_sink] = times.map(median_of_p99s);
    Beside {
        alone,
        attack,
        sink: beside_sink,
        server_cpus: server.as_secs_f64() / lengths.as_secs_f64(),
        attacker_cpus: attacker.as_secs_f64() / lengths.as_secs_f64(),
        runs,
    }
}

/// The measurements of a script.
pub(crate) struct BesideScript<T> {
    /// The p99 of a call, as the median over all rounds.
    pub alone: Duration,
    pub script: Duration,
    /// The client's puts. Each was answered.
    pub puts: i64,
    /// The CPU time of the server beside the script.
    pub server: Duration,
    /// The result of each run of the script.
    pub runs: Vec<T>,
}

/// Measures the client that has this token, alone and beside a script of requests. The script needs real answers, so it
/// does not run on a sink.
pub(crate) fn watch_script<T: Send>(
    daemon: &Server,
    token: &str,
    span: Span,
    script: impl AsyncFn(&str) -> T + Sync,
) -> BesideScript<T> {
    let client = Client::start(daemon.url(), token);
    let (mut runs, mut server) = (Vec::new(), Duration::ZERO);
    for _ in 0..span.rounds {
        let (new, _, [of_server, _]) = round(&client, daemon, span, 1, &script);
        runs.extend(new);
        server += of_server;
    }
    let (times, puts) = client.end();
    let [alone, script, _] = times;
    let [alone, script] = [alone, script].map(median_of_p99s);
    BesideScript { alone, script, puts, server, runs }
}

/// Has the client run alone, and then beside the attack. Returns the results of the attack, its time, and the CPU times
/// of the server and the attacker.
fn round<T: Send>(
    client: &Client,
    daemon: &Server,
    span: Span,
    runs_min: usize,
    attack: &(impl AsyncFn(&str) -> T + Sync),
) -> (Vec<T>, Duration, [Duration; 2]) {
    client.enter(Window::Alone);
    thread::sleep(span.window);
    let before = cpu_of_process(daemon);
    client.enter(Window::Attack);
    let address = daemon.address();
    let (runs, length, attacker) = in_thread(async || {
        let (begin, mut runs) = (Instant::now(), Vec::new());
        while runs.len() < runs_min || begin.elapsed() < span.window {
            runs.push(attack(address).await);
        }
        (runs, begin.elapsed())
    });
    client.enter(Window::Between);
    let server = cpu_of_process(daemon).saturating_sub(before);
    thread::sleep(SETTLE);
    (runs, length, [server, attacker])
}

/// The lowest priority of a thread.
const LOWEST: i32 = 19;

/// Runs attacks in a thread of their own. Returns their result, their time, and their CPU time.
fn in_thread<T: Send>(doing: impl AsyncFn() -> (T, Duration) + Send) -> (T, Duration, Duration) {
    let thread = move || {
        // A low priority keeps the attacker's own work out of the figures of a full run. In other runs the processors
        // are busy with other tests, and such a thread would starve.
        if is_full() {
            rustix::process::nice(LOWEST).expect("a thread may always ask for less");
        }
        let (done, length) = run(doing());
        (done, length, cpu_of("/proc/thread-self/schedstat"))
    };
    thread::scope(|scope| scope.spawn(thread).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Returns the time that a thread was on a CPU.
fn cpu_of(schedstat: &str) -> Duration {
    // The thread may have ended since it was listed.
    let text = fs::read_to_string(schedstat).unwrap_or_default();
    Duration::from_nanos(text.split(' ').next().and_then(|ns| ns.parse().ok()).unwrap_or_default())
}

fn cpu_of_process(server: &Server) -> Duration {
    let tasks = fs::read_dir(format!("/proc/{}/task", server.pid().as_raw_pid())).expect("it runs");
    tasks.map(|task| cpu_of(&task.expect("an entry").path().join("schedstat").to_string_lossy())).sum()
}

/// The times of all calls in one window.
type Times = Vec<Duration>;

fn p99(mut times: Times) -> Duration {
    assert!(!times.is_empty(), "nobody else was served");
    times.sort();
    times[times.len() * 99 / 100]
}

fn median_of_p99s(windows: Vec<Times>) -> Duration {
    let mut all: Vec<_> = windows.into_iter().map(p99).collect();
    all.sort();
    all[all.len() / 2]
}

/// The client that runs through all windows.
struct Client {
    window: Arc<AtomicU8>,
    /// Has a message when the client is warm, and when it begins its first calls of a window.
    begun: Receiver<()>,
    thread: JoinHandle<([Vec<Times>; WINDOWS], i64)>,
}

/// The key of the client.
pub(crate) const KEY: &str = "k";

/// Puts a value and gets it. Returns the time of each call.
async fn put_and_get(kv: &mut KvClient<Channel>, token: &str, value: String) -> [Duration; 2] {
    let put = pb::PutRequest { key: KEY.into(), value: value.clone().into(), ..Default::default() };
    let get = pb::RangeRequest { key: KEY.into(), ..Default::default() };
    let begin = Instant::now();
    kv.put(with_token(token, put)).await.expect("others are served");
    let put_took = begin.elapsed();
    let found = kv.range(with_token(token, get)).await.expect("others are served").into_inner().kvs;
    let both_took = begin.elapsed();
    assert_eq!(found[0].value, value, "a get returns what was put before it");
    [put_took, both_took - put_took]
}

impl Client {
    /// Starts the client with this token, or with none if it is empty.
    fn start(url: String, token: &str) -> Client {
        let window = Arc::new(AtomicU8::new(Window::Between as u8));
        let (begins, begun) = channel();
        let (seen, token) = (window.clone(), token.to_owned());
        let thread = thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let endpoint = Endpoint::from_shared(url).expect("a URL");
                let mut kv = KvClient::new(endpoint.connect().await.expect("it listens"));
                let mut times = [const { Vec::new() }; WINDOWS];
                let mut last = Window::Between as u8;
                let mut puts = 0;
                loop {
                    let window = seen.load(SeqCst);
                    if window == Window::Over as u8 {
                        break;
                    }
                    if puts == WARM_UP || window != last {
                        begins.send(()).expect("the test waits for it");
                    }
                    let calls = put_and_get(&mut kv, &token, puts.to_string());
                    let took = tokio::time::timeout(WAIT_MAX, calls).await.expect("no call hangs");
                    puts += 1;
                    if let Some(windows) = times.get_mut(usize::from(window)) {
                        if window != last {
                            windows.push(Times::new());
                        }
                        windows.last_mut().expect("just begun").extend(took);
                    }
                    last = window;
                }
                (times, puts)
            })
        });
        begun.recv().expect("others are served");
        Client { window, begun, thread }
    }

    /// Begins a window. Returns when the client makes its first calls in it, so that no window is without calls.
    fn enter(&self, window: Window) {
        self.window.store(window as u8, SeqCst);
        self.begun.recv().expect("others are served");
    }

    /// Returns the times of each kind of window, and the number of puts.
    fn end(self) -> ([Vec<Times>; WINDOWS], i64) {
        self.window.store(Window::Over as u8, SeqCst);
        self.thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// A server that reads everything and ignores it. It answers each call with the same bytes.
struct Sink {
    address: String,
    closes_after: Arc<AtomicUsize>,
    /// Ends the sink when it is dropped.
    _end: oneshot::Sender<()>,
}

impl Sink {
    fn start(grpc_code: u32) -> Sink {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        listener.set_nonblocking(true).expect("a socket");
        let address = listener.local_addr().expect("bound").to_string();
        let closes_after = Arc::new(AtomicUsize::new(usize::MAX));
        let (end, ended) = oneshot::channel();
        let bytes_max = closes_after.clone();
        thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            let accept = async {
                let listener = TcpListener::from_std(listener).expect("a socket");
                while let Ok((stream, _)) = listener.accept().await {
                    // The daemon sets this too. Without it, the sink would wait until the other end acknowledges
                    // small packets.
                    stream.set_nodelay(true).expect("a socket");
                    tokio::spawn(swallow(stream, grpc_code, bytes_max.load(SeqCst)));
                }
            };
            runtime.block_on(async {
                tokio::select! {
                    () = accept => {}
                    _ = ended => {}
                }
            });
        });
        Sink { address, closes_after, _end: end }
    }
}

/// Serves one connection to the sink. Ignores how it ends.
async fn swallow(mut stream: TcpStream, grpc_code: u32, bytes_max: usize) {
    const HEAD_BYTES: usize = 9;
    const END_STREAM: u8 = 1;
    let head = [
        &[0x88][..],
        &field("content-type", "application/grpc"),
        &field("grpc-status", &grpc_code.to_string()),
    ]
    .concat();
    let window = frame(WINDOW_UPDATE, 0, 0, &(i32::MAX - 65_535).to_be_bytes());
    let begin = [frame(SETTINGS, 0, 0, &[]), frame(SETTINGS, END_STREAM, 0, &[]), window].concat();
    let (mut buffer, mut taken, mut http2) = (Vec::new(), 0, false);
    let (mut left, mut answers) = (0, Vec::new());
    while taken < bytes_max {
        let Ok(1..) = stream.read_buf(&mut buffer).await.inspect(|len| taken += len) else { return };
        if !http2 {
            if buffer.len() < PREFACE.len() {
                continue;
            }
            http2 = buffer.starts_with(PREFACE);
            buffer.drain(..if http2 { PREFACE.len() } else { buffer.len() });
            if http2 && stream.write_all(&begin).await.is_err() {
                return;
            }
        }
        let mut at = 0;
        while http2 && at < buffer.len() {
            let skipped = left.min(buffer.len() - at);
            (left, at) = (left - skipped, at + skipped);
            let Some([a, b, c, kind, flags, stream @ ..]) = buffer.get(at..at + HEAD_BYTES) else { break };
            if matches!(*kind, DATA | HEADERS) && flags & END_STREAM != 0 {
                let number = u32::from_be_bytes(stream.try_into().expect("four bytes"));
                answers.extend(frame(HEADERS, END_HEADERS | END_STREAM, number, &head));
            }
            left = u32::from_be_bytes([0, *a, *b, *c]) as usize;
            at += HEAD_BYTES;
        }
        buffer.drain(..if http2 { at } else { buffer.len() });
        if !answers.is_empty() && stream.write_all(&std::mem::take(&mut answers)).await.is_err() {
            return;
        }
    }
}
