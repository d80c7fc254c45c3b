// SPDX-License-Identifier: Apache-2.0
//! Applies changes of limits, and checks writes against the quotas of their prefixes.
//!
//! Owns      the limits, and the meters of their prefixes between two batches.
//! Holds     1. a meter is stored in the same transaction as the writes that moved it. So a restart counts nothing;
//!           2. the first count of a prefix advances only through entries of the Raft log, so all members agree on it.
//!              The limit applies from the entry that ends the count;
//!           3. with authentication on, a change needs the role root.
//! Never     refuses a step of a migration, the end of a lease, or any write that does not grow a prefix.

use super::{
    ApplyResult, FatalError,
    applying::{ApplyError, BatchApplier},
};
use crate::{
    RpcError,
    command::BadCommand,
    limits::{
        ChangeRequest, KEYS_PER_COUNT, LIMITS_MAX, Limit, Subject, TOO_MANY_LIMITS,
        cell::LimitsCell,
        entry::LimitEntry,
        prefix_full,
        records::{self, LimitRecord, MARK},
    },
    replica::log::LogEntry,
};
use bytes::Bytes;
use cairn_mvcc::{AdmitExcess, Batch, Excess, Meter, Meters, OpError, PrefixUsage, SmallTree};
use cairn_proto::errors;
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    sync::Arc,
};

/// Returns the limits among the pairs of the tree of single values.
///
/// # Errors
/// [`FatalError::Stored`].
pub fn stored_limits(pairs: &[(Bytes, Bytes)]) -> Result<Vec<Limit>, FatalError> {
    Ok(stored_records(pairs)?.into_iter().map(|record| record.limit).collect())
}

fn stored_records(pairs: &[(Bytes, Bytes)]) -> Result<Vec<LimitRecord>, FatalError> {
    records::among(pairs).map_err(|error| FatalError::Stored { what: "limit", why: error.to_string() })
}

/// The limits that the state has applied.
#[derive(Default)]
pub(super) struct AppliedLimits {
    by_subject: BTreeMap<Subject, Limit>,
    /// Empty while a batch has them.
    meters: Meters,
    /// The subjects whose limits the current batch has set or removed.
    changed: BTreeSet<Subject>,
    pub(super) cell: Arc<LimitsCell>,
    /// How often a limit was set or removed since the start.
    pub(super) change_count: u64,
}

impl AppliedLimits {
    pub(super) fn restore(pairs: &[(Bytes, Bytes)]) -> Result<AppliedLimits, FatalError> {
        let mut limits = AppliedLimits::default();
        for record in stored_records(pairs)? {
            limits.cell.publish(&record);
            set_meter(&mut limits.meters, &record);
            limits.by_subject.insert(record.limit.subject.clone(), record.limit);
        }
        Ok(limits)
    }

    pub(super) fn all(&self) -> Vec<Limit> {
        self.by_subject.values().cloned().collect()
    }

    /// Lends the meters to a new batch.
    pub(super) fn begin(&mut self, batch: &mut Batch<'_>) {
        mem::swap(&mut self.meters, batch.meters_mut());
    }

    /// Takes the meters back from a batch, and stores and publishes what has changed.
    pub(super) fn end(&mut self, batch: &mut Batch<'_>) -> Result<(), OpError> {
        mem::swap(&mut self.meters, batch.meters_mut());
        self.changed.extend(self.meters.take_changed().into_iter().map(Subject::prefix));
        for subject in mem::take(&mut self.changed) {
            let key = records::key_of(&subject);
            if let Some(limit) = self.by_subject.get(&subject) {
                let record = record_of(&self.meters, limit.clone());
                batch.small_put(SmallTree::Meta, &key, record.encode_to_vec().into())?;
                self.cell.publish(&record);
            } else {
                batch.small_delete(SmallTree::Meta, &key)?;
                self.cell.remove(&subject);
            }
        }
        Ok(())
    }

    /// Continues the first count that has not ended. Returns false if all have.
    pub(super) fn count_next(&self, batch: &mut Batch<'_>) -> Result<bool, cairn_engine::Error> {
        let meters = &*batch.meters_mut();
        let is_uncounted = |limit: &&Limit| meter_of(meters, limit).is_some_and(|m| m.uncounted.is_some());
        let Some(limit) = self.by_subject.values().find(is_uncounted) else { return Ok(false) };
        count(batch, limit).map(|()| true)
    }

    /// Runs a write that asks before it exceeds a meter. The longest prefix that refuses it names the refusal.
    pub(super) fn enforce<T>(
        &self,
        write: impl FnOnce(AdmitExcess<'_>) -> Result<Option<T>, OpError>,
    ) -> Result<T, ApplyError> {
        let mut rejection = None;
        let done = write(&mut |excess| {
            rejection = self.error_for(excess);
            rejection.is_none()
        })?;
        done.ok_or_else(|| rejection.expect("only a refusal keeps a write from running").into())
    }

    fn error_for(&self, all: &[Excess]) -> Option<RpcError> {
        let mut refusing = None;
        for excess in all {
            let limit = &self.by_subject[&Subject::prefix(excess.prefix.clone())];
            self.cell.count_excess(limit);
            if !limit.only_reports {
                refusing = Some(excess);
            }
        }
        refusing.map(|excess| prefix_full(&excess.prefix, excess.is_of_keys))
    }
}

fn meter_of<'m>(meters: &'m Meters, limit: &Limit) -> Option<&'m Meter> {
    if limit.subject.is_prefix() { meters.get(&limit.subject.name) } else { None }
}

/// Returns a limit with the usage that is known for its subject.
fn record_of(meters: &Meters, limit: Limit) -> LimitRecord {
    match meter_of(meters, &limit) {
        Some(Meter { usage, uncounted, .. }) => {
            LimitRecord { limit, keys: usage.keys, bytes: usage.bytes, uncounted: uncounted.clone() }
        }
        None => LimitRecord::new(limit),
    }
}

fn set_meter(meters: &mut Meters, LimitRecord { limit, keys, bytes, uncounted }: &LimitRecord) {
    if limit.subject.is_prefix() {
        let bound = |max: u64| {
            i64::try_from(max).ok().filter(|max| *max > 0 && uncounted.is_none()).unwrap_or(i64::MAX)
        };
        let max = PrefixUsage::new(bound(limit.count_max), bound(limit.bytes_max));
        meters.insert(
            limit.subject.name.clone(),
            Meter::new(max, PrefixUsage::new(*keys, *bytes), uncounted.clone()),
        );
    }
}

/// Counts the next keys of a prefix. The meter gets its bounds if that ends the count.
fn count(batch: &mut Batch<'_>, limit: &Limit) -> Result<(), cairn_engine::Error> {
    batch.count_prefix(&limit.subject.name, KEYS_PER_COUNT)?;
    let record = record_of(batch.meters_mut(), limit.clone());
    set_meter(batch.meters_mut(), &record);
    Ok(())
}

impl BatchApplier<'_, '_> {
    /// Applies an entry about limits. A refusal is a normal result.
    pub(super) fn apply_limit_entry(
        &mut self,
        entry: &LogEntry,
    ) -> Result<Result<ApplyResult, RpcError>, FatalError> {
        let unknown = || FatalError::Entry { index: entry.index, why: BadCommand::Unknown.to_string() };
        let (entry, by) = LimitEntry::decode_by(&entry.data).ok_or_else(unknown)?;
        self.by = by;
        let done = match entry {
            LimitEntry::Change(request) => self.change_limit(&request),
            LimitEntry::Count(()) => self.limits.count_next(self.batch).map(drop).map_err(ApplyError::from),
        };
        ApplyError::split(done.map(|()| ApplyResult::Done))
    }

    fn change_limit(&mut self, request: &ChangeRequest) -> Result<(), ApplyError> {
        self.auth.check_root(self.by.as_ref())?;
        let subject = &request.subject;
        let before = self.limits.by_subject.get(subject);
        match request.applied_to(before)? {
            Some(limit) => {
                if before.is_none() {
                    self.check_new_limit(subject)?;
                }
                self.set_limit(limit)?;
            }
            None => self.remove_limit(subject)?,
        }
        self.limits.change_count += 1;
        Ok(())
    }

    fn check_new_limit(&self, subject: &Subject) -> Result<(), RpcError> {
        if !subject.is_prefix() && !str::from_utf8(&subject.name).is_ok_and(|name| self.auth.has_user(name)) {
            return Err(errors::USER_NOT_FOUND);
        }
        if self.limits.by_subject.len() < LIMITS_MAX { Ok(()) } else { Err(TOO_MANY_LIMITS) }
    }

    fn set_limit(&mut self, limit: Limit) -> Result<(), ApplyError> {
        if self.limits.by_subject.is_empty() {
            self.batch.small_put(SmallTree::Auth, MARK, Bytes::new())?;
        }
        if limit.subject.is_prefix() {
            let record = record_of(self.batch.meters_mut(), limit.clone());
            set_meter(self.batch.meters_mut(), &record);
            count(self.batch, &limit)?;
        }
        self.limits.changed.insert(limit.subject.clone());
        self.limits.by_subject.insert(limit.subject.clone(), limit);
        Ok(())
    }

    fn remove_limit(&mut self, subject: &Subject) -> Result<(), ApplyError> {
        if subject.is_prefix() {
            self.batch.meters_mut().remove(&subject.name);
        }
        self.limits.changed.insert(subject.clone());
        self.limits.by_subject.remove(subject);
        if self.limits.by_subject.is_empty() {
            self.batch.small_delete(SmallTree::Auth, MARK)?;
        }
        Ok(())
    }
}
