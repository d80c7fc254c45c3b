// SPDX-License-Identifier: Apache-2.0
//! Turns one member into a cluster of its own, because the others are lost for good (`--force-new-cluster`).
//!
//! Owns      the entries and the promise that make a member the only one of its cluster.
//! Holds     1. the ids of the member and of the cluster stay (FN-3). All writes in the WAL stay too, because the WAL
//!              does not say which of them were acknowledged;
//!           2. afterwards everything in the WAL is committed, including changes of the membership. A change that
//!              needed the lost members would otherwise wait forever;
//!           3. the new entries, and the promise that they are committed, are one batch. A crash leaves all of it or
//!              nothing, and a member that is already alone stays unchanged (FN-5).
//! Never     touches the store: the member applies the new entries like all others.

use crate::{
    RpcError,
    ids::MemberId,
    mutants::planted,
    replica::{
        conf::{ChangeKind, ConfChange},
        log::{EntryKind, LogEntry, LogError, Promise, RaftLog},
    },
    state::members::{Members, is_learner, peer_urls_of},
};
use cairn_proto::membershippb::{Member as MemberRecord, RaftAttributes};

/// The bytes of entries in one read of the WAL.
const READ_BYTES: usize = 4 << 20;

/// Why a member cannot become the only one of its cluster.
#[derive(Debug, thiserror::Error)]
pub enum ForceError {
    #[error(
        "member {0} was removed from its cluster, so it cannot continue alone: force another of its members, or \
         restore from a backup"
    )]
    Removed(MemberId),
    #[error(
        "member {0} has no data from its cluster yet: force another of its \
         members, or restore from a backup"
    )]
    Nothing(MemberId),
    #[error("member {own} cannot continue alone: {why}")]
    Change { own: MemberId, why: &'static str },
    #[error("entry {index} of the log: {why}")]
    Entry { index: u64, why: String },
    #[error("{0}")]
    Log(#[from] LogError),
}

/// The entries and the promise that make the member the only one.
#[derive(Debug)]
pub(crate) struct ForcePlan {
    /// The entries follow the WAL, or replace its end. The list may be empty.
    pub entries: Vec<LogEntry>,
    /// This promise commits the whole WAL.
    pub promise: Promise,
}

/// Returns what to append to the WAL so that `own` becomes the only member. Returns `None` if it already is the only
/// member. Also returns `None` if the WAL does not fit the applied state, because the replica then reports that.
///
/// `members` are the members as of entry `applied`.
///
/// # Errors
/// If the cluster is known to have removed the member, or if the WAL is empty or unreadable.
pub(crate) fn forcing(
    log: &dyn RaftLog,
    mut members: Members,
    own: MemberId,
    peer_urls: &[String],
    applied: u64,
    promise: Promise,
) -> Result<Option<ForcePlan>, ForceError> {
    let last = log.last_index();
    let committed = promise.commit.max(applied);
    if last == 0 && committed == 0 {
        return Err(ForceError::Nothing(own));
    }
    if applied + 1 < log.first_index() || committed > last {
        return Ok(None);
    }
    let UncommittedChanges { has_pending, own_removals } =
        catch_up(log, &mut members, own, applied, committed)?;
    if members.is_removed(own.0) {
        return Err(ForceError::Removed(own));
    }
    let changes = changes(&members, own, peer_urls);
    if changes.is_empty() && (!has_pending || planted("force-leaves-changes-pending")) {
        return Ok(None);
    }
    let term = promise.term.max(log.term(last).unwrap_or(0));
    let mut entries = without(log, &own_removals)?;
    for (change, index) in changes.into_iter().zip(last + 1..) {
        let refused = |error: RpcError| ForceError::Change { own, why: error.text };
        members.check(&change).map_err(refused)?;
        members.apply(&change);
        entries.push(LogEntry { index, term, kind: EntryKind::ConfChangeV2, data: change.encode() });
    }
    let commit = entries.last().map_or(last, |entry| entry.index);
    Ok(Some(ForcePlan { entries, promise: Promise { term, commit, ..promise } }))
}

/// Changes of the membership in the WAL that may not be committed.
#[derive(Default)]
struct UncommittedChanges {
    has_pending: bool,
    /// Entries that would remove the forced member. They are dropped, because no other member remains that could
    /// insist on them.
    own_removals: Vec<u64>,
}

/// Applies the changes in the WAL after `applied` to the members, as the state will do. Skips removals of `own` that
/// may not be committed.
fn catch_up(
    log: &dyn RaftLog,
    members: &mut Members,
    own: MemberId,
    applied: u64,
    committed: u64,
) -> Result<UncommittedChanges, ForceError> {
    let mut tail = UncommittedChanges::default();
    let mut next = applied + 1;
    let end = log.last_index() + 1;
    while next < end {
        let entries = log.entries(next, end, READ_BYTES)?;
        next += entries.len() as u64;
        for entry in entries.iter().filter(|entry| entry.kind != EntryKind::Normal) {
            let change = ConfChange::decode(&entry.data)
                .map_err(|why| ForceError::Entry { index: entry.index, why: why.to_string() })?;
            let is_pending = entry.index > committed;
            tail.has_pending |= is_pending;
            if members.check(&change).is_err() {
                continue;
            }
            let removes_own = change.kind == ChangeKind::Remove && change.member_id == own.0;
            if is_pending && removes_own {
                tail.own_removals.push(entry.index);
            } else {
                members.apply(&change);
            }
        }
    }
    Ok(tail)
}

/// Returns the end of the WAL from the first index in `voided` on. Replaces the entries in `voided` with empty ones.
fn without(log: &dyn RaftLog, voided: &[u64]) -> Result<Vec<LogEntry>, ForceError> {
    let mut entries = Vec::new();
    let Some(first) = voided.first() else { return Ok(entries) };
    let mut next = *first;
    let end = log.last_index() + 1;
    while next < end {
        entries.append(&mut log.entries(next, end, READ_BYTES)?);
        next = entries.last().map_or(end, |entry| entry.index + 1);
    }
    for entry in entries.iter_mut().filter(|entry| voided.contains(&entry.index)) {
        entry.kind = EntryKind::Normal;
        entry.data = Default::default();
    }
    Ok(entries)
}

/// Returns the changes of FN-2: first this member becomes a voter, then the others are removed.
fn changes(members: &Members, MemberId(own): MemberId, peer_urls: &[String]) -> Vec<ConfChange> {
    let change = |kind, member_id, member| ConfChange {
        request_id: 0,
        kind,
        member_id,
        cluster_id: 0,
        member,
        learners_max: 0,
    };
    let record = |peer_urls: Vec<String>| {
        let attributes = RaftAttributes { peer_urls, is_learner: false };
        Some(MemberRecord { id: own, raft_attributes: Some(attributes), member_attributes: None })
    };
    let mut changes = Vec::new();
    // A member that replaced another may not know yet that the other was removed. Its URLs are free only after that
    // removal.
    let mut taken = false;
    match members.get(own) {
        None => {
            taken = members.iter().flat_map(peer_urls_of).any(|url| peer_urls.contains(&url));
            let urls = if taken { Vec::new() } else { peer_urls.to_vec() };
            changes.push(change(ChangeKind::AddVoter, own, record(urls)));
        }
        Some(member) if is_learner(member) => changes.push(change(ChangeKind::Promote, own, None)),
        Some(_) => {}
    }
    let others = members.iter().map(|member| member.id).filter(|id| *id != own);
    changes.extend(others.map(|id| change(ChangeKind::Remove, id, None)));
    if taken {
        changes.push(change(ChangeKind::Update, own, record(peer_urls.to_vec())));
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Mutex;

    struct Entries(Mutex<Vec<LogEntry>>);

    impl RaftLog for Entries {
        fn append(&self, entries: &[LogEntry], _promise: Option<Promise>) -> Result<u64, LogError> {
            let mut all = self.0.lock().expect("one thread");
            for entry in entries {
                all.truncate(entry.index as usize - 1);
                all.push(entry.clone());
            }
            Ok(1)
        }
        fn entries(&self, low: u64, high: u64, _bytes_max: usize) -> Result<Vec<LogEntry>, LogError> {
            // A log may return a single entry for each read.
            assert!(low < high);
            Ok(vec![self.0.lock().expect("one thread")[low as usize - 1].clone()])
        }
        fn term(&self, index: u64) -> Option<u64> {
            let at = index.checked_sub(1)?;
            self.0.lock().expect("one thread").get(at as usize).map(|entry| entry.term)
        }
        fn first_index(&self) -> u64 {
            1
        }
        fn last_index(&self) -> u64 {
            self.0.lock().expect("one thread").len() as u64
        }
    }

    const OWN: MemberId = MemberId(1);

    type Changes = [(ChangeKind, u64)];

    fn change(kind: ChangeKind, id: u64) -> ConfChange {
        let raft_attributes =
            RaftAttributes { peer_urls: vec![format!("http://m{id}:1")], is_learner: false };
        let member = MemberRecord { id, raft_attributes: Some(raft_attributes), member_attributes: None };
        ConfChange {
            request_id: 0,
            kind,
            member_id: id,
            cluster_id: 0,
            member: Some(member),
            learners_max: 0,
        }
    }

    /// Forces member 1 on a WAL with these changes. The first `applied` are applied, and the first `commit` are known
    /// to be committed. Returns the changes that this adds to the WAL.
    fn force(changes: &Changes, applied: usize, commit: u64) -> Result<Vec<(ChangeKind, u64)>, ForceError> {
        let mut members = Members::default();
        let mut entries = Vec::new();
        for (index, (kind, id)) in (1..).zip(changes) {
            let change = change(*kind, *id);
            entries.push(LogEntry { index, term: 3, kind: EntryKind::ConfChangeV2, data: change.encode() });
            if index <= applied as u64 && members.check(&change).is_ok() {
                members.apply(&change);
            }
        }
        let log = Entries(Mutex::new(entries));
        let promise = Promise { term: 4, vote: 9, commit };
        let again = |promise| {
            forcing(&log, members.clone(), OWN, &["http://own:1".to_owned()], applied as u64, promise)
        };
        let Some(ForcePlan { entries, promise }) = again(promise)? else { return Ok(Vec::new()) };
        log.append(&entries, Some(promise)).expect("memory");
        assert_eq!((promise.term, promise.vote, promise.commit), (4, 9, log.last_index()));
        let new = log.0.lock().expect("one thread").split_off(changes.len());
        assert!(new.iter().all(|entry| entry.term == 4), "at the term of the promise (FN-2)");
        log.append(&new, None).expect("memory");
        assert!(again(promise).expect("it fits").is_none(), "who is alone stays as it is (FN-5)");
        let read = |entry: &LogEntry| ConfChange::decode(&entry.data).expect("a change");
        Ok(new.iter().map(read).map(|change| (change.kind, change.member_id)).collect())
    }

    /// Returns the members after member 1 was forced and the whole WAL was applied.
    fn left(changes: &Changes, commit: u64) -> Members {
        let entries = (1..).zip(changes).map(|(index, (kind, id))| {
            let data = change(*kind, *id).encode();
            LogEntry { index, term: 3, kind: EntryKind::ConfChangeV2, data }
        });
        let log = Entries(Mutex::new(entries.collect()));
        let promise = Promise { term: 4, vote: 9, commit };
        let urls = ["http://m1:1".to_owned()];
        let forced = forcing(&log, Members::default(), OWN, &urls, 0, promise).expect("it fits");
        let ForcePlan { entries, promise } = forced.expect("there is something to do");
        log.append(&entries, Some(promise)).expect("memory");
        assert_eq!(promise.commit, log.last_index());
        let mut members = Members::default();
        catch_up(&log, &mut members, OWN, 0, promise.commit).expect("it fits");
        members
    }

    #[test]
    fn who_is_left_becomes_a_voter_and_all_others_go() {
        use ChangeKind::*;
        let three = [(AddVoter, 1), (AddVoter, 2), (AddVoter, 3)];
        let both = vec![(Remove, 2), (Remove, 3)];
        for (applied, commit) in [(0, 0), (0, 3), (2, 2), (3, 3)] {
            assert_eq!(force(&three, applied, commit).expect("it fits"), both, "{applied} {commit}");
        }
        let more: &[(&Changes, &Changes)] = &[
            (&[(AddVoter, 1)], &[]),
            (&[(AddVoter, 1), (AddVoter, 2), (Remove, 2)], &[]),
            // Any change in the log may be committed: a removal, an addition after a removal, and changes of
            // learners.
            (&[(AddVoter, 1), (AddVoter, 2), (Remove, 2), (AddVoter, 3)], &[(Remove, 3)]),
            (&[(AddVoter, 1), (AddLearner, 5), (AddVoter, 2)], &[(Remove, 2), (Remove, 5)]),
            (&[(AddVoter, 2), (AddLearner, 1)], &[(Promote, 1), (Remove, 2)]),
            (&[(AddVoter, 2), (AddVoter, 3)], &[(AddVoter, 1), (Remove, 2), (Remove, 3)]),
        ];
        for (changes, expected) in more {
            for applied in [0, changes.len()] {
                let found = force(changes, applied, applied as u64).expect("it fits");
                assert_eq!(found, *expected, "{changes:?}");
            }
        }
    }

    // rule: FN-2
    #[test]
    fn changes_that_wait_for_members_that_are_gone_are_committed() {
        use ChangeKind::*;
        // Only the removal remains to be done, and the log already contains it.
        let added: &Changes = &[(AddVoter, 1), (AddVoter, 2), (Remove, 2)];
        assert_eq!(left(added, 2).voters_and_learners(), (vec![1], vec![]));
        // No other member remains that knows of this member's own removal.
        let removed: &Changes = &[(AddVoter, 1), (AddVoter, 2), (Remove, 1), (AddVoter, 3), (Remove, 1)];
        for commit in [0, 2] {
            let members = left(removed, commit);
            assert_eq!(members.voters_and_learners(), (vec![1], vec![]), "{commit}");
            assert!(members.is_removed(2) && members.is_removed(3) && !members.is_removed(1));
        }
    }

    #[test]
    fn a_member_that_took_the_place_of_another_gets_its_urls_once_the_other_is_gone() {
        let mut other = change(ChangeKind::AddVoter, 2);
        other.member = change(ChangeKind::AddVoter, 1).member.map(|record| MemberRecord { id: 2, ..record });
        let first = LogEntry { index: 1, term: 3, kind: EntryKind::ConfChangeV2, data: other.encode() };
        let log = Entries(Mutex::new(vec![first]));
        let (urls, promise) = (["http://m1:1".to_owned()], Promise { term: 4, vote: 9, commit: 1 });
        let forced = forcing(&log, Members::default(), OWN, &urls, 0, promise).expect("it fits");
        log.append(&forced.expect("there is something to do").entries, None).expect("memory");
        let mut members = Members::default();
        catch_up(&log, &mut members, OWN, 0, log.last_index()).expect("it fits");
        let own: Vec<_> = members.iter().map(|member| (member.id, peer_urls_of(member))).collect();
        assert_eq!(own, [(1, urls.to_vec())]);
    }

    #[test]
    fn who_was_removed_is_refused_and_a_log_that_lost_entries_is_left_alone() {
        use ChangeKind::*;
        let removed = [(AddVoter, 1), (AddVoter, 2), (Remove, 1)];
        for applied in [0, 3] {
            assert!(matches!(force(&removed, applied, 3), Err(ForceError::Removed(OWN))), "{applied}");
        }
        assert!(matches!(force(&[], 0, 0), Err(ForceError::Nothing(OWN))));
        assert!(force(&[(AddVoter, 1), (AddVoter, 2)], 2, 7).expect("left alone").is_empty());
    }
}
