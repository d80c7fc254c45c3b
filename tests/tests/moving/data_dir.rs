// SPDX-License-Identifier: Apache-2.0
//! `migrate from-data-dir` finds everything that a killed etcd had answered.

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;

use cairn_tests::server::{Program, Server};
use cairn_tests::tools;

use crate::support::{Content, cairnctl, etcdctl, etcds, fill, into, protect, refused, write};

// rule: WA-1, WA-2, WA-3, WA-4, BC-2
#[tokio::test]
async fn the_log_of_a_killed_etcd_is_replayed_onto_its_database() {
    let Some(etcd) = tools::etcd() else { return };
    for program in etcds(&etcd) {
        let mut old = Server::start(program).await;
        etcdctl(&old, "put first 1");
        let (dir, early) = (old.data_dir(), old.data_dir().with_file_name("early.db"));
        etcdctl(&old, &format!("snapshot save {}", early.display()));
        fill(&old, 1_000).await;
        protect(&old);
        refused(&format!("--endpoints={} --user=ann:first put denied 1", old.url()), 1, "permission denied");
        etcdctl(&old, "put last 1");
        let content = Content::of(&old);
        let migrate = |new: &Server| format!("migrate from-data-dir {} {}", dir.display(), into(new));
        refused(&migrate(&Server::idle(Program::cairn())), 1, "stop it first");
        old.kill();
        // The second time the database is an early one, so nearly everything comes from the log.
        for from_log in [false, true] {
            let mut new = Server::idle(Program::cairn());
            let said = cairnctl(&migrate(&new));
            assert!(!from_log || said.contains("1 lacked a permission"));
            new.restart().await;
            content.is_served_by(&new);
            fs::copy(&early, dir.join("member/snap/db")).expect("ours");
        }
        old.become_another(&tools::cairn());
        old.begin();
        assert_eq!(
            old.ended().await.code(),
            Some(5),
            "a member does not take over a directory that etcd ran on"
        );
    }
}

// rule: WD-1, WD-2, WD-3
#[tokio::test]
async fn a_torn_end_of_the_log_is_forgiven_and_other_damage_makes_nothing() {
    let Some(etcd) = tools::etcd() else { return };
    let mut old = Server::start(etcds(&etcd).remove(0)).await;
    write(&old.client().await, 0..1_000, 100, 0).await;
    old.kill();
    let (dir, new) = (old.data_dir(), old.data_dir().with_file_name("new"));
    let path = dir.join("member/wal/0000000000000000-0000000000000000.wal");
    let bytes = fs::read(&path).expect("a log");
    let end = bytes[..1 << 20].iter().rposition(|byte| *byte != 0).expect("records") + 1;
    let log = File::options().write(true).open(&path).expect("ours");
    let line = format!("migrate from-data-dir {} --data-dir={}", dir.display(), new.display());
    // A changed byte, a lost sector, a blank length, and a length that reaches past all later records.
    for (at, damage) in [(end / 2, &[!bytes[end / 2]][..]), (8192, &[0; 512]), (16, &[0; 8]), (18, &[0x20])] {
        log.write_all_at(damage, at as u64).expect("ours");
        refused(&line, 1, ".wal: the record at offset");
        assert!(!new.exists());
        log.write_all_at(&bytes[..end], 0).expect("ours");
    }
    log.write_all_at(&[0; 2048], (end - 2048) as u64).expect("ours");
    assert!(cairnctl(&line).contains("a crash tore the last record"));
    fs::remove_file(&path).expect("ours");
    refused(&line, 1, "--from-wal-dir");
}
