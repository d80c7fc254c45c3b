// SPDX-License-Identifier: Apache-2.0
//! Tests `Maintenance.Snapshot`, as etcd's tools use it.

use crate::{
    members::{self, Members},
    support::{default_channel, idle_daemon, run, start_daemon},
};
use cairn_etcd::EtcdDatabase;
use cairn_proto::etcdserverpb::{self as pb, maintenance_client::MaintenanceClient};
use cairn_tests::request::{all_keys, put};
use cairn_tests::server::Server;
use rustix::process::Signal;
use sha2::{Digest as _, Sha256};
use std::{ffi::OsString, fs, process::ExitCode};

const KEYS: usize = 300;

async fn begin_snapshot(daemon: &Server) -> tonic::Streaming<pb::SnapshotResponse> {
    let mut maintenance = daemon.client().await.maintenance;
    maintenance.snapshot(pb::SnapshotRequest {}).await.expect("begins").into_inner()
}

// rule: SN-1, SN-2, SN-3, SN-4
#[test]
fn a_snapshot_is_an_image_of_etcds_database_in_pieces_and_its_checksum() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let mut kv = daemon.client().await.kv;
        for n in 0..KEYS {
            kv.put(put(format!("key-{n}"), vec![7; 500])).await.expect("put");
        }
        let mut stream = begin_snapshot(&daemon).await;
        let mut messages = Vec::new();
        while let Some(message) = stream.message().await.expect("goes on") {
            messages.push(message);
        }
        let checksum = messages.pop().expect("the last message");
        assert_eq!((checksum.remaining_bytes, checksum.blob.len()), (0, 32));
        let total: u64 = messages.iter().map(|message| message.blob.len() as u64).sum();
        let mut sent = 0;
        for (n, message) in messages.iter().enumerate() {
            sent += message.blob.len() as u64;
            assert_eq!(message.remaining_bytes, total - sent, "message {n}");
            assert_eq!(message.version, "3.7.0");
            assert!(message.blob.len() == 32_768 || message.remaining_bytes == 0, "message {n}");
        }
        let image: Vec<u8> = messages.iter().flat_map(|message| message.blob.iter().copied()).collect();
        assert_eq!(Sha256::digest(&image)[..], checksum.blob[..]);
        let source = EtcdDatabase::open(&image[..]).expect("a database of etcd");
        assert_eq!(source.bytes(), total);
    });
}

/// A thread makes the image. A caller that leaves must not keep the thread busy.
#[test]
fn a_caller_that_leaves_ends_its_snapshot_and_others_get_theirs() {
    run(async {
        let daemon = start_daemon(&[]).await;
        let mut kv = daemon.client().await.kv;
        for n in 0..20 {
            kv.put(put(format!("key-{n}"), vec![7; 400_000])).await.expect("put");
        }
        let mut maintenance = MaintenanceClient::new(default_channel(&daemon).await);
        for _ in 0..20 {
            let mut stream = maintenance.snapshot(pb::SnapshotRequest {}).await.expect("begins").into_inner();
            stream.message().await.expect("goes on").expect("a first message");
        }
    });
}

async fn image_of(daemon: &Server) -> Vec<u8> {
    let mut stream = begin_snapshot(daemon).await;
    let mut image = Vec::new();
    while let Some(message) = stream.message().await.expect("goes on") {
        image.extend(message.blob);
    }
    image
}

#[test]
fn a_daemon_on_a_restored_snapshot_has_the_keys_revisions_and_leases_of_that_moment() {
    run(async {
        let source = start_daemon(&[]).await;
        let grant = pb::LeaseGrantRequest { id: 7, ttl: 600 };
        source.client().await.lease.lease_grant(grant).await.expect("granted");
        let mut kv = source.client().await.kv;
        kv.put(put("plain", "old")).await.expect("put");
        kv.put(put("plain", "new")).await.expect("put");
        kv.put(pb::PutRequest { lease: grant.id, ..put("leased", "v") }).await.expect("put");
        let saved = kv.range(all_keys()).await.expect("listed").into_inner().kvs;
        let snapshot = source.dir().join("snapshot.db");
        fs::write(&snapshot, image_of(&source).await).expect("written");
        kv.put(put("later", "v")).await.expect("put");

        let mut restored = idle_daemon(&[]);
        let restore: [OsString; 4] =
            ["engine".into(), "restore".into(), snapshot.into(), restored.data_dir().into()];
        let restoring = tokio::task::spawn_blocking(|| cairn_engine_tool::run(restore));
        assert_eq!(restoring.await.expect("no panic"), ExitCode::SUCCESS);

        restored.restart().await;
        let mut kv = restored.client().await.kv;
        assert_eq!(kv.range(all_keys()).await.expect("listed").into_inner().kvs, saved);
        restored
            .client()
            .await
            .lease
            .lease_revoke(pb::LeaseRevokeRequest { id: grant.id })
            .await
            .expect("revoked");
        let left = kv.range(all_keys()).await.expect("listed").into_inner().kvs;
        assert_eq!(Vec::from_iter(left.iter().map(|pair| &pair.key[..])), [b"plain"]);
    });
}

#[test]
fn an_image_of_values_of_4_kb_is_little_larger_than_they_are() {
    const VALUE_BYTES: usize = 4096;
    run(async {
        let daemon = start_daemon(&[]).await;
        let mut kv = daemon.client().await.kv;
        for n in 0..KEYS {
            kv.put(put(format!("key-{n}"), vec![n as u8; VALUE_BYTES])).await.expect("put");
        }
        let file = image_of(&daemon).await;
        let (image, checksum) = file.split_last_chunk::<32>().expect("a checksum");
        assert_eq!(Sha256::digest(image)[..], checksum[..]);
        assert_eq!(EtcdDatabase::open(image).expect("a database of etcd").bytes(), image.len() as u64);
        assert!(image.len() < KEYS * VALUE_BYTES * 6 / 5, "{} bytes", image.len());
    });
}

// rule: SN-6
#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_follower_catches_up_before_its_snapshot_and_still_sends_one_without_a_quorum() {
    const LAST_KEY: &str = "the last acknowledged key";
    let has_last_key = |image: Vec<u8>| String::from_utf8_lossy(&image).contains(LAST_KEY);
    members::run(async {
        let mut members = Members::start(3, &[]).await;
        let leader = members.leader().await;
        let (follower, mut kv) = ((leader + 1) % 3, members.urls(leader).kv().await);
        members.member(follower).signal(Signal::STOP);
        for _ in 0..20 {
            kv.put(put("filler", vec![7; 400_000])).await.expect("put");
        }
        kv.put(put(LAST_KEY, Vec::new())).await.expect("put");
        members.member(follower).signal(Signal::CONT);
        assert!(has_last_key(image_of(members.member(follower)).await));

        members.kill(leader);
        members.kill((leader + 2) % 3);
        assert!(has_last_key(image_of(members.member(follower)).await));
    });
}
