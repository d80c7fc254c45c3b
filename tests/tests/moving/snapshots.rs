// SPDX-License-Identifier: Apache-2.0
//! Snapshots carry everything from etcd to Cairn and back.

use cairn_tests::server::{Program, Server};
use cairn_tests::{scale, tools};

use crate::support::{Content, cairnctl, etcdctl, etcds, fill, into, must, protect, refused};

// rule: IM-1, IM-2, EX-1, EX-3, EX-4, BM-5
#[tokio::test]
async fn snapshots_carry_everything_from_etcd_to_cairn_and_back() {
    let Some(etcd) = tools::etcd() else { return };
    let (dir, keys) = (tempfile::tempdir().expect("a directory"), scale::count(1_000, 100_000));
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
    let (theirs, ours) = (must(&etcd.etcdutl, &status), cairnctl(&status));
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
    std::fs::create_dir_all(members[0].data_dir().join("member.converting/wal")).expect("ours");
    Server::found_cluster(&mut members).await;
    // Another crash comes between the two renames.
    members[1].kill();
    let dir = members[1].data_dir();
    std::fs::rename(dir.join("member"), dir.join("member.converting")).expect("ours");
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
    let (file, new) = (server.data_dir().with_file_name("saved.db"), server.data_dir().with_file_name("new"));
    etcdctl(&server, &format!("snapshot save {}", file.display()));
    let whole = std::fs::read(&file).expect("saved");
    let mut holed = whole.clone();
    holed[whole.len() / 4..whole.len() / 2].fill(0);
    for (bytes, skip, words) in [
        (&holed[..], false, "does not fit its checksum"),
        (&holed[..], true, "is damaged"),
        (&whole[..20_100], false, "has no checksum"),
        (&whole[..20_100], true, "it was cut off"),
    ] {
        std::fs::write(&file, bytes).expect("ours");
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
