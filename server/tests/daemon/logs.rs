// SPDX-License-Identifier: Apache-2.0
//! Tests what an operator does with the log of a running member.

use crate::{
    auth::{FLAGS, Users},
    support::{idle_daemon, run, start_daemon, until},
    web::send,
};
use rustix::process::Signal;
use std::{
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown},
    path::Path,
    process::Command,
};

const OUTPUTS: &str = "--log-outputs=stderr,cairn.log";

fn backups(dir: &Path) -> Vec<String> {
    let names = fs::read_dir(dir)
        .expect("a directory")
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names: Vec<_> = names.filter(|name| name.starts_with("cairn-")).collect();
    names.sort();
    names
}

// rule: LG-3
#[test]
fn a_full_log_file_becomes_a_backup_and_old_backups_go() {
    for (limit, kept) in
        [("\"maxbackups\":2", &["cairn-2002-01-01T00-00-00.000.log.gz"][..]), ("\"maxage\":7", &[])]
    {
        let settings = format!("--log-rotation-config-json={{\"maxsize\":1,\"compress\":true,{limit}}}");
        let mut daemon = idle_daemon(&[OUTPUTS, "--enable-log-rotation", &settings]);
        let full = "old\n".repeat(1 << 18);
        for name in ["", "-2001-01-01T00-00-00.000", "-2002-01-01T00-00-00.000", "-notes"] {
            fs::write(daemon.dir().join(format!("cairn{name}.log")), &full).expect("written");
        }
        run(daemon.restart());
        let is_tidy = |names: &Vec<String>| matches!(&names[..], [old @ .., new, other] if old == kept && new.ends_with(".gz") && other == "cairn-notes.log");
        let names = run(until(|| async { Some(backups(daemon.dir())).filter(is_tidy) }));
        let unpacked = Command::new("gzip").arg("-dc").arg(daemon.dir().join(&names[kept.len()])).output();
        assert!(unpacked.expect("gzip runs").stdout == full.as_bytes());
        let new = fs::read_to_string(daemon.dir().join("cairn.log")).expect("a new file");
        assert_eq!(new.lines().next().and_then(|line| line.parse().ok()), Some(daemon.lines()[0].clone()));
    }
}

#[test]
fn a_rotation_keeps_mode_and_group_and_its_backup_is_the_newest_after_the_clock_went_back() {
    let settings = r#"--log-rotation-config-json={"maxsize":1,"compress":true,"maxbackups":1}"#;
    let mut daemon = idle_daemon(&[OUTPUTS, "--enable-log-rotation", settings]);
    let log = daemon.dir().join("cairn.log");
    fs::write(daemon.dir().join("cairn-2999-01-01T00-00-00.000.log"), "older\n").expect("written");
    fs::write(&log, "old\n".repeat(1 << 18)).expect("written");
    fs::set_permissions(&log, Permissions::from_mode(0o640)).expect("it is ours");
    if rustix::process::geteuid().is_root() {
        chown(&log, None, Some(4242)).expect("root may");
    }
    let access = |path: &Path| fs::metadata(path).map(|file| (file.mode(), file.gid())).expect("a file");
    let chosen = access(&log);
    run(daemon.restart());
    let backup = "cairn-2999-01-01T00-00-00.001.log.gz";
    run(until(|| async { (backups(daemon.dir()) == [backup]).then_some(()) }));
    assert_eq!([access(&log), access(&daemon.dir().join(backup))], [chosen; 2]);
}

#[test]
fn sighup_makes_the_log_continue_in_a_new_file() {
    let mut daemon = run(start_daemon(&[OUTPUTS]));
    fs::rename(daemon.dir().join("cairn.log"), daemon.dir().join("moved")).expect("renamed");
    daemon.signal(Signal::HUP);
    run(daemon.wait_for("reopened the log files"));
    run(daemon.stop());
    let has_end =
        |name| fs::read_to_string(daemon.dir().join(name)).expect("a file").contains("shutting down");
    assert_eq!(["moved", "cairn.log"].map(has_end), [false, true]);
}

#[test]
fn only_root_changes_the_level_of_a_running_member() {
    run(async {
        let mut daemon = start_daemon(FLAGS).await;
        let users = Users::of(&daemon, &[("alice", &[])]).await;
        assert_eq!(send(&daemon, "PUT /config/local/log", &[], r#"{"Level":"DEBUG"}"#).await.status, 400);
        for (user, level, status) in [("alice", "DEBUG", 403), ("root", "LOUD", 400), ("root", "DEBUG", 204)]
        {
            let (token, body) =
                ([("authorization", users.tokens[user].as_str())], format!(r#"{{"Level":"{level}"}}"#));
            send(&daemon, "POST /v3/auth/status", &[], "").await;
            assert_eq!(send(&daemon, "PUT /config/local/log", &token, body).await.status, status);
        }
        daemon.wait_for("changed the log level").await;
        assert!(
            daemon
                .lines()
                .iter()
                .any(|line| line["msg"] == "changed the log level" && line["user"] == "root")
        );
        assert!(daemon.lines().iter().all(|line| line["level"] != "debug"));
        // Only the level can cause this line. That of a request is a warning on a slow machine.
        std::io::Write::write_all(
            &mut std::net::TcpStream::connect(daemon.address()).expect("it listens"),
            b"\0\r\n\r\n",
        )
        .expect("sent");
        daemon.wait_for_line("a line at debug level", |line| line["level"] == "debug").await;
    });
}

// rule: LG-7
#[test]
fn a_slow_request_names_its_stage_keys_sizes_and_client_and_no_value() {
    run(async {
        let mut daemon = start_daemon(&["--warning-unary-request-duration=1ns", "--rest-prefix=/kv"]).await;
        send(&daemon, "PUT /kv/name", &[], "a secret value").await;
        daemon.wait_for("request stats").await;
        let line = daemon.lines().last().expect("that line");
        let stages =
            line["stages"].as_str().expect("stages").split(' ').filter_map(|stage| stage.split_once(':'));
        assert_eq!(
            stages.clone().map(|(name, _)| name).collect::<Vec<_>>(),
            ["queue", "raft", "sync", "apply", "send"]
        );
        assert_eq!(
            line["stage"].as_str(),
            stages
                .max_by_key(|(_, time)| cairn_common::syntax::parse_duration_ns(time))
                .map(|(name, _)| name)
        );
        assert_eq!(line["request content"], "key:\"name\" value_size:14 compares:0 ops:1");
        assert_eq!(line["request size"], 26);
        assert!(line["remote"].as_str().is_some_and(|remote| remote.starts_with("127.0.0.1:")));
        assert!(!line.to_string().contains("secret"));
    });
}
