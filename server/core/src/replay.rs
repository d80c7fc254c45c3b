// SPDX-License-Identifier: Apache-2.0
//! Rebuilds the state of a member from its files, without running the member: a checkpoint, and the WAL after it.
//!
//! Owns      the replay from the entries of a WAL to the state after them.
//! Holds     1. the same code applies entries here and in a running member;
//!           2. all entries count. A WAL does not record which of its entries are committed, so the other members may
//!              have acknowledged any of them. An entry that was never committed was never refused either.
//! Never     reads a clock: a lease keeps its last recorded remaining time.

use crate::{
    lessor::Lessor,
    replica::{CommittedEntry, log::LogEntry},
    state::{BatchOutcome, FatalError, ProposalContext, State},
};
use cairn_engine::{Db, Error, wal::Entry};
use cairn_mvcc::Store;
use std::{
    iter::Peekable,
    sync::{Arc, Mutex},
};

/// The maximum number of bytes of entries in one transaction. It has at least one entry.
const BATCH_BYTES: usize = 4 << 20;
/// The maximum number of entries in one transaction.
const BATCH_ENTRIES: usize = 1_000;

/// Returns the state of `db` after `entries`, which directly follow its newest commit. Calls `applied` after each
/// transaction with the number of entries in it.
///
/// # Errors
/// If stored data or the WAL cannot be read, or belongs to a newer version. Also returns the errors of `applied`.
pub fn replay(
    db: &Db,
    entries: Vec<Entry>,
    mut applied: impl FnMut(u64) -> Result<(), Error>,
) -> Result<State, FatalError> {
    let (index, term) = {
        let view = db.view();
        (view.meta().applied_index, view.meta().applied_term)
    };
    // No client uses this state. So no lease expires, and the minimum TTL does not matter.
    let lessor = Arc::new(Mutex::new(Lessor::new(0, false)));
    let mut state = State::open(Store::open(db.clone())?, lessor, (index, term))?;
    state.issue_tokens_after(entries.last().map_or(index, |entry| entry.index));
    let mut rest = entries.into_iter().peekable();
    while rest.peek().is_some() {
        let mut batch = next_batch(&mut rest)?.into_iter();
        while let before @ 1.. = batch.len() {
            state.apply_some(0, &mut batch, &mut BatchOutcome::default(), |_, _| {})?;
            applied((before - batch.len()) as u64)?;
        }
    }
    Ok(state)
}

/// Takes the entries for one transaction.
fn next_batch(
    rest: &mut Peekable<impl Iterator<Item = Entry>>,
) -> Result<Vec<CommittedEntry<ProposalContext<()>>>, FatalError> {
    let mut batch = Vec::new();
    let mut bytes = 0;
    while batch.len() < BATCH_ENTRIES {
        let fits = |entry: &Entry| batch.is_empty() || bytes + entry.data.len() <= BATCH_BYTES;
        let Some(entry) = rest.next_if(fits) else { break };
        bytes += entry.data.len();
        batch.push(committed(entry)?);
    }
    Ok(batch)
}

fn committed(entry: Entry) -> Result<CommittedEntry<ProposalContext<()>>, FatalError> {
    let index = entry.index;
    let entry =
        LogEntry::try_from(entry).map_err(|error| FatalError::Entry { index, why: error.to_string() })?;
    Ok(CommittedEntry { entry, carried: None })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Command,
        auth::command::AuthCommand,
        founders::{Founders, parse_initial_cluster},
        replica::conf::{ChangeKind, ConfChange},
        state::members::REMOVED,
    };
    use cairn_engine::{InstallId, Options, inspect, io::Vfs, sim::SimVfs};
    use cairn_mvcc::{HashDone, SCHEMA, SmallTree};
    use cairn_proto::{
        etcdserverpb::{self as pb, AlarmType, alarm_request::AlarmAction},
        membershippb::{Member, RaftAttributes},
    };
    use std::path::Path;

    const DIR: &str = "/d";
    const LEASE: i64 = 7;
    const SMALL: [SmallTree; 5] =
        [SmallTree::Lease, SmallTree::Alarm, SmallTree::Member, SmallTree::Auth, SmallTree::Meta];

    fn member(kind: ChangeKind, id: u64) -> (u8, bytes::Bytes) {
        let raft_attributes = RaftAttributes { peer_urls: vec![format!("http://h:{id}")], is_learner: false };
        let member = Member { id, raft_attributes: Some(raft_attributes), member_attributes: None };
        let cluster_id = u64::from(kind == ChangeKind::AddVoter) * 99;
        let change = ConfChange {
            request_id: 0,
            kind,
            member_id: id,
            cluster_id,
            member: Some(member),
            learners_max: 0,
        };
        (2, change.encode())
    }

    fn put(n: usize) -> Command {
        let lease = if n.is_multiple_of(5) { LEASE } else { 0 };
        let (key, value) = (format!("key/{}", n % 40).into(), vec![b'v'; n % 90].into());
        Command::Put(pb::PutRequest { key, value, lease, ..Default::default() })
    }

    /// Returns a WAL that changes keys and every other kind of data.
    fn log() -> Vec<Entry> {
        let request = |command: Command| (0, command.encode(1));
        let alarm = |member_id, alarm: AlarmType| {
            let action = AlarmAction::Activate as i32;
            request(Command::Alarm(pb::AlarmRequest { action, member_id, alarm: alarm as i32 }))
        };
        let user = pb::AuthUserAddRequest {
            name: "root".into(),
            hashed_password: "eA==".into(),
            ..Default::default()
        };
        let grant = pb::LeaseGrantRequest { id: LEASE, ttl: 600 };
        let mut all: Vec<(u8, bytes::Bytes)> = (1..=3).map(|id| member(ChangeKind::AddVoter, id)).collect();
        all.push(request(Command::LeaseGrant(grant)));
        all.extend((0..300).map(|n| request(put(n))));
        all.push(request(Command::Compact(pb::CompactionRequest { revision: 120, physical: false })));
        all.push(request(Command::Auth(Box::new(AuthCommand::UserAdd(user)))));
        all.push(member(ChangeKind::Remove, 3));
        all.extend((300..2_500).map(|n| request(put(n))));
        all.push(alarm(1, AlarmType::Nospace));
        all.push(alarm(2, AlarmType::Corrupt));
        let entry = |((kind, data), index)| Entry { index, term: 2, kind, data };
        all.into_iter().zip(1..).map(entry).collect()
    }

    type Content = (HashDone, Vec<Vec<(bytes::Bytes, bytes::Bytes)>>);

    /// Returns the hash of all revisions, and all data besides keys.
    fn content(state: &State) -> Content {
        let reader = state.reader();
        let small = SMALL.map(|tree| reader.small_scan(tree).expect("reads"));
        (reader.hash_kv(0).expect("reads"), small.to_vec())
    }

    fn disk() -> (SimVfs, Db) {
        let disk = SimVfs::new();
        disk.stop_recording();
        let mut options = Options::default();
        options.vfs = Arc::new(disk.clone());
        let db = Db::create(Path::new(DIR), SCHEMA, InstallId(1), options).expect("a new store");
        (disk, db)
    }

    #[test]
    fn a_log_on_top_of_any_checkpoint_gives_the_state_that_all_of_it_gives() {
        let log = log();
        let (_, db) = disk();
        let mut transactions = Vec::new();
        let whole = replay(&db, log.clone(), |entries| {
            transactions.push(entries);
            Ok(())
        });
        let whole = whole.expect("applies");
        assert_eq!(transactions.iter().sum::<u64>(), log.len() as u64);
        assert!(transactions.len() == 3 && transactions[0] == BATCH_ENTRIES as u64, "{transactions:?}");
        let expected = content(&whole);
        for cut in [0, 2, 305, log.len()] {
            let (disk, db) = disk();
            drop(replay(&db, log[..cut].to_vec(), |_| Ok(())).expect("applies"));
            db.checkpoint().expect("makes a checkpoint");
            let vfs: Arc<dyn Vfs> = Arc::new(disk);
            let looked = inspect::Store::open(&vfs, Path::new(DIR), SCHEMA).expect("a checkpoint");
            let memory = looked.in_memory().expect("reads");
            let state = replay(&memory, log[cut..].to_vec(), |_| Ok(())).expect("applies");
            assert_eq!(state.last_applied(), (log.len() as u64, 2).into());
            assert!(content(&state) == expected, "a checkpoint after {cut} entries");
            assert_eq!(state.cluster(), whole.cluster());
        }
    }

    #[test]
    fn what_is_no_request_ends_the_replay_with_its_index() {
        let (_, db) = disk();
        let entry = |kind, data: &'static [u8]| Entry { index: 1, term: 1, kind, data: data.into() };
        for (entry, error) in [(entry(0, b"\xff"), "entry 1 of the log: "), (entry(9, b""), "is of kind 9")] {
            let refused = replay(&db, vec![entry], |_| Ok(())).err().expect("no request").to_string();
            assert!(refused.contains(error), "{refused}");
        }
    }

    #[test]
    fn a_new_cluster_has_the_data_of_the_old_one_and_members_of_its_own() {
        let (_, db) = disk();
        let mut state = replay(&db, log(), |_| Ok(())).expect("applies");
        let (hash, before) = content(&state);
        assert!(before[2].iter().any(|(_, value)| value == REMOVED), "one was removed");
        let named = parse_initial_cluster("m1=http://h:1,m2=http://h:2").expect("members");
        let founders = Founders::new(&named, "restored").expect("ids");
        state.refound(&founders).expect("commits");
        // Members start from the stored data, so it must be complete.
        let opened = replay(&db, Vec::new(), |_| Ok(())).expect("opens");
        assert_eq!(opened.cluster(), state.cluster());
        assert_eq!(opened.last_applied(), state.last_applied());
        let cluster = opened.cluster();
        assert_eq!(cluster.cluster_id, Some(founders.cluster_id));
        assert_ne!(cluster.restore_id, 0);
        assert_eq!(cluster.history_of(founders.members[0].id), None, "it has not served here yet");
        assert!(cluster.members.iter().eq(&founders.members) && !cluster.members.is_removed(3));
        let alarms = cluster.alarms.list(AlarmType::None as i32);
        assert_eq!(alarms, [pb::AlarmMember { member_id: 2, alarm: AlarmType::Corrupt as i32 }]);
        let (same, after) = content(&opened);
        assert_eq!(same, hash);
        assert!(after[0] == before[0] && after[3] == before[3], "leases and users stay");
    }
}
