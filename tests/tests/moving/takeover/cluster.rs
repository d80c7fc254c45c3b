// SPDX-License-Identifier: Apache-2.0
//! Clusters of etcd with odd layouts and pasts, and the operator's steps on them.
//!
//! Never     decides whether a takeover should succeed.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::Path;
use std::time::Instant;

use cairn_proto::etcdserverpb::{self as pb, request_op::Request::RequestPut};
use cairn_tests::cluster::{HUNG, RETRY, accepted, leader};
use cairn_tests::request::{get, put, txn, with_token};
use cairn_tests::server::{Program, Server};
use cairn_tests::tools::{self, Etcd};

use super::curl;
use crate::moving::support::{etcdctl, must, protect, run};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Layout {
    Plain,
    WalDir,
    WalDirInMember,
    /// This part of the data directory is a link to `volume` beside it.
    Linked(&'static str),
}

pub(super) const LAYOUTS: [Layout; 6] = [
    Layout::Plain,
    Layout::WalDir,
    Layout::WalDirInMember,
    Layout::Linked("member"),
    Layout::Linked("member/snap"),
    Layout::Linked("member/wal"),
];

pub(super) async fn found(program: &Program, size: usize, layout: Layout) -> Vec<Server> {
    found_on(Vec::from_iter((0..size).map(|_| Server::idle(program.clone()))), layout).await
}

/// Founds a cluster on servers that have not run yet.
pub(super) async fn found_on(mut servers: Vec<Server>, layout: Layout) -> Vec<Server> {
    for server in &mut servers {
        let dir = server.data_dir();
        DirBuilder::new().mode(0o700).create(&dir).expect("ours");
        match layout {
            Layout::WalDir => server.give([format!("--wal-dir={}", dir.with_file_name("volume").display())]),
            Layout::WalDirInMember => server.give([format!("--wal-dir={}/member/wal", dir.display())]),
            _ => {}
        }
    }
    Server::found_cluster(&mut servers).await;
    if let Layout::Linked(part) = layout {
        for server in &servers {
            // etcd keeps its files open, and has no reason to open another one just now.
            let volume = server.data_dir().with_file_name("volume");
            fs::rename(server.data_dir().join(part), &volume).expect("ours");
            symlink(volume, server.data_dir().join(part)).expect("ours");
        }
    }
    servers
}

/// Runs `cairn takeover` with the member's flags.
pub(super) fn takeover_command(server: &Server, words: &str) -> (i32, String) {
    run(&tools::cairn(), &format!("takeover {words} {}", server.flags().join(" ")))
}

/// Restarts a member with Cairn, and waits until `/readyz` passes. Returns the words of a refusal.
pub(super) async fn swap(server: &mut Server) -> Result<(), String> {
    swap_unless(server, &["have diverged", "it is of cluster"]).await
}

/// As [`swap`], where `/readyz` refuses with one of these texts.
pub(super) async fn swap_unless(server: &mut Server, refusals: &[&str]) -> Result<(), String> {
    if server.is_running() {
        server.stop().await;
    }
    server.become_another(&tools::cairn());
    server.begin();
    let began = Instant::now();
    loop {
        let readiness = curl(server, "/readyz");
        if readiness == "ok\n" {
            return Ok(());
        }
        if refusals.iter().any(|refusal| readiness.contains(refusal)) {
            return Err(readiness);
        }
        if server.exit_status().is_some() {
            return Err(server.log());
        }
        assert!(began.elapsed() < HUNG, "{readiness}\n{}", server.log());
        tokio::time::sleep(RETRY).await;
    }
}

/// Starts a program on all these members, except where it runs already.
pub(super) async fn start_all(servers: &mut [Server], program: &Path) {
    for server in servers.iter_mut().filter(|server| !server.is_running() || server.program().path != program)
    {
        server.kill();
        server.become_another(program);
        server.begin();
    }
    for server in servers {
        server.begun().await;
    }
}

/// Replaces the directory of a stopped member with what etcdutl restores. The member keeps its ID.
pub(super) fn restore(server: &Server, etcd: &Etcd, snapshot: &str) {
    fs::remove_dir_all(server.data_dir()).expect("ours");
    let mut flags = server.flags();
    let kept =
        ["--name=", "--data-dir=", "--initial-cluster=", "--initial-cluster-token=", "--initial-advertise"];
    flags.retain(|flag| kept.iter().any(|start| flag.starts_with(start)));
    must(&etcd.etcdutl, &format!("snapshot restore {snapshot} {}", flags.join(" ")));
}

/// Makes a follower skip the put of the key `skipped`. Returns its place.
pub(super) async fn diverge(servers: &mut [Server]) -> usize {
    let place = skip_entry(servers, "put skipped v").await;
    assert_eq!(etcdctl(&servers[place], "get skipped"), "", "the member has skipped the entry");
    place
}

/// Makes a follower skip a command of etcdctl, as etcd 3.5.0 can after a crash. Returns its place.
pub(super) async fn skip_entry(servers: &mut [Server], command: &str) -> usize {
    let lead = leader(servers).await;
    let place = (lead + 1) % servers.len();
    let mut client = servers[lead].client().await;
    client.kv.put(put("before", "v")).await.expect("a write");
    let index =
        client.maintenance.status(pb::StatusRequest {}).await.expect("a status").into_inner().raft_index;
    servers[place].client().await.kv.range(get("before")).await.expect("a read");
    servers[place].stop().await;
    etcdctl(&servers[lead], command);
    let skipped =
        client.maintenance.status(pb::StatusRequest {}).await.expect("a status").into_inner().raft_index;

    let path = servers[place].data_dir().join("member/snap/db");
    let mut bytes = fs::read(&path).expect("ours");
    let record = |index: u64| [&b"consistent_index"[..], &index.to_be_bytes()].concat();
    let new = record(skipped);
    // etcd may have added entries of its own before the stop, such as the cluster version.
    for old in (index..skipped).map(record) {
        while let Some(at) = memchr::memmem::find(&bytes, &old) {
            bytes[at..][..new.len()].copy_from_slice(&new);
        }
    }
    fs::write(path, bytes).expect("ours");
    servers[place].restart().await;
    accepted(async || client.kv.clone().put(put("after", "v")).await).await;
    place
}

/// Stops a member whose database lacks `k=legacy`. etcd 3.5.1 accepts that write, and 3.5.30 refuses it.
pub(super) async fn leave_release_dependent_write_in_log(servers: &mut [Server], place: usize) {
    let server = &mut servers[place];
    let mut client = server.client().await;
    client.lease.lease_grant(pb::LeaseGrantRequest { id: 9, ttl: 3_000 }).await.expect("a lease");
    etcdctl(server, "put foreign v --lease=9");
    protect(server);
    etcdctl(server, "role grant-permission reader readwrite k l");
    let early = server.data_dir().with_file_name("early.db");
    etcdctl(server, &format!("snapshot save {}", early.display()));
    let login = pb::AuthenticateRequest { name: "ann".into(), password: "first".into() };
    let token = client.auth.authenticate(login).await.expect("a login").into_inner().token;
    let write = txn([RequestPut(pb::PutRequest { lease: 9, ..put("k", "legacy") })]);
    client.kv.txn(with_token(&token, write)).await.expect("this release accepts it");
    // A lone etcd 3.5.1 responds before it writes its WAL. A linearizable read waits for that write.
    client.kv.range(with_token(&token, get("k"))).await.expect("a read");
    server.kill();
    fs::copy(early, server.data_dir().join("member/snap/db")).expect("ours");
}
