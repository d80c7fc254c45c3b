// SPDX-License-Identifier: Apache-2.0
//! Compares `cairnctl` with the real `etcdctl`, and restores its snapshots into a real etcd.
//!
//! Holds     both programs send the same commands to the same server, and must print the same.

mod certificates;

use cairn_tests::{
    server::{Program, Server},
    tools::{self, Etcd},
};
use std::{
    path::Path,
    process::{Command, Stdio},
};

/// Commands that change nothing, so that both programs can run them. Others are missing because version 3.5 of
/// `etcdctl` prints them in an older form, while `cairnctl` prints the form of 3.7.
const QUESTIONS: &[&str] = &[
    "get k --prefix",
    "get k --prefix -w json",
    "get k --prefix -w fields",
    "get k1 k3 --print-value-only",
    "get k --prefix --keys-only --order=DESCEND",
    "get k --prefix --sort-by=MODIFY --limit=2",
    "get k --from-key --rev=3",
    "get k --prefix --rev=0x5 --limit=0b10",
    "get k --prefix --rev=010 --command-timeout=+5s",
    "get k1 --hex",
    "get nothing -w json",
    "get k1 -w table",
    "get k --prefix --count-only -w fields",
    "get k1 --rev=1000",
    "get",
    "get a b --prefix",
    "get k1 --consistency=x",
    "get k1 --sort-by=x",
    "put",
    "del a b --prefix",
    "member list",
    "member list -w json",
    "lease list",
    "lease list -w json",
    "lease timetolive 77 --keys",
    "lease timetolive 77 -w json",
    "lease timetolive 123",
    "lease revoke 123",
    "alarm list",
    "alarm list -w json",
    "user list",
    "user get ann",
    "user get ann -w json",
    "user get ann --detail",
    "user get nobody",
    "role list",
    "role get reader",
    "role get reader -w json",
    "auth status",
    "elect",
    "lock",
];

/// Runs a command. Returns its standard output, its standard error without the lines of etcd's log, and its exit
/// status.
fn run(program: &Path, url: &str, line: &str) -> (String, String, Option<i32>) {
    let output = Command::new(program)
        .arg(format!("--endpoints={url}"))
        .args(line.split(' '))
        .stdin(Stdio::null())
        .env("ETCDCTL_API", "3")
        .output()
        .expect("the program runs");
    let errors = String::from_utf8_lossy(&output.stderr);
    let errors: String =
        errors.lines().filter(|line| !line.starts_with("{\"level\"")).map(|l| l.to_owned() + "\n").collect();
    (String::from_utf8_lossy(&output.stdout).into_owned(), errors, output.status.code())
}

fn must(program: &Path, url: &str, line: &str) -> String {
    let (out, errors, status) = run(program, url, line);
    assert_eq!(status, Some(0), "{line}: {errors}");
    out
}

/// Makes keys, history, a lease, users and roles.
fn fill(program: &Path, url: &str) {
    for line in [
        "put k1 a",
        "put k2 b",
        "put k3 c",
        "put k1 d",
        "del k2",
        "put k2 again",
        "compaction 3",
        "role add reader",
        "role grant-permission reader read k --prefix",
        "role grant-permission reader readwrite a b",
        "user add ann:secret",
        "user grant-role ann reader",
    ] {
        must(program, url, line);
    }
    let granted = must(program, url, "lease grant 600");
    let lease = granted.split(' ').nth(1).expect("its id");
    must(program, url, &format!("put --lease={lease} leased x"));
}

/// Compares all revisions by their hash, and then the data outside the revisions.
fn same_data(etcd: &Etcd, before: &Server, after: &Server) {
    let ask = |server: &Server, question: &str| {
        let response = must(&etcd.etcdctl, &server.url(), question);
        // Each cluster has its own ids and terms.
        let own = |line: &&str| {
            !["\"ClusterID\"", "\"MemberID\"", "\"RaftTerm\""].iter().any(|id| line.starts_with(id))
        };
        response.lines().filter(own).map(str::to_owned).collect::<Vec<_>>()
    };
    let hash = |server: &Server| ask(server, "endpoint hashkv")[0].split(", ").nth(1).map(str::to_owned);
    assert_eq!(hash(after), hash(before), "all revisions are the same");
    for question in
        ["get k --prefix --rev=4", "get leased -w fields", "lease list", "role get reader", "user get ann"]
    {
        assert_eq!(ask(after, question), ask(before, question), "{question}");
    }
}

// rule: CV-1, CV-2, OF-1, OF-3, OF-4, OF-6
#[tokio::test]
async fn cairnctl_prints_what_etcdctl_prints() {
    let Some(Etcd { etcdctl, .. }) = tools::etcd() else { return };
    let cairnctl = tools::cairnctl();
    let server = Server::start(Program::cairn()).await;
    fill(&cairnctl, &server.url());
    for question in QUESTIONS {
        let ours = run(&cairnctl, &server.url(), question);
        let theirs = run(&etcdctl, &server.url(), question);
        assert_eq!(ours, theirs, "{question}");
    }
    // Under its own name, the program takes this for the name of a member.
    let link = server.data_dir().with_file_name("etcdctl");
    let question = "member remove xyz";
    std::os::unix::fs::symlink(&cairnctl, &link).expect("a link");
    assert_eq!(run(&link, &server.url(), question), run(&etcdctl, &server.url(), question));
    // Both tools follow these errors with their own usage.
    for flag in
        ["--rev=08", "--dial-timeout=5", "--dial-timeout=7d", "--dial-timeout=s", "--dial-timeout=-1s"]
    {
        let [ours, theirs] = [&link, &etcdctl].map(|program| {
            let (_, errors, status) = run(program, &server.url(), &format!("get k1 {flag}"));
            (errors.lines().next().map(str::to_owned), status == Some(0))
        });
        assert_eq!(ours, theirs, "{flag}");
    }
    println!("{} questions", QUESTIONS.len());
}

// rule: SN-4, SN-6, EX-1, EX-3, EX-7
#[tokio::test]
async fn a_real_etcd_serves_what_cairn_saved() {
    let Some(etcd) = tools::etcd() else { return };
    let cairnctl = tools::cairnctl();
    let server = Server::start(Program::cairn()).await;
    fill(&cairnctl, &server.url());
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved.db").display().to_string();
    must(&etcd.etcdctl, &server.url(), &format!("snapshot save {file}"));

    let mut restored = Server::idle(Program::etcd(&etcd));
    let data = restored.data_dir().display().to_string();
    let peer = restored.peer_url();
    let restore = format!(
        "snapshot restore {file} --data-dir={data} --initial-cluster=default={peer} \
         --initial-advertise-peer-urls={peer}"
    );
    let output = Command::new(&etcd.etcdutl).args(restore.split(' ')).output().expect("etcdutl runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    restored.begin();
    restored.begun().await;

    same_data(&etcd, &server, &restored);
}

// rule: IM-1, IM-2, BK-4
#[tokio::test]
async fn cairn_serves_what_a_real_etcd_saved() {
    let Some(etcd) = tools::etcd() else { return };
    let cairnctl = tools::cairnctl();
    let engine = tools::engine();
    let server = Server::start(Program::etcd(&etcd)).await;
    fill(&etcd.etcdctl, &server.url());
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("saved.db").display().to_string();
    must(&cairnctl, &server.url(), &format!("snapshot save {file}"));

    let mut restored = Server::idle(Program::cairn());
    let data = restored.data_dir().display().to_string();
    let peer = restored.peer_url();
    let flags =
        [format!("--initial-cluster=default={peer}"), format!("--initial-advertise-peer-urls={peer}")];
    let output =
        Command::new(&engine).args(["restore", &file, &data]).args(flags).output().expect("engine runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    restored.begin();
    restored.begun().await;
    same_data(&etcd, &server, &restored);
}
