// SPDX-License-Identifier: Apache-2.0
//! What the tests of all findings share.
//!
//! Owns      the run at two sizes, the keys and users in the store, and plain HTTP requests.
//! Holds     one measurement runs at a time, for at most [`WAIT_MAX`].
//! Never     judges a cost.

use std::time::Duration;

use cairn_proto::etcdserverpb::{self as pb, request_op::Request as Op, watch_request::RequestUnion};
use cairn_tests::request::txn;
use cairn_tests::server::{Program, Server};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Mutex;

/// The password of every user.
pub(super) const PASSWORD: &str = "right";
/// A million logins fit into this time on a busy machine.
const WAIT_MAX: Duration = Duration::from_secs(1_200);
/// The time between two looks at a condition.
const POLL: Duration = Duration::from_millis(20);
/// The keys that one transaction puts to fill the store.
const PUTS: u64 = 100;

/// Measures and prints a cost at two sizes.
pub(super) async fn measure(what: &str, sizes: [u64; 2], cost: impl AsyncFn(u64) -> u64) -> [u64; 2] {
    static TURN: Mutex<()> = Mutex::const_new(());
    let _turn = TURN.lock().await;
    let at = async |size| tokio::time::timeout(WAIT_MAX, cost(size)).await.expect("the measurement ends");
    let costs = [at(sizes[0]).await, at(sizes[1]).await];
    println!("{what}: {} for {}, {} for {}", costs[0], sizes[0], costs[1], sizes[1]);
    costs
}

/// Waits until the condition holds. [`measure`] bounds the wait.
pub(super) async fn until(mut holds: impl AsyncFnMut() -> bool) {
    loop {
        tokio::time::sleep(POLL).await;
        if holds().await {
            return;
        }
    }
}

/// Starts a daemon and puts this many keys into the range of [`all`].
pub(super) async fn filled(keys: u64, value_bytes: usize) -> Server {
    let server = Server::start(Program::cairn()).await;
    let mut kv = server.client().await.kv;
    let put = |n| {
        let key = format!("k/{n:06}").into();
        let value = vec![b'v'; value_bytes].into();
        Op::RequestPut(pb::PutRequest { key, value, ..Default::default() })
    };
    for first in (0..keys).step_by(PUTS as usize) {
        kv.txn(txn((first..keys.min(first + PUTS)).map(put))).await.expect("the keys are put");
    }
    server
}

/// Starts a daemon, adds root and these other users, and turns authentication on.
pub(super) async fn with_users(program: Program, others: &[String]) -> Server {
    let server = Server::start(program.arg("--bcrypt-cost=4")).await;
    let mut auth = server.client().await.auth;
    for name in others.iter().cloned().chain(["root".to_owned()]) {
        let user = pb::AuthUserAddRequest { name, password: PASSWORD.into(), ..Default::default() };
        auth.user_add(user).await.expect("added");
    }
    let grant = pb::AuthUserGrantRoleRequest { user: "root".into(), role: "root".into() };
    auth.user_grant_role(grant).await.expect("granted");
    auth.auth_enable(pb::AuthEnableRequest {}).await.expect("enabled");
    server
}

pub(super) fn login(name: &str, password: &str) -> pb::AuthenticateRequest {
    pb::AuthenticateRequest { name: name.into(), password: password.into() }
}

pub(super) fn all() -> pb::RangeRequest {
    pb::RangeRequest { key: "k/".into(), range_end: "k0".into(), ..Default::default() }
}

pub(super) fn watch_all(start_revision: i64) -> pb::WatchRequest {
    let pb::RangeRequest { key, range_end, .. } = all();
    let create = pb::WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }
}

pub(super) async fn connect(url: &str) -> TcpStream {
    let (_, address) = url.split_once("://").expect("a URL");
    TcpStream::connect(address).await.expect("the daemon listens")
}

/// Sends a GET request. Returns the answer with its head.
pub(super) async fn get(
    mut socket: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
    body: &str,
) -> std::io::Result<String> {
    let head = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close");
    socket.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    let mut response = String::new();
    socket.read_to_string(&mut response).await?;
    Ok(response)
}

/// Returns the number of watchers that the daemon's metrics report.
pub(super) async fn watchers(server: &Server) -> u64 {
    let page = get(connect(&server.url()).await, "/metrics", "").await.expect("the metrics");
    let count = page.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    count.expect("the metric exists").parse().expect("a number")
}
