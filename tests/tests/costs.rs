// SPDX-License-Identifier: Apache-2.0
//! Measures how the cost of each RPC changes if a server has ten times as many keys, versions, watchers, leases,
//! users and roles.
//!
//! Owns      the table that says what the cost of each request may grow with.
//! Holds     1. every method has a row;
//!           2. a cost is the number of items that the daemon looked at for the request, as its metrics show it, and
//!              never a time.
//! Never     measures background work, or the hub's work for watchers: the hub's own tests count that.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use cairn_proto::authpb::{Permission, UserAddOptions, permission::Type};
use cairn_proto::etcdserverpb as pb;
use cairn_proto::{health, methods, v3electionpb, v3lockpb};
use cairn_tests::client::Client;
use cairn_tests::hostile::wire::Connection;
use cairn_tests::request::{op, put};
use cairn_tests::server::{Program, Server};
use pb::request_op::Request;
use pb::watch_request::RequestUnion;
use prost::Message;
use tokio_stream::StreamExt as _;

/// The counts in the smaller of the two data sets.
const KEYS: usize = 200;
const VERSIONS: usize = 20;
const WATCHERS: usize = 20;
const LEASES: usize = 20;
const USERS: usize = 10;
/// The larger data set has this many times as much.
const TENFOLD: usize = 10;

const PASSWORD: &str = "a clear password";
/// The timeout for streams that would otherwise never end.
const STREAM: &[u8] = b"300m";

/// The quantity that a cost may grow with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Grows {
    /// Only with the depth of a tree.
    Not,
    /// In proportion to this quantity.
    With(&'static str),
}
use Grows::{Not, With};

impl Grows {
    fn allows(self, few: u64, many: u64) -> bool {
        match self {
            Not => many <= few + few / 2 + 8,
            With(_) => many <= (TENFOLD as u64 + 1) * few + 50,
        }
    }
}

/// A request, its user, and the quantity that its cost may grow with.
struct Row {
    /// The end of the method's path.
    method: &'static str,
    what: &'static str,
    user: &'static str,
    grows: Grows,
    body: Vec<u8>,
}

fn row(method: &'static str, what: &'static str, grows: Grows, message: impl Message) -> Row {
    let message = message.encode_to_vec();
    let body = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
    Row { method, what, user: "alice", grows, body }
}

fn by_root(rows: Vec<Row>) -> impl Iterator<Item = Row> {
    rows.into_iter().map(|row| Row { user: "root", ..row })
}

/// Returns a transaction that checks the existence of all keys, with `nested` transactions of the same kind inside.
fn compares(nested: usize) -> pb::TxnRequest {
    let all = pb::Compare {
        key: "k/".into(),
        range_end: "k0".into(),
        result: pb::compare::CompareResult::Greater as i32,
        target_union: Some(pb::compare::TargetUnion::Version(0)),
        ..Default::default()
    };
    let inner = pb::TxnRequest { compare: vec![all], ..Default::default() };
    let ops = (0..nested).map(|_| op(Request::RequestTxn(inner.clone())));
    pb::TxnRequest { success: ops.chain([op(Request::RequestPut(put("k/txn", "v")))]).collect(), ..inner }
}

fn kv() -> Vec<Row> {
    use pb::range_request::{SortOrder, SortTarget};
    let all = || pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() };
    let page = || pb::RangeRequest { limit: 10, ..all() };
    let order = SortOrder::Descend as i32;
    let target = SortTarget::Version as i32;
    let sorted = pb::RangeRequest { sort_order: order, sort_target: target, ..page() };
    let count = || pb::RangeRequest { count_only: true, ..all() };
    let one = pb::RangeRequest { key: "k/000005".into(), ..Default::default() };
    let delete = pb::DeleteRangeRequest { key: "k/000007".into(), ..Default::default() };
    let many = pb::DeleteRangeRequest { key: "d/".into(), range_end: "d0".into(), prev_kv: true };
    vec![
        row("KV/Range", "one key", Not, one),
        row("KV/Range", "a page", Not, page()),
        row("KV/Range", "a count", Not, count()),
        row("KV/Range", "an old count", With("changes since"), pb::RangeRequest { revision: 2, ..count() }),
        row("KV/Range", "a sorted page", With("keys of the interval"), sorted),
        row("KV/Range", "all", With("pairs"), all()),
        row("KV/RangeStream", "all", With("pairs"), all()),
        row("KV/Put", "one key", Not, put("k/put", "v")),
        row("KV/Put", "many versions", Not, pb::PutRequest { prev_kv: true, ..put("k/hot", "v") }),
        row("KV/Put", "a lease of many keys", Not, pb::PutRequest { lease: 1, ..put("k/put", "v") }),
        row("KV/Put", "many watchers", With("its watchers"), put("k/watched", "v")),
        row("KV/DeleteRange", "one key", Not, delete),
        row("KV/DeleteRange", "many", With("deleted keys"), many),
        row("KV/Txn", "compares all keys", With("keys of the interval"), compares(0)),
        row("KV/Txn", "does so fifty times", With("keys of the interval"), compares(50)),
    ]
}

fn streams_and_leases() -> Vec<Row> {
    let watch = |start_revision| {
        let create = pb::WatchCreateRequest { key: "k/hot".into(), start_revision, ..Default::default() };
        pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
    };
    let left = |keys| pb::LeaseTimeToLiveRequest { id: 1, keys };
    let lease = 2;
    let name = "k/e";
    vec![
        row("Watch/Watch", "from now on", Not, watch(0)),
        row("Watch/Watch", "from the past", With("changes since"), watch(2)),
        row("Lease/LeaseGrant", "", Not, pb::LeaseGrantRequest { id: 1 << 20, ttl: 600 }),
        row("Lease/LeaseRevoke", "", Not, pb::LeaseRevokeRequest { id: 1 << 20 }),
        row("Lease/LeaseKeepAlive", "with many keys", Not, pb::LeaseKeepAliveRequest { id: 1 }),
        row("Lease/LeaseTimeToLive", "", Not, left(false)),
        row("Lease/LeaseTimeToLive", "with its keys", With("its keys"), left(true)),
        row("Lease/LeaseLeases", "", With("leases"), pb::LeaseLeasesRequest {}),
        row("Lock/Lock", "", Not, v3lockpb::LockRequest { name: "k/lock".into(), lease }),
        row("Lock/Unlock", "", Not, v3lockpb::UnlockRequest { key: "k/lock/2".into() }),
        row(
            "Election/Campaign",
            "",
            Not,
            v3electionpb::CampaignRequest { name: name.into(), lease, value: "v".into() },
        ),
        row("Election/Proclaim", "by nobody", Not, v3electionpb::ProclaimRequest::default()),
        row("Election/Leader", "", Not, v3electionpb::LeaderRequest { name: name.into() }),
        row("Election/Observe", "", Not, v3electionpb::LeaderRequest { name: name.into() }),
        row("Election/Resign", "by nobody", Not, v3electionpb::ResignRequest::default()),
    ]
}

fn operators() -> Vec<Row> {
    let url = || vec!["http://127.0.0.1:1".to_owned()];
    let unknown = "of an unknown member";
    vec![
        row("Cluster/MemberAdd", "", Not, pb::MemberAddRequest { peer_urls: url(), is_learner: true }),
        row("Cluster/MemberRemove", unknown, Not, pb::MemberRemoveRequest { id: 1 }),
        row("Cluster/MemberUpdate", unknown, Not, pb::MemberUpdateRequest { id: 1, peer_urls: url() }),
        row("Cluster/MemberPromote", unknown, Not, pb::MemberPromoteRequest { id: 1 }),
        row("Cluster/MemberList", "", Not, pb::MemberListRequest { linearizable: true }),
        row("Maintenance/Alarm", "", Not, pb::AlarmRequest::default()),
        row("Maintenance/Status", "", Not, pb::StatusRequest {}),
        row("Maintenance/Defragment", "", Not, pb::DefragmentRequest {}),
        row("Maintenance/Hash", "", With("revisions"), pb::HashRequest {}),
        row("Maintenance/HashKV", "", With("revisions"), pb::HashKvRequest { revision: 0 }),
        row("Maintenance/Snapshot", "", Not, pb::SnapshotRequest {}),
        row("Maintenance/MoveLeader", "to an unknown member", Not, pb::MoveLeaderRequest { target_id: 1 }),
        row(
            "Maintenance/Downgrade",
            "",
            Not,
            pb::DowngradeRequest { version: "3.6.0".into(), ..Default::default() },
        ),
        // Comes after the hashes. The number of revisions that it removes is the same in both data sets.
        row("KV/Compact", "", Not, pb::CompactionRequest { revision: 5, physical: false }),
        row("Health/Check", "", Not, health::HealthCheckRequest::default()),
        row("Health/List", "", Not, health::HealthListRequest {}),
        row("Health/Watch", "", Not, health::HealthCheckRequest::default()),
    ]
}

fn users() -> Vec<Row> {
    let name = || "new".to_owned();
    let role = || "new".to_owned();
    let user = || "new".to_owned();
    let add = pb::AuthUserAddRequest {
        name: name(),
        options: Some(UserAddOptions { no_password: true }),
        ..Default::default()
    };
    let change = pb::AuthUserChangePasswordRequest { name: name(), ..Default::default() };
    let login = pb::AuthenticateRequest { name: "root".into(), password: PASSWORD.into() };
    let perm = Permission { perm_type: Type::Read as i32, key: "x".into(), range_end: "y".into() };
    let key = perm.key.clone();
    let range_end = perm.range_end.clone();
    let grant = pb::AuthRoleGrantPermissionRequest { name: name(), perm: Some(perm) };
    let all = With("users and roles");
    vec![
        row("Auth/AuthStatus", "", Not, pb::AuthStatusRequest {}),
        row("Auth/Authenticate", "", Not, login),
        row("Auth/UserAdd", "", Not, add),
        row("Auth/UserGet", "", Not, pb::AuthUserGetRequest { name: name() }),
        row("Auth/UserList", "", all, pb::AuthUserListRequest {}),
        row("Auth/UserChangePassword", "", Not, change),
        row("Auth/RoleAdd", "", Not, pb::AuthRoleAddRequest { name: name() }),
        row("Auth/RoleGet", "", Not, pb::AuthRoleGetRequest { role: role() }),
        row("Auth/RoleList", "", all, pb::AuthRoleListRequest {}),
        row("Auth/RoleGrantPermission", "", Not, grant),
        row("Auth/UserGrantRole", "", Not, pb::AuthUserGrantRoleRequest { user: user(), role: role() }),
        row(
            "Auth/RoleRevokePermission",
            "",
            Not,
            pb::AuthRoleRevokePermissionRequest { role: role(), key, range_end },
        ),
        row("Auth/UserRevokeRole", "", Not, pb::AuthUserRevokeRoleRequest { name: name(), role: role() }),
        row("Auth/RoleDelete", "", Not, pb::AuthRoleDeleteRequest { role: role() }),
        row("Auth/UserDelete", "", Not, pb::AuthUserDeleteRequest { name: name() }),
        row("Auth/AuthEnable", "again", Not, pb::AuthEnableRequest {}),
        row("Auth/AuthDisable", "", Not, pb::AuthDisableRequest {}),
    ]
}

fn rows() -> Vec<Row> {
    let of_alice = kv().into_iter().chain(streams_and_leases());
    of_alice.chain(by_root(operators())).chain(by_root(users())).collect()
}

/// Puts `keys` keys under a prefix.
async fn fill(client: &mut Client, prefix: &str, keys: usize, lease: i64) {
    for first in (0..keys).step_by(100) {
        let puts = (first..keys.min(first + 100)).map(|n| {
            op(Request::RequestPut(pb::PutRequest { lease, ..put(format!("{prefix}{n:06}"), "v") }))
        });
        let txn = pb::TxnRequest { success: puts.collect(), ..Default::default() };
        client.kv.txn(txn).await.expect("put");
    }
}

/// Makes users and roles, and enables authentication.
async fn secure(client: &mut Client, users: usize) {
    let auth = &mut client.auth;
    for (name, permissions) in [("root", &[][..]), ("alice", &[("k/", "k0"), ("d/", "d0")])] {
        let add =
            pb::AuthUserAddRequest { name: name.into(), password: PASSWORD.into(), ..Default::default() };
        auth.user_add(add).await.expect("added");
        auth.role_add(pb::AuthRoleAddRequest { name: name.into() }).await.expect("added");
        for (key, end) in permissions {
            let key = (*key).into();
            let range_end = (*end).into();
            let perm = Some(Permission { perm_type: Type::Readwrite as i32, key, range_end });
            let grant = pb::AuthRoleGrantPermissionRequest { name: name.into(), perm };
            auth.role_grant_permission(grant).await.expect("granted");
        }
        let grant = pb::AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
        auth.user_grant_role(grant).await.expect("granted");
    }
    for n in 0..users {
        let options = Some(UserAddOptions { no_password: true });
        let add = pb::AuthUserAddRequest { name: format!("u{n}"), options, ..Default::default() };
        auth.user_add(add).await.expect("added");
        auth.role_add(pb::AuthRoleAddRequest { name: format!("r{n}") }).await.expect("added");
    }
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("it is on");
}

/// Waits until the daemon is idle. Returns the number of items that it has looked at for requests.
async fn looks(address: &str) -> u64 {
    let read = || {
        let mut stream = TcpStream::connect(address).expect("it listens");
        let ask = format!("GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
        stream.write_all(ask.as_bytes()).expect("written");
        let mut page = String::new();
        stream.read_to_string(&mut page).expect("text");
        let line = page.lines().find_map(|line| line.strip_prefix("cairn_looks_total "));
        line.expect("a counter").trim().parse::<u64>().expect("a number")
    };
    let mut before = read();
    loop {
        tokio::time::sleep(Duration::from_millis(5)).await;
        let now = read();
        if now == before {
            return now;
        }
        before = now;
    }
}

/// Returns the cost and the status code of each row, on a daemon with `factor` times as much data.
async fn costs(factor: usize) -> Vec<(u64, u32)> {
    let server = Server::start(Program::cairn().arg("--bcrypt-cost=4")).await;
    let address = server.url().trim_start_matches("http://").to_owned();
    let mut client = server.client().await;
    for id in 1..=(LEASES * factor) as i64 {
        client.lease.lease_grant(pb::LeaseGrantRequest { id, ttl: 600 }).await.expect("granted");
    }
    fill(&mut client, "k/", KEYS * factor, 0).await;
    fill(&mut client, "k/l", KEYS * factor, 1).await;
    fill(&mut client, "d/", KEYS * factor, 0).await;
    for _ in 0..VERSIONS * factor {
        client.kv.put(put("k/hot", "v")).await.expect("put");
    }
    // The hub keeps 1 MiB of events while nobody watches. After this put, both sizes find the past in the store.
    client.kv.put(put("large", vec![0; 1 << 20])).await.expect("put");
    let create = pb::WatchCreateRequest { key: "k/watched".into(), ..Default::default() };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let creates = tokio_stream::iter(vec![create; WATCHERS * factor]).chain(tokio_stream::pending());
    let mut watched = client.watch.watch(creates).await.expect("a stream").into_inner();
    for _ in 0..WATCHERS * factor {
        assert!(watched.next().await.expect("it goes on").expect("an answer").created);
    }
    secure(&mut client, USERS * factor).await;

    let connection = Connection::open(&address).await;
    let mut tokens = Vec::new();
    for name in ["root", "alice"] {
        let login = pb::AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
        tokens.push((name, client.auth.authenticate(login).await.expect("a token").into_inner().token));
    }
    let mut costs = Vec::new();
    for row in rows() {
        let method = methods::ALL.iter().find(|method| method.path.ends_with(row.method));
        let method = method.unwrap_or_else(|| panic!("no method {}", row.method));
        let token = &tokens.iter().find(|(name, _)| *name == row.user).expect("one of them").1;
        let mut headers = vec![("token", token.clone().into_bytes())];
        if ["Watch/Watch", "Election/Observe", "Health/Watch"].contains(&row.method) {
            headers.push(("grpc-timeout", STREAM.to_vec()));
        }
        let before = looks(&address).await;
        let response = connection.call(method.path, &headers, row.body).await;
        assert!(![3, 7, 16].contains(&response.code), "{} {}: {response:?}", row.method, row.what);
        costs.push((looks(&address).await - before, response.code));
    }
    costs
}

#[tokio::test]
async fn the_cost_of_every_rpc_grows_with_no_more_than_its_row_says() {
    let known = rows();
    for method in methods::ALL {
        let has_row = known.iter().any(|row| method.path.ends_with(row.method));
        assert!(has_row, "{} has no row: say what its cost may grow with", method.path);
    }
    let few = costs(1).await;
    let many = costs(TENFOLD).await;
    let mut wrong = Vec::new();
    for ((row, few), many) in known.iter().zip(few).zip(many) {
        let with = if let With(what) = row.grows { what } else { "-" };
        println!("{:30} {:22} {:6} {:7}  {with}", row.method, row.what, few.0, many.0);
        if few.1 != many.1 || !row.grows.allows(few.0, many.0) {
            wrong.push(format!("{} {}: {few:?}, then {many:?}", row.method, row.what));
        }
    }
    assert!(wrong.is_empty(), "what they look at, and their codes: {wrong:#?}");
}
