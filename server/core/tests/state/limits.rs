// SPDX-License-Identifier: Apache-2.0
//! Tests limits: the usage and the verdicts against a model, the first count, the stored form, and rates.
//!
//! Owns      a model that decides each write by counting all keys before and after it.
//! Holds     the same seed gives the same run.
//! Never     goes through Raft.

use bytes::Bytes;
use cairn_core::{
    Command, EntryId, RpcError,
    auth::{Auth, command::AuthCommand},
    boot::draw,
    lessor::Lessor,
    limits::{
        BAD_SUBJECT, ChangeRequest, KEYS_PER_COUNT, LIMITS_MAX, LimitStatus, NAME_BYTES_MAX, NO_BOUND,
        NO_SUCH_LIMIT, Subject, TOO_MANY_LIMITS,
        entry::LimitEntry,
        rate::{Throttle, WAIT_MAX},
    },
    mirror::{LeapStep, MirrorChange, MirrorStep, RepeatStep, StepRequest, UsersStep},
    replica::{
        CommittedEntry,
        log::{EntryKind, LogEntry},
    },
    state::{BatchOutcome, ProposalContext, State},
};
use cairn_engine::{Db, InstallId, Options, sim::SimVfs};
use cairn_mvcc::{KeyRange, KvRef, PurgeBudget, RangeOp, SCHEMA, SmallTree, Store};
use cairn_proto::{errors, etcdserverpb as pb, mvccpb::KeyValue};
use pb::request_op::Request;
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

struct Node {
    db: Db,
    state: State,
}

impl Node {
    fn new() -> Node {
        let (mut options, disk) = (Options::default(), SimVfs::new());
        disk.stop_recording();
        options.vfs = Arc::new(disk);
        let db = Db::create(Path::new("/d"), SCHEMA, InstallId(1), options).expect("a new store");
        Node::open(db, EntryId::default())
    }

    fn open(db: Db, applied: EntryId) -> Node {
        let lessor = Arc::new(Mutex::new(Lessor::new(1, true)));
        let state = State::open(Store::open(db.clone()).expect("opens"), lessor, applied).expect("opens");
        Node { db, state }
    }

    fn restart(&mut self) {
        self.db.checkpoint().expect("a checkpoint");
        *self = Node::open(self.db.clone(), self.state.last_applied());
    }

    /// Applies the entries as one batch.
    fn apply_all(&mut self, entries: Vec<Bytes>) -> Vec<Result<(), RpcError>> {
        let committed = |(data, index)| CommittedEntry {
            entry: LogEntry { index, term: 1, kind: EntryKind::Normal, data },
            carried: Some(ProposalContext { command: None, by: None, answer: () }),
        };
        let entries = entries.into_iter().zip(self.state.last_applied().index.0 + 1..).map(committed);
        let mut outcome = BatchOutcome::default();
        self.state.apply(0, entries.collect(), &mut outcome, |_, _| {}).expect("applies");
        outcome.answers.into_iter().map(|((), result)| result.map(drop)).collect()
    }

    fn apply(&mut self, entry: Bytes) -> Result<(), RpcError> {
        self.apply_all(vec![entry]).remove(0)
    }

    fn limits(&self) -> Vec<LimitStatus> {
        self.state.limits_cell().list(0)
    }

    fn pairs(&self) -> Pairs {
        let all = self.state.reader().range(&RangeOp::new(KeyRange::all())).expect("reads");
        let pairs = all.kvs.iter().map(|kv| KvRef::decode(kv).expect("a pair"));
        pairs.map(|kv| (kv.key.to_vec(), (kv.value.len(), kv.lease))).collect()
    }

    fn assert_usage_is_a_recount(&self) {
        let pairs = self.pairs();
        for status in self.limits() {
            assert_eq!((status.count, status.bytes), usage(&pairs, &status.limit.subject.name), "{status:?}");
        }
    }

    /// Returns whether the loader of users in older builds takes this store.
    fn opens_in_older_builds(&self) -> bool {
        let pairs = self.state.reader().small_scan(SmallTree::Auth).expect("reads");
        pairs.iter().all(|(key, value)| Auth::default().restore(key, value).is_ok())
    }
}

/// The length of each key's value, and its lease.
type Pairs = BTreeMap<Vec<u8>, (usize, i64)>;

fn usage(pairs: &Pairs, prefix: &[u8]) -> (u64, u64) {
    let under = pairs.iter().filter(|(key, _)| key.starts_with(prefix));
    under.fold((0, 0), |(keys, bytes), (key, (len, _))| (keys + 1, bytes + (key.len() + len) as u64))
}

fn change(request: ChangeRequest) -> Bytes {
    LimitEntry::Change(request).encode_by(1, None)
}

fn set(subject: Subject, count: u64, bytes: u64) -> Bytes {
    change(ChangeRequest::set(subject, Some(count), Some(bytes), None))
}

fn put(key: &str) -> Bytes {
    Command::Put(pb::PutRequest { key: key.to_owned().into(), ..Default::default() }).encode(1)
}

fn delete(key: &str) -> Bytes {
    let delete = pb::DeleteRangeRequest { key: key.to_owned().into(), ..Default::default() };
    Command::DeleteRange(delete).encode(1)
}

const LEASE: i64 = -7;

#[derive(Default)]
struct Model {
    seed: u64,
    drawn: u64,
    pairs: Pairs,
    /// A request cannot keep the value of a key that it has deleted.
    request_deletes: bool,
    /// The most keys and bytes of each prefix, and whether it only reports.
    limits: BTreeMap<Vec<u8>, (u64, u64, bool)>,
}

/// The prefix that refuses a write, if any.
type Verdict = Option<Vec<u8>>;

impl Model {
    fn below(&mut self, n: usize) -> usize {
        self.drawn += 1;
        (draw(self.seed, self.drawn) % n as u64) as usize
    }

    fn word(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| [b'a', b'b', 0xff][self.below(3)]).collect()
    }

    fn key(&mut self) -> Vec<u8> {
        let len = 1 + self.below(3);
        self.word(len)
    }

    /// Draws an operation, and applies it to `after`.
    fn op(&mut self, after: &mut Pairs, depth: usize) -> Request {
        let key = self.key();
        match self.below(if depth < 2 { 10 } else { 8 }) {
            0 => {
                self.request_deletes = true;
                let end = [Vec::new(), self.key(), vec![0]][self.below(5) / 2].clone();
                after.retain(
                    |k, _| if end.is_empty() { *k != key } else { *k < key || end != [0] && *k >= end },
                );
                let (key, range_end) = (key.into(), end.into());
                Request::RequestDeleteRange(pb::DeleteRangeRequest { key, range_end, prev_kv: false })
            }
            1 if self.pairs.contains_key(&key) && !self.request_deletes => {
                after.get_mut(&key).expect("it is there").1 = LEASE;
                let key = key.into();
                Request::RequestPut(pb::PutRequest {
                    key,
                    lease: LEASE,
                    ignore_value: true,
                    ..Default::default()
                })
            }
            1..8 => {
                // The stored length of a value takes one byte more at 128 and at 16,384.
                let len = [0, 1, 9, 40, 126, 127, 128, 129, 130, 16_383, 16_384][self.below(11)];
                let lease = [0, 0, LEASE][self.below(3)];
                after.insert(key.clone(), (len, lease));
                let (key, value) = (key.into(), vec![b'v'; len].into());
                Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
            }
            _ => {
                let chosen = self.ops(after, depth + 1);
                let other = self.ops(&mut after.clone(), depth + 1);
                // No key has a version below 0.
                let never = pb::Compare {
                    key: key.into(),
                    result: pb::compare::CompareResult::Less.into(),
                    target_union: Some(pb::compare::TargetUnion::Version(0)),
                    ..Default::default()
                };
                Request::RequestTxn(match self.below(2) {
                    0 => pb::TxnRequest { compare: Vec::new(), success: chosen, failure: other },
                    _ => pb::TxnRequest { compare: vec![never], success: other, failure: chosen },
                })
            }
        }
    }

    fn ops(&mut self, after: &mut Pairs, depth: usize) -> Vec<pb::RequestOp> {
        (0..self.below(5)).map(|_| pb::RequestOp { request: Some(self.op(after, depth)) }).collect()
    }

    fn write(&mut self) -> (Bytes, Verdict) {
        let mut after = self.pairs.clone();
        self.request_deletes = false;
        let command = match self.op(&mut after, 0) {
            Request::RequestPut(put) => Command::Put(put),
            Request::RequestDeleteRange(delete) => Command::DeleteRange(delete),
            Request::RequestTxn(txn) => Command::Txn(txn),
            Request::RequestRange(_) => unreachable!("none is drawn"),
        };
        let refusing = self.limits.iter().rfind(|(prefix, (keys_max, bytes_max, only_reports))| {
            let (before, after) = (usage(&self.pairs, prefix), usage(&after, prefix));
            let exceeds = |before, after, max| max > 0 && after > before && after > max;
            !only_reports && (exceeds(before.0, after.0, *keys_max) || exceeds(before.1, after.1, *bytes_max))
        });
        if refusing.is_none() {
            self.pairs = after;
        }
        (command.encode(1), refusing.map(|(prefix, _)| prefix.clone()))
    }

    fn change_limit(&mut self) -> Bytes {
        let len = self.below(3);
        let prefix = self.word(len);
        let subject = Subject::prefix(prefix.clone());
        if self.limits.remove(&prefix).is_some() && self.below(2) == 0 {
            return change(ChangeRequest::removal(subject));
        }
        let (keys, bytes) = [(2, 0), (6, 0), (0, 300), (0, 17_000), (4, 500), (20, 40_000)][self.below(6)];
        let only_reports = self.below(4) == 0;
        self.limits.insert(prefix, (keys, bytes, only_reports));
        change(ChangeRequest::set(subject, Some(keys), Some(bytes), Some(only_reports)))
    }

    fn entries(&mut self) -> Vec<(Bytes, Verdict)> {
        match self.below(30) {
            0 | 1 => vec![(self.change_limit(), None)],
            2 => {
                self.pairs.retain(|_, (_, lease)| *lease == 0);
                let revoke = Command::LeaseRevoke(pb::LeaseRevokeRequest { id: LEASE });
                vec![(revoke.encode(1), None), (grant(), None)]
            }
            _ => vec![self.write()],
        }
    }
}

fn grant() -> Bytes {
    Command::LeaseGrant(pb::LeaseGrantRequest { id: LEASE, ttl: 60 }).encode(1)
}

#[test]
fn the_usage_of_a_prefix_is_a_recount_and_only_writes_that_grow_it_beyond_its_limit_are_refused() {
    let seed = std::env::var("CAIRN_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1);
    println!("CAIRN_SEED={seed}");
    let (mut node, mut model, mut refused) = (Node::new(), Model { seed, ..Model::default() }, 0);
    node.apply(grant()).expect("granted");
    for round in 0..3000 {
        let (entries, verdicts): (Vec<_>, Vec<_>) =
            (0..=model.below(4)).flat_map(|_| model.entries()).unzip();
        for (result, verdict) in node.apply_all(entries).into_iter().zip(verdicts) {
            let Some(prefix) = verdict else {
                assert_eq!(result, Ok(()), "round {round}");
                continue;
            };
            let text = result.expect_err("the model refuses it").text;
            assert!(text.contains(&format!("prefix \"{}\"", prefix.escape_ascii())), "round {round}: {text}");
            refused += 1;
        }
        match model.below(40) {
            0 => node.restart(),
            1 => {
                let revision = node.state.reader().revision().expect("reads");
                let compact = Command::Compact(pb::CompactionRequest { revision, physical: false });
                assert!(matches!(node.apply(compact.encode(1)), Ok(()) | Err(errors::COMPACTED)));
                let budget = PurgeBudget { entries: 1000, break_holds: false };
                node.state.store_mut().purge_step(budget).expect("purges");
            }
            _ => {}
        }
        assert_eq!(node.pairs(), model.pairs, "round {round}");
        assert!(node.limits().iter().map(|status| &status.limit.subject.name[..]).eq(model.limits.keys()));
        node.assert_usage_is_a_recount();
    }
    assert!(refused > 500, "only {refused} writes were refused");
}

#[test]
fn a_large_prefix_is_counted_in_steps_between_writes_and_restarts() {
    let mut node = Node::new();
    let keys = 2 * KEYS_PER_COUNT + 10;
    node.apply_all((0..keys).map(|n| put(&format!("p/{n:06}"))).collect());
    let count = || LimitEntry::Count(()).encode_by(1, None);
    assert_eq!(node.apply(set(Subject::prefix("p/"), 5, 0)), Ok(()));
    for step in 1..=2 {
        let status = &node.limits()[0];
        assert!(status.is_counting && status.count.abs_diff(step * KEYS_PER_COUNT as u64) <= 1, "{status:?}");
        // Keys before the place of the count, at it, and after it.
        let at = format!("p/{:06}", status.count);
        let writes = vec![put(&format!("p/-{step}")), delete(&at), put(&format!("p/z{step}"))];
        assert_eq!(node.apply_all(writes), [Ok(()); 3], "the limit does not apply yet");
        node.restart();
        assert_eq!(node.apply(count()), Ok(()));
    }
    assert!(!node.limits()[0].is_counting);
    node.assert_usage_is_a_recount();
    assert!(node.apply(put("p/new")).is_err());
}

#[test]
fn older_builds_refuse_a_store_only_while_it_has_limits() {
    let mut node = Node::new();
    let small = |node: &Node| {
        [SmallTree::Auth, SmallTree::Meta].map(|tree| node.state.reader().small_scan(tree).expect("reads"))
    };
    let before = small(&node);
    let [a, b] = ["a", "b"].map(Subject::prefix);
    assert!(Command::decode(set(a.clone(), 1, 0)).is_err(), "they would not skip the entry");
    node.apply_all(vec![set(a.clone(), 1, 0), set(b.clone(), 1, 0), put("a")]);
    assert_eq!(
        (node.apply(change(ChangeRequest::removal(a))), node.opens_in_older_builds()),
        (Ok(()), false)
    );
    assert_eq!((node.apply(change(ChangeRequest::removal(b))), small(&node)), (Ok(()), before));
}

#[test]
fn a_migration_is_counted_and_never_refused() {
    let mut node = Node::new();
    assert_eq!(node.apply(set(Subject::prefix("k"), 1, 0)), Ok(()));
    let created = |key: &'static str, revision| {
        let (create_revision, mod_revision, value) = (revision, revision, "value".into());
        let kv = KeyValue { key: key.into(), create_revision, mod_revision, version: 1, value, lease: 0 };
        MirrorChange { kv, sub: 0, delete: false }
    };
    for (after, step) in [
        (1, MirrorStep::Begin(())),
        (1, MirrorStep::Repeat(RepeatStep { changes: vec![created("k1", 2), created("k2", 3)] })),
        (
            3,
            MirrorStep::Leap(LeapStep {
                to: 900,
                stale: vec!["k1".into()],
                kept: vec![created("k33", 800)],
                last: true,
            }),
        ),
        (900, MirrorStep::Users(UsersStep::default())),
    ] {
        let step = Command::Mirror(Box::new(StepRequest { source: 9, after, step: Some(step) }));
        assert_eq!(node.apply(step.encode(1)), Ok(()));
        node.assert_usage_is_a_recount();
    }
    assert_eq!((node.limits()[0].count, node.opens_in_older_builds()), (2, false));
}

#[test]
fn limits_are_bounded_in_number_and_form() {
    let mut node = Node::new();
    let prefix = |n: usize| Subject::prefix(format!("{n}/"));
    for (entry, rejection) in [
        (set(prefix(0), 0, 0), NO_BOUND),
        (set(Subject::default(), 1, 1), BAD_SUBJECT),
        (set(Subject::prefix(vec![b'k'; NAME_BYTES_MAX + 1]), 1, 1), BAD_SUBJECT),
        (set(Subject::user("nobody"), 1, 1), errors::USER_NOT_FOUND),
        (change(ChangeRequest::removal(prefix(0))), NO_SUCH_LIMIT),
    ] {
        assert_eq!(node.apply(entry), Err(rejection));
    }
    let results = node.apply_all((0..=LIMITS_MAX).map(|n| set(prefix(n), u64::MAX, u64::MAX)).collect());
    assert_eq!(results[LIMITS_MAX - 1..], [Ok(()), Err(TOO_MANY_LIMITS)]);
    assert_eq!(node.apply_all(vec![put("0/k"), set(prefix(0), 1, 1)]), [Ok(()); 2]);
}

fn throttle(requests: u64, bytes: u64, only_reports: bool) -> Arc<Throttle> {
    let mut node = Node::new();
    let user =
        pb::AuthUserAddRequest { name: "u".into(), hashed_password: "eA==".into(), ..Default::default() };
    let limit = ChangeRequest::set(Subject::user("u"), Some(requests), Some(bytes), Some(only_reports));
    let entries = vec![Command::Auth(Box::new(AuthCommand::UserAdd(user))).encode(1), change(limit)];
    assert_eq!(node.apply_all(entries), [Ok(()); 2]);
    node.restart();
    node.state.limits_cell().throttle_of("u").expect("it has a limit")
}

/// Returns the wait of a request in milliseconds, or `None` if it is refused.
fn wait_ms(throttle: &Arc<Throttle>, now_ms: u64, bytes: u64, timeout: Duration) -> Option<u128> {
    let admitted = throttle.admit(now_ms * 1_000_000, bytes, timeout).ok()?;
    Some(admitted.map_or(0, |delay| delay.duration().as_millis()))
}

#[test]
fn requests_over_a_rate_wait_within_their_bound_and_deadline_and_are_refused_beyond() {
    let throttle = throttle(2, 0, false);
    let waits = [0; 8].map(|now_ms| wait_ms(&throttle, now_ms, 1, Duration::MAX));
    assert_eq!(waits, [Some(0), Some(0), Some(500), Some(1000), Some(1500), Some(2000), None, None]);
    assert_eq!(wait_ms(&throttle, 2000, 1, Duration::from_millis(499)), None);
    assert_eq!(wait_ms(&throttle, 2000, 1, Duration::from_millis(500)), Some(500), "refusals took nothing");
    let status = throttle.status(3_000_000_000);
    assert_eq!((status.delayed, status.refused, status.waiting, status.count), (5, 3, 0, 1));
}

#[test]
fn a_large_message_passes_and_later_ones_wait_for_its_bytes() {
    let throttle = throttle(0, 1000, false);
    assert_eq!(wait_ms(&throttle, 0, 2000, WAIT_MAX), Some(0));
    throttle.charge(0, 3000);
    assert_eq!([1000, 3000].map(|now_ms| wait_ms(&throttle, now_ms, 0, WAIT_MAX)), [None, Some(1000)]);
    assert!(throttle.stream_delay(3_999_000_000).is_some() && throttle.stream_delay(4_000_000_000).is_none());
}

#[test]
fn a_rate_that_only_reports_delays_nothing_and_keeps_no_debt() {
    let throttle = throttle(2, 0, true);
    assert!((0..100).all(|_| wait_ms(&throttle, 0, 1, WAIT_MAX) == Some(0)));
    assert_eq!(wait_ms(&throttle, 500, 1, WAIT_MAX), Some(0));
    assert_eq!(throttle.status(0).reported, 98);
}
