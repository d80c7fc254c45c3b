// SPDX-License-Identifier: Apache-2.0
//! Tests `cairn grpc-proxy` and `cairn gateway` in front of members.

use crate::{
    auth::{FLAGS, Users},
    certs::{Authority, Client, ClientOptions, files},
    discovery::Dns,
    members::{self, MemberUrls, Members},
    support::{default_channel, idle_daemon, run, spawn_daemon, start_daemon, until},
    web::{metric, metric_becomes, send},
};
use cairn_proto::{authpb::permission::Type, errors, etcdserverpb as pb, v3lockpb};
use cairn_tests::request::{all_keys, put, with_token};
use cairn_tests::server::{Listener, Server};
use pb::watch_request::RequestUnion;
use tokio::sync::mpsc;

const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";

fn spawn(command: &str, flags: &[&str]) -> Server {
    spawn_daemon(&[&[command, "start", "--listen-addr=127.0.0.1:0"], flags].concat())
}

pub(crate) async fn start(command: &str, flags: &[&str]) -> Server {
    let mut proxy = spawn(command, flags);
    proxy.begun().await;
    proxy
}

async fn assert_refused(command: &str, flags: &[&str], reason: &str) {
    let mut proxy = spawn(command, flags);
    proxy.wait_for(reason).await;
    assert_eq!(proxy.ended().await.code(), Some(1));
}

async fn keys(of: &Server) -> Vec<bytes::Bytes> {
    of.client()
        .await
        .kv
        .range(all_keys())
        .await
        .expect("read")
        .into_inner()
        .kvs
        .into_iter()
        .map(|pair| pair.key)
        .collect()
}

pub(crate) fn create(key: &'static str, start_revision: i64) -> RequestUnion {
    RequestUnion::CreateRequest(pb::WatchCreateRequest {
        key: key.into(),
        start_revision,
        ..Default::default()
    })
}

pub(crate) struct Watch {
    requests: mpsc::UnboundedSender<pb::WatchRequest>,
    responses: tonic::Streaming<pb::WatchResponse>,
}

impl Watch {
    pub(crate) async fn open(at: &Server, token: &str) -> Watch {
        Watch::open_with(at, token, &[]).await
    }

    pub(crate) async fn open_with(at: &Server, token: &str, headers: &[(&'static str, &str)]) -> Watch {
        let (requests, mut queue) = mpsc::unbounded_channel();
        let stream = futures_util::stream::poll_fn(move |context| queue.poll_recv(context));
        let mut client = pb::watch_client::WatchClient::new(default_channel(at).await)
            .max_decoding_message_size(usize::MAX);
        let mut request = with_token(token, stream);
        for (name, value) in headers {
            request.metadata_mut().insert(*name, value.parse().expect("it is ASCII"));
        }
        Watch { requests, responses: client.watch(request).await.expect("a stream").into_inner() }
    }

    async fn of_k(at: &Server, start_revision: i64) -> Watch {
        let mut watch = Watch::open(at, "").await;
        assert!(watch.ask(create("k", start_revision)).await.created);
        watch
    }

    pub(crate) async fn ask(&mut self, request: RequestUnion) -> pb::WatchResponse {
        self.requests.send(pb::WatchRequest { request_union: Some(request) }).expect("it is open");
        self.next().await
    }

    /// Sends a request that ends the stream, and returns the status code.
    pub(crate) async fn ends_at(&mut self, request: RequestUnion) -> tonic::Code {
        self.requests.send(pb::WatchRequest { request_union: Some(request) }).expect("it is open");
        self.responses.message().await.expect_err("the stream ends").code()
    }

    async fn next(&mut self) -> pb::WatchResponse {
        self.responses.message().await.expect("no error").expect("the stream goes on")
    }

    async fn sees(&mut self, revisions: std::ops::RangeInclusive<i64>) {
        let mut seen = Vec::new();
        while seen.last() < Some(revisions.end()) {
            seen.extend(
                self.next().await.events.into_iter().filter_map(|event| Some(event.kv?.mod_revision)),
            );
        }
        assert_eq!(seen, Vec::from_iter(revisions));
    }
}

// rule: SD-12
#[test]
fn neither_a_member_nor_a_proxy_takes_a_grpc_call_over_http_1() {
    // A frame with a put of the key `k`.
    const PUT: &[u8] = b"\0\0\0\0\x03\x0a\x01k";
    run(async {
        let member = start_daemon(&[]).await;
        let proxy = start("grpc-proxy", &["--endpoints", &member.url()]).await;
        for daemon in [&member, &proxy] {
            let headers = [("content-type", "application/grpc")];
            assert_eq!(
                crate::web::send(daemon, "POST /etcdserverpb.KV/Put", &headers, PUT).await.status,
                505
            );
        }
        assert!(keys(&member).await.is_empty());
    });
}

#[test]
fn the_proxy_cleans_and_decodes_the_paths_of_its_pages() {
    run(async {
        let member = start_daemon(&[]).await;
        let proxy = start("grpc-proxy", &[&format!("--endpoints={}", member.address())]).await;
        let moved = send(&proxy, "GET //health", &[], "").await;
        assert_eq!((moved.status, moved.headers["location"].as_bytes()), (307, &b"/health"[..]));
        assert_eq!(send(&proxy, "GET /%68ealth", &[], "").await.status, 200);
    });
}

#[test]
fn watchers_of_one_range_cost_the_member_one_watcher() {
    run(async {
        let member = start_daemon(&[]).await;
        let proxy = start("grpc-proxy", &["--endpoints", &member.url()]).await;
        let (mut kv, mut watches) = (proxy.client().await.kv, Vec::new());
        for next in 2..22 {
            watches.extend([(next, Watch::of_k(&proxy, 0).await), (2, Watch::of_k(&proxy, 1).await)]);
            kv.put(put("k", "")).await.expect("put");
        }
        for (first, watch) in &mut watches {
            watch.sees(*first..=21).await;
        }
        metric_becomes(&member, WATCHERS, 1).await;
        assert_eq!(metric(&proxy, "etcd_grpc_proxy_watchers_coalescing_total").await, 39.0);
        drop(watches);
        metric_becomes(&proxy, WATCHERS, 0).await;
    });
}

#[test]
fn a_watcher_that_does_not_read_holds_up_no_other_and_misses_nothing() {
    run(async {
        let member = start_daemon(&[]).await;
        let proxy = start("grpc-proxy", &["--endpoints", &member.url()]).await;
        let (mut kv, mut slow, mut fast) =
            (member.client().await.kv, Watch::of_k(&proxy, 0).await, Watch::of_k(&proxy, 0).await);
        for revision in 2..=200 {
            kv.put(put("k", vec![0; 100_000])).await.expect("put");
            fast.sees(revision..=revision).await;
        }
        slow.sees(2..=200).await;
        let streams = "grpc_server_started_total{grpc_type=\"bidi_stream\"";
        assert_eq!(metric(&member, streams).await, 3.0, "the slow one read from the member again");
        metric_becomes(&member, WATCHERS, 1).await;
    });
}

#[test]
fn a_large_revision_comes_in_fragments_if_the_watcher_asks() {
    run(async {
        let member = start_daemon(&[]).await;
        let proxy = start("grpc-proxy", &["--endpoints", &member.url()]).await;
        let mut watch = Watch::open(&proxy, "").await;
        let cut = pb::WatchCreateRequest { range_end: "z".into(), fragment: true, ..Default::default() };
        watch.ask(RequestUnion::CreateRequest(cut)).await;
        let large = |key| pb::request_op::Request::RequestPut(put(key, vec![0; 600_000]));
        let success = ["a", "b"].map(|key| pb::RequestOp { request: Some(large(key)) }).into();
        proxy.client().await.kv.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("put");
        let parts = [watch.next().await, watch.next().await];
        assert_eq!(parts.map(|part| (part.events.len(), part.fragment)), [(1, true), (1, false)]);
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_client_that_leaves_with_thousands_of_watchers_breaks_no_call_of_another() {
    run(async {
        let member = start_daemon(&[]).await;
        let proxy = start("grpc-proxy", &["--endpoints", &member.url()]).await;
        let name = cairn_proto::v3electionpb::LeaderRequest { name: "e".into() };
        let mut other = proxy.client().await.election.observe(name).await.expect("a stream").into_inner();
        let mut leaving = Watch::open(&proxy, "").await;
        for key in 0..2_200 {
            leaving
                .ask(RequestUnion::CreateRequest(pb::WatchCreateRequest {
                    key: key.to_string().into(),
                    ..Default::default()
                }))
                .await;
        }
        drop(leaving);
        metric_becomes(&member, WATCHERS, 1).await;
        member.client().await.kv.put(put("e/1", "")).await.expect("put");
        assert!(other.message().await.expect("the connection to the member stands").is_some());
    });
}

#[test]
fn watchers_beyond_the_streams_of_a_member_hold_up_no_call() {
    run(async {
        let member = start_daemon(&["--max-concurrent-streams=10"]).await;
        let proxy = start("grpc-proxy", &["--endpoints", &member.url()]).await;
        let mut watch = Watch::open(&proxy, "").await;
        for key in (0..40).map(|key| key.to_string()).chain(["k".to_owned()]) {
            let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
            assert!(!watch.ask(RequestUnion::CreateRequest(create)).await.canceled);
        }
        proxy.client().await.kv.put(put("k", "")).await.expect("put");
        watch.sees(2..=2).await;
    });
}

// rule: GF-1
#[test]
fn a_proxy_refuses_watchers_beyond_their_share_and_a_budget_that_is_too_small() {
    run(assert_refused("grpc-proxy", &["--memory-budget-bytes=1MiB"], "give at least 64MiB"));
    run(async {
        let member = start_daemon(&[]).await;
        let proxy = start("grpc-proxy", &["--endpoints", &member.url(), "--memory-budget-bytes=64MiB"]).await;
        let (mut greedy, mut reasons) = (Watch::open(&proxy, "").await, Vec::new());
        for number in 0..40 {
            let create = pb::WatchCreateRequest { key: vec![number; 200_000].into(), ..Default::default() };
            reasons.push(greedy.ask(RequestUnion::CreateRequest(create)).await.cancel_reason);
        }
        assert!(reasons[0].is_empty() && reasons[39].contains("--memory-budget-bytes"), "{reasons:?}");
        let mut other = Watch::of_k(&proxy, 0).await;
        proxy.client().await.kv.put(put("k", "")).await.expect("put");
        other.sees(2..=2).await;
    });
}

#[test]
fn both_proxies_read_endpoints_as_etcd_does() {
    run(async {
        let member = start_daemon(&[]).await;
        let port = member.url().rsplit(':').next().expect("a port").to_owned();
        for endpoints in
            [format!(":{port}"), format!("http://:{port},"), format!("http://127.0.0.1:{port}/v3")]
        {
            for command in ["gateway", "grpc-proxy"] {
                let proxy = start(command, &["--endpoints", &endpoints]).await;
                proxy
                    .client()
                    .await
                    .kv
                    .put(put("k", ""))
                    .await
                    .unwrap_or_else(|status| panic!("{endpoints}: {status}"));
            }
        }
        assert_refused("grpc-proxy", &["--endpoints=,"], "--endpoints is empty").await;
    });
}

#[test]
fn ids_progress_and_compaction_are_the_same_through_the_proxy() {
    run(async {
        let member = start_daemon(&[]).await;
        let proxy = start("grpc-proxy", &["--endpoints", &member.url()]).await;
        for key in ["a", "b", "c"] {
            member.client().await.kv.put(put(key, "")).await.expect("put");
        }
        proxy
            .client()
            .await
            .kv
            .compact(pb::CompactionRequest { revision: 4, physical: true })
            .await
            .expect("compacted");
        let (mut direct, mut through) = (Watch::open(&member, "").await, Watch::open(&proxy, "").await);
        let named = RequestUnion::CreateRequest(pb::WatchCreateRequest { watch_id: 1, ..Default::default() });
        let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: 0 });
        let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
        for request in [
            create("a", 0),
            named.clone(),
            named,
            create("a", 0),
            progress,
            cancel,
            create("b", -1),
            create("a", 2),
        ] {
            assert_eq!(through.ask(request.clone()).await, direct.ask(request).await);
        }
        assert_eq!(through.next().await, direct.next().await);
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn both_proxies_go_on_when_a_member_dies() {
    members::run(async {
        let mut cluster = Members::start(3, &[]).await;
        let leader = cluster.leader().await;
        let (dying, staying) = (cluster.urls((leader + 1) % 3), cluster.urls(leader));
        let gateway = start("gateway", &["--endpoints", &dying.client, "--endpoints", &staying.client]).await;
        let mut proxy =
            start("grpc-proxy", &["--endpoints", &dying.client, "--endpoints-auto-sync-interval=1s"]).await;
        let (mut watch, mut answered) = (Watch::of_k(&proxy, 0).await, std::collections::BTreeSet::new());
        for _ in 0..2 {
            answered.extend(
                gateway
                    .client()
                    .await
                    .kv
                    .put(put("k", ""))
                    .await
                    .expect("put")
                    .into_inner()
                    .header
                    .map(|h| h.member_id),
            );
        }
        assert_eq!(answered.len(), 2, "the members take turns");
        proxy.wait_for("took the endpoints from the list of members").await;
        cluster.kill((leader + 1) % 3);
        for _ in 0..2 {
            gateway.client().await.kv.put(put("k", "")).await.expect("put");
        }
        watch.sees(2..=5).await;
        assert_eq!(keys(&proxy).await, ["k"]);
    });
}

#[test]
fn a_namespace_holds_every_key_of_its_clients() {
    run(async {
        let member = start_daemon(&[]).await;
        let proxy = start(
            "grpc-proxy",
            &["--endpoints", &member.url(), "--namespace=n/", "--experimental-serializable-ordering=true"],
        )
        .await;
        let (mut kv, mut lease, mut watch) =
            (proxy.client().await.kv, proxy.client().await.lease, Watch::of_k(&proxy, 0).await);
        lease.lease_grant(pb::LeaseGrantRequest { ttl: 600, id: 7 }).await.expect("granted");
        for key in ["k", "z"] {
            member.client().await.kv.put(pb::PutRequest { lease: 7, ..put(key, "") }).await.expect("put");
        }
        let txn = |request| pb::TxnRequest {
            success: vec![pb::RequestOp { request: Some(request) }],
            ..Default::default()
        };
        kv.txn(txn(pb::request_op::Request::RequestTxn(txn(pb::request_op::Request::RequestPut(put(
            "k", "",
        ))))))
        .await
        .expect("put");
        let seen = watch.next().await.events.remove(0).kv.expect("a pair");
        assert_eq!((seen.key, seen.mod_revision), ("k".into(), 4));
        let lock = proxy.client().await.lock.lock(v3lockpb::LockRequest { name: "l".into(), lease: 7 }).await;
        assert_eq!(lock.expect("locked").into_inner().key, "l/7");
        assert_eq!(keys(&proxy).await, ["k", "l/7"]);
        assert_eq!(keys(&member).await, ["k", "n/k", "n/l/7", "z"]);
        let left = lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id: 7, keys: true }).await;
        assert_eq!(left.expect("alive").into_inner().keys, ["l/7"]);
        let renewed =
            lease.lease_keep_alive(futures_util::stream::iter([pb::LeaseKeepAliveRequest { id: 7 }])).await;
        assert_eq!(
            renewed.expect("a stream").into_inner().message().await.expect("renewed").map(|r| r.ttl),
            Some(600)
        );
        kv.delete_range(pb::DeleteRangeRequest { key: "\0".into(), range_end: "\0".into(), prev_kv: false })
            .await
            .expect("deleted");
        assert_eq!(keys(&member).await, ["k", "z"]);
        let large = kv.put(put("k", vec![0; 1_600_000])).await;
        assert!(large.expect_err("too large").message().contains("--max-send-bytes"));
    });
}

#[test]
fn a_client_of_the_proxy_has_its_own_rights_and_no_others() {
    run(async {
        let member = start_daemon(FLAGS).await;
        let users = Users::of(&member, &[("alice", &[(Type::Read, "k", "")]), ("bob", &[])]).await;
        let proxy = start("grpc-proxy", &["--endpoints", &member.url()]).await;
        let mut alice = Watch::open(&proxy, &users.tokens["alice"]).await;
        assert!(!alice.ask(create("k", 0)).await.canceled);
        proxy.client().await.kv.range(with_token(&users.tokens["root"], all_keys())).await.expect("root may");
        for (token, rejection) in
            [(users.tokens["bob"].as_str(), errors::PERMISSION_DENIED), ("", errors::USER_EMPTY)]
        {
            assert!(
                Watch::open(&proxy, token)
                    .await
                    .ask(create("k", 0))
                    .await
                    .cancel_reason
                    .ends_with(rejection.text)
            );
            assert_eq!(
                proxy
                    .client()
                    .await
                    .kv
                    .range(with_token(token, all_keys()))
                    .await
                    .expect_err("refused")
                    .message(),
                rejection.text
            );
        }
        send(
            &member,
            "POST /v3/auth/role/delete",
            &[("authorization", &users.tokens["root"])],
            r#"{"role":"alice"}"#,
        )
        .await;
        assert_eq!(alice.next().await.cancel_reason, errors::CANCEL_PERMISSION_DENIED.text);
        assert_eq!(send(&proxy, "GET /health", &[], "").await.status, 200);
    });
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn proxies_with_one_resolver_prefix_list_each_other() {
    run(async {
        let member = start_daemon(&[]).await;
        let flags = ["--endpoints", &member.url(), "--resolver-prefix=p", "--resolver-ttl=2"];
        let first = start("grpc-proxy", &flags).await;
        let second = start("grpc-proxy", &flags).await;
        let listed = async |count| {
            let list = first
                .client()
                .await
                .cluster
                .member_list(pb::MemberListRequest::default())
                .await
                .expect("a list");
            Some(list.into_inner().members).filter(|members| members.len() == count)
        };
        assert!(
            until(|| listed(2))
                .await
                .iter()
                .any(|member| member.client_urls == second.addresses(Listener::Client))
        );
        drop(second);
        assert_eq!(until(|| listed(1)).await[0].client_urls, first.addresses(Listener::Client));
    });
}

#[test]
fn a_proxy_does_not_start_with_itself_as_an_endpoint() {
    let own = MemberUrls::new("proxy").client.replace("http://", "");
    for command in ["gateway", "grpc-proxy"] {
        for endpoint in [own.clone(), own.replace("127.0.0.1", "http://localhost")] {
            run(assert_refused(
                command,
                &["--listen-addr", &own, "--endpoints", &endpoint],
                "the proxy's own address",
            ));
        }
    }
}

// rule: AU-32
#[test]
fn a_proxy_uses_only_endpoints_that_prove_who_they_are() {
    let (authority, dir) = (Authority::new("ours"), tempfile::tempdir().expect("a directory"));
    let ca = files(dir.path()).put("ca.pem", authority.pem());
    let member = |authority: &Authority, hosts| {
        let mut member = idle_daemon(&["--listen-client-urls=https://127.0.0.1:0"]);
        let issued = authority.issue(ClientOptions { hosts, ..ClientOptions::default() });
        member.give(files(member.dir()).show(&issued));
        run(member.restart());
        member
    };
    let hosts = ["localhost", "127.0.0.1", "cairn.example"];
    let (good, elsewhere) = (member(&authority, &hosts[..]), member(&authority, &hosts[..2]));
    let (stranger, plain) = (member(&Authority::new("theirs"), &hosts), run(start_daemon(&[])));
    let port = |member: &Server| member.address().parse::<std::net::SocketAddr>().expect("an address").port();
    let dns = Dns::start(
        [
            ("_etcd-client-ssl._tcp.cairn.example.".into(), [&good, &elsewhere, &stranger].map(port).into()),
            ("_etcd-client._tcp.cairn.example.".into(), vec![port(&plain)]),
        ]
        .into(),
    );
    let by_dns = ["--discovery-srv=cairn.example", &format!("--discovery-srv-server={}", dns.address)];
    let endpoints = |proxy: &Server| {
        proxy.lines().last().and_then(|line| line["endpoints"].as_array()).expect("a list").clone()
    };
    let [gateway, proxy] =
        [("gateway", "--trusted-ca-file"), ("grpc-proxy", "--cacert")].map(|(command, flag)| {
            run(assert_refused(command, &by_dns, flag));
            let proxy = run(start(command, &[by_dns, [flag, &ca]].concat()));
            assert_eq!(endpoints(&proxy), [format!("https://localhost:{}", port(&good))]);
            proxy
        });
    run(async {
        let channel =
            Client::new(&authority, None).channel(gateway.address()).await.expect("TLS from end to end");
        pb::kv_client::KvClient::new(channel).put(put("k", "")).await.expect("put");
        assert_eq!(keys(&proxy).await, ["k"]);
    });
    assert_eq!(endpoints(&run(start("gateway", &[by_dns[0], by_dns[1], "--insecure-discovery"]))).len(), 4);
    run(assert_refused(
        "gateway",
        &["--endpoints", stranger.address(), "--trusted-ca-file", &ca],
        "no endpoint shows",
    ));
    let root = authority.issue(ClientOptions { name: "root", ..ClientOptions::default() });
    let (cert, key) =
        (files(dir.path()).put("root.pem", root.cert), files(dir.path()).put("root.key", root.key));
    let named = ["--endpoints", good.address(), "--cacert", &ca, "--cert", &cert, "--key", &key];
    run(assert_refused("grpc-proxy", &named, "cert has non empty Common Name (root)"));
}
