// SPDX-License-Identifier: Apache-2.0
//! What a command under `lock` or `watch` sees, and what becomes of its status.
//!
//! Holds     etcd's tool and ours, under both of its names, give the result that each test states.
//! Never     compares the words of errors: `cairnctl.rs` does that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Instant;

use cairn_proto::etcdserverpb::PutRequest;
use cairn_tests::cluster::HUNG;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::etcdctl::process::{Process, link_as_etcdctl};

struct Fixture {
    server: Server,
    /// etcd's tool, and then ours under both names.
    tools: [PathBuf; 3],
    _dir: TempDir,
}

impl Fixture {
    async fn start() -> Option<Fixture> {
        let dir = tempfile::tempdir().expect("a directory");
        let tools = [tools::etcd()?.etcdctl, link_as_etcdctl(dir.path()), tools::cairnctl()];
        Some(Fixture { server: Server::start(Program::cairn()).await, tools, _dir: dir })
    }

    /// Starts a script in which `ctl` is the tool. Scripts below it find the tool in `$CTL`.
    fn shell(&self, tool: &Path, script: &str) -> Process {
        let script = format!("export CTL=$0 ETCDCTL_ENDPOINTS=$1; ctl() {{ \"$CTL\" \"$@\"; }}; {script}");
        Process::start(Path::new("sh"), ["-c", &script, &tool.to_string_lossy(), &self.server.url()])
    }

    /// Checks the output of a script with each of the tools.
    async fn check(&self, tools: &[PathBuf], script: &str, expected: &str) {
        for tool in tools {
            let shell = self.shell(tool, script);
            shell.ended(Instant::now() + HUNG).await.expect("the script ends");
            assert_eq!(shell.stdout(), expected, "{}: {script}\n{}", tool.display(), shell.stderr());
        }
    }

    async fn put(&self, key: &str) -> i64 {
        let request = PutRequest { key: key.to_owned().into(), ..PutRequest::default() };
        let response = self.server.client().await.kv.put(request).await.expect("a put");
        response.into_inner().header.expect("a header").revision
    }
}

#[tokio::test]
async fn a_command_under_lock_or_watch_gets_no_input() {
    let Some(fixture) = Fixture::start().await else { return };
    let script = r#"printf 'a\nb\nc\n' | while read x; do ctl lock L -- sh -c "cat; echo $x."; done"#;
    fixture.check(&fixture.tools, script, "a.\nb.\nc.\n").await;
    // The command fails, and that ends the watch.
    let revision = fixture.put("k").await;
    let script =
        format!("echo input | {{ ctl watch k --rev={revision} -- sh -c 'cat; exit 3'; echo $?; cat; }}");
    fixture.check(&fixture.tools, &script, "PUT\nk\n\n1\ninput\n").await;
}

#[tokio::test]
async fn the_status_of_lock_is_that_of_its_command() {
    let Some(fixture) = Fixture::start().await else { return };
    let revoke = r#""$CTL" lease revoke ${ETCD_LOCK_KEY#L/} >/dev/null"#;
    for (command, status) in
        [("true", 0), ("./missing", 1), ("sh -c 'exit 9'", 9), ("sh -c 'kill -9 $$'", 255)]
    {
        let script = format!("ctl lock L -- {command}; echo $?; ctl get --prefix L/");
        fixture.check(&fixture.tools, &script, &format!("{status}\n")).await;
    }
    let script = format!("ctl lock L -- sh -c '{revoke}; exit 9'; echo $?");
    fixture.check(&fixture.tools[..2], &script, "9\n").await;
    // Under its own name, our tool reports that a good command lost its lock.
    let script = format!("ctl lock L -- sh -c '{revoke}'; echo $?");
    fixture.check(&fixture.tools[..2], &script, "0\n").await;
    fixture.check(&fixture.tools[2..], &script, "1\n").await;
}

/// `cat` ends only when no process has the pipe open, so a descendant that survives makes the script hang.
#[tokio::test]
async fn a_command_and_its_descendants_end_when_the_lock_is_lost() {
    let Some(fixture) = Fixture::start().await else { return };
    for (trap, loss) in [("", "lease revoke ${ETCD_LOCK_KEY#L/}"), (r#"trap "" TERM;"#, "del $ETCD_LOCK_KEY")]
    {
        let command = format!(r#"{trap} (sleep 600 &); sleep 600 & "$CTL" {loss} >/dev/null; wait"#);
        let script = format!("{{ ctl lock --ttl=600 L -- sh -c '{command}'; echo $?; }} | cat");
        fixture.check(&fixture.tools[2..], &script, "1\n").await;
    }
}

#[tokio::test]
async fn a_put_without_a_value_fails_its_transaction() {
    let Some(fixture) = Fixture::start().await else { return };
    let script = r#"printf '\nput k\n\n\n' | ctl txn; echo $?; ctl get k"#;
    fixture.check(&fixture.tools, script, "128\n").await;
    let script = r#"printf '\nput k ""\n\n\n' | ctl txn"#;
    fixture.check(&fixture.tools, script, "SUCCESS\n\nOK\n").await;
}

#[tokio::test]
async fn a_password_on_standard_input_is_the_whole_line() {
    let Some(fixture) = Fixture::start().await else { return };
    let script = "{ echo 'two words' | ctl user add root --interactive=false; ctl user grant-role root root; \
                  ctl auth enable; } >/dev/null; ctl --user=root:two put k v; ctl '--user=root:two words' put k v";
    fixture.check(&fixture.tools[2..], script, "OK\n").await;
}

#[tokio::test]
async fn the_status_of_an_endpoint_has_each_field_once() {
    let Some(fixture) = Fixture::start().await else { return };
    let script =
        "ctl endpoint status -w fields | cut -d: -f1 | sort | uniq -c | grep -e RaftTerm -e ' 2 ' | xargs";
    fixture.check(&fixture.tools[1..], script, "1 RaftTerm\n").await;
}

#[tokio::test]
async fn a_lock_with_a_ttl_of_zero_has_a_lease_of_a_minute() {
    let Some(fixture) = Fixture::start().await else { return };
    for (flag, ttl_s) in [("--ttl=0", 60), ("--ttl=-1", 60), ("--ttl=30", 30), ("", 10)] {
        let command = r#"sh -c '"$CTL" lease timetolive ${ETCD_LOCK_KEY#L/}'"#;
        let script = format!("ctl lock {flag} L -- {command} | grep -o 'TTL([0-9]*s)'");
        fixture.check(&fixture.tools, &script, &format!("TTL({ttl_s}s)\n")).await;
    }
}

/// Events of the past come in one response. etcd's tool gives them all the revision of its header.
#[tokio::test]
async fn a_command_under_watch_gets_the_revision_of_its_own_event() {
    let Some(fixture) = Fixture::start().await else { return };
    let mut revisions = BTreeMap::new();
    for key in ["k1", "k2", "k3"] {
        revisions.insert(key, fixture.put(key).await);
    }
    let first = revisions["k1"];
    let last = revisions["k3"];
    let script = |from: i64| {
        let command = r#"echo $ETCD_WATCH_KEY $ETCD_WATCH_REVISION; [ $ETCD_WATCH_KEY != \"k3\" ]"#;
        format!("ctl watch --prefix k --rev={from} -- sh -c '{command}' | grep '^\"'")
    };
    fixture.check(&fixture.tools, &script(last), &format!("\"k3\" {last}\n")).await;
    let all: Vec<String> = revisions.iter().map(|(key, revision)| format!("{key:?} {revision}\n")).collect();
    fixture.check(&fixture.tools[1..], &script(first), &all.concat()).await;
}

#[tokio::test]
async fn locks_of_both_tools_exclude_each_other() {
    let Some(fixture) = Fixture::start().await else { return };
    let [theirs, ours, _] = fixture.tools.each_ref().map(|tool| tool.display());
    // `mkdir` fails while another command is inside.
    let job = "lock L -- sh -c 'mkdir inside && \"$CTL\" get k && rmdir inside && echo alone'";
    let script = format!("for n in 1 2 3 4 5; do {theirs} {job} & {ours} {job} & done; wait");
    fixture.check(&fixture.tools[1..2], &script, &"alone\n".repeat(10)).await;
}

#[tokio::test]
async fn a_second_signal_ends_a_lock_that_cannot_reach_its_cluster() {
    let Some(mut fixture) = Fixture::start().await else { return };
    let deadline = Instant::now() + HUNG;
    let holder =
        Process::start(&fixture.tools[2], ["--endpoints", &fixture.server.url(), "lock", "--ttl=600", "L"]);
    holder.printed("L/", deadline).await.expect("it holds the lock");
    fixture.server.kill();
    while holder.status().is_none() {
        holder.signal_group(Signal::INT);
        holder.pause_before(deadline, "does not end").await.ok();
        assert!(Instant::now() < deadline, "it waits for the cluster");
    }
    assert!(holder.stderr().contains("the key stays until its lease expires"), "{}", holder.stderr());
}

#[tokio::test]
async fn a_watch_ends_when_its_cluster_has_gone_back() {
    let Some(mut fixture) = Fixture::start().await else { return };
    let deadline = Instant::now() + HUNG;
    let revision = fixture.put("k").await;
    let watch = fixture.shell(&fixture.tools[2], &format!("ctl watch k --rev={revision}"));
    watch.printed("PUT", deadline).await.expect("it watches");
    fixture.server.kill();
    std::fs::remove_dir_all(fixture.server.data_dir()).expect("it is the test's own");
    fixture.server.restart().await;
    assert_eq!(watch.ended(deadline).await.expect("it ends"), 5);
    assert!(watch.stderr().contains("went back from revision 2 to 1"), "{}", watch.stderr());
}
