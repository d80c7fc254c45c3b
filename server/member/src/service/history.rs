// SPDX-License-Identifier: Apache-2.0
//! `cairnpb.History`: the times of revisions, and the changes that a continuous backup asks for.
//!
//! Owns      the pages of changes, and the state that comes with each.
//! Holds     1. a response has every change between its two positions, or none;
//!           2. the work of a call follows what has changed since the call before;
//!           3. its times are those of the leader's clock.
//! Never     knows where a backup goes, or waits for it.

use super::leader_clock::{FRESH, RECENT};
use crate::handle::Member;
use cairn_core::{
    RpcError,
    auth::Auth,
    history::{History, StateChange},
    lessor::Lessor,
    limits::LimitStatus,
    mirror::UsersStep,
    registry::Registry,
    timeline::Timeline,
};
use cairn_insight::{
    AccessRules, ChangeBatch, ChangeRecord, ChangesCursor, ChangesRequest, ChangesResponse, ClockStep,
    LeaseChange, RevisionFingerprint, StateUpdate, TimeMark, TimesRequest, TimesResponse, times::second_of,
};
use cairn_mvcc::{InspectedStore, KvRef, OpError, Reader, Revision, RevisionHold, StoredChange};
use cairn_proto::errors;
use prost::Message as _;
use std::{
    ops::ControlFlow,
    sync::{Mutex, MutexGuard},
};

const MARKS_PER_RESPONSE_MAX: u32 = 16_384;
/// A response ends, at the latest, with the change that takes it past this size.
const PAGE_BYTES: usize = 1 << 20;
/// A follower's view of the leader's clock may be this far behind. That is no step of the clock.
const CLOCK_TOLERANCE_S: i64 = 2;

const NO_LEADER_TIME: RpcError = RpcError {
    symbol: "NoLeaderTime",
    text: "cairn: this member cannot read the leader's clock: ask the leader, or name a revision",
    code: tonic::Code::FailedPrecondition as u32,
};

/// The state between two batches of entries.
pub(super) struct CapturedState {
    pub stored: InspectedStore,
    pub state: StateUpdate,
    pub history_id: u64,
    access_index: u64,
    leases_index: u64,
    steps: Vec<StateUpdate>,
    cursor: ChangesCursor,
}

impl Member {
    pub async fn times(&self, request: TimesRequest) -> Result<TimesResponse, RpcError> {
        self.shared.linearizer.catch_up().await?;
        if request.needs_leader_time && !self.shared.leader_clock.refresh(FRESH).await {
            return Err(NO_LEADER_TIME);
        }
        let timeline = self.shared.timeline.clone();
        let clock = self.shared.leader_clock.clone();
        let backups = self.shared.backups.clone();
        let cluster_id = self.shared.cluster_id.0;
        let read = move |reader: &Reader| {
            let history_id = Some(backups.history_record().id);
            let revision = reader.revision()?;
            let timeline = lock_timeline(&timeline);
            let limit = request.limit.min(MARKS_PER_RESPONSE_MAX) as usize;
            let marks = match request.from_second {
                Some(second) => timeline.from_second(second).take(limit).map(mark).collect(),
                None => timeline.from_revision(request.from_revision).take(limit).map(mark).collect(),
            };
            let time_ms = clock.now_ms();
            let clock_steps = clock_steps(&timeline, time_ms, revision);
            Ok(TimesResponse { marks, revision, time_ms, clock_steps, cluster_id, history_id })
        };
        self.shared.reads.read(self.client.id, true, read).await
    }

    pub async fn changes(&self, mut request: ChangesRequest) -> Result<ChangesResponse, RpcError> {
        if request.after_revision < 0 || request.next_sub < 0 {
            return Err(errors::COMPACTED);
        }
        let backup_target = request.backup.as_ref().map(|facts| facts.target.clone());
        if let Some(mut facts) = request.backup.take() {
            // The diagnosis compares this time with the member's own clock.
            if facts.point_ms != 0 {
                facts.point_ms = facts.point_ms.saturating_sub(self.shared.leader_clock.offset_ms());
            }
            self.shared.backups.record(facts);
        }
        self.shared.linearizer.catch_up().await?;
        if request.forgets_backup {
            self.shared.backups.forget().await?;
        } else if let Some(target) = backup_target {
            self.shared.backups.register(&target, request.forked_history_id).await;
            // After a failure, the last offset is the best that is known.
            self.shared.leader_clock.refresh(RECENT).await;
        } else if request.caller != 0 {
            // Scheduled snapshots need the id too, but the cluster expects no further call of them.
            self.shared.backups.name_history().await;
        }
        let member = self.clone();
        let caller = request.caller;
        let read = move |reader: &Reader| member.read_changes(reader, &request);
        let (response, hold) = self.shared.reads.read(self.client.id, true, read).await?;
        if let Some(hold) = hold {
            self.shared.backups.keep(caller, hold);
        }
        Ok(response)
    }

    /// Returns the response, and the hold on the changes that follow it.
    fn read_changes(
        &self,
        reader: &Reader,
        request: &ChangesRequest,
    ) -> Result<(ChangesResponse, Option<RevisionHold>), OpError> {
        // The hold comes before the capture, so that no purge removes the changes between the two.
        let hold = match request.after_revision {
            0 => Some(reader.hold(0)?),
            after => reader.hold_changes(after),
        };
        let after = hold.as_ref().map_or(request.after_revision, RevisionHold::main);
        let CapturedState { stored, state, history_id, access_index, leases_index, steps, cursor } =
            self.capture(request.cursor)?;
        let clock_steps = clock_steps(&lock_timeline(&self.shared.timeline), state.time_ms, state.revision);
        let mut response = ChangesResponse {
            cluster_id: self.shared.cluster_id.0,
            history_id: Some(history_id),
            clock_steps,
            access_index,
            leases_index,
            ..Default::default()
        };
        if after > stored.revision() {
            return Ok((response, None));
        }
        response.after = Some(self.fingerprint(&stored, after)?);
        // A migration leaps over revisions, and keeps only a part of them.
        let has_leapt = after < stored.compact_revision() && self.shared.cluster.view().mirror.is_active();
        let page = read_page(&stored, Revision::new(after + 1, request.next_sub))?;
        let Some((changes, next)) = page else { return Ok((response, None)) };
        // A purge may break a hold, so the hold is checked after the read.
        if has_leapt || !hold.as_ref().is_some_and(RevisionHold::is_intact) {
            return Ok((response, None));
        }
        let marks = lock_timeline(&self.shared.timeline)
            .from_revision(after + 1)
            .take_while(|mark| mark.revision < next.main - i64::from(next.sub == 0))
            .map(mark)
            .collect();
        response.batch = Some(ChangeBatch { changes, marks, state: Some(state), steps });
        response.revision = next.main - 1;
        response.next_sub = next.sub;
        response.cursor = Some(cursor);
        response.last = Some(self.fingerprint(&stored, response.revision)?);
        let next_hold = reader.hold_changes(response.revision);
        Ok((response, next_hold))
    }

    /// Captures the state between two batches of entries, without what `known` says that the caller has.
    pub(super) fn capture(&self, known: Option<ChangesCursor>) -> Result<CapturedState, OpError> {
        let shared = &self.shared;
        // The counts in a cursor mean nothing to another process.
        let known = known.filter(|known| known.process == self.shared.backups.process);
        // The stage `state` holds the lessor while it applies a batch.
        let lessor = shared.leases.lessor();
        let stored = shared.reads.reader.stored()?;
        let auth = shared.auth.users.auth();
        let limits = shared.limits.list(shared.clock.now_ns());
        let lease_changes = lessor.change_count();
        let index = stored.applied().0;
        let mut history = History::lock(&self.shared.history);
        history.recent.begin(index);
        let History { access_index, leases_index, .. } = *history;
        let history_id = history.record.id;
        let registry = history.registry.clone();
        let changes = known.and_then(|known| history.recent.after(known.index));
        drop(history);
        // A caller that cannot get each step gets the whole state. Its segment then shows where steps are missing.
        let known = known.zip(changes);
        let (leases, has_all_leases) =
            leases_since(&lessor, known.as_ref().map(|(known, _)| known.lease_changes));
        drop(lessor);
        let (known, steps) = match known {
            Some((known, changes)) if !has_all_leases => {
                (Some(known), Some(steps_of(&changes, known.lease_changes, &leases)))
            }
            _ => (None, None),
        };
        let limits = Vec::from_iter(limits.iter().map(|LimitStatus { limit, .. }| limit.encode_to_vec()));
        let cursor = ChangesCursor {
            process: self.shared.backups.process,
            lease_changes,
            auth_revision: auth.revision(),
            is_auth_enabled: auth.enabled(),
            limits_checksum: crc32fast::hash(&limits.concat()),
            index,
            registry_version: registry.version,
        };
        let knows_rules = known.is_some_and(|known| has_same_rules(&known, &cursor));
        let state = StateUpdate {
            revision: stored.revision(),
            index,
            time_ms: self.shared.leader_clock.now_ms(),
            compact_revision: stored.compact_revision(),
            live_bytes: stored.live_bytes(),
            leases,
            has_all_leases,
            access: if knows_rules { None } else { Some(access_rules(&auth, limits, &registry)) },
            has_steps: steps.is_some(),
        };
        let steps = steps.unwrap_or_default();
        Ok(CapturedState { stored, state, history_id, access_index, leases_index, steps, cursor })
    }

    pub fn second_of(&self, revision: i64) -> Option<i64> {
        let marks =
            Vec::from_iter(lock_timeline(&self.shared.timeline).from_revision(revision).take(1).map(mark));
        second_of(&marks, revision)
    }

    fn fingerprint(&self, stored: &InspectedStore, revision: i64) -> Result<RevisionFingerprint, OpError> {
        let second = self.second_of(revision);
        let first = Revision::new(revision, 0);
        let mut checksum = None;
        stored.changes::<OpError>(first, |change| {
            if change.revision == first {
                let mut pair = change.kv.value.len().to_le_bytes().to_vec();
                KvRef { value: b"", ..change.kv }.encode_into(&mut pair);
                checksum = Some(crc32fast::hash(&pair));
            }
            Ok(ControlFlow::Break(()))
        })?;
        Ok(RevisionFingerprint { second, checksum })
    }
}

/// The core owns this lock, and so its type.
fn lock_timeline(timeline: &Mutex<Timeline>) -> MutexGuard<'_, Timeline> {
    timeline.lock().expect("a failure under this lock ends the member")
}

pub(super) fn mark(mark: cairn_core::timeline::TimeMark) -> TimeMark {
    TimeMark { second: mark.second, revision: mark.revision, is_exact: mark.is_exact }
}

fn clock_steps(timeline: &Timeline, now_ms: i64, revision: i64) -> Vec<ClockStep> {
    let steps = timeline.clock_steps(now_ms.div_euclid(1000) + CLOCK_TOLERANCE_S, revision);
    steps.into_iter().map(clock_step).collect()
}

fn clock_step(step: cairn_core::clock_steps::ClockStep) -> ClockStep {
    ClockStep { after_second: step.after_second, until_second: step.until_second, revision: step.revision }
}

/// Returns whether two cursors stand for the same users, limits and registry.
fn has_same_rules(first: &ChangesCursor, second: &ChangesCursor) -> bool {
    first.auth_revision == second.auth_revision
        && first.is_auth_enabled == second.is_auth_enabled
        && first.limits_checksum == second.limits_checksum
        && first.registry_version == second.registry_version
}

/// Gives each change its part of `leases`, which are the changes of leases after the first `known`.
fn steps_of(changes: &[StateChange], known: u64, leases: &[LeaseChange]) -> Vec<StateUpdate> {
    let mut steps = Vec::new();
    let mut first = 0;
    for change in changes {
        // A caller's cursor may claim anything.
        let end = (change.lease_changes.saturating_sub(known) as usize).min(leases.len());
        let access = change.access.as_ref().map(|snapshot| {
            let limits = snapshot.limits.iter().map(|limit| limit.encode_to_vec()).collect();
            access_rules(&snapshot.auth, limits, &snapshot.registry)
        });
        steps.push(StateUpdate {
            revision: change.revision,
            index: change.index,
            time_ms: change.second.saturating_mul(1000),
            leases: leases[first..end].to_vec(),
            access,
            ..Default::default()
        });
        first = end;
    }
    steps
}

pub(super) fn change_record(change: StoredChange<'_>) -> ChangeRecord {
    let mut pair = Vec::with_capacity(change.kv.encoded_len());
    KvRef { modified: change.revision.main, ..change.kv }.encode_into(&mut pair);
    ChangeRecord { pair: pair.into(), sub: change.revision.sub, is_deletion: change.delete }
}

/// Returns the changes from `from` on, and the revision of the one after them. Returns `None` if a revision is missing.
///
/// A page ends inside a revision only if it has no other one. A backup must gather pages until one ends with a
/// revision, and would otherwise gather its whole backlog.
fn read_page(
    stored: &InspectedStore,
    from: Revision,
) -> Result<Option<(Vec<ChangeRecord>, Revision)>, OpError> {
    let mut page = PageBuilder::new(from);
    stored.changes::<OpError>(from, |change| Ok(page.add(change)))?;
    Ok(page.finish(stored.revision()))
}

/// Collects the changes of one page.
struct PageBuilder {
    changes: Vec<ChangeRecord>,
    bytes: usize,
    /// The revision of the last change.
    last_main: i64,
    /// How many of `changes` come before that revision.
    before_last: usize,
    /// Where the next page begins, once this one is full.
    next: Option<Revision>,
    has_gap: bool,
}

impl PageBuilder {
    fn new(from: Revision) -> PageBuilder {
        let last_main = if from.sub == 0 { from.main - 1 } else { from.main };
        PageBuilder { changes: Vec::new(), bytes: 0, last_main, before_last: 0, next: None, has_gap: false }
    }

    fn add(&mut self, change: StoredChange<'_>) -> ControlFlow<()> {
        let revision = change.revision;
        // Every revision has a change, so a revision without one was purged or left out.
        if revision.main > self.last_main + 1 {
            self.has_gap = true;
            return ControlFlow::Break(());
        }
        if self.bytes >= PAGE_BYTES {
            self.end_before(revision);
            return ControlFlow::Break(());
        }
        if revision.main != self.last_main {
            self.before_last = self.changes.len();
            self.last_main = revision.main;
        }
        self.bytes += change.kv.encoded_len();
        self.changes.push(change_record(change));
        ControlFlow::Continue(())
    }

    /// Ends a full page. A revision that is only begun goes to the next page, unless it is the only one.
    fn end_before(&mut self, revision: Revision) {
        let splits_revision = revision.main == self.last_main;
        if splits_revision && self.before_last > 0 {
            self.changes.truncate(self.before_last);
            self.next = Some(Revision::new(self.last_main, 0));
        } else {
            self.next = Some(revision);
        }
        assert!(!self.changes.is_empty(), "a full page has a change, so a backup always advances");
    }

    fn finish(self, store_revision: i64) -> Option<(Vec<ChangeRecord>, Revision)> {
        if self.has_gap {
            return None;
        }
        let next = match self.next {
            Some(next) => next,
            None if self.last_main == store_revision => Revision::new(self.last_main + 1, 0),
            // The newest revisions are missing.
            None => return None,
        };
        Some((self.changes, next))
    }
}

/// Returns the changes of leases after the first `known`, or else all leases and `true`.
fn leases_since(lessor: &Lessor, known: Option<u64>) -> (Vec<LeaseChange>, bool) {
    if let Some(changes) = known.and_then(|count| lessor.changes_since(count)) {
        let changes = changes.into_iter().map(|(id, ttl_s)| LeaseChange { id, ttl_s });
        return (changes.collect(), false);
    }
    let all = lessor.stored().into_iter();
    let all = all.map(|lease| LeaseChange { id: lease.id, ttl_s: Some(lease.ttl_s) });
    (all.collect(), true)
}

fn access_rules(auth: &Auth, limits: Vec<Vec<u8>>, registry: &Registry) -> AccessRules {
    AccessRules {
        users: UsersStep::from(auth).encode_to_vec().into(),
        limits: limits.into_iter().map(Into::into).collect(),
        registry: registry.encode_to_vec().into(),
        ..Default::default()
    }
}
