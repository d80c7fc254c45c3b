// SPDX-License-Identifier: Apache-2.0
//! `backup` keeps checked snapshots, and tells when it cannot.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use cairn_tests::server::{Program, Server, free_ports};
use cairn_tests::tools;

use crate::support::{Content, Running, cairnctl, fill, into, must, refused};

fn files(dir: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> =
        fs::read_dir(dir).expect("made").map(|entry| entry.expect("listed").path()).collect();
    files.sort();
    files
}

#[tokio::test]
async fn backups_are_kept_by_count_and_age_and_a_failure_removes_none() {
    let Some(etcd) = tools::etcd() else { return };
    let mut server = Server::start(Program::cairn()).await;
    fill(&server, 500).await;
    let (dir, metrics) =
        (server.data_dir().with_file_name("backups"), server.data_dir().with_file_name("backup.prom"));
    let backup =
        format!("--endpoints={} backup {} --metrics-file={}", server.url(), dir.display(), metrics.display());
    (0..3).for_each(|_| drop(cairnctl(&backup)));
    let first = files(&dir);
    cairnctl(&format!("{backup} --keep=3"));
    assert_eq!((files(&dir).len(), &files(&dir)[..2]), (3, &first[1..]));

    let others = [dir.join("cairn-ffffffffffffffff-20200101T000000.000Z.db"), dir.join("notes.db")];
    for file in others.iter().chain([&first[1]]) {
        File::create(file)
            .and_then(|file| file.set_modified(SystemTime::now() - Duration::from_secs(7_200)))
            .expect("ours");
    }
    cairnctl(&format!("{backup} --keep-for=1h"));
    let kept = files(&dir);
    assert_eq!((&kept[0], &kept[3..]), (&first[2], &others[..]));

    let mut restored = Server::idle(Program::etcd(&etcd));
    must(&etcd.etcdutl, &format!("snapshot restore {} {}", kept[2].display(), into(&restored)));
    restored.restart().await;
    Content::of(&server).is_served_by(&restored);

    server.kill();
    refused(&format!("{backup} --keep=1"), 1, "is the member running?");
    assert_eq!(files(&dir), kept);
    assert!(fs::read_to_string(metrics).expect("written").contains("\ncairn_backup_last_attempt_failed 1\n"));
}

#[tokio::test]
async fn a_schedule_outlives_its_member_and_counts_the_failures() {
    let mut server = Server::start(Program::cairn()).await;
    let address = format!("127.0.0.1:{}", free_ports().0);
    let backup = format!(
        "--endpoints={} backup {}",
        server.url(),
        server.data_dir().with_file_name("backups").display()
    );
    let metric = |name: &str| -> u64 {
        let (mut stream, mut text) = (TcpStream::connect(&address).expect("it listens"), String::new());
        stream
            .write_all(b"GET /metrics HTTP/1.0\r\n\r\n")
            .and_then(|()| stream.read_to_string(&mut text))
            .expect("answers");
        text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok()).expect(name)
    };
    let running = Running::start(&format!("{backup} --every=100ms --keep=2 --listen-metrics={address}"));
    running.says("removed");
    refused(&backup, 1, "another backup writes");
    server.kill();
    running.says("failed");
    assert!(metric("cairn_backup_failures_total") >= 1 && metric("cairn_backup_age_seconds") < 3_600);
    assert_eq!(metric("cairn_backup_files"), 2);
    server.restart().await;
    running.says("saved and checked");
}
