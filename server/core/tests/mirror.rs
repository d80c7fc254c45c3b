// SPDX-License-Identifier: Apache-2.0
//! A cluster that mirrors another one changes only by the steps of the migration.

use cairn_core::{
    Command, EntryId, RpcError,
    lessor::Lessor,
    mirror::{
        LeapStep, LeasesStep, MISFIT, MirrorChange, MirrorStep, NOT_EMPTY, OUT_OF_TURN, PART_BYTES,
        READ_ONLY, RepeatStep, StepRequest, UsersStep,
    },
    replica::{
        CommittedEntry,
        log::{EntryKind, LogEntry},
    },
    state::{BatchOutcome, ProposalContext, State},
};
use cairn_engine::{Db, InstallId, Options, sim::SimVfs};
use cairn_mvcc::{SCHEMA, Store};
use cairn_proto::{errors, etcdserverpb as pb, mvccpb::KeyValue};
use std::{
    path::Path,
    sync::{Arc, Mutex},
};

/// The leader of a mirror.
struct Leader {
    db: Db,
    state: State,
    lessor: Arc<Mutex<Lessor>>,
    now_ms: u64,
}

impl Leader {
    fn begun() -> Leader {
        let mut options = Options::default();
        options.vfs = Arc::new(SimVfs::new());
        let db = Db::create(Path::new("/d"), SCHEMA, InstallId(1), options).expect("a new store");
        let mut leader = Leader::open(db, EntryId::default());
        assert_eq!(leader.step(1, MirrorStep::Begin(())), Ok(()));
        leader
    }

    fn open(db: Db, applied: EntryId) -> Leader {
        let lessor = Arc::new(Mutex::new(Lessor::new(1, true)));
        let state =
            State::open(Store::open(db.clone()).expect("opens"), lessor.clone(), applied).expect("opens");
        lessor.lock().expect("no panic").promote(0, 0);
        Leader { db, state, lessor, now_ms: 0 }
    }

    fn apply(&mut self, command: &Command) -> Result<(), RpcError> {
        let index = self.state.last_applied().index.0 + 1;
        let entry = LogEntry { index, term: 1, kind: EntryKind::Normal, data: command.encode(1) };
        let (carried, mut outcome) =
            (Some(ProposalContext { command: None, by: None, answer: () }), BatchOutcome::default());
        self.state
            .apply(self.now_ms, vec![CommittedEntry { entry, carried }], &mut outcome, |_, _| {})
            .expect("applies");
        outcome.answers.remove(0).1.map(drop)
    }

    fn step(&mut self, after: i64, step: MirrorStep) -> Result<(), RpcError> {
        parts(after, step).iter().try_for_each(|part| self.apply(part))
    }

    fn expired_at(&mut self, now_ms: u64) -> usize {
        self.now_ms = now_ms;
        self.lessor.lock().expect("no panic").expired(now_ms, 0).len()
    }
}

fn parts(after: i64, step: MirrorStep) -> Vec<Command> {
    let parts = StepRequest { source: 9, after, step: Some(step) }.in_parts();
    parts.into_iter().map(|part| Command::Mirror(Box::new(part))).collect()
}

/// Puts of one key that was created at revision 2, by mod revision and version.
fn puts(changes: &[(i64, i64)], value: &[u8]) -> MirrorStep {
    let put = |&(mod_revision, version): &(i64, i64)| {
        let kv = KeyValue {
            key: "k".into(),
            create_revision: 2,
            mod_revision,
            version,
            value: value.to_vec().into(),
            lease: 0,
        };
        MirrorChange { kv, sub: 0, delete: false }
    };
    MirrorStep::Repeat(RepeatStep { changes: changes.iter().map(put).collect() })
}

#[test]
fn clients_write_and_leases_expire_only_after_the_mirror_is_opened() {
    let mut leader = Leader::begun();
    let put = Command::Put(pb::PutRequest { key: "k".into(), ..Default::default() });
    assert_eq!(
        leader.step(1, MirrorStep::Leases(LeasesStep { granted: [(5, 10)].into(), ended: Vec::new() })),
        Ok(())
    );
    assert_eq!((leader.expired_at(60_000), leader.apply(&put)), (0, Err(READ_ONLY)));
    let mut leader = Leader::open(leader.db, leader.state.last_applied());
    assert_eq!((leader.expired_at(60_000), leader.apply(&put)), (0, Err(READ_ONLY)), "after a restart");
    assert_eq!(leader.step(1, MirrorStep::Open(())), Ok(()));
    assert_eq!((leader.expired_at(69_999), leader.expired_at(70_000), leader.apply(&put)), (0, 1, Ok(())));
    assert_eq!(leader.step(2, MirrorStep::Begin(())), Err(NOT_EMPTY));
}

#[test]
fn a_step_that_does_not_continue_the_history_changes_nothing() {
    let mut leader = Leader::begun();
    assert_eq!(leader.step(1, puts(&[(2, 1), (4, 2)], b"")), Err(MISFIT), "a revision is missing");
    assert_eq!(leader.step(1, puts(&[(2, 1), (3, 3)], b"")), Err(MISFIT), "a version is missing");
    assert_eq!(leader.step(1, puts(&[(2, 1), (3, 2)], b"")), Ok(()));
    assert_eq!(leader.step(1, puts(&[(2, 1), (3, 2)], b"")), Err(OUT_OF_TURN), "it came twice");
    assert_eq!(leader.step(3, MirrorStep::Leap(LeapStep { to: 8, ..LeapStep::default() })), Ok(()));
    assert_eq!(leader.step(8, MirrorStep::Open(())), Err(MISFIT), "the copy is not whole");
}

#[test]
fn the_parts_of_two_senders_never_make_one_step() {
    let mut leader = Leader::begun();
    let [ones, twos] = [1, 2].map(|byte| parts(1, puts(&[(2, 1)], &vec![byte; PART_BYTES])));
    let responses =
        [&ones[0], &twos[1], &ones[1], &ones[0], &twos[0], &twos[1]].map(|part| leader.apply(part));
    assert_eq!(responses, [Ok(()), Err(OUT_OF_TURN), Err(OUT_OF_TURN), Ok(()), Ok(()), Ok(())]);
    assert_eq!(leader.state.reader().revision().expect("reads"), 2);
}

#[test]
fn once_the_users_have_arrived_a_stranger_takes_no_step() {
    let mut leader = Leader::begun();
    assert_eq!(
        leader.step(1, MirrorStep::Users(UsersStep { enabled: true, revision: 2, ..UsersStep::default() })),
        Ok(())
    );
    assert_eq!(leader.step(1, MirrorStep::Users(UsersStep::default())), Err(errors::USER_EMPTY));
}
