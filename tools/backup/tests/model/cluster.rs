// SPDX-License-Identifier: Apache-2.0
//! The members that a backup talks to: the calls of `history.proto`, answered from a model's history.
//!
//! Owns      pages, cursors, holds, and members that are slow, fail, or have different histories.
//! Holds     it answers as `server/member/src/service/history.rs` does.
//! Never     shares that code, so the process tests must show that the two agree.

use crate::history::{Entry, History};
use cairn_backup::{
    BackupError, Result,
    writer::{BaseStream, Cluster},
};
use cairn_core::mirror::MirrorChange;
use cairn_insight::{
    BaseResponse, ChangeBatch, ChangeRecord, ChangesCursor, ChangesRequest, ChangesResponse, ClockStep,
    LeaseChange, RevisionFingerprint, StateUpdate, TimeMark, times::second_of,
};
use fastrand::Rng;
use futures_util::{FutureExt as _, StreamExt as _, future::LocalBoxFuture, stream};
use prost::Message as _;
use std::{
    cell::{Cell, RefCell},
    hash::{DefaultHasher, Hash as _, Hasher as _},
    rc::Rc,
    time::Duration,
};
use tokio::time::sleep;

const CHANGES_PER_PAGE: usize = 8;
/// What a store adds to each pair.
const RECORD_BYTES: i64 = 17;
const HOLD_MS: i64 = 5_000;
/// A member's view of the leader's clock is off by at most this.
pub(crate) const SKEW_MS_MAX: i64 = 900;

pub(crate) type SharedHistory = Rc<RefCell<History>>;

pub(crate) struct Member {
    pub history: SharedHistory,
    process: u64,
    skew_ms: i64,
    /// The changes up to this revision may be gone.
    purged: i64,
    last_request_ms: i64,
    pub down_until_ms: i64,
}

/// The endpoints of one cluster. After a fork its two members may have different histories.
pub(crate) struct Site {
    pub members: [Member; 2],
    pub rng: Rng,
}

/// One backup's way to a site.
pub(crate) struct Connection {
    pub site: Rc<RefCell<Site>>,
    pub member: Cell<usize>,
    /// The history that has answered last.
    pub answered: Rc<RefCell<Option<SharedHistory>>>,
}

impl Member {
    pub(crate) fn start(history: &SharedHistory, rng: &mut Rng) -> Member {
        Member {
            history: history.clone(),
            process: rng.u64(..),
            skew_ms: if rng.bool() { 0 } else { rng.i64(-SKEW_MS_MAX..=SKEW_MS_MAX) },
            purged: 0,
            last_request_ms: 0,
            down_until_ms: 0,
        }
    }

    fn check_up(&self) -> Result {
        if self.history.borrow().time.now_ms() < self.down_until_ms {
            return Err(BackupError::other("the member is down"));
        }
        Ok(())
    }

    /// Gives the history an id if it needs one, and lets a purge catch up if no backup has held it.
    fn register(&mut self, request: &ChangesRequest, rng: &mut Rng) {
        let mut history = self.history.borrow_mut();
        if history.id == 0 || history.id == request.forked_history_id {
            history.id = rng.u64(1..);
            history.append();
        }
        let now_ms = history.time.now_ms();
        if now_ms - self.last_request_ms > HOLD_MS {
            self.purged = history.compact_revision;
        }
        self.last_request_ms = now_ms;
    }

    fn changes(&self, request: &ChangesRequest) -> ChangesResponse {
        let history = self.history.borrow();
        let Entry { revision, index, .. } = *history.last();
        let known = request.cursor.filter(|cursor| cursor.process == self.process);
        let (state, steps) = self.state_after(known.map(|cursor| cursor.index));
        let clock_steps =
            history.timeline.clock_steps(state.time_ms / 1000 + 2, revision).into_iter().map(|step| {
                ClockStep {
                    after_second: step.after_second,
                    until_second: step.until_second,
                    revision: step.revision,
                }
            });
        let mut response = ChangesResponse {
            cluster_id: history.cluster_id,
            history_id: Some(history.id),
            clock_steps: clock_steps.collect(),
            ..Default::default()
        };
        let after = if request.after_revision == 0 { revision } else { request.after_revision };
        if after > revision {
            return response;
        }
        response.after = Some(self.fingerprint(after));
        if after < self.purged {
            return response;
        }
        let (page, (next_main, next_sub)) = page_from(&history, (after + 1, request.next_sub));
        let marks = marks_from(&history, after + 1)
            .take_while(|mark| mark.revision < next_main - i64::from(next_sub == 0));
        let changes = page.iter().map(record).collect();
        response.batch = Some(ChangeBatch { changes, marks: marks.collect(), state: Some(state), steps });
        response.revision = next_main - 1;
        response.next_sub = next_sub;
        response.cursor = Some(ChangesCursor { process: self.process, index, ..Default::default() });
        response.last = Some(self.fingerprint(response.revision));
        response
    }

    /// Returns the present state, without what a caller has that knows the entry `known`, and the steps since then.
    fn state_after(&self, known: Option<u64>) -> (StateUpdate, Vec<StateUpdate>) {
        let history = self.history.borrow();
        let last = history.last();
        let mut state = StateUpdate {
            revision: last.revision,
            index: last.index,
            time_ms: history.clock_ms() + self.skew_ms,
            compact_revision: history.compact_revision,
            live_bytes: last.state.pairs.values().map(|kv| kv.encoded_len() as i64 + RECORD_BYTES).sum(),
            ..Default::default()
        };
        let Some(known) = known else {
            let lease = |(id, ttl_s): (&i64, &i64)| LeaseChange { id: *id, ttl_s: Some(*ttl_s) };
            state.leases = last.state.leases.iter().map(lease).collect();
            state.has_all_leases = true;
            state.access = Some(last.state.access.clone());
            return (state, Vec::new());
        };
        let since = &history.log[history.log.partition_point(|entry| entry.index <= known)..];
        let steps = Vec::from_iter(since.iter().filter_map(step_of));
        state.leases = steps.iter().flat_map(|step| step.leases.clone()).collect();
        state.access = steps.iter().rev().find_map(|step| step.access.clone());
        state.has_steps = true;
        (state, steps)
    }

    fn fingerprint(&self, revision: i64) -> RevisionFingerprint {
        let history = self.history.borrow();
        let second = second_of(&Vec::from_iter(marks_from(&history, revision).take(1)), revision);
        let first =
            history.changes.get(history.changes.partition_point(|change| change.kv.mod_revision < revision));
        let kept = first.filter(|change| change.kv.mod_revision == revision && revision >= self.purged);
        let checksum = kept.map(|MirrorChange { kv, .. }| {
            let mut hasher = DefaultHasher::new();
            (&kv.key, kv.create_revision, kv.version, kv.lease).hash(&mut hasher);
            hasher.finish() as u32
        });
        RevisionFingerprint { second, checksum }
    }

    fn base(&self) -> Vec<BaseResponse> {
        let history = self.history.borrow();
        let compact = history.compact_revision;
        let at_compaction = history.pairs_at(compact);
        let is_kept = |MirrorChange { kv, delete, .. }: &&MirrorChange| {
            let is_live = at_compaction.get(&kv.key) == Some(kv);
            kv.mod_revision > compact || is_live || (*delete && kv.mod_revision == compact)
        };
        let kept = Vec::from_iter(history.changes.iter().filter(is_kept).map(record));
        let mut batches = vec![ChangeBatch { state: Some(self.state_after(None).0), ..Default::default() }];
        batches.extend(
            kept.chunks(CHANGES_PER_PAGE)
                .map(|changes| ChangeBatch { changes: changes.to_vec(), ..Default::default() }),
        );
        let response = |batch, is_last| BaseResponse {
            cluster_id: history.cluster_id,
            history_id: Some(history.id),
            batch: Some(batch),
            is_last,
        };
        let last = response(ChangeBatch::default(), true);
        batches.into_iter().map(|batch| response(batch, false)).chain([last]).collect()
    }
}

fn step_of(entry: &Entry) -> Option<StateUpdate> {
    (entry.changes_access || entry.lease_change.is_some()).then(|| StateUpdate {
        revision: entry.revision,
        index: entry.index,
        time_ms: entry.second * 1000,
        leases: entry.lease_change.into_iter().collect(),
        access: entry.changes_access.then(|| entry.state.access.clone()),
        ..Default::default()
    })
}

fn marks_from(history: &History, revision: i64) -> impl Iterator<Item = TimeMark> {
    let marks = history.timeline.from_revision(revision);
    marks.map(|mark| TimeMark { second: mark.second, revision: mark.revision, is_exact: mark.is_exact })
}

/// Returns the changes from a revision and sub revision on, and the place of the next. A page ends inside a revision
/// only if it has no other one.
fn page_from(history: &History, from: (i64, i64)) -> (&[MirrorChange], (i64, i64)) {
    let place = |change: &MirrorChange| (change.kv.mod_revision, change.sub);
    let rest = &history.changes[history.changes.partition_point(|change| place(change) < from)..];
    if rest.len() <= CHANGES_PER_PAGE {
        return (rest, (history.last().revision + 1, 0));
    }
    let end = (1..=CHANGES_PER_PAGE).rfind(|end| rest[*end].sub == 0).unwrap_or(CHANGES_PER_PAGE);
    (&rest[..end], place(&rest[end]))
}

fn record(change: &MirrorChange) -> ChangeRecord {
    ChangeRecord { pair: change.kv.encode_to_vec().into(), sub: change.sub, is_deletion: change.delete }
}

impl Connection {
    async fn travel(&self) {
        let ms = self.site.borrow_mut().rng.u64(1..40);
        sleep(Duration::from_millis(ms)).await;
    }

    fn request_changes(&self, request: &ChangesRequest) -> Result<ChangesResponse> {
        let Site { members, rng } = &mut *self.site.borrow_mut();
        let member = &mut members[self.member.get()];
        member.check_up().inspect_err(|_| self.member.update(|member| 1 - member))?;
        member.register(request, rng);
        self.answered.replace(Some(member.history.clone()));
        Ok(member.changes(request))
    }
}

impl Cluster for Connection {
    fn members(&self) -> usize {
        2
    }

    fn changes(&self, request: ChangesRequest, _: Duration) -> LocalBoxFuture<'_, Result<ChangesResponse>> {
        self.travel().map(move |()| self.request_changes(&request)).boxed_local()
    }

    fn base(&self, member: usize) -> LocalBoxFuture<'_, Result<BaseStream>> {
        let begin = move |()| {
            let member = &self.site.borrow().members[member];
            member.check_up()?;
            Ok(stream::iter(member.base()).map(Ok).boxed_local())
        };
        self.travel().map(begin).boxed_local()
    }
}
