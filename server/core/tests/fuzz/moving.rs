// SPDX-License-Identifier: Apache-2.0
//! Loads arbitrary databases and logs of etcd, and applies arbitrary steps of a migration.
//!
//! Holds     whatever is accepted gives a store whose trees agree with each other.

use super::{
    etcd_log::{self, Record},
    world::World,
};
use bytes::Bytes;
use cairn_core::{
    Command, Version,
    auth::command::AuthCommand,
    mirror::{LeapStep, LeasesStep, MirrorChange, MirrorStep, RepeatStep, StepRequest, UsersStep},
    replica::log::EntryKind,
};
use cairn_engine::{Db, fuzz::Target};
use cairn_etcd::{DatabaseImage, EtcdDatabase, log::LogReader, replay};
use cairn_mvcc::InspectedStore;
use cairn_proto::{etcdserverpb as pb, mvccpb::KeyValue};
use prost::Message;

pub(crate) const DATABASE: Target =
    Target { name: "etcd-database", run: load, fix: |_| {}, samples: databases, anchors: used };
pub(crate) const LOG: Target =
    Target { name: "etcd-log", run: read_log, fix: fix_log, samples: logs, anchors: used };
pub(crate) const STEPS: Target =
    Target { name: "mirror-steps", run: mirror, fix: |_| {}, samples: steps, anchors: used };

/// Returns the offsets of the parts that are not blank.
fn used(input: &[u8]) -> Vec<usize> {
    let parts = input.chunks(64).zip((0..).step_by(64));
    parts.filter(|(part, _)| *part != [0; 64]).map(|(_, at)| at).chain([0]).collect()
}

fn is_sound(db: &Db) -> bool {
    let stored = InspectedStore::new(db.view()).expect("it is read");
    stored.check(&mut || Ok(()), &mut |found| panic!("{found}")).expect("it is read");
    true
}

fn load(input: &[u8]) -> bool {
    let Ok(source) = EtcdDatabase::open(input) else { return false };
    let db = World::new().into_db();
    source.members().is_ok() && source.load(&db, &mut |_, _| Ok(())).is_ok() && is_sound(&db)
}

fn read_log(input: &[u8]) -> bool {
    let mut reader = LogReader::after(0);
    let Ok(tail) = reader.segment(input, true).and_then(|()| reader.finish()) else { return false };
    let db = World::new().into_db();
    replay(&db, &tail.entries, &|password| Some(password.into()), &|_| Ok(())).is_ok() && is_sound(&db)
}

/// Writes the readable records again, with right checksums.
fn fix_log(input: &mut Vec<u8>) {
    let (mut records, mut rest) = (Vec::new(), &input[..]);
    while let Some((word, after)) = rest.split_first_chunk::<8>()
        && let len @ 1.. = u64::from_le_bytes(*word) as u32 as usize
        && let Some((frame, after)) = after.split_at_checked(len.next_multiple_of(8))
        && let Ok(record) = Record::decode(&frame[..len])
    {
        records.push(record);
        rest = after;
    }
    *input = [&etcd_log::segment(records, &mut 0), rest].concat();
}

fn mirror(mut input: &[u8]) -> bool {
    let mut world = World::new();
    while let Ok(request) = StepRequest::decode_length_delimited(&mut input) {
        let (before, done) = (world.pairs(), world.done);
        assert!(world.apply(&[(EntryKind::Normal, Command::Mirror(Box::new(request)).encode(1))]));
        assert!(world.done > done || world.pairs() == before, "a refused step changed keys");
    }
    let (whole, world) = (world.whole(), world.reopened());
    assert_eq!(world.whole(), whole, "after a restart");
    world.done > 2 && is_sound(&world.into_db())
}

fn requests() -> Vec<Bytes> {
    let put = |key: &'static str, lease| {
        Command::Put(pb::PutRequest { key: key.into(), lease, ..Default::default() })
    };
    let user = pb::AuthUserAddRequest { name: "ann".into(), password: "clear".into(), ..Default::default() };
    let commands = [
        Command::LeaseGrant(pb::LeaseGrantRequest { id: 5, ttl: 60 }),
        put("a", 0),
        put("a", 5),
        put("b", 5),
        Command::Compact(pb::CompactionRequest { revision: 4, physical: false }),
        Command::DeleteRange(pb::DeleteRangeRequest { key: "a".into(), ..Default::default() }),
        put("a", 0),
        put("b", 0),
        Command::Auth(Box::new(AuthCommand::UserAdd(user))),
    ];
    commands.iter().map(|command| command.encode(1)).collect()
}

fn databases() -> Vec<Vec<u8>> {
    let (mut world, mut file) = (World::new(), Vec::new());
    assert!(requests().into_iter().all(|data| world.apply(&[(EntryKind::Normal, data)])));
    let stored = InspectedStore::new(world.into_db().view()).expect("it is read");
    DatabaseImage::of(stored, Version::new(3, 7), Box::new(|| true))
        .and_then(|image| image.write(&mut file))
        .expect("an image");
    vec![file]
}

fn logs() -> Vec<Vec<u8>> {
    let mut records = etcd_log::head();
    records.extend(requests().into_iter().zip(1..).map(|(data, index)| etcd_log::entry(index, 2, data)));
    records.push(etcd_log::commit(3));
    vec![etcd_log::segment(records, &mut 0)]
}

fn steps() -> Vec<Vec<u8>> {
    let change = |key: &'static str, create_revision, mod_revision, version| {
        let kv =
            KeyValue { key: key.into(), create_revision, mod_revision, version, lease: 5, value: "v".into() };
        MirrorChange { kv, sub: 0, delete: version == 0 }
    };
    let leap = |to, stale, kept| MirrorStep::Leap(LeapStep { to, stale, kept, last: true });
    let steps = [
        (1, MirrorStep::Begin(())),
        (1, leap(9, Vec::new(), vec![change("a", 2, 5, 3), change("b", 7, 7, 1)])),
        (9, MirrorStep::Repeat(RepeatStep { changes: vec![change("a", 2, 10, 4), change("b", 0, 11, 0)] })),
        (11, MirrorStep::Compact(10)),
        (11, leap(20, vec!["a".into()], vec![change("a", 15, 15, 1)])),
        (20, MirrorStep::Leases(LeasesStep { granted: [(5, 60)].into(), ended: vec![6] })),
        (20, MirrorStep::Users(UsersStep { revision: 4, ..UsersStep::default() })),
        (20, MirrorStep::Open(())),
    ];
    let encoded =
        |(after, step)| StepRequest { source: 3, after, step: Some(step) }.encode_length_delimited_to_vec();
    vec![steps.map(encoded).concat()]
}
