// SPDX-License-Identifier: Apache-2.0
//! The embedded `Database` beside a real etcd, and as the origin of a cluster.
//!
//! Owns      the random operations, each in the terms of both.
//! Never     deletes a key twice in one transaction, which etcd 3.5 counts twice.

use std::process::Command;
use std::time::Duration;

use cairn_mvcc::{Condition, Database, DatabaseError, Entry, KeyChange, Transaction};
use cairn_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use cairn_proto::etcdserverpb::{self as pb, request_op::Request, watch_request::RequestUnion};
use cairn_proto::mvccpb::KeyValue;
use cairn_tests::client::Client;
use cairn_tests::server::{Program, Server};
use cairn_tests::{request, scale, tools};
use futures_util::{StreamExt as _, stream};
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

fn pair_of(entry: &Entry) -> KeyValue {
    KeyValue {
        key: entry.key().to_vec().into(),
        value: entry.value().to_vec().into(),
        create_revision: entry.create_revision(),
        mod_revision: entry.mod_revision(),
        version: entry.version(),
        lease: 0,
    }
}

fn event_of(change: &KeyChange) -> KeyValue {
    let deletion =
        KeyValue { key: change.key().to_vec().into(), mod_revision: change.revision(), ..Default::default() };
    change.entry().map_or(deletion, pair_of)
}

/// Returns the end of etcd's message for the same refusal.
fn text_of(error: DatabaseError) -> String {
    match error {
        DatabaseError::Compacted => "required revision has been compacted".into(),
        DatabaseError::FutureRevision => "required revision is a future revision".into(),
        other => other.to_string(),
    }
}

fn text_of_status(status: tonic::Status) -> String {
    status.message().rsplit(": ").next().unwrap_or_default().to_owned()
}

fn draw_key(rng: &mut ChaCha8Rng) -> Vec<u8> {
    (0..rng.random_range(1..4)).map(|_| [1, b'a', b'b', 255][rng.random_range(0..4)]).collect()
}

fn draw_condition(db: &Database, rng: &mut ChaCha8Rng) -> (Condition, pb::Compare) {
    let key = draw_key(rng);
    let guessed_from = if rng.random_bool(0.8) { key.clone() } else { draw_key(rng) };
    let guess = db.get_entry(guessed_from).expect("it reads").as_ref().map(pair_of).unwrap_or_default();
    let KeyValue { create_revision, mod_revision, version, value, .. } = guess;
    let kind = rng.random_range(0..6);
    let (condition, target, operand) = match kind {
        0 => (Condition::exists(&key), CompareTarget::Create, TargetUnion::CreateRevision(0)),
        1 => (Condition::is_absent(&key), CompareTarget::Create, TargetUnion::CreateRevision(0)),
        2 => (Condition::value_is(&key, &value), CompareTarget::Value, TargetUnion::Value(value)),
        3 => (Condition::version_is(&key, version), CompareTarget::Version, TargetUnion::Version(version)),
        4 => (
            Condition::mod_revision_is(&key, mod_revision),
            CompareTarget::Mod,
            TargetUnion::ModRevision(mod_revision),
        ),
        _ => (
            Condition::create_revision_is(&key, create_revision),
            CompareTarget::Create,
            TargetUnion::CreateRevision(create_revision),
        ),
    };
    let result = if kind == 0 { CompareResult::NotEqual } else { CompareResult::Equal }.into();
    (
        condition,
        pb::Compare {
            key: key.into(),
            result,
            target: target.into(),
            target_union: Some(operand),
            ..Default::default()
        },
    )
}

async fn compare_transaction(db: &Database, etcd: &mut Client, rng: &mut ChaCha8Rng) {
    let mut ours = Transaction::new();
    let mut theirs = pb::TxnRequest::default();
    for _ in 0..rng.random_range(0..3) {
        let (condition, compare) = draw_condition(db, rng);
        ours.when(condition);
        theirs.compare.push(compare);
    }
    // etcd refuses two writes to one key, so it gets only the last.
    let mut puts: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
    let mut deletion = None;
    for _ in 0..rng.random_range(0..6) {
        let key = draw_key(rng);
        let value = vec![rng.random::<u8>(); [0, 1, 300][rng.random_range(0..3)]];
        ours.put(&key, &value);
        puts.retain(|(earlier, _)| *earlier != key);
        puts.push((key, value));
    }
    if rng.random_bool(0.2) {
        let key = draw_key(rng);
        let end = if rng.random() { [&key[..], b"b"].concat() } else { Vec::new() };
        if end.is_empty() {
            ours.delete(&key)
        } else {
            ours.delete_range(&key..&end)
        };
        puts.retain(|(put, _)| *put != key && !(&key..&end).contains(&put));
        let delete = pb::DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv: false };
        deletion = Some(Request::RequestDeleteRange(delete));
    }
    let puts = puts.into_iter().map(|(key, value)| Request::RequestPut(request::put(key, value)));
    theirs.success.extend(puts.chain(deletion).map(request::op));
    let expected = match etcd.kv.txn(theirs.clone()).await.map(tonic::Response::into_inner) {
        Ok(response) if response.succeeded => Ok(response.header.expect("a header").revision),
        Ok(_) => Err(text_of(DatabaseError::ConditionFailed)),
        Err(status) => Err(text_of_status(status)),
    };
    assert_eq!(db.commit(&ours).map_err(text_of), expected, "{theirs:?}");
}

async fn compare_range(db: &Database, server: &mut Client, rng: &mut ChaCha8Rng) {
    let mut keys = [draw_key(rng), draw_key(rng)];
    keys.sort();
    let revision = rng.random_range(db.oldest_revision() - 2..db.revision() + 3).max(1);
    let range = pb::RangeRequest { revision, ..request::range(&keys[0], &keys[1]) };
    let expected = server.kv.range(range).await.map(|response| response.into_inner().kvs);
    let entries = db.snapshot_at(revision).map(|snapshot| snapshot.range(&keys[0]..&keys[1]));
    let found =
        entries.map(|entries| Vec::from_iter(entries.map(|entry| pair_of(&entry.expect("it reads")))));
    assert_eq!(found.map_err(text_of), expected.map_err(text_of_status), "{keys:?} at {revision}");
}

/// Compares a watch from after the compaction, and the history of one key.
async fn compare_changes(db: &Database, server: &mut Client, rng: &mut ChaCha8Rng) {
    let oldest = db.oldest_revision();
    let create = pb::WatchCreateRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        start_revision: oldest + 1,
        ..Default::default()
    };
    let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut responses =
        server.watch.watch(stream::iter([create]).chain(stream::pending())).await.expect("a watch");
    let mut expected: Vec<KeyValue> = Vec::new();
    while expected.last().map_or(oldest, |last| last.mod_revision) < db.revision() {
        let response = responses.get_mut().message().await.expect("no error").expect("no end");
        assert!(!response.canceled, "{response:?}");
        expected.extend(response.events.into_iter().filter_map(|event| event.kv));
    }
    let mut watcher = db.watch_from(.., oldest + 1).expect("it is not compacted");
    let changes = std::iter::from_fn(|| watcher.next_timeout(Duration::ZERO).expect("it reads")).flatten();
    assert_eq!(Vec::from_iter(changes.map(|change| event_of(&change))), expected);

    let key = draw_key(rng);
    expected.retain(|event| event.key == key);
    expected.reverse();
    let at_oldest = server.kv.range(pb::RangeRequest { revision: oldest, ..request::get(&key) }).await;
    expected.extend(at_oldest.expect("a read").into_inner().kvs);
    let history = db.history(&key).expect("it reads");
    assert_eq!(Vec::from_iter(history.map(|change| event_of(&change.expect("it reads")))), expected);
}

#[tokio::test]
async fn a_database_answers_as_etcd_does_and_so_does_the_cluster_from_its_backup() {
    let Some(etcd) = tools::etcd() else { return };
    let etcd = Server::start(Program::etcd(&etcd)).await;
    let mut client = etcd.client().await;
    let rng = &mut ChaCha8Rng::seed_from_u64(scale::seed());
    let dir = tempfile::tempdir().expect("a directory");
    let open = || Database::open(dir.path().join("store")).expect("it opens");
    let mut db = open();
    for _ in 0..scale::count(1_500, 30_000) {
        match rng.random_range(0..100) {
            0 => {
                drop(db);
                db = open();
            }
            1 if db.oldest_revision() < db.revision() => {
                let revision = rng.random_range(db.oldest_revision() + 1..=db.revision());
                client
                    .kv
                    .compact(pb::CompactionRequest { revision, physical: true })
                    .await
                    .expect("compacted");
                db.compact(revision).expect("compacted");
            }
            2 => compare_changes(&db, &mut client, rng).await,
            3..40 => compare_range(&db, &mut client, rng).await,
            _ => compare_transaction(&db, &mut client, rng).await,
        }
    }

    let backup = dir.path().join("backup");
    db.backup(&backup).expect("a backup");
    let mut member = Server::idle(Program::cairn());
    let target =
        format!("{} --initial-advertise-peer-urls={}", member.data_dir().display(), member.peer_url());
    let restore = Command::new(tools::engine()).arg("restore").arg(backup).args(target.split(' ')).output();
    assert!(restore.as_ref().is_ok_and(|output| output.status.success()), "{restore:?}");
    member.restart().await;
    let mut client = member.client().await;
    for _ in 0..20 {
        compare_range(&db, &mut client, rng).await;
        compare_transaction(&db, &mut client, rng).await;
    }
    compare_changes(&db, &mut client, rng).await;
}
