// SPDX-License-Identifier: Apache-2.0
//! A command that makes a data directory is interrupted: no member starts there, and the same command finishes it.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use cairn_tests::process::ChildGuard;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use rustix::process::Signal;

use crate::engine::support::{assert_protected, on, protect};
use crate::engine::{engine, text};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A restore may finish before the test can kill it. It is tried this often.
const ATTEMPTS_MAX: u32 = 20;

fn spawn(args: &[&str]) -> ChildGuard {
    let mut command = Command::new(tools::engine());
    command.args(args).stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
    ChildGuard::spawn(&mut command)
}

/// Waits until `path` exists or `child` has ended.
fn wait_for(child: &mut ChildGuard, path: &Path) {
    let began = Instant::now();
    while !path.exists() && child.status().is_none() {
        assert!(began.elapsed() < TIMEOUT, "{} does not appear", path.display());
        std::thread::yield_now();
    }
}

/// Starts a member that must be refused. Returns the last line of its log.
async fn rejection(server: &mut Server) -> String {
    server.begin();
    assert_eq!(server.ended().await.code(), Some(4), "{}", server.log());
    assert!(!server.data_dir().join("member").exists());
    server.log().lines().last().expect("a line").to_owned()
}

#[tokio::test]
async fn after_a_signal_no_member_starts_and_the_same_import_brings_back_keys_and_users() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let old = Server::start(Program::cairn()).await;
    protect(&old, "--new-user-password=old");
    let export = engine(&["export", text(&old.data_dir())], 0);
    let file = temp.path().join("export");
    std::fs::write(&file, &export).expect("writes");
    let mut new = Server::idle(Program::cairn());
    let dir = new.data_dir();
    let urls = format!("--initial-advertise-peer-urls={}", new.peer_url());
    let import = ["import", "-", text(&dir), &urls];
    for (signal, status) in [(Signal::INT, Some(130)), (Signal::TERM, Some(143)), (Signal::KILL, None)] {
        // The import gets its first line, and then waits for the next.
        let mut child = spawn(&import);
        let mut input = child.stdin.take().expect("a pipe");
        writeln!(input, "{}", export.lines().next().expect("a head")).expect("it reads");
        wait_for(&mut child, &dir.join("member.partial/engine.db"));
        let second = Command::new(tools::engine()).args(["import", text(&file), text(&dir)]).output();
        let second = String::from_utf8(second.expect("the tool runs").stderr).expect("text");
        assert!(second.contains("another command is making"), "{second}");
        child.signal(signal);
        let ended = child.wait_with_output();
        assert_eq!(ended.status.code(), status);
        let stderr = String::from_utf8_lossy(&ended.stderr);
        assert!(
            status.is_none() || stderr.ends_with("is unfinished: run the same command again\n"),
            "{stderr}"
        );
        let rejection = rejection(&mut new).await;
        assert!(rejection.contains("run `cd ") && rejection.contains(&import.join(" ")), "{rejection}");
        // A failure removes the leftover's content, and still lets no member start.
        std::fs::write(temp.path().join("cut"), &export[..export.len() - 5]).expect("writes");
        engine(&["import", text(&temp.path().join("cut")), text(&dir)], 1);
        assert!(dir.join("member.partial").exists() && !dir.join("member.partial/engine.db").exists());
    }
    let stdout = engine(&["import", text(&file), text(&dir), &urls], 0);
    assert!(stdout.contains("2 users, 1 role; authentication is on"), "{stdout}");
    new.restart().await;
    assert_protected(&new, "old");
    assert_eq!(engine(&["export", text(&dir)], 0), export);
}

#[tokio::test]
async fn a_killed_restore_with_its_own_log_directory_is_finished_by_the_same_command() {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let backup = temp.path().join("backup");
    let log = temp.path().join("log");
    let mut server = Server::start(Program::cairn()).await;
    on(&server, "put kept 1");
    let dir = server.data_dir();
    engine(&["backup", text(&dir), text(&backup)], 0);
    server.kill();
    let restore = ["restore", text(&backup), text(&dir), "--wal-dir", text(&log)];
    let was_in_time = (0..ATTEMPTS_MAX).any(|_| {
        [&dir, &log]
            .iter()
            .filter(|dir| dir.exists())
            .try_for_each(std::fs::remove_dir_all)
            .expect("removes");
        let mut child = spawn(&restore);
        wait_for(&mut child, &dir.join("member.partial/engine.db"));
        child.kill().and_then(|()| child.wait()).expect("it is our child");
        !dir.join("member").exists()
    });
    assert!(was_in_time, "every restore finished before it was killed");
    server.give([format!("--wal-dir={}", log.display())]);
    assert!(rejection(&mut server).await.contains("member.partial"));
    // The log's directory alone also shows the interruption, and no other restore takes it.
    std::fs::remove_dir_all(&dir).expect("removes");
    assert!(rejection(&mut server).await.contains("run the same command again"));
    engine(&["restore", text(&backup), text(&temp.path().join("other")), "--wal-dir", text(&log)], 2);
    std::fs::write(log.join("0000000000000001-0000000000000001.wal"), "half").expect("writes");
    engine(&restore, 0);
    engine(&restore, 2);

    // A restore that is killed at its very end leaves the mark in a whole log.
    let mark = log.join("PARTIAL");
    assert!(!mark.exists());
    std::fs::write(&mark, text(&dir.canonicalize().expect("exists"))).expect("writes");
    server.restart().await;
    assert_eq!(on(&server, "get kept"), "kept\n1\n");
    assert!(!mark.exists());
}
