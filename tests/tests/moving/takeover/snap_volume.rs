// SPDX-License-Identifier: Apache-2.0
//! If `member/snap` is a volume of its own, the store stays on it: after the takeover, a restore, and a new join.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Command;

use cairn_tests::server::{Program, Server};
use cairn_tests::tools::{self, Etcd};

use super::cluster::{Layout, found, swap, takeover_command};
use super::refusal;
use crate::moving::support::{cairnctl, etcdctl, etcds, into, must, run, until};

const LAYOUT: Layout = Layout::Linked("member/snap");

fn volume_of(server: &Server) -> PathBuf {
    server.data_dir().with_file_name("volume")
}

/// Returns a lone member that has taken over `k=etcd`, and has then written `k=cairn`.
async fn taken_over(etcd: &Etcd, has_wal_dir: bool) -> Server {
    let mut server = found(&etcds(etcd)[0], 1, LAYOUT).await.remove(0);
    etcdctl(&server, "put k etcd");
    if has_wal_dir {
        server.stop().await;
        let wal = server.data_dir().with_file_name("wal");
        fs::rename(server.data_dir().join("member/wal"), &wal).expect("ours");
        server.give([format!("--wal-dir={}", wal.display())]);
    }
    swap(&mut server).await.expect("a takeover");
    until("it is complete", async || server.log().contains("from etcd is complete")).await;
    etcdctl(&server, "put k cairn");
    server
}

/// Leaves nothing in the data directory but the link to the volume, as a new container does.
fn recreate_data_dir(server: &Server) {
    let data = server.data_dir();
    if data.exists() {
        fs::remove_dir_all(&data).expect("ours");
    }
    fs::create_dir_all(data.join("member")).expect("ours");
    symlink(volume_of(server), data.join("member/snap")).expect("ours");
}

async fn assert_start_fails(server: &mut Server, code: i32, words: &str) {
    server.begin();
    assert_eq!(server.ended().await.code(), Some(code), "{}", server.log());
    assert!(server.log().contains(words), "{}", server.log());
}

/// Deletes what the member calls removable.
async fn remove_named_files(server: &Server) {
    until("it is complete", async || server.log().contains("from etcd is complete")).await;
    let log = server.log();
    let line = log.lines().find(|line| line.contains("from etcd is complete")).expect("it is logged");
    let entry: serde_json::Value = serde_json::from_str(line).expect("JSON");
    let named = entry["etcd-files"].as_str().expect("a list").replace(',', " ");
    must("rm".as_ref(), &format!("-r {named}"));
}

fn value(server: &Server) -> String {
    etcdctl(server, "get k --print-value-only")
}

#[tokio::test]
async fn a_new_container_has_every_write_after_the_operator_has_deleted_what_the_log_names() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut taken_over(&etcd, true).await;
    remove_named_files(server).await;
    assert!(!volume_of(server).join("db").exists());
    server.kill();

    recreate_data_dir(server);
    server.become_another(&etcd.etcd);
    server.begin();
    assert!(!server.ended().await.success(), "the volume keeps etcd out");
    server.become_another(&tools::cairn());
    server.restart().await;
    assert_eq!(value(server), "cairn\n");
}

#[tokio::test]
async fn the_tools_find_the_store_and_its_wal_from_etcds_data_directory() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut taken_over(&etcd, false).await;
    let hash = etcdctl(server, "endpoint hashkv");
    server.kill();
    let data = server.data_dir().display().to_string();
    for dir in ["", "/member", "/member/snap", "/member/snap/member"] {
        assert_eq!(must(&tools::engine(), &format!("get {data}{dir} k --raw")), "cairn", "{dir}");
    }
    let offline = cairnctl(&format!("hashkv {data}/member/snap/db"));
    let number = offline.split(',').next().expect("a hash");
    assert!(hash.contains(&format!(", {number}")), "{hash} and {offline}");
}

#[tokio::test]
async fn the_tools_refuse_the_outdated_database_of_etcd() {
    let Some(etcd) = tools::etcd() else { return };
    for layout in [LAYOUT, Layout::Linked("member")] {
        let server = &mut found(&etcds(&etcd)[0], 1, layout).await[0];
        swap(server).await.expect("a takeover");
        server.kill();
        let data = server.data_dir().display().to_string();
        for (line, words) in [
            (format!("snapshot status {data}/member/snap/db"), "before the takeover"),
            (
                format!("snapshot restore {data}/member/snap/db --skip-hash-check --data-dir={data}.new"),
                "before the takeover",
            ),
        ] {
            let (code, text) = run(&tools::cairnctl(), &line);
            assert!(code != 0 && text.contains(words), "{layout:?}: {line}: {text}");
        }
        let mut status = Command::new(tools::cairnctl());
        status.args(["snapshot", "status", "db"]).current_dir(server.data_dir().join("member/snap"));
        let errors = status.output().expect("it runs").stderr;
        assert!(String::from_utf8_lossy(&errors).contains("before the takeover"), "{layout:?}");

        let link = server.data_dir().with_file_name("latest.db");
        symlink(server.data_dir().join("member/snap/db"), &link).expect("ours");
        let store = if layout == LAYOUT { "member/snap/member" } else { "member" };
        fs::remove_file(server.data_dir().join(store).join("CAIRN")).expect("ours");
        let (code, text) = run(&tools::cairnctl(), &format!("snapshot status {}", link.display()));
        assert!(code != 0 && text.contains("before the takeover"), "{layout:?}: {text}");
    }
}

#[tokio::test]
async fn the_tools_refuse_old_files_under_a_mount_point_but_not_those_of_a_later_restore() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut found(&etcds(&etcd)[0], 1, Layout::Linked("member")).await[0];
    let data = server.data_dir();
    let [snapshot, old, restored] = ["saved.db", "old", "restored"].map(|name| data.with_file_name(name));
    etcdctl(server, &format!("snapshot save {}", snapshot.display()));
    server.stop().await;
    let member = data.join("member");
    must("cp".as_ref(), &format!("-rL {} {}", member.display(), old.display()));
    swap(server).await.expect("a takeover");
    server.kill();

    fs::remove_file(&member).expect("the volume is missing");
    fs::rename(&old, &member).expect("ours");
    let data = data.display();
    let lines = [
        format!("snapshot status {data}/member/snap/db"),
        format!("snapshot restore {data}/member/snap/db --skip-hash-check --data-dir={data}.restored"),
        format!("restore {data} --data-dir={data}.converted"),
        format!("hashkv {data}"),
        format!("defrag --data-dir={data}"),
    ];
    for line in &lines {
        let (code, text) = run(&tools::cairnctl(), line);
        assert!(code != 0 && text.contains("mount any missing"), "{line}: {text}");
    }

    must(
        &etcd.etcdutl,
        &format!("snapshot restore {} --data-dir={}", snapshot.display(), restored.display()),
    );
    fs::remove_dir_all(&member).expect("ours");
    let volume = volume_of(server);
    fs::remove_dir_all(&volume).expect("ours");
    fs::rename(restored.join("member"), &volume).expect("ours");
    symlink(volume, &member).expect("ours");
    for line in &lines {
        cairnctl(line);
    }
}

#[tokio::test]
async fn a_missing_volume_is_still_refused_after_a_restore_by_etcdutl() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut found(&etcds(&etcd)[0], 1, Layout::Linked("member")).await[0];
    let data = server.data_dir();
    let [snapshot, old, restored] = ["saved.db", "old", "restored"].map(|name| data.with_file_name(name));
    etcdctl(server, &format!("snapshot save {}", snapshot.display()));
    server.stop().await;
    let member = data.join("member");
    must("cp".as_ref(), &format!("-rL {} {}", member.display(), old.display()));
    swap(server).await.expect("a takeover");
    server.kill();
    let target = format!("{} --data-dir={}", into(server), restored.display());
    must(&etcd.etcdutl, &format!("snapshot restore {} {target}", snapshot.display()));
    fs::remove_file(&member).expect("ours");
    symlink(restored.join("member"), &member).expect("ours");
    server.restart().await;
    server.kill();

    fs::remove_file(&member).expect("the volume is missing");
    assert_start_fails(server, 1, "store-is-in-member shows that a member has run").await;
    must("rm".as_ref(), &format!("-rf {}", member.display()));
    fs::rename(&old, &member).expect("old files lie under the mount point");
    assert_start_fails(server, 5, "store-is-in-member is in the way: mount").await;
    let log = server.log();
    assert!(!log.lines().last().is_some_and(|line| line.contains("etcd can start")), "{log}");
    assert!(run(&tools::engine(), &format!("dump {}", data.display())).1.contains("mount any missing"));
}

#[tokio::test]
async fn a_restore_by_etcdutl_is_converted_alike_with_and_without_the_volume() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut found(&etcds(&etcd)[0], 1, Layout::Plain).await[0];
    let data = server.data_dir();
    let snapshot = data.with_file_name("saved.db");
    etcdctl(server, "put k etcd");
    etcdctl(server, &format!("snapshot save {}", snapshot.display()));
    server.stop().await;
    fs::remove_dir_all(&data).expect("ours");
    let target = format!("{} --data-dir={}", into(server), data.display());
    must(&etcd.etcdutl, &format!("snapshot restore {} {target}", snapshot.display()));
    fs::rename(data.join("member/snap"), volume_of(server)).expect("ours");
    symlink(volume_of(server), data.join("member/snap")).expect("ours");

    server.become_another(&tools::cairn());
    server.restart().await;
    // A member that waited for an agreement would never hear of one from peers that have converted by themselves.
    assert!(server.log().contains("converting a data directory that etcdutl restored"), "{}", server.log());
    assert!(volume_of(server).join("member/engine.db").is_file());
    server.kill();

    let wal = data.join("member/wal");
    fs::rename(&wal, data.with_file_name("unmounted")).expect("ours");
    server.become_another(&etcd.etcd);
    server.begin();
    assert!(!server.ended().await.success(), "the volume keeps etcd out");
    fs::rename(data.with_file_name("unmounted"), &wal).expect("etcd has made no WAL");
    server.become_another(&tools::cairn());
    server.restart().await;
    assert_eq!(value(server), "etcd\n");
    server.kill();

    // An old restore lies under the mount points.
    let old = data.with_file_name("old");
    let target = format!("{} --data-dir={}", into(server), old.display());
    must(&etcd.etcdutl, &format!("snapshot restore {} {target}", snapshot.display()));
    for name in ["member/snap", "member/wal"] {
        must("rm".as_ref(), &format!("-r {}", data.join(name).display()));
        fs::rename(old.join(name), data.join(name)).expect("ours");
    }
    assert_start_fails(server, 5, "store-is-in-snap is in the way: mount").await;
}

#[tokio::test]
async fn a_wal_below_snap_is_not_among_the_files_that_may_be_removed() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut found(&etcds(&etcd)[0], 1, Layout::Plain).await[0];
    server.stop().await;
    let member = server.data_dir().join("member");
    fs::rename(member.join("wal"), member.join("snap/wal")).expect("ours");
    symlink("snap/wal", member.join("wal")).expect("ours");
    swap(server).await.expect("a takeover");
    remove_named_files(server).await;
    etcdctl(server, "put k cairn");
    server.kill();
    server.restart().await;
    assert_eq!(value(server), "cairn\n");
}

#[tokio::test]
async fn the_rehearsal_ends_with_a_reminder_about_the_wal() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut found(&etcds(&etcd)[0], 1, LAYOUT).await[0];
    let (code, text) = takeover_command(server, "rehearse");
    let words = Vec::from_iter(text.split_whitespace()).join(" ");
    let verdict = words.split_once("GO. ").unwrap_or_default().1;
    assert!(code == 0 && verdict.contains("member/wal outlives a restart"), "{text}");
}

#[tokio::test]
async fn a_member_whose_volumes_are_missing_does_not_start_empty() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut taken_over(&etcd, true).await;
    server.kill();
    let volume = volume_of(server);
    let wal = server.data_dir().with_file_name("wal");

    fs::rename(&volume, volume.with_extension("unmounted")).expect("ours");
    assert_start_fails(server, 5, "leads nowhere").await;
    fs::create_dir(&volume).expect("ours");
    assert_start_fails(server, 5, "there is a WAL, but neither a store").await;
    // Old files may lie under a mount point.
    fs::copy(volume.with_extension("unmounted").join("db"), volume.join("db")).expect("ours");
    let data = server.data_dir().display().to_string();
    for (line, words) in [
        (format!("restore {data} --data-dir={data}.new"), "mount any missing volume"),
        (format!("snapshot status {data}/member/snap/db"), "before the takeover"),
    ] {
        let (code, text) = run(&tools::cairnctl(), &line);
        assert!(code != 0 && text.contains(words), "{line}: {text}");
    }
    fs::remove_file(volume.join("db")).expect("ours");
    fs::rename(&wal, wal.with_extension("unmounted")).expect("ours");
    assert_start_fails(server, 1, "proxy shows that a member has run").await;
    // A kill has left only etcd's segments on the WAL's volume, and the container is new.
    recreate_data_dir(server);
    for name in ["wal.etcd", "wal.etcd.partial"] {
        fs::create_dir_all(wal.join(name)).expect("ours");
        assert_start_fails(server, 1, &format!("{name} shows that a member has run")).await;
        fs::remove_dir(wal.join(name)).expect("ours");
    }

    for dir in [volume, wal] {
        fs::rename(dir.with_extension("unmounted"), dir).expect("nothing was written there");
    }
    server.restart().await;
    assert_eq!(value(server), "cairn\n");
}

#[tokio::test]
async fn the_store_of_a_start_without_the_volumes_is_named_once_they_are_mounted() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut found(&etcds(&etcd)[0], 1, LAYOUT).await[0];
    etcdctl(server, "put k etcd");
    server.stop().await;
    let member = server.data_dir().join("member");
    let unmounted = server.data_dir().with_file_name("unmounted");
    fs::rename(&member, &unmounted).expect("ours");
    server.become_another(&tools::cairn());
    server.restart().await;
    server.kill();

    fs::remove_dir_all(member.join("wal")).expect("ours");
    for name in ["snap", "wal"] {
        fs::rename(unmounted.join(name), member.join(name)).expect("ours");
    }
    assert_start_fails(server, 5, "move the files directly in").await;
    must("find".as_ref(), &format!("{} -maxdepth 1 -type f -delete", member.display()));
    swap(server).await.expect("a takeover");
    assert_eq!(value(server), "etcd\n");
}

#[tokio::test]
async fn each_start_names_the_files_of_etcd_that_are_left() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut taken_over(&etcd, false).await;
    server.kill();
    let names = ["0000000000000002-00000000000186a1.snap", "00000000000186a1.snap.db", "nightly.snap"];
    names.iter().for_each(|name| fs::write(volume_of(server).join(name), "").expect("ours"));
    server.restart().await;
    let is_named_again = async || {
        let log = server.log();
        log.rsplit("starting an etcd server").next().is_some_and(|last| last.contains("may be removed"))
    };
    until("the files are named again", is_named_again).await;
    assert_eq!(names.map(|name| server.log().contains(name)), [true, true, false]);
}

#[tokio::test]
async fn a_restore_starts_only_with_its_store_on_the_volume_and_its_wal_outside() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut taken_over(&etcd, false).await;
    let data = server.data_dir();
    let [snapshot, restored] = ["saved.db", "restored"].map(|name| data.with_file_name(name));
    etcdctl(server, &format!("snapshot save {}", snapshot.display()));
    etcdctl(server, "put k later");
    server.kill();
    let target = format!("{} --data-dir={}", into(server), restored.display());
    cairnctl(&format!("snapshot restore {} {target}", snapshot.display()));

    fs::copy(restored.join("member/CAIRN"), data.join("member/CAIRN")).expect("ours");
    assert_start_fails(server, 5, "have a member").await;
    assert!(run(&tools::engine(), &format!("dump {}", data.display())).1.contains("have a member"));
    fs::remove_file(data.join("member/CAIRN")).expect("ours");

    fs::remove_dir_all(volume_of(server).join("member")).expect("ours");
    fs::rename(&data, data.with_extension("old")).expect("ours");
    fs::rename(&restored, &data).expect("ours");
    symlink(volume_of(server), data.join("member/snap")).expect("ours");
    assert_start_fails(server, 5, "is not on the volume").await;
    fs::remove_file(data.join("member/snap")).expect("ours");
    fs::rename(&data, &restored).expect("ours");
    fs::rename(data.with_extension("old"), &data).expect("ours");
    let (code, text) = run(&tools::cairnctl(), &format!("restore {} {}", snapshot.display(), into(server)));
    assert!(code != 0 && text.contains("belongs on its volume"), "{text}");

    fs::rename(restored.join("member"), volume_of(server).join("member")).expect("ours");
    assert_start_fails(server, 5, "is inside the volume of the store").await;

    fs::remove_dir_all(data.join("member/wal")).expect("ours");
    fs::rename(volume_of(server).join("member/wal"), data.join("member/wal")).expect("ours");
    server.restart().await;
    assert_eq!(value(server), "cairn\n");
}

#[tokio::test]
async fn an_empty_member_puts_its_store_on_the_volume_and_does_not_start_without_it() {
    let mut server = Server::idle(Program::cairn());
    fs::create_dir(volume_of(&server)).expect("ours");
    recreate_data_dir(&server);
    server.restart().await;
    assert!(volume_of(&server).join("member/engine.db").is_file());
    server.kill();

    let volume = volume_of(&server);
    fs::rename(&volume, volume.with_extension("unmounted")).expect("ours");
    fs::create_dir(&volume).expect("ours");
    fs::rename(server.data_dir().join("member/wal"), volume.with_file_name("wal")).expect("it is outside");
    assert_start_fails(&mut server, 1, "its store is missing").await;
}

#[tokio::test]
async fn a_wal_among_the_files_of_the_database_is_refused_before_the_seal() {
    let Some(etcd) = tools::etcd() else { return };
    let server = &mut found(&etcds(&etcd)[0], 1, LAYOUT).await[0];
    server.stop().await;
    let volume = volume_of(server);
    let wal = server.data_dir().join("member/wal");
    must("find".as_ref(), &format!("{} -name *.wal -exec mv -t {} {{}} +", wal.display(), volume.display()));
    server.give([format!("--wal-dir={}", volume.display())]);
    server.restart().await;

    let (code, text) = takeover_command(server, "rehearse");
    assert!(code == 1 && text.contains("NO-GO  layout"), "{text}");
    server.stop().await;
    refusal(server, 5, "into a directory of their own").await;
}
