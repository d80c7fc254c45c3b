// SPDX-License-Identifier: Apache-2.0
//! The limits that the state has applied, shared with the threads that take requests.
//!
//! Owns      the status of each prefix, and the throttle of each user.
//! Holds     a cluster without limits for users costs a request one load.
//! Never     changes a limit: the state does, and publishes the result here.

use super::{Limit, LimitStatus, Subject, rate::Throttle, records::LimitRecord};
use bytes::Bytes;
use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

type Throttles = BTreeMap<Bytes, Arc<Throttle>>;

/// The applied limits, for any thread.
#[derive(Debug, Default)]
pub struct LimitsCell {
    has_users: AtomicBool,
    users: RwLock<Throttles>,
    prefixes: Mutex<BTreeMap<Bytes, LimitStatus>>,
}

impl LimitsCell {
    /// Returns whether any user has a limit. Costs one atomic load.
    pub fn has_users(&self) -> bool {
        self.has_users.load(Relaxed)
    }

    pub fn is_empty(&self) -> bool {
        !self.has_users() && self.prefixes().is_empty()
    }

    /// Returns whether the first count of some prefix has not ended.
    pub fn is_counting(&self) -> bool {
        self.prefixes().values().any(|status| status.is_counting)
    }

    pub fn throttle_of(&self, user: &str) -> Option<Arc<Throttle>> {
        self.has_users().then(|| self.users().get(user.as_bytes()).cloned())?
    }

    /// Returns all limits: first the prefixes, then the users. `now_ns` is the time of the throttles.
    pub fn list(&self, now_ns: u64) -> Vec<LimitStatus> {
        let mut all: Vec<_> = self.prefixes().values().cloned().collect();
        all.extend(self.users().values().map(|throttle| throttle.status(now_ns)));
        all
    }

    pub(crate) fn publish(&self, record: &LimitRecord) {
        let LimitRecord { limit, keys, bytes, uncounted } = record;
        if !limit.subject.is_prefix() {
            return self.publish_user(limit);
        }
        let mut prefixes = self.prefixes();
        let status = prefixes.entry(limit.subject.name.clone()).or_default();
        (status.limit, status.is_counting) = (limit.clone(), uncounted.is_some());
        (status.count, status.bytes) = (keys.cast_unsigned(), bytes.cast_unsigned());
    }

    fn publish_user(&self, limit: &Limit) {
        let mut users = self.users.write().unwrap_or_else(PoisonError::into_inner);
        users.entry(limit.subject.name.clone()).or_default().set_limit(limit);
        self.has_users.store(true, Relaxed);
    }

    pub(crate) fn remove(&self, subject: &Subject) {
        if subject.is_prefix() {
            self.prefixes().remove(&subject.name);
        } else {
            let mut users = self.users.write().unwrap_or_else(PoisonError::into_inner);
            users.remove(&subject.name);
            self.has_users.store(!users.is_empty(), Relaxed);
        }
    }

    /// Counts a write that exceeded the limit of a prefix.
    pub(crate) fn count_excess(&self, limit: &Limit) {
        let mut prefixes = self.prefixes();
        // The limit may be from the same batch, and not be published yet.
        let unpublished = || LimitStatus { limit: limit.clone(), ..LimitStatus::default() };
        let status = prefixes.entry(limit.subject.name.clone()).or_insert_with(unpublished);
        *if limit.only_reports { &mut status.reported } else { &mut status.refused } += 1;
    }

    fn users(&self) -> RwLockReadGuard<'_, Throttles> {
        self.users.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn prefixes(&self) -> MutexGuard<'_, BTreeMap<Bytes, LimitStatus>> {
        self.prefixes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
