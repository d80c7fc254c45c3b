// SPDX-License-Identifier: Apache-2.0
//! The files of the audit log: rotated by Cairn or by logrotate, compressed, damaged or taken away.
//!
//! Owns      the settings of logrotate that are tried.
//! Never     restarts a member: `gaps` does.

use super::{
    Operator, Server, assert_denies, assert_doubts, audited, count_deletions, delete_key, fields, files_of,
    has_program, log_of, log_path, until, with_files, write_lines,
};
use std::{
    fs::{self, File, Permissions},
    os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink},
    path::{Path, PathBuf},
    process::Command,
};

/// `ROUND` makes the names of one day differ. `PID` is the member's.
const LOGROTATE_SETTINGS: [&str; 7] = [
    "create\npostrotate\nkill -HUP PID\nendscript",
    "nocreate",
    "create\ncompress\ndelaycompress",
    "create\ndateext\ndateformat -%Y%m%d-ROUND\ncompress",
    "create\ncompress\ncompresscmd /usr/bin/zstd\ncompressext .zst\ncompressoptions -3",
    "copytruncate\ncompress",
    "create\nextension .log",
];

fn run_logrotate(server: &Server, settings: &str, round: usize) {
    let log = log_path(server);
    let config = log.with_file_name("logrotate.conf");
    let pid = server.pid().as_raw_nonzero().to_string();
    let settings = settings.replace("ROUND", &round.to_string()).replace("PID", &pid);
    fs::write(&config, format!("{} {{\nrotate 9\n{settings}\n}}\n", log.display())).expect("written");
    fs::set_permissions(&config, Permissions::from_mode(0o600)).expect("it is ours");
    let mut logrotate = Command::new("logrotate");
    logrotate.args(["--force", "--state"]).arg(log.with_file_name("logrotate.state")).arg(config);
    let output = logrotate.output().expect("logrotate runs");
    assert!(output.status.success(), "{settings}: {}", String::from_utf8_lossy(&output.stderr));
}

/// Returns the revisions of the newest deletions of `k`.
fn deletions(operator: &Operator, limit: usize) -> Vec<String> {
    fields(&operator.ok(&["audit", "k", "--deleted", "--json", &format!("--limit={limit}")]), &["revision"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_search_reads_what_logrotate_has_rotated_and_misses_a_file_in_the_middle() {
    if !has_program("logrotate") || !has_program("zstd") {
        return;
    }
    for settings in LOGROTATE_SETTINGS {
        println!("logrotate with {settings:?}");
        let server = Server::start(audited(&["--audit-log-max-bytes=0"])).await;
        let operator = Operator::of([&server]);
        for round in 1..=3 {
            delete_key(&operator);
            assert_eq!(count_deletions(&operator), (0, round));
            // Some of these settings lose a line that is written while logrotate runs.
            until("the line of the search", || log_of(&server).contains("SearchAudit")).await;
            run_logrotate(&server, settings, round);
        }
        delete_key(&operator);
        assert_eq!(deletions(&operator, 9), ["3", "5", "7", "9"]);
        let mut files = files_of(&server);
        assert_eq!(files.len(), 4, "{files:?}");
        for operator in [operator.clone(), with_files(&files), with_files(&[&files[..], &files[..]].concat())]
        {
            assert_eq!(deletions(&operator, 3), ["5", "7", "9"]);
            assert_denies(&operator, "other");
        }

        files.retain(|file| *file != log_path(&server));
        fs::remove_file(&files[1]).expect("removed");
        for operator in [operator, with_files(&files_of(&server))] {
            assert_doubts(&operator, "other", "the files lack ");
            assert_eq!(count_deletions(&operator), (8, 3));
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_that_cannot_be_read_is_named() {
    let server = Server::start(audited(&[])).await;
    let operator = Operator::of([&server]);
    write_lines(&server, 300).await;
    assert_denies(&operator, "k");
    let gzip = Command::new("gzip").arg("-c").arg(log_path(&server)).output().expect("gzip runs").stdout;
    let file = |name: &str| log_path(&server).with_file_name(name);
    let unreadable: [(&str, &[u8], &str); 4] = [
        ("audit.log.1.xz", b"\xfd7zXZ\0...", "it is compressed with xz"),
        ("audit.log-20260131.bz2", b"BZh9...", "it is compressed with bzip2"),
        ("audit.log.2.gz", &gzip[..gzip.len() / 2], "only its first part can be read"),
        ("audit.log.3.zst", b"\x28\xb5\x2f\xfd...", "it has no line that can be read"),
    ];
    for (name, bytes, cause) in unreadable {
        fs::write(file(name), bytes).expect("written");
        let named = format!("{name}: {cause}");
        assert_doubts(&operator, "k", &named);
        let given = with_files(&[log_path(&server), file(name)]).run(&["audit", "k"]);
        assert!(given.code != 0 && given.err.contains(&named), "{}", given.err);
        fs::remove_file(file(name)).expect("removed");
    }
    // Root may open every file, but not a link to itself.
    symlink("audit.log.4", file("audit.log.4")).expect("a link");
    assert_doubts(&operator, "k", "audit.log.4: ");
    fs::remove_file(file("audit.log.4")).expect("removed");
    for name in ["audit.log.pos", "audit-2.log", "auditor.log.1"] {
        fs::write(file(name), "of another program\n").expect("written");
    }
    assert_denies(&operator, "k");
}

/// Lets a group read the file, and returns its mode and its group.
fn share(path: &Path) -> (u32, u32) {
    fs::set_permissions(path, Permissions::from_mode(0o640)).expect("it is ours");
    if rustix::process::geteuid().is_root() {
        chown(path, None, Some(4242)).expect("root may");
    }
    access(path)
}

fn access(path: &Path) -> (u32, u32) {
    let file = fs::metadata(path).expect("a file");
    (file.mode(), file.gid())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_that_is_removed_renamed_or_truncated_is_made_again_and_its_lines_are_missed() {
    let mishaps: [fn(&Path); 3] = [
        |path| fs::remove_file(path).expect("removed"),
        |path| fs::rename(path, path.with_file_name("elsewhere")).expect("renamed"),
        |path| drop(File::create(path).expect("truncated")),
    ];
    for mishap in mishaps {
        let server = Server::start(audited(&[])).await;
        let operator = Operator::of([&server]);
        let path = log_path(&server);
        let shared = share(&path);
        delete_key(&operator);
        assert_eq!(count_deletions(&operator), (0, 1));
        mishap(&path);
        until("a new file, without a call", || fs::metadata(&path).is_ok_and(|file| file.len() > 0)).await;
        assert_eq!(access(&path), shared);
        assert_doubts(&operator, "k", "the earlier lines are in no file beside the log");
        delete_key(&operator);
        assert_eq!(count_deletions(&operator), (8, 1));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_wait_while_the_directory_of_the_log_is_gone() {
    let dir = tempfile::tempdir().expect("a directory");
    let logs = dir.path().join("logs");
    fs::create_dir(&logs).expect("made");
    let server = Server::start(audited(&[&format!("--audit-log={}/audit.log", logs.display())])).await;
    let operator = Operator::of([&server]);
    until("the removal", || fs::remove_dir_all(&logs).is_ok()).await;
    delete_key(&operator);
    assert_doubts(&operator, "k", "the disk has not taken the newest lines");
    fs::create_dir(&logs).expect("made");
    until("the line", || count_deletions(&operator) == (8, 1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_files_stay_within_their_bound_and_keep_mode_and_group() {
    const BYTES_MAX: u64 = 500_000;
    let mut server = Server::start(audited(&[&format!("--audit-log-max-bytes={BYTES_MAX}")])).await;
    let shared = share(&log_path(&server));
    write_lines(&server, 1500).await;
    server.stop().await;
    let files = files_of(&server);
    assert_denies(&with_files(&files), "k");
    let sizes = Vec::from_iter(files.iter().map(|file| fs::metadata(file).expect("a file").len()));
    assert!(sizes.len() == 10 && sizes.iter().all(|bytes| *bytes <= BYTES_MAX / 10), "{sizes:?}");
    assert!(sizes.iter().sum::<u64>() > BYTES_MAX * 3 / 4, "{sizes:?}");
    assert!(files.iter().all(|file| access(file) == shared));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_loss_of_any_line_between_the_first_and_the_last_shows() {
    let mut server = Server::start(audited(&[])).await;
    let operator = Operator::of([&server]);
    for _ in 0..2 {
        delete_key(&operator);
        server.stop().await;
        server.restart().await;
    }
    server.stop().await;
    let log = log_of(&server);
    let lines = Vec::from_iter(log.split_inclusive('\n'));
    assert_eq!(lines.len(), 10, "three starts and stops, two puts and deletions");
    let copy: PathBuf = log_path(&server).with_file_name("copy");
    let search = |text: String| {
        fs::write(&copy, text).expect("written");
        count_deletions(&with_files(std::slice::from_ref(&copy))).0
    };
    assert_eq!(search(log.clone()), 0);
    for lost in 1..lines.len() - 1 {
        let before = lines[..lost].concat();
        let after = lines[lost + 1..].concat();
        assert_eq!(search(format!("{before}{after}")), 8, "without {}", lines[lost]);
        assert_eq!(search(format!("{before}{}\n{after}", &lines[lost][..40])), 8, "torn: {}", lines[lost]);
    }
    assert_eq!(search([&lines[..4], &lines[8..]].concat().concat()), 8, "without a whole run");
}
