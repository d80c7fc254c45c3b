// SPDX-License-Identifier: Apache-2.0
//! `backup` keeps checked snapshots, and tells when it cannot.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, SystemTime};

use cairn_proto::etcdserverpb::StatusRequest;
use cairn_tests::process::ChildGuard;
use cairn_tests::server::{Program, Server, free_ports};
use cairn_tests::tools;
use rustix::process::Signal;

use crate::moving::support::{Content, Running, cairnctl, fill, into, must, refused, until, write};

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
    let dir = server.data_dir().with_file_name("backups");
    let metrics = server.data_dir().with_file_name("backup.prom");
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
        let mut stream = TcpStream::connect(&address).expect("it listens");
        let mut text = String::new();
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

#[tokio::test]
async fn without_a_quorum_only_etcdctl_and_a_flag_save_a_snapshot() {
    let mut members = Vec::from_iter((0..2).map(|_| Server::idle(Program::cairn())));
    Server::found_cluster(&mut members).await;
    members[1].kill();
    let maintenance = members[0].client().await.maintenance;
    until("the member has no leader", async || {
        maintenance.clone().status(StatusRequest {}).await.is_ok_and(|status| status.get_ref().leader == 0)
    })
    .await;
    let dir = tempfile::tempdir().expect("a directory");
    let at = format!("--endpoints={}", members[0].url());
    let save = format!("{at} snapshot save {}/stale.db", dir.path().display());
    let backup = format!("{at} backup {}", dir.path().display());
    for (line, status) in [(&save, 5), (&backup, 1)] {
        refused(line, status, "the member has no leader\nits snapshot may lack acknowledged writes");
    }
    assert_eq!(files(dir.path()), [] as [PathBuf; 0]);

    // A linearizable read gives up only after 7 s.
    cairnctl(&format!("{save} --consistency=s --command-timeout=6s"));
    let etcdctl = dir.path().join("etcdctl");
    std::os::unix::fs::symlink(tools::cairnctl(), &etcdctl).expect("ours");
    must(&etcdctl, &format!("{save} --command-timeout=6s"));
}

/// Returns the backups in a directory, without the notes that hold some.
fn backups(dir: &Path) -> Vec<PathBuf> {
    files(dir).into_iter().filter(|file| file.extension().is_some_and(|ending| ending == "db")).collect()
}

#[tokio::test]
async fn the_backups_of_another_history_stay_and_the_last_is_held_until_the_operator_removes_it() {
    let mut server = Server::start(Program::cairn()).await;
    let dir = server.data_dir().with_file_name("backups");
    let backup = format!("--endpoints={} backup {}", server.url(), dir.display());
    write(&server.client().await, 0..300, 10, 0).await;
    (0..2).for_each(|_| drop(cairnctl(&backup)));
    let good = backups(&dir);
    server.kill();
    fs::remove_dir_all(server.data_dir()).expect("ours");
    server.restart().await;
    assert!(cairnctl(&backup).contains("kept"), "a hold needs no retention flag");
    refused(&format!("backup verify {} --offline", dir.display()), 8, "is held");

    // The new store passes the old one, as another member with default flags may.
    write(&server.client().await, 0..600, 10, 0).await;
    for limit in ["--keep=1", "--keep=1", "--keep-for=1ns"] {
        let said = cairnctl(&format!("{backup} {limit}"));
        assert!(
            said.contains(&format!("kept {}:\n  the next backup has another history", good[1].display()))
        );
        assert_eq!((backups(&dir).len(), &backups(&dir)[..2]), (3, &good[..]));
    }
    fs::remove_file(&good[1]).expect("held");
    assert!(!cairnctl(&format!("{backup} --keep=1 --keep-for=7d")).contains("kept"));
    assert_eq!((files(&dir).len(), &files(&dir)[0]), (2, &good[0]));
}

#[tokio::test]
async fn the_last_backup_before_the_revision_went_back_stays_until_the_operator_removes_it() {
    let mut server = Server::start(Program::cairn()).await;
    let dir = server.data_dir().with_file_name("backups");
    let older_disk = server.data_dir().with_file_name("older");
    let backup = format!("--endpoints={} backup {}", server.url(), dir.display());
    cairnctl(&backup);
    server.stop().await;
    must(Path::new("cp"), &format!("-a {} {}", server.data_dir().display(), older_disk.display()));
    server.restart().await;
    write(&server.client().await, 0..300, 10, 0).await;
    cairnctl(&backup);
    let good = backups(&dir).pop().expect("saved");
    server.kill();
    fs::remove_dir_all(server.data_dir()).expect("ours");
    fs::rename(older_disk, server.data_dir()).expect("ours");
    server.restart().await;
    assert!(cairnctl(&backup).contains("kept"), "a hold needs no retention flag");

    // By now the store has passed the good backup. Only the empty one between them shows the loss.
    write(&server.client().await, 0..600, 10, 0).await;
    for limit in ["--keep=1", "--keep=1", "--keep-for=1ns"] {
        let said = cairnctl(&format!("{backup} {limit}"));
        assert!(said.contains("the revision went back from 4 to 1"));
        assert_eq!((backups(&dir).len(), &backups(&dir)[0]), (2, &good));
    }
    fs::remove_file(good).expect("held");
    assert!(!cairnctl(&format!("{backup} --keep=1 --keep-for=7d")).contains("kept"));
    assert_eq!(files(&dir).len(), 1);
}

#[tokio::test]
async fn a_store_that_shrinks_at_once_or_in_steps_leaves_one_large_backup() {
    for (steps, keep, reason) in [(&[90][..], 1, "100 to 10 keys"), (&[30, 55, 70][..], 2, "100 to 45 keys")]
    {
        let server = Server::start(Program::cairn()).await;
        let dir = server.data_dir().with_file_name("backups");
        let at = format!("--endpoints={}", server.url());
        let backup = format!("{at} backup {} --keep={keep}", dir.display());
        write(&server.client().await, 0..100, 10, 0).await;
        cairnctl(&backup);
        let large = backups(&dir).remove(0);
        for deleted in steps {
            cairnctl(&format!("{at} del k k{deleted:07}"));
            cairnctl(&backup);
        }
        assert!(cairnctl(&backup).contains(reason));
        assert_eq!((backups(&dir).len(), &backups(&dir)[0]), (keep + 1, &large));
    }
}

#[tokio::test]
async fn an_interrupted_backup_says_so_and_removes_what_a_killed_one_left() {
    let server = Server::start(Program::cairn()).await;
    let dir = tempfile::tempdir().expect("a directory");
    server.signal(Signal::STOP);
    for (signal, status) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let left_over = dir.path().join("cairn-backup.part");
        let metrics = dir.path().join("metrics");
        fs::write(&left_over, "half").expect("ours");
        let line = format!(
            "--endpoints={} --command-timeout=50ms backup {} --every=1h --metrics-file={}",
            server.url(),
            dir.path().display(),
            metrics.display()
        );
        let mut command = Command::new(tools::cairnctl());
        let child =
            ChildGuard::spawn(command.args(line.split(' ')).stdout(Stdio::piped()).stderr(Stdio::piped()));
        until("an attempt has failed", async || metrics.exists()).await;
        child.signal(signal);
        let output = child.wait_with_output();
        assert_eq!(output.status.code(), Some(status));
        assert!(output.stdout.starts_with(b"failed: 2"), "the line has a time");
        assert!(output.stderr.ends_with(b"no backup was made or removed: run the same command again\n"));
        fs::remove_file(metrics).expect("written");
        assert_eq!(files(dir.path()), [] as [PathBuf; 0]);
    }
}

#[tokio::test]
async fn a_schedule_loads_renewed_certificates_and_names_the_cause_until_then() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = |name: &str| dir.path().join(name).display().to_string();
    for authority in ["old", "new"] {
        fs::create_dir(file(authority)).expect("ours");
        for line in ["cert init", "cert issue server m --hosts=127.0.0.1", "cert issue client root"] {
            let made =
                Command::new(tools::cairn()).args(line.split(' ')).current_dir(file(authority)).output();
            assert!(made.expect("cairn runs").status.success());
        }
    }
    let mut server = Server::idle(Program::cairn());
    let url = format!("https://127.0.0.1:{}", free_ports().0);
    let [cert, key, authority] = ["m.pem", "m.key", "ca.pem"].map(|name| file(&format!("new/certs/{name}")));
    let flags = format!(
        "--listen-client-urls={},{url} --cert-file={cert} --key-file={key} --trusted-ca-file={authority} --client-cert-auth",
        server.url()
    );
    server.give(flags.split(' ').map(str::to_owned));
    server.restart().await;
    refused(&format!("--endpoints={url} --cacert={authority} get k"), 1, "give --cert and --key");

    let [cert, key, authority] =
        ["root.pem", "root.key", "ca.pem"].map(|name| file(&format!("old/certs/{name}")));
    let tls = format!("--endpoints={url} --cert={cert} --key={key} --cacert={authority}");
    let running = Running::start(&format!("{tls} backup {} --every=100ms", file("backups")));
    let renew = |old: &str| fs::rename(old.replace("/old/", "/new/"), old).expect("ours");
    assert!(running.says("failed").contains("--cacert"));
    fs::copy(authority.replace("/old/", "/new/"), &authority).expect("ours");
    running.says("does not trust the authority of --cert");
    renew(&key);
    renew(&cert);
    running.says("saved and checked");
}
