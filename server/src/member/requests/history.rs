// SPDX-License-Identifier: Apache-2.0
//! `cairnpb.History`: the times of revisions, and the changes that a continuous backup asks for.
//!
//! Owns      the holds that keep the next changes of each backup, and what a backup has last said about itself.
//! Holds     1. a response has every change between its two positions, or none;
//!           2. a backup that has gone keeps nothing for longer than [`HOLD_TIME`];
//!           3. the work of a call follows what has changed since the call before.
//! Never     knows where a backup goes, or waits for it.

use super::{facts::printable, linearizer::Linearizer, reads::StoreReader};
use crate::member::{ClientContext, RpcError, shared::SharedState};
use cairn_core::{auth::Auth, lessor::Lessor, limits::LimitStatus, mirror::UsersStep, timeline::Timeline};
use cairn_insight::{
    AccessRules, BackupFacts, ChangeBatch, ChangeRecord, ChangesCursor, ChangesRequest, ChangesResponse,
    LeaseChange, RevisionFingerprint, StateUpdate, TimeMark, TimesRequest, TimesResponse, message,
    times::second_of,
};
use cairn_mvcc::{InspectedStore, KvRef, OpError, Reader, Revision, RevisionHold, StoredChange};
use cairn_proto::errors;
use prost::Message as _;
use std::{
    collections::BTreeMap,
    ops::ControlFlow,
    sync::{Arc, Mutex, MutexGuard},
    time::{Duration, Instant},
};

const MARKS_PER_RESPONSE_MAX: u32 = 16_384;
/// A response ends, at the latest, with the change that takes it past this size.
const PAGE_BYTES: usize = 1 << 20;
/// How long a purge waits for the next call of a backup.
const HOLD_TIME: Duration = Duration::from_secs(5);
/// Further backups get their changes too, but a compaction may overtake them.
const HOLDS_MAX: usize = 16;

/// Serves the History service.
pub(in crate::member) struct HistoryHandler {
    pub shared: Arc<SharedState>,
    pub linearizer: Arc<Linearizer>,
    pub reads: Arc<StoreReader>,
    pub timeline: Arc<Mutex<Timeline>>,
    pub backups: Arc<BackupTracker>,
}

/// What this member remembers of the backups that read from it.
pub(in crate::member) struct BackupTracker {
    /// Tells the cursors of this process from those of others.
    process: u64,
    holds: Mutex<BTreeMap<u32, (Instant, RevisionHold)>>,
    facts: Mutex<Option<BackupFacts>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("a failure under this lock ends the member")
}

fn unix_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

impl BackupTracker {
    pub fn new() -> BackupTracker {
        BackupTracker { process: fastrand::u64(1..), holds: Mutex::default(), facts: Mutex::default() }
    }

    pub fn facts(&self) -> Option<BackupFacts> {
        lock(&self.facts).clone()
    }

    /// Of two backups that run at once, the one with the newer point counts.
    fn record(&self, mut facts: BackupFacts) {
        (facts.reported_ms, facts.error) = (unix_ms(), printable(&facts.error));
        let mut known = lock(&self.facts);
        let is_better = |known: &BackupFacts| {
            known.point_ms > facts.point_ms
                && facts.reported_ms - known.reported_ms < HOLD_TIME.as_millis() as i64
        };
        if !known.as_ref().is_some_and(is_better) {
            *known = Some(facts);
        }
    }

    /// Replaces the hold of a backup, and ends it after [`HOLD_TIME`].
    fn keep(self: &Arc<Self>, caller: u32, hold: RevisionHold) {
        let mut holds = lock(&self.holds);
        let is_new = !holds.contains_key(&caller);
        if is_new && holds.len() == HOLDS_MAX {
            return;
        }
        holds.insert(caller, (Instant::now() + HOLD_TIME, hold));
        if is_new {
            let tracker = Arc::downgrade(self);
            tokio::spawn(async move {
                while let Some(end) = tracker.upgrade().and_then(|tracker| tracker.expire(caller)) {
                    tokio::time::sleep_until(end.into()).await;
                }
            });
        }
    }

    /// Drops a hold whose time is over. Otherwise returns when that will be.
    fn expire(&self, caller: u32) -> Option<Instant> {
        let mut holds = lock(&self.holds);
        let end = holds.get(&caller).map(|(end, _)| *end).filter(|end| *end > Instant::now());
        if end.is_none() {
            holds.remove(&caller);
        }
        end
    }
}

impl HistoryHandler {
    pub async fn times(
        &self,
        client: &ClientContext,
        request: TimesRequest,
    ) -> Result<TimesResponse, RpcError> {
        self.linearizer.catch_up().await?;
        let timeline = self.timeline.clone();
        let read = move |reader: &Reader| {
            let (revision, timeline) = (reader.revision()?, lock(&timeline));
            let limit = request.limit.min(MARKS_PER_RESPONSE_MAX) as usize;
            let marks = match request.from_second {
                Some(second) => timeline.from_second(second).take(limit).map(mark).collect(),
                None => timeline.from_revision(request.from_revision).take(limit).map(mark).collect(),
            };
            Ok(message!(TimesResponse { marks, revision, time_ms: unix_ms() }))
        };
        self.reads.read(client.id, true, read).await
    }

    pub async fn changes(
        self: &Arc<Self>,
        client: &ClientContext,
        mut request: ChangesRequest,
    ) -> Result<ChangesResponse, RpcError> {
        if request.after_revision < 0 || request.next_sub < 0 {
            return Err(errors::COMPACTED);
        }
        if let Some(facts) = request.backup.take() {
            self.backups.record(facts);
        }
        self.linearizer.catch_up().await?;
        let (handler, caller) = (self.clone(), request.caller);
        let read = move |reader: &Reader| handler.read_changes(reader, &request);
        let (response, hold) = self.reads.read(client.id, true, read).await?;
        hold.into_iter().for_each(|hold| self.backups.keep(caller, hold));
        Ok(response)
    }

    /// Returns the response, and the hold on the changes that follow it.
    fn read_changes(
        &self,
        reader: &Reader,
        request: &ChangesRequest,
    ) -> Result<(ChangesResponse, Option<RevisionHold>), OpError> {
        let hold = match request.after_revision {
            0 => Some(reader.hold(0)?),
            after => reader.hold_changes(after),
        };
        let after = hold.as_ref().map_or(request.after_revision, RevisionHold::main);
        let (stored, state, cursor) = self.capture(request.cursor)?;
        let mut response = message!(ChangesResponse { cluster_id: self.shared.cluster_id.0 });
        if after > stored.revision() {
            return Ok((response, None));
        }
        response.after = Some(self.fingerprint(&stored, after)?);
        // A migration leaps over revisions, and keeps only a part of them.
        let has_leapt = after < stored.compact_revision() && self.shared.cluster.view().mirror.is_active();
        let page = read_page(&stored, Revision::new(after + 1, request.next_sub))?;
        let Some((changes, next)) =
            page.filter(|_| !has_leapt && hold.as_ref().is_some_and(RevisionHold::is_intact))
        else {
            return Ok((response, None));
        };
        let marks = lock(&self.timeline)
            .from_revision(after + 1)
            .take_while(|mark| mark.revision < next.main - i64::from(next.sub == 0))
            .map(mark)
            .collect();
        response.batch = Some(message!(ChangeBatch { changes, marks, state: Some(state) }));
        (response.revision, response.next_sub, response.cursor) = (next.main - 1, next.sub, Some(cursor));
        response.last = Some(self.fingerprint(&stored, response.revision)?);
        let next_hold = reader.hold_changes(response.revision);
        Ok((response, next_hold))
    }

    /// Captures the state between two batches of entries, without what `known` says that the caller has.
    pub(super) fn capture(
        &self,
        known: Option<ChangesCursor>,
    ) -> Result<(InspectedStore, StateUpdate, ChangesCursor), OpError> {
        let (shared, known) = (&self.shared, known.filter(|known| known.process == self.backups.process));
        // The stage `state` holds the lessor while it applies a batch.
        let lessor = shared.leases.lessor();
        let (stored, auth) = (self.reads.reader.stored()?, shared.auth.users.auth());
        let (limits, lease_changes) = (shared.limits.list(shared.clock.now_ns()), lessor.change_count());
        let (leases, has_all_leases) = leases_since(&lessor, known.map(|known| known.lease_changes));
        drop(lessor);
        let limits = Vec::from_iter(limits.iter().map(|LimitStatus { limit, .. }| limit.encode_to_vec()));
        let cursor = message!(ChangesCursor {
            process: self.backups.process,
            lease_changes,
            auth_revision: auth.revision(),
            is_auth_enabled: auth.enabled(),
            limits_checksum: crc32fast::hash(&limits.concat()),
        });
        let rules =
            |cursor: ChangesCursor| (cursor.auth_revision, cursor.is_auth_enabled, cursor.limits_checksum);
        let state = message!(StateUpdate {
            revision: stored.revision(),
            index: stored.applied().0,
            time_ms: unix_ms(),
            compact_revision: stored.compact_revision(),
            live_bytes: stored.live_bytes(),
            leases,
            has_all_leases,
            access: (known.map(rules) != Some(rules(cursor))).then(|| access_rules(&auth, limits)),
        });
        Ok((stored, state, cursor))
    }

    fn fingerprint(&self, stored: &InspectedStore, revision: i64) -> Result<RevisionFingerprint, OpError> {
        let marks = Vec::from_iter(lock(&self.timeline).from_revision(revision).take(1).map(mark));
        let (first, mut checksum) = (Revision::new(revision, 0), None);
        stored.changes::<OpError>(first, |change| {
            if change.revision == first {
                let mut pair = change.kv.value.len().to_le_bytes().to_vec();
                KvRef { value: b"", ..change.kv }.encode_into(&mut pair);
                checksum = Some(crc32fast::hash(&pair));
            }
            Ok(ControlFlow::Break(()))
        })?;
        Ok(message!(RevisionFingerprint { second: second_of(&marks, revision), checksum }))
    }
}

fn mark(mark: cairn_core::timeline::TimeMark) -> TimeMark {
    message!(TimeMark { second: mark.second, revision: mark.revision, is_exact: mark.is_exact })
}

pub(super) fn change_record(change: StoredChange<'_>) -> ChangeRecord {
    let mut pair = Vec::with_capacity(change.kv.encoded_len());
    KvRef { modified: change.revision.main, ..change.kv }.encode_into(&mut pair);
    message!(ChangeRecord { pair: pair.into(), sub: change.revision.sub, is_deletion: change.delete })
}

/// Returns the changes from `from` on, and the revision of the one after them. Returns `None` if a revision is missing.
///
/// A page ends inside a revision only if it has no other one. A backup must gather pages until one ends with a
/// revision, and would otherwise gather its whole backlog.
fn read_page(
    stored: &InspectedStore,
    from: Revision,
) -> Result<Option<(Vec<ChangeRecord>, Revision)>, OpError> {
    let (mut changes, mut bytes, mut is_whole) = (Vec::new(), 0, true);
    let (mut last_main, mut next) = (from.main - i64::from(from.sub == 0), None);
    // How many of `changes` come before the revision `last_main`.
    let mut before_last = 0;
    stored.changes::<OpError>(from, |change| {
        is_whole &= change.revision.main <= last_main + 1;
        if bytes >= PAGE_BYTES || !is_whole {
            next = Some(change.revision);
            if change.revision.main == last_main && before_last > 0 {
                changes.truncate(before_last);
                next = Some(Revision::new(last_main, 0));
            }
            return Ok(ControlFlow::Break(()));
        }
        if change.revision.main != last_main {
            before_last = changes.len();
        }
        (last_main, bytes) = (change.revision.main, bytes + change.kv.encoded_len());
        changes.push(change_record(change));
        Ok(ControlFlow::Continue(()))
    })?;
    let end = (last_main == stored.revision()).then(|| Revision::new(last_main + 1, 0));
    Ok(next.or(end).filter(|_| is_whole).map(|next| (changes, next)))
}

/// Returns the changes of leases after the first `known`, or else all leases and `true`.
fn leases_since(lessor: &Lessor, known: Option<u64>) -> (Vec<LeaseChange>, bool) {
    match known.and_then(|count| lessor.changes_since(count)) {
        Some(changes) => {
            (changes.into_iter().map(|(id, ttl_s)| message!(LeaseChange { id, ttl_s })).collect(), false)
        }
        None => {
            let all = lessor.stored().into_iter();
            (
                all.map(|lease| message!(LeaseChange { id: lease.id, ttl_s: Some(lease.ttl_s) })).collect(),
                true,
            )
        }
    }
}

fn access_rules(auth: &Auth, limits: Vec<Vec<u8>>) -> AccessRules {
    let users = UsersStep {
        enabled: auth.enabled(),
        revision: auth.revision(),
        users: auth.users().cloned().collect(),
        roles: auth.roles().cloned().collect(),
    };
    message!(AccessRules {
        users: users.encode_to_vec().into(),
        limits: limits.into_iter().map(Into::into).collect()
    })
}
