// SPDX-License-Identifier: Apache-2.0
//! Tests that a user who may only read one prefix cannot hold up other clients with the most expensive requests.
//!
//! Owns      the script of these requests. [`beside`] has the client that runs at the same time.
//! Holds     1. every request of the script is answered, and so is every put of the other client;
//!           2. the member stays the leader of its cluster;
//!           3. the member's memory stays within the bound that SECURITY.md names.
//! Never     fails for a time. It prints how long the other client's calls took.

use crate::{
    auth::{FLAGS, Users},
    beside::{self, BesideScript, KEY, Span, is_full},
    http,
    members::Members,
    support::{quiet_end, run, until},
};
use ::http::uri::PathAndQuery;
use cairn_proto::{authpb::permission::Type, etcdserverpb as pb};
use cairn_tests::process::anonymous_memory;
use cairn_tests::request::{op, with_token};
use cairn_tests::server::Server;
use futures_util::{
    StreamExt as _,
    future::{join, join_all},
    stream,
};
use pb::{
    compare::{CompareResult, TargetUnion},
    kv_client::KvClient,
    range_request::{SortOrder, SortTarget},
    request_op::Request as Op,
    response_op::Response as Done,
    watch_client::WatchClient,
    watch_request::RequestUnion,
};
use rustix::process::Pid;
use std::{pin::pin, time::Duration};
use tonic::{
    Streaming,
    client::Grpc,
    transport::{Channel, Endpoint},
};
use tonic_prost::ProstCodec;

/// The interval that the user may read.
const PREFIX: &str = "shared/";
const PREFIX_END: &str = "shared0";
const VALUE_BYTES: usize = 8 << 10;
/// The keys that one transaction puts to fill the store.
const PUTS: usize = 128;

/// A transaction of the script has this many others in it, and each of them this many compares. Together with their
/// ranges, that is nearly all that the member accepts.
const NESTED: usize = 40;
const COMPARES: usize = 88;
/// The transactions that are under way at a time.
const AT_ONCE: usize = 4;
/// The lists that are not read to their end. If the member made them all at once, they would exceed its memory.
const LISTS: usize = 128;
/// The watchers of one stream that catch up from the first revision.
const CATCHING_UP: usize = 512;

/// SECURITY.md names the bound for the member itself.
const SECURITY: &str = include_str!("../../../SECURITY.md");
const MEMBER_MIB_MAX: u64 = 256;
/// A reader also uses the budget's pools for responses and events, and some memory for each watcher.
const READER_MIB_MAX: u64 = 256 + 128;
const WATCHER_BYTES_MAX: u64 = 1 << 10;
/// The time between two looks at the member's memory.
const LOOK: Duration = Duration::from_millis(10);
/// The calls of the other client may take at most this many times longer beside the script.
const SLOWER_MAX: f64 = 2.0;

/// How much the script asks for.
struct Sizes {
    /// The keys below the prefix.
    keys: usize,
    transactions: usize,
    /// The watchers of the stream that is closed.
    closed: usize,
}

impl Sizes {
    fn of_run() -> Sizes {
        if is_full() {
            Sizes { keys: 16 * PUTS, transactions: 32, closed: 100_000 }
        } else {
            Sizes { keys: 8 * PUTS, transactions: 16, closed: 2_000 }
        }
    }
}

/// Fills the prefix.
async fn fill(daemon: &Server, keys: usize) {
    let mut kv = daemon.client().await.kv;
    for first in (0..keys).step_by(PUTS) {
        let put = |n| pb::PutRequest {
            key: format!("{PREFIX}{n:06}").into(),
            value: vec![b'v'; VALUE_BYTES].into(),
            ..Default::default()
        };
        let success = (first..first + PUTS).map(|n| op(Op::RequestPut(put(n)))).collect();
        kv.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("put");
    }
}

/// Makes a transaction whose every compare, and every range, is about all keys of the prefix.
fn nested() -> pb::TxnRequest {
    let compare = pb::Compare {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        result: CompareResult::Greater as i32,
        target_union: Some(TargetUnion::Version(0)),
        ..Default::default()
    };
    let newest = pb::RangeRequest {
        sort_order: SortOrder::Descend as i32,
        sort_target: SortTarget::Mod as i32,
        limit: 1,
        ..all()
    };
    let inner = pb::TxnRequest {
        compare: vec![compare; COMPARES],
        success: vec![op(Op::RequestRange(newest))],
        ..Default::default()
    };
    pb::TxnRequest { success: vec![op(Op::RequestTxn(inner)); NESTED], ..Default::default() }
}

fn all() -> pb::RangeRequest {
    pb::RangeRequest { key: PREFIX.into(), range_end: PREFIX_END.into(), ..Default::default() }
}

async fn connect(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).expect("a URL");
    endpoint.connect().await.expect("it listens")
}

/// The script, with the token of its user and the process whose memory it looks at.
struct Script {
    sizes: Sizes,
    token: String,
    pid: Pid,
}

impl Script {
    /// Sends all requests. Returns the most memory that the member had meanwhile.
    async fn run(&self, address: &str) -> u64 {
        let mut requests = pin!(async {
            // These stay open and unread until the others are answered.
            let _unread = join(self.lists(address), self.watchers(address, CATCHING_UP, 1)).await;
            let closed = async { drop(self.watchers(address, self.sizes.closed, 0).await) };
            join(closed, self.transactions(address)).await;
        });
        let mut most = 0;
        loop {
            most = anonymous_memory(self.pid).max(most);
            tokio::select! {
                () = &mut requests => return most,
                () = tokio::time::sleep(LOOK) => {}
            }
        }
    }

    /// Asks for the whole prefix many times. Returns when each answer has begun.
    async fn lists(&self, address: &str) -> Vec<Streaming<pb::RangeResponse>> {
        let channel = connect(address).await;
        let lists = (0..LISTS).map(|_| async {
            let mut grpc = Grpc::new(channel.clone());
            grpc.ready().await.expect("it is connected");
            let path = PathAndQuery::from_static("/etcdserverpb.KV/Range");
            // The answer is one message. As a stream, it is only read when the caller asks for it.
            let codec = ProstCodec::<pb::RangeRequest, pb::RangeResponse>::default();
            grpc.server_streaming(with_token(&self.token, all()), path, codec)
                .await
                .expect("it begins")
                .into_inner()
        });
        join_all(lists).await
    }

    /// Opens a stream with this many watchers of the prefix. Returns when each was created.
    async fn watchers(&self, address: &str, count: usize, start: i64) -> Streaming<pb::WatchResponse> {
        let create = pb::WatchCreateRequest {
            key: PREFIX.into(),
            range_end: PREFIX_END.into(),
            start_revision: start,
            ..Default::default()
        };
        let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let requests = stream::iter(vec![create; count]).chain(stream::pending());
        let mut client = WatchClient::new(connect(address).await).max_decoding_message_size(usize::MAX);
        let mut responses = client.watch(with_token(&self.token, requests)).await.expect("open").into_inner();
        let mut created = 0;
        while created < count {
            let response = responses.message().await.expect("no failure").expect("no end");
            assert!(!response.canceled, "{}", response.cancel_reason);
            created += usize::from(response.created);
        }
        responses
    }

    async fn transactions(&self, address: &str) {
        let kv = KvClient::new(connect(address).await);
        let request = nested();
        let some = (0..AT_ONCE).map(|_| async {
            let mut kv = kv.clone();
            for _ in 0..self.sizes.transactions / AT_ONCE {
                let response =
                    kv.txn(with_token(&self.token, request.clone())).await.expect("answered").into_inner();
                assert_eq!(response.responses.len(), NESTED);
                for inner in response.responses {
                    let Some(Done::ResponseTxn(inner)) = inner.response else { panic!("a transaction") };
                    let Some(Done::ResponseRange(range)) = &inner.responses[0].response else {
                        panic!("a range")
                    };
                    assert_eq!((inner.succeeded, range.count), (true, self.sizes.keys as i64));
                }
            }
        });
        join_all(some).await;
    }
}

async fn term(daemon: &Server, token: &str) -> u64 {
    let status = daemon.client().await.maintenance.status(with_token(token, pb::StatusRequest {})).await;
    status.expect("answered").into_inner().raft_term
}

/// Waits until the member has forgotten all watchers of the script.
async fn wait_for_no_watchers(daemon: &Server) {
    until(async || {
        let page = http::get(daemon.address(), "/metrics").await.body;
        page.lines().any(|line| line == "etcd_debugging_mvcc_watcher_total 0").then_some(())
    })
    .await;
}

/// Prints how long the other client's calls took, with the figure without the script beside it.
fn report(seen: &BesideScript<u64>) {
    let [alone, beside] = [seen.alone, seen.script].map(|p99| p99.as_secs_f64() * 1e3);
    let most = alone * SLOWER_MAX;
    let met = if beside <= most { "ok" } else { "miss" };
    println!(
        "{} puts were answered; {} run(s) of the script took {:.2?} of the server's CPU time",
        seen.puts,
        seen.runs.len(),
        seen.server
    );
    println!("score: crowd-p99 ({alone:.2}ms alone) {beside:.2} ms <={most:.2} ms {met}");
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_worst_requests_of_a_reader_stop_neither_the_member_nor_its_other_clients() {
    let sizes = Sizes::of_run();
    // A member that is alone has no elections. The leader of three loses its lead if it is held up.
    let mut members = run(Members::start(3, FLAGS));
    let leader = run(members.leader());
    let daemon = &*members.member(leader);
    let (users, term_before) = run(async {
        fill(daemon, sizes.keys).await;
        let reads = [(Type::Read, PREFIX, PREFIX_END)];
        let writes = [(Type::Readwrite, KEY, "")];
        let users = Users::of(daemon, &[("reader", &reads), ("writer", &writes)]).await;
        let term = term(daemon, &users.tokens["root"]).await;
        (users, term)
    });
    let watchers = CATCHING_UP + sizes.closed;
    let script = Script { sizes, token: users.tokens["reader"].clone(), pid: daemon.pid() };
    let requests = async |address: &str| script.run(address).await;
    let seen = beside::watch_script(daemon, &users.tokens["writer"], Span::of_run(), requests);

    run(async {
        wait_for_no_watchers(daemon).await;
        assert_eq!(term(daemon, &users.tokens["root"]).await, term_before, "there was an election");
        let get = pb::RangeRequest { key: KEY.into(), ..Default::default() };
        let found = daemon
            .client()
            .await
            .kv
            .range(with_token(&users.tokens["writer"], get))
            .await
            .expect("read")
            .into_inner();
        assert_eq!(found.kvs[0].version, seen.puts, "each put was answered, and done once");
    });
    report(&seen);
    let most = seen.runs.iter().max().expect("it ran") >> 20;
    let allowed = MEMBER_MIB_MAX + READER_MIB_MAX + ((watchers as u64 * WATCHER_BYTES_MAX) >> 20);
    println!(
        "score: crowd-memory {most} MiB <={allowed} MiB {}",
        if most <= allowed { "ok" } else { "miss" }
    );
    assert!(most <= allowed, "the member took {most} MiB");
    let bound = format!("{MEMBER_MIB_MAX} MiB for the member itself");
    assert!(SECURITY.contains(&bound), "SECURITY.md names another bound");
    run(quiet_end(members.member(leader)));
}
