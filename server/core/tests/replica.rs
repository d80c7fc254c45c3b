// SPDX-License-Identifier: Apache-2.0
//! A replica alone: each test names a promise of the replica to its host, and decides when the log is durable.

use bytes::Bytes;
use cairn_core::replica::{
    Effects, Input, Proposal, ReplicaConfig, ReplicaStartError,
    conf::ChangeKind,
    log::{EntryKind, LogEntry, Promise, RaftLog},
};
use cairn_sim::bare::peer::{AppliedState, Peer, change_of};

const ID: u64 = 1;
/// Time stands still, unless a test says otherwise.
const NOW_MS: u64 = 0;

type Host = Peer<&'static str, u32>;

/// Makes a new cluster of one member, which does not lead yet.
fn founded() -> Host {
    let mut host = Host::founder(ID, 1);
    host.start(NOW_MS);
    host
}

/// Makes a new cluster of one member, and runs it until it leads.
fn fresh() -> Host {
    let mut host = founded();
    apply(&mut host);
    host.sync(NOW_MS);
    apply(&mut host);
    assert!(host.leads());
    host
}

/// Starts a member again on its log, from this state.
fn reopen(host: &Host, saved: AppliedState) -> Host {
    let mut again = Host::new(ID, host.log.clone());
    again.saved = saved;
    again.start(NOW_MS);
    again
}

fn apply(host: &mut Host) {
    host.apply_released(NOW_MS).expect("the replica releases whole entries in order");
}

fn propose(host: &mut Host, texts: &[&'static str]) {
    let proposal = |text: &&'static str| Proposal {
        id: 1,
        kind: EntryKind::Normal,
        leader_only: false,
        data: Bytes::from_static(text.as_bytes()),
        carried: *text,
    };
    host.step(NOW_MS, Input::Propose(texts.iter().map(proposal).collect()));
}

/// Returns the text of each applied entry that is no change of the membership, and what the host kept for it.
fn applied_texts(host: &Host) -> Vec<(&str, Option<&'static str>)> {
    let normal = host.applied.iter().filter(|applied| applied.entry.kind == EntryKind::Normal);
    normal.map(|applied| (str::from_utf8(&applied.entry.data).expect("text"), applied.carried)).collect()
}

#[test]
fn nothing_is_committed_before_it_is_durable() {
    let mut host = fresh();
    let before = applied_texts(&host).len();
    propose(&mut host, &["a", "b"]);
    assert!(host.effects.sync);
    assert!(host.effects.committed.is_empty(), "not durable yet");
    host.sync(NOW_MS);
    apply(&mut host);
    assert_eq!(applied_texts(&host)[before..], [("a", Some("a")), ("b", Some("b"))]);
}

#[test]
fn proposals_of_one_moment_are_one_batch() {
    let mut host = fresh();
    let batches = host.log.newest_batch();
    propose(&mut host, &["a"; 300]);
    assert_eq!(host.log.newest_batch(), batches + 1);
    propose(&mut host, &["b"]);
    host.sync(NOW_MS);
    apply(&mut host);
    let writes = applied_texts(&host).iter().filter(|(text, _)| !text.is_empty()).count();
    assert_eq!(writes, 301, "one sync covers both");
}

#[test]
fn a_sole_voter_leads_again_after_a_restart_and_replays_from_what_was_applied() {
    let mut host = fresh();
    propose(&mut host, &["a", "b", "c"]);
    host.sync(NOW_MS);
    apply(&mut host);
    let LogEntry { index, term, .. } =
        host.applied.iter().find(|applied| applied.entry.data == "b").expect("applied").entry;

    let mut again = reopen(&host, AppliedState { index, term, ..host.state.clone() });
    apply(&mut again);
    again.sync(NOW_MS);
    apply(&mut again);
    assert!(again.replica().leadership().leads && again.replica().leadership().alone);
    assert!(again.replica().leadership().term > term, "a new term for each start");
    let texts: Vec<&str> = applied_texts(&again).into_iter().map(|(text, _)| text).collect();
    assert_eq!(texts, ["c", ""], "what was not applied, and the entry of the new term");
}

#[test]
fn a_former_sole_voter_does_not_elect_itself_while_it_replays_the_addition_of_a_peer() {
    let founder = fresh();
    let checkpoint = founder.log.last_index();
    let index = checkpoint + 1;
    let promise = Promise { commit: index, ..founder.log.promise() };
    let addition = change_of(ChangeKind::AddVoter, ID + 1, 0);
    let entry =
        LogEntry { index, term: promise.term, kind: EntryKind::ConfChangeV2, data: addition.encode() };
    founder.log.append(&[entry], Some(promise)).expect("memory");

    let mut again = reopen(&founder, founder.state.clone());
    // The state publishes its applied index before it reports the change.
    again.step(NOW_MS, Input::Applied { index });
    (0..100).for_each(|_| again.step(NOW_MS, Input::Tick));
    assert_eq!(again.replica().applied(), checkpoint);
    assert!(!again.replica().leadership().leads, "the peer may lead in this term");

    again.step(NOW_MS, Input::ConfApplied { index, change: Some(addition) });
    assert_eq!(again.replica().applied(), index);
    assert!(!again.replica().leadership().leads, "it needs the peer's vote");
}

// rule: LIMIT-7
#[test]
fn a_proposal_without_a_leader_waits_for_one() {
    let mut host = fresh();
    let mut again = reopen(&host, AppliedState::default());
    propose(&mut again, &["early"]);
    assert!(again.effects.refused.is_empty());
    apply(&mut again);
    again.sync(NOW_MS);
    apply(&mut again);
    again.sync(NOW_MS);
    apply(&mut again);
    assert!(again.applied.iter().any(|applied| applied.carried == Some("early")));
    propose(&mut host, &[]);
}

// rule: KV-24
#[test]
fn reads_of_one_moment_share_a_round_and_see_what_is_committed() {
    let mut host = fresh();
    propose(&mut host, &["a"]);
    host.sync(NOW_MS);
    let committed = host.replica().committed();
    host.step(NOW_MS, Input::Read(vec![1, 2, 3]));
    let reads = std::mem::take(&mut host.effects.reads);
    assert_eq!(reads, [(committed, vec![1, 2, 3])]);
}

#[test]
fn a_read_before_the_first_entry_of_the_term_is_asked_for_again() {
    let mut again = reopen(&fresh(), AppliedState::default());
    again.step(NOW_MS, Input::Read(vec![1]));
    apply(&mut again);
    assert!(again.effects.reads.is_empty(), "no entry of this term is committed");
    again.sync(NOW_MS);
    apply(&mut again);
    again.step(500, Input::Tick);
    let reads: Vec<u32> = again.effects.reads.drain(..).flat_map(|(_, waiting)| waiting).collect();
    let refused = again.effects.refused_reads.len();
    assert_eq!(reads.len() + refused, 1, "answered once or told that the leader changed");
}

#[test]
fn lost_entries_and_gaps_are_refused_before_raft_sees_them() {
    let mut host = fresh();
    let applied = host.log.last_index() + 5;
    let lost = host.boot(ReplicaConfig { applied, voters: vec![ID], ..host.config() });
    assert!(matches!(lost, Err(ReplicaStartError::EntriesLost { .. })));
}

// rule: RT-10
#[test]
fn stopping_refuses_what_waits() {
    let mut host = fresh();
    propose(&mut host, &["a"]);
    let mut effects = Effects::default();
    host.replica_mut().drain(&mut effects);
    assert_eq!(effects.refused.len(), 1);
    assert_eq!(effects.refused[0].1.text, "etcdserver: server stopped");
}

// rule: RT-10
#[test]
fn stopping_lets_clients_repeat_a_proposal_that_reached_no_log() {
    let mut host = founded();
    propose(&mut host, &["a"]);
    let mut effects = Effects::default();
    host.replica_mut().drain(&mut effects);
    assert_eq!(effects.refused, [("a", cairn_core::RETRY_ELSEWHERE)]);
}
