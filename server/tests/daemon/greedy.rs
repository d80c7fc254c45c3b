// SPDX-License-Identifier: Apache-2.0
//! Floods every method of `methods::served`, by every protocol, with many times the memory budget.
//!
//! CI floods all methods at once, which finds a protocol or a kind of call that is outside the budget. A full run also
//! floods each method alone, which finds a single one.

pub(crate) mod clients;
pub(crate) mod requests;

use crate::{
    beside::is_full,
    http::get,
    proxies,
    support::{WAIT_MAX, idle_daemon, start_daemon, until},
    web::send_over,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use cairn_proto::{
    etcdserverpb::{self as pb, kv_client::KvClient},
    methods::{self, Method},
};
use cairn_tests::process::anonymous_memory;
use cairn_tests::server::Server;
use clients::{Call, Greed, Protocol, REQUEST_BYTES, connect};
use hyper_util::rt::TokioIo;
use std::{
    cell::Cell,
    time::{Duration, Instant},
};
use tokio::time::{interval, timeout};
use tonic::transport::Endpoint;

const BUDGET: &str = "--memory-budget-bytes=64MiB";
const BUDGET_MIB: u64 = 64;
/// What a process may grow by beyond its budget: the buffers of [`CALLS`] connections, and freed memory that the
/// allocator has not given back yet.
const OUTSIDE_MIB: u64 = 32;
/// A member that answers also has long reads under way. Up to eight of them have a lease's keys, and their encoded copy.
const LONG_READS_MIB: u64 = 64;
/// A flood has at least this many large requests, or calls that may have large responses.
const CALLS: usize = 320;
const _: () = assert!(CALLS * REQUEST_BYTES > 4 * ((BUDGET_MIB as usize) << 20));
const MANY_CONNECTIONS: usize = 32;
/// A process is at rest once it has used at most one tick of CPU in this time.
const REST: Duration = Duration::from_millis(150);

/// The process under test.
struct Target {
    process: Server,
    protocol: Protocol,
    metrics_path: &'static str,
    idle_bytes: u64,
    /// The member behind a proxy.
    backend: Option<Server>,
}

impl Target {
    async fn new(process: Server, protocol: Protocol, backend: Option<Server>) -> Target {
        let metrics_path = if backend.is_none() { "/metrics" } else { "/proxy/metrics" };
        requests::store_data(&process).await;
        let idle_bytes = anonymous_memory(process.pid());
        Target { process, protocol, metrics_path, idle_bytes, backend }
    }

    async fn flood_in_every_way(&self, methods: &[&Method]) {
        let shapes: &[usize] = if self.protocol.has_streams() { &[1, MANY_CONNECTIONS] } else { &[CALLS] };
        for greed in [Greed::Unfinished, Greed::Unread] {
            for &connections in shapes {
                self.flood(methods, greed, connections).await;
            }
        }
    }

    async fn flood(&self, methods: &[&Method], greed: Greed, connections: usize) {
        let calls = self.calls(methods, greed);
        if calls.is_empty() {
            return;
        }
        let name = if let [method] = methods { method.path } else { "all methods" };
        let name = format!("{:?}, {greed:?}, {name}, {connections} connections", self.protocol);
        let pool = if greed == Greed::Unfinished { "requests" } else { "responses" };
        let waits = format!("cairn_memory_waits_total{{pool=\"{pool}\"}}");
        let (waits_before, start, step) = (self.metric(&waits).await, Instant::now(), Cell::new("pressure"));
        let work = async {
            let flood =
                self.protocol.flood(self.process.address(), &calls, connections.min(calls.len())).await;
            // A single method may have only small responses.
            if greed == Greed::Unfinished || methods.len() > 1 {
                until(|| async { (self.metric(&waits).await > waits_before).then_some(()) }).await;
            }
            step.set("rest");
            self.rests().await;
            step.set("a client of the same address");
            self.serves([127, 0, 0, 1], 100).await;
            step.set("a client of another address");
            self.serves([127, 0, 0, 2], 30_000).await;
            drop(flood);
            step.set("the return of all memory");
            until(|| async { (self.metric("cairn_memory_reserved_bytes").await == 0).then_some(()) }).await;
        };
        let mut mib_max = BUDGET_MIB + OUTSIDE_MIB;
        if self.backend.is_none() && greed == Greed::Unread {
            mib_max += LONG_READS_MIB;
        }
        let peak_mib = self.peak_mib(&name, mib_max, timeout(WAIT_MAX * 3 / 4, work)).await;
        let peak_mib = peak_mib.unwrap_or_else(|| panic!("{name}: waited in vain for {}", step.get()));
        println!("{name}: {} calls, {peak_mib} MiB, {:.1?}", calls.len(), start.elapsed());
    }

    fn calls(&self, methods: &[&Method], greed: Greed) -> Vec<Call> {
        let is_large = |method: &Method| greed == Greed::Unfinished || requests::may_answer_much(method);
        let of_size = |large: bool| -> Vec<Call> {
            let methods = methods.iter().filter(|method| is_large(method) == large);
            methods.filter_map(|method| self.protocol.call(method, greed)).collect()
        };
        let large = of_size(true);
        of_size(false).into_iter().chain(large.iter().cycle().take(CALLS.max(large.len())).cloned()).collect()
    }

    /// Checks the memory of the process while `work` runs. Returns its largest growth, or `None` if `work` fails.
    async fn peak_mib<E>(
        &self,
        name: &str,
        mib_max: u64,
        work: impl Future<Output = Result<(), E>>,
    ) -> Option<u64> {
        let (mut peak, mut samples, mut work) = (0, interval(Duration::from_millis(10)), Box::pin(work));
        loop {
            peak = peak.max(anonymous_memory(self.process.pid()).saturating_sub(self.idle_bytes) >> 20);
            assert!(peak <= mib_max, "{name}: the process has grown by {peak} MiB");
            tokio::select! {
                _ = samples.tick() => {}
                done = &mut work => return done.ok().map(|()| peak),
            }
        }
    }

    /// Waits until the process has taken all that it will take of the flood.
    async fn rests(&self) {
        let cpu_ticks = || -> u64 {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", self.process.pid().as_raw_pid()))
                .expect("it runs");
            let fields = stat.rsplit(')').next().expect("a name").split_whitespace();
            fields.skip(11).take(2).map(|ticks| ticks.parse::<u64>().expect("a number")).sum()
        };
        let mut checks = interval(REST);
        checks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut before = None;
        loop {
            checks.tick().await;
            let now = cpu_ticks();
            if before.replace(now).is_some_and(|before| now - before <= 1) {
                return;
            }
        }
    }

    /// Writes and reads a value of this size, by the protocol of the flood or by its nearest kin.
    async fn serves(&self, from: [u8; 4], len: usize) {
        let (address, value) = (self.process.address().to_owned(), Bytes::from(vec![b'm'; len]));
        if self.protocol != Protocol::Grpc {
            let put = format!(r#"{{"key":"bQ==","value":"{}"}}"#, STANDARD.encode(&value));
            let mut response = Bytes::new();
            for (request, body) in
                [("POST /v3/kv/put", put.as_str()), ("POST /v3/kv/range", r#"{"key":"bQ=="}"#)]
            {
                let reply =
                    send_over(connect(&address, from, None).await, request, &[], body.as_bytes()).await;
                response = reply.expect("an answer").bytes().await.expect("a whole body");
            }
            let response: serde_json::Value = serde_json::from_slice(&response).expect("JSON");
            return assert_eq!(response["kvs"][0]["value"], STANDARD.encode(&value));
        }
        let dial = tower::service_fn(move |_| {
            let address = address.clone();
            async move { Ok::<_, std::io::Error>(TokioIo::new(connect(&address, from, None).await)) }
        });
        let channel = Endpoint::from_static("http://localhost").connect_with_connector(dial).await;
        let mut kv = KvClient::new(channel.expect("connected"));
        kv.put(pb::PutRequest { key: "m".into(), value: value.clone(), ..Default::default() })
            .await
            .expect("put");
        let found = kv.range(pb::RangeRequest { key: "m".into(), ..Default::default() }).await.expect("read");
        assert_eq!(found.into_inner().kvs[0].value, value);
    }

    /// Returns the sum of the samples that begin with this text.
    async fn metric(&self, start: &str) -> u64 {
        let page = get(self.process.address(), self.metrics_path).await.body;
        let samples = page.lines().filter(|line| line.starts_with(start));
        samples
            .map(|line| line.rsplit(' ').next().and_then(|value| value.parse::<u64>().ok()).expect("a count"))
            .sum()
    }
}

/// Floods the methods together. A full run then floods each alone, in a new process.
async fn flood_methods(methods: Vec<&Method>, start: impl AsyncFn() -> Target) {
    start().await.flood_in_every_way(&methods).await;
    for method in methods.into_iter().filter(|_| is_full()) {
        start().await.flood_in_every_way(&[method]).await;
    }
}

async fn flood_member(protocol: Protocol) {
    let methods = methods::served().filter(|method| protocol.call(method, Greed::Unfinished).is_some());
    flood_methods(methods.collect(), async || {
        let mut member = idle_daemon(&[]);
        member.set_env("ETCD_MEMORY_BUDGET_BYTES", Some(&format!("{BUDGET_MIB}MiB")));
        // What the allocator keeps of freed memory depends on the timing: 20 to 80 MiB after a flood of JSON.
        member.set_env("MIMALLOC_PURGE_DELAY", Some("0"));
        member.restart().await;
        Target::new(member, protocol, None).await
    })
    .await;
}

async fn flood_proxy(flags: &[&str]) {
    // The proxy refuses the other methods without reading their requests.
    let passed_on = methods::served().filter(|method| methods::find(method.path).is_some());
    let start = async || {
        let member = start_daemon(&[]).await;
        let proxy =
            proxies::start("grpc-proxy", &[&[BUDGET, "--endpoints", &member.url()], flags].concat()).await;
        Target::new(proxy, Protocol::Grpc, Some(member)).await
    };
    flood_methods(passed_on.collect(), start).await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test` runs it"]
async fn greedy_clients_stay_within_the_budget_over_grpc() {
    flood_member(Protocol::Grpc).await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test` runs it"]
async fn greedy_clients_stay_within_the_budget_over_json_and_http_2() {
    flood_member(Protocol::JsonOverHttp2).await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test` runs it"]
async fn greedy_clients_stay_within_the_budget_over_json_and_http_1() {
    flood_member(Protocol::JsonOverHttp1).await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test` runs it"]
async fn greedy_clients_stay_within_the_budget_over_websocket() {
    flood_member(Protocol::WebSocket).await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test` runs it"]
async fn greedy_clients_stay_within_the_budget_of_a_proxy() {
    flood_proxy(&[]).await;
}

#[tokio::test]
#[ignore = "slow: `cargo xtask test` runs it"]
async fn greedy_clients_stay_within_the_budget_of_a_proxy_that_rewrites_keys() {
    flood_proxy(&["--namespace=n/"]).await;
}
