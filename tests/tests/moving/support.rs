// SPDX-License-Identifier: Apache-2.0
//! Runs the programs, fills a server, and reads everything from it.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::{self as pb, request_op::Request};
use cairn_tests::client::Client;
use cairn_tests::cluster::accepted;
use cairn_tests::process::{ChildGuard, bounded_command, cluster_flags};
use cairn_tests::request::txn;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools::{self, Etcd};
use cairn_tests::{cluster::RETRY, scale};

/// A step that takes longer than this hangs.
const HUNG: Duration = Duration::from_secs(600);

/// Runs a command to its end. Returns its exit status, and its output, followed by its errors if it failed.
pub(super) fn run(program: &Path, line: &str) -> (i32, String) {
    let mut command = bounded_command(HUNG.as_secs() as u32);
    command.arg(program).args(line.split(' '));
    let output = command.output().expect("the program runs");
    let errors = if output.status.success() { Vec::new() } else { output.stderr };
    (
        output.status.code().expect("no signal"),
        String::from_utf8_lossy(&[output.stdout, errors].concat()).into_owned(),
    )
}

#[track_caller]
pub(super) fn must(program: &Path, line: &str) -> String {
    let (status, said) = run(program, line);
    assert_eq!(status, 0, "{line}: {said}");
    said
}

#[track_caller]
pub(super) fn cairnctl(line: &str) -> String {
    let said = must(&tools::cairnctl(), line);
    println!("$ cairnctl {line}\n{said}");
    said
}

/// Runs `cairnctl`, which must fail with this status and these words.
#[track_caller]
pub(super) fn refused(line: &str, status: i32, words: &str) {
    let ended = run(&tools::cairnctl(), line);
    println!("$ cairnctl {line}\n{}", ended.1);
    assert!(ended.0 == status && ended.1.contains(words), "{line}: {ended:?}");
}

/// Runs the real `etcdctl` as root. It ignores the user while authentication is off.
#[track_caller]
pub(super) fn etcdctl(server: &Server, line: &str) -> String {
    let program = tools::etcd().expect("the test has checked it").etcdctl;
    must(
        &program,
        &format!(
            "--endpoints={} --user=root:secret --dial-timeout=60s --command-timeout=120s {line}",
            server.url()
        ),
    )
}

/// A `cairnctl` that runs beside the test. Dropping it sends SIGKILL.
pub(super) struct Running {
    child: ChildGuard,
    lines: mpsc::Receiver<String>,
}

impl Running {
    pub(super) fn start(line: &str) -> Running {
        println!("$ cairnctl {line} &");
        let mut command = Command::new(tools::cairnctl());
        let mut child =
            ChildGuard::spawn(command.args(line.split(' ')).stdin(Stdio::null()).stdout(Stdio::piped()));
        Running { lines: child.stdout_lines(), child }
    }

    /// Waits for the next line with these words.
    #[track_caller]
    pub(super) fn says(&self, words: &str) -> String {
        let deadline = Instant::now() + HUNG;
        while let Ok(line) = self.lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            println!("{line}");
            if line.contains(words) {
                return line;
            }
        }
        panic!("cairnctl did not say {words:?}");
    }

    pub(super) fn succeeds(mut self) {
        assert!(self.child.wait().expect("our child").success());
    }
}

pub(super) async fn until(what: &str, holds: impl AsyncFn() -> bool) {
    let begin = Instant::now();
    while !holds().await {
        assert!(begin.elapsed() < HUNG, "waited for {HUNG:?} until {what}");
        tokio::time::sleep(RETRY).await;
    }
}

/// Returns the versions of etcd to try: 3.5.1, in full runs 3.6.17 and 3.7.4, and those in `ETCD_OTHER_BINS`.
pub(super) fn etcds(etcd: &Etcd) -> Vec<Program> {
    let mut paths = vec![etcd.etcd.clone()];
    if scale::is_full() {
        paths.extend(tools::etcd_3_6());
        paths.extend(tools::etcd_3_7());
    }
    paths.extend(std::env::var_os("ETCD_OTHER_BINS").iter().flat_map(std::env::split_paths));
    paths
        .into_iter()
        .map(|path| Program { path, args: vec!["--bcrypt-cost=4".into()], ..Program::etcd(etcd) })
        .collect()
}

/// Returns the flags that make the data directory of an idle server.
pub(super) fn into(server: &Server) -> String {
    let dir = server.data_dir().display().to_string();
    let peer = server.peer_url();
    format!("--data-dir={dir} --name=test --initial-cluster=test={peer} --initial-advertise-peer-urls={peer}")
}

pub(super) async fn revision(client: &Client) -> i64 {
    let read = pb::RangeRequest { key: "k".into(), ..Default::default() };
    let response = accepted(async || client.kv.clone().range(read.clone()).await).await;
    response.into_inner().header.expect("a header").revision
}

pub(super) fn put(key: String, bytes: usize, lease: i64) -> pb::PutRequest {
    let mut value = key.repeat(bytes / key.len() + 1);
    value.truncate(bytes);
    pb::PutRequest { key: key.into(), value: value.into(), lease, ..Default::default() }
}

/// Writes the keys with these numbers, a hundred in each revision.
pub(super) async fn write(client: &Client, keys: std::ops::Range<usize>, bytes: usize, lease: i64) {
    for first in keys.clone().step_by(100) {
        let puts = (first..keys.end.min(first + 100))
            .map(|n| Request::RequestPut(put(format!("k{n:07}"), bytes, lease)));
        client.kv.clone().txn(txn(puts)).await.expect("a write");
    }
}

/// Makes `keys` keys, with history before and after a compaction, and leases.
pub(super) async fn fill(server: &Server, keys: usize) {
    let mut client = server.client().await;
    for (id, ttl) in [(1, 3_000), (2, 4_000), (3, 5_000), (4, 6_000)] {
        client.lease.lease_grant(pb::LeaseGrantRequest { id, ttl }).await.expect("a lease");
    }
    write(&client, 0..keys + 30, 100, 0).await;
    write(&client, 0..keys / 10, 300, 1).await;
    etcdctl(server, "del k0000010 k0000020");
    write(&client, 15..18, 9_000, 2).await;
    etcdctl(server, &format!("compaction --physical {}", revision(&client).await));
    write(&client, 50..keys / 5, 50, 0).await;
    write(&client, 30..40, 0, 3).await;
    etcdctl(server, "lease revoke 3");
}

/// Makes users and roles, and switches authentication on.
pub(super) fn protect(server: &Server) {
    let lines = "user add root:secret; user grant-role root root; role add reader; role grant-permission reader read k l; \
                 user add ann:first; user grant-role ann reader; user add robot --no-password; auth enable";
    lines.split("; ").for_each(|line| drop(etcdctl(server, line)));
}

/// Returns the id of the cluster, that of the server, and all members.
pub(super) async fn members(server: &Server) -> (u64, u64, Vec<pb::Member>) {
    let mut list = etcdctl(server, "member list -w fields").lines().map(str::to_owned).collect::<Vec<_>>();
    list.retain(|line| line.starts_with("\"ClusterID") || line.starts_with("\"MemberID"));
    let id = |line: &str| line.rsplit(' ').next().and_then(|id| id.parse().ok()).expect("an id");
    let client = server.client().await;
    let listed = client.cluster.clone().member_list(pb::MemberListRequest::default()).await;
    // With authentication on, only the ids are compared.
    let mut members = listed.map(|listed| listed.into_inner().members).unwrap_or_default();
    members.sort_by_key(|member| member.id);
    (id(&list[0]), id(&list[1]), members)
}

/// Repeats a change of the members until it is accepted.
///
/// etcd before 3.6 drops a change, and never answers it, if it arrives before Raft has noted the one before as applied
/// (etcd issue 15528). A write that goes through Raft in between rules that out. This one changes nothing.
pub(super) async fn change_members<T>(
    server: &Server,
    change: impl AsyncFn(Client) -> Result<T, tonic::Status>,
) -> T {
    let client = server.client().await;
    let nothing = pb::DeleteRangeRequest { key: "absent".into(), ..Default::default() };
    accepted(async || {
        client.kv.clone().delete_range(nothing.clone()).await?;
        change(client.clone()).await
    })
    .await
}

/// Adds a member as kubeadm does: as a learner that is then promoted.
pub(super) async fn join(servers: &mut Vec<Server>, program: &Program) {
    let promote = pb::MemberPromoteRequest { id: add_learner(servers, program).await };
    change_members(&servers[0], async |mut client| client.cluster.member_promote(promote).await).await;
}

/// Adds a learner, starts it, and returns its ID.
pub(super) async fn add_learner(servers: &mut Vec<Server>, program: &Program) -> u64 {
    let mut new = Server::idle(program.clone());
    let add = pb::MemberAddRequest { peer_urls: vec![new.peer_url()], is_learner: true };
    let added =
        change_members(&servers[0], async |mut client| client.cluster.member_add(add.clone()).await).await;
    // The new member asks any of the others for the list, so each must have applied the addition.
    for server in servers.iter() {
        let kv = server.client().await.kv;
        accepted(async || kv.clone().range(cairn_tests::request::get("k")).await).await;
    }
    let named = |(at, server): (usize, &Server)| format!("m{at}={}", server.peer_url());
    let all = Vec::from_iter(servers.iter().chain([&new]).enumerate().map(named));
    new.give(cluster_flags(&format!("m{}", servers.len()), &all));
    new.give(["--initial-cluster-state=existing".to_owned()]);
    new.start_learner().await;
    servers.push(new);
    added.into_inner().member.expect("a member").id
}

/// Stops all members of Cairn, and starts etcd on the directories that `migrate to-etcd` has made in `dirs`.
pub(super) async fn swap_back(servers: &mut [Server], dirs: &Path, etcd: &Program) {
    for (at, server) in servers.iter_mut().enumerate() {
        server.kill();
        std::fs::remove_dir_all(server.data_dir()).expect("ours");
        std::fs::rename(dirs.join(format!("m{at}")), server.data_dir()).expect("each member has a directory");
        server.become_another(&etcd.path);
    }
    servers.iter_mut().for_each(Server::begin);
    for server in servers {
        server.begun().await;
    }
}

/// Everything that clients can read from a server.
#[derive(PartialEq)]
pub(super) struct Content(Vec<String>);

impl Content {
    pub(super) fn of(server: &Server) -> Content {
        let ask = |line: &str| etcdctl(server, line).lines().map(str::to_owned).collect::<Vec<_>>();
        let mut lines = ask("get ! --from-key -w fields");
        lines.retain(|line| {
            !["\"ClusterID", "\"MemberID", "\"RaftTerm"].iter().any(|own| line.starts_with(own))
        });
        lines.push(ask("endpoint hashkv")[0].replace(&server.url(), "HashKV"));
        let mut leases = ask("lease list").split_off(1);
        leases.sort();
        for lease in leases {
            lines.extend(ask(&format!("lease timetolive {lease}"))[0].split(',').next().map(str::to_owned));
        }
        for kind in ["user", "role"] {
            lines.extend(
                ask(&format!("{kind} list")).iter().flat_map(|name| ask(&format!("{kind} get {name}"))),
            );
        }
        let (status, _) = run(&tools::cairnctl(), &format!("--endpoints={} get k", server.url()));
        lines.push(format!("a stranger's read ends with {status}"));
        Content(lines)
    }

    #[track_caller]
    pub(super) fn is_served_by(&self, server: &Server) {
        let Content(found) = Content::of(server);
        assert_eq!(self.0.iter().zip(&found).find(|(wanted, found)| wanted != found), None);
        assert_eq!(found.len(), self.0.len());
        let figures = found.iter().filter(|line| line.starts_with("HashKV") || line.starts_with("\"Count"));
        println!("the same: {:?}", figures.collect::<Vec<_>>());
    }
}
