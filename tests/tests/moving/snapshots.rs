// SPDX-License-Identifier: Apache-2.0
//! Snapshots carry everything from etcd to Cairn and back.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use cairn_tests::process::ChildGuard;
use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};
use rustix::process::Signal;

use crate::moving::support::{
    Content, cairnctl, etcdctl, etcds, fill, into, must, protect, refused, run, until,
};

// rule: IM-1, IM-2, EX-1, EX-3, EX-4, BM-5
#[tokio::test]
async fn snapshots_carry_everything_from_etcd_to_cairn_and_back() {
    let Some(etcd) = tools::etcd() else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let keys = scale::count(1_000, 100_000);
    let dir = dir.path().display();
    let first = Server::start(etcds(&etcd).remove(0)).await;
    fill(&first, keys).await;
    protect(&first);
    let content = Content::of(&first);
    etcdctl(&first, &format!("snapshot save {dir}/in.db"));

    let mut cairn = Server::idle(Program::cairn().arg(format!("--wal-dir={dir}/log")));
    cairnctl(&format!("snapshot restore {dir}/in.db --wal-dir={dir}/log {}", into(&cairn)));
    cairn.restart().await;
    content.is_served_by(&cairn);
    etcdctl(&cairn, &format!("snapshot save {dir}/out.db"));
    let status = format!("snapshot status {dir}/out.db");
    let theirs = must(&etcd.etcdutl, &status);
    let ours = cairnctl(&status);
    assert!(theirs.split(", ").take(2).eq(ours.split(", ").take(2)), "hash and revision: {theirs}");

    for program in etcds(&etcd) {
        let version = must(&program.path, "--version")["etcd Version: ".len()..][..3].to_owned();
        cairnctl(&format!("snapshot convert {dir}/out.db {dir}/old.db --storage-version={version}"));
        let mut back = Server::idle(program);
        must(&etcd.etcdutl, &format!("snapshot restore {dir}/old.db {}", into(&back)));
        back.restart().await;
        content.is_served_by(&back);
    }
    cairnctl(&format!(
        "--endpoints={} --user=root:secret snapshot save {dir}/old.db --storage-version=3.6",
        cairn.url()
    ));
    assert!(cairnctl(&format!("snapshot status {dir}/old.db")).ends_with(", 3.6.0\n"));
    assert!(scale::score("keys-there-and-back", keys, 1_000));
}

#[tokio::test]
async fn a_cluster_starts_on_the_directories_that_etcdutl_restored() {
    let Some(etcd) = tools::etcd() else { return };
    let first = Server::start(Program::cairn()).await;
    fill(&first, 500).await;
    let file = first.data_dir().with_file_name("saved.db").display().to_string();
    etcdctl(&first, &format!("snapshot save {file}"));
    let mut members = [Server::idle(Program::cairn()), Server::idle(Program::cairn())];
    let cluster = format!("--initial-cluster=m0={},m1={}", members[0].peer_url(), members[1].peer_url());
    for (n, member) in members.iter().enumerate() {
        must(&etcd.etcdutl, &format!("snapshot restore {file} {} --name=m{n} {cluster}", into(member)));
    }
    // A crash has interrupted an earlier conversion.
    fs::create_dir_all(members[0].data_dir().join("member.converting/wal")).expect("ours");
    Server::found_cluster(&mut members).await;
    // Another crash comes between the two renames.
    members[1].kill();
    let dir = members[1].data_dir();
    fs::rename(dir.join("member"), dir.join("member.converting")).expect("ours");
    members[1].restart().await;
    let content = Content::of(&first);
    members.iter().for_each(|member| content.is_served_by(member));
    assert!(dir.join("member.etcd/snap/db").is_file());
}

#[tokio::test]
async fn a_damaged_snapshot_makes_nothing() {
    let Some(etcd) = tools::etcd() else { return };
    let server = Server::start(Program::etcd(&etcd)).await;
    fill(&server, 1_000).await;
    let file = server.data_dir().with_file_name("saved.db");
    let new = server.data_dir().with_file_name("new");
    etcdctl(&server, &format!("snapshot save {}", file.display()));
    let whole = fs::read(&file).expect("saved");
    let mut holed = whole.clone();
    holed[whole.len() / 4..whole.len() / 2].fill(0);
    for (bytes, skip, words) in [
        (&holed[..], false, "does not fit its checksum"),
        (&holed[..], true, "is damaged"),
        (&whole[..20_100], false, "it was cut off after 20100 bytes"),
        (&whole[..20_100], true, "it was cut off after 20100 bytes"),
        (&whole[..20_480], false, "it was cut off after 20480 bytes"),
        (&whole[..whole.len() - 1], false, "it was cut off"),
        (&whole[..whole.len() - 32], false, "give --skip-hash-check"),
    ] {
        fs::write(&file, bytes).expect("ours");
        refused(
            &format!(
                "snapshot restore {} --data-dir={} --skip-hash-check={skip}",
                file.display(),
                new.display()
            ),
            1,
            words,
        );
        assert!(!new.exists());
    }
}

/// The restore of etcd 3.4 leaves the database as it is. The test does the same by a copy.
// rule: EX-4
#[tokio::test]
async fn a_restored_directory_has_the_members_of_its_log_and_not_those_of_the_old_cluster() {
    let Some(etcd) = tools::etcd() else { return };
    let old = Server::start(Program::cairn()).await;
    etcdctl(&old, "put k v");
    etcdctl(&old, "member add gone --learner --peer-urls=http://127.0.0.1:1");
    let file = old.data_dir().with_file_name("saved.db");
    etcdctl(&old, &format!("snapshot save {}", file.display()));
    let mut new = Server::idle(Program::cairn());
    must(&etcd.etcdutl, &format!("snapshot restore {} {}", file.display(), into(&new)));
    let snapshot = fs::read(&file).expect("saved");
    fs::write(new.data_dir().join("member/snap/db"), &snapshot[..snapshot.len() - 32]).expect("ours");
    new.restart().await;
    let members = etcdctl(&new, "member list");
    assert!(members.lines().count() == 1 && members.contains(&new.peer_url()), "{members}");
    assert_eq!(etcdctl(&new, "get k"), "k\nv\n");
}

/// Runs a line of the shell in `dir`.
fn shell(dir: &Path, line: &str) {
    assert!(
        Command::new("sh").args(["-ec", line]).current_dir(dir).status().expect("sh").success(),
        "{line}"
    );
}

/// Returns each command of `cairnctl` that reads a snapshot. They write `new` and `new.db` beside it.
fn readers(file: &Path) -> [String; 4] {
    let new = file.with_file_name("new").display().to_string();
    let file = file.display();
    [
        format!("snapshot status {file}"),
        format!("hashkv {file}"),
        format!("snapshot convert {file} {new}.db --storage-version=3.5"),
        format!("snapshot restore {file} --data-dir={new} --initial-cluster-token=t --json"),
    ]
}

#[tokio::test]
async fn every_command_reads_a_snapshot_in_gzip_or_zip() {
    let Some(etcd) = tools::etcd() else { return };
    let server = Server::start(Program::etcd(&etcd)).await;
    fill(&server, 100).await;
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    etcdctl(&server, &format!("snapshot save {}/plain", dir.display()));
    // Parallel compressors write several gzip streams in a row.
    shell(dir, "gzip <plain >gzip; (head -c 9000 plain | gzip; tail -c +9001 plain | gzip) >streams");
    shell(
        dir,
        "mkdir in; cp plain in; python3 -m zipfile -c zip in; head -c -9 gzip >cut-gzip; head -c -9 zip >cut-zip",
    );
    let results = |name: &str| {
        let said = readers(&dir.join(name)).map(|line| cairnctl(&line));
        let restored: serde_json::Value = serde_json::from_str(&said[3]).expect("JSON");
        let converted = fs::read(dir.join("new.db")).expect("written");
        shell(dir, "rm -r new new.db");
        must(&tools::engine(), &format!("restore {0}/{name} {0}/new", dir.display()));
        assert_eq!(cairnctl(&format!("hashkv {}/new", dir.display())), said[1], "{name}");
        shell(dir, "rm -r new");
        (said[..2].to_vec(), restored["new_cluster"].clone(), converted)
    };
    let plain = results("plain");
    for name in ["gzip", "streams", "zip"] {
        assert!(results(name) == plain, "{name}");
    }
    for line in ["cut-gzip", "cut-zip"].iter().flat_map(|name| readers(&dir.join(name))) {
        refused(&line, 1, "is damaged or cut off");
    }
    assert_eq!(fs::read_dir(dir).expect("ours").count(), 7, "nothing is left behind");
}

#[tokio::test]
async fn a_sound_file_of_another_kind_is_named_and_not_called_damaged() {
    let mut server = Server::start(Program::cairn()).await;
    server.stop().await;
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let member = server.data_dir().display().to_string();
    for command in ["backup", "export"] {
        must(&tools::engine(), &format!("{command} {member} {}/{command}", dir.display()));
    }
    shell(dir, &format!("cp {member}/member/engine.db .; : >empty; echo '<h1>Not Found</h1>' >page"));
    shell(
        dir,
        "tar cf tar page; tar czf tgz page; python3 -m zipfile -c two page empty; gzip <backup >packed",
    );
    fs::write(dir.join("xz"), b"\xfd7zXZ\0\0\x04").expect("ours");
    fs::write(dir.join("zstd"), b"\x28\xb5\x2f\xfd\x24\0").expect("ours");
    fs::write(dir.join("state.db"), b"SQLite format 3\0\x10\0").expect("ours");
    for (name, words) in [
        ("engine.db", "run `cairnctl snapshot save FILE`"),
        ("backup", "a backup in the format of `engine backup`"),
        ("export", "run `engine import FILE DIR`"),
        ("empty", "but an empty file"),
        ("page", "but a text file"),
        ("tar", "but a tar archive"),
        ("tgz", "a gzip file that holds no snapshot of etcd, but a tar archive"),
        ("two", "a zip archive of 2 files"),
        ("packed", "but a backup"),
        ("xz", "but an xz file"),
        ("zstd", "but a zstd file"),
        ("state.db", "but an SQLite database"),
    ] {
        for line in
            readers(&dir.join(name)).iter().filter(|line| name != "backup" || !line.contains("restore"))
        {
            let (status, said) = run(&tools::cairnctl(), line);
            assert!(status == 1 && said.contains(words) && !said.contains("damaged"), "{line}: {said}");
        }
    }
    // The way that the message names for a lone engine.db.
    must(&tools::engine(), &format!("export {0} {0}/saved", dir.display()));
    // A backup whose first mark is damaged is still a backup.
    shell(dir, "printf x | dd of=backup conv=notrunc status=none");
    refused(&readers(&dir.join("backup"))[3], 1, "is damaged");
}

#[tokio::test]
async fn an_interrupted_save_keeps_the_old_file_and_says_how_to_continue() {
    let server = Server::start(Program::cairn()).await;
    let file = server.data_dir().with_file_name("saved.db");
    let part = file.with_extension("db.part");
    let shown = file.display();
    // This listener takes the connection to the member's place, and then stays silent.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let save = |url: String| format!("--endpoints={url} --dial-timeout=600s snapshot save {shown}");
    fs::write(&file, "old").expect("ours");
    for (signal, status) in [(Signal::INT, 130), (Signal::TERM, 143)] {
        let line = save(silent.local_addr().expect("bound").to_string());
        let mut command = Command::new(tools::cairnctl());
        let child = ChildGuard::spawn(command.args(line.split(' ')).stderr(Stdio::piped()));
        let _connection = silent.accept().expect("it connects");
        child.signal(signal);
        let ended = child.wait_with_output();
        let last_line = format!("interrupted: {shown} was not written; run the same command again\n");
        assert_eq!(
            (ended.status.code(), String::from_utf8_lossy(&ended.stderr)),
            (Some(status), last_line.into())
        );
        assert!(fs::read(&file).expect("kept") == b"old" && !part.exists());
    }
    // The part of a running command is left alone. That of a killed one is taken over, however long it is.
    fs::write(&part, vec![7; 1 << 20]).expect("ours");
    let running = fs::File::open(&part).expect("ours");
    running.lock().expect("nobody has it");
    refused(&save(server.url()), 5, "another command writes");
    running.unlock().expect("ours");
    refused(&format!("snapshot convert {shown}.part {shown} --storage-version=3.5"), 128, "rename it");
    cairnctl(&save(server.url()));
    cairnctl(&format!("snapshot convert {shown} {shown} --storage-version=3.5"));
    assert!(!part.exists());
}

#[tokio::test]
async fn an_interrupted_rewrite_removes_its_part_and_leaves_the_database() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path();
    let shown = dir.display();
    // Each command waits at a known step: `convert` for its input, the others for the lock of the database.
    shell(dir, "mkfifo input; mkdir -p member/snap; echo old >member/snap/db");
    let lock = fs::File::open(dir.join("member/snap/db")).expect("ours");
    lock.lock().expect("nobody has it");
    for line in [
        format!("snapshot convert {shown}/input {shown}/member/snap/db --storage-version=3.5"),
        format!("defrag --data-dir={shown} --timeout=0"),
        format!("migrate storage --data-dir={shown} --target-version=3.6 --timeout=0"),
    ] {
        let mut command = Command::new(tools::cairnctl());
        let child = ChildGuard::spawn(command.args(line.split(' ')).stderr(Stdio::piped()));
        let has_database_open = async || {
            let files = fs::read_dir(format!("/proc/{}/fd", child.id())).expect("it runs").flatten();
            files
                .filter_map(|fd| fs::read_link(fd.path()).ok())
                .any(|path| path.starts_with(dir.join("member")))
        };
        until("the command has begun", has_database_open).await;
        child.signal(Signal::TERM);
        let ended = child.wait_with_output();
        assert!(
            ended.status.code() == Some(143) && ended.stderr.ends_with(b"run the same command again\n"),
            "{ended:?}"
        );
        shell(dir, "test \"$(cat member/snap/*)\" = old; test ! -e member/snap/db.part");
    }
}
