// SPDX-License-Identifier: Apache-2.0
//! The limits that the state has applied, shared with the threads that take requests.
//!
//! Owns      the status of each prefix, and the throttle of each user.
//! Holds     a cluster without limits for users costs a request one load.
//! Never     changes a limit: the state does, and publishes the result here.

use super::{Limit, LimitStatus, Subject, rate::Throttle, records::LimitRecord};
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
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
        !self.has_users() && self.prefixes.lock().is_empty()
    }

    /// Returns whether the first count of some prefix has not ended.
    pub fn is_counting(&self) -> bool {
        self.prefixes.lock().values().any(|status| status.is_counting)
    }

    pub fn throttle_of(&self, user: &str) -> Option<Arc<Throttle>> {
        if !self.has_users() {
            return None;
        }
        self.users.read().get(user.as_bytes()).cloned()
    }

    /// Returns all limits: first the prefixes, then the users. `now_ns` is the time of the throttles.
    pub fn list(&self, now_ns: u64) -> Vec<LimitStatus> {
        let mut all: Vec<_> = self.prefixes.lock().values().cloned().collect();
        all.extend(self.users.read().values().map(|throttle| throttle.status(now_ns)));
        all
    }

    pub(crate) fn publish(&self, record: &LimitRecord) {
        let LimitRecord { limit, keys, bytes, uncounted } = record;
        if !limit.subject.is_prefix() {
            return self.publish_user(limit);
        }
        let mut prefixes = self.prefixes.lock();
        let status = prefixes.entry(limit.subject.name.clone()).or_default();
        status.limit = limit.clone();
        status.is_counting = uncounted.is_some();
        status.count = keys.cast_unsigned();
        status.bytes = bytes.cast_unsigned();
    }

    fn publish_user(&self, limit: &Limit) {
        let mut users = self.users.write();
        users.entry(limit.subject.name.clone()).or_default().set_limit(limit);
        self.has_users.store(true, Relaxed);
    }

    pub(crate) fn remove(&self, subject: &Subject) {
        if subject.is_prefix() {
            self.prefixes.lock().remove(&subject.name);
        } else {
            let mut users = self.users.write();
            users.remove(&subject.name);
            self.has_users.store(!users.is_empty(), Relaxed);
        }
    }

    /// Counts a write that exceeded the limit of a prefix.
    pub(crate) fn count_excess(&self, limit: &Limit) {
        let mut prefixes = self.prefixes.lock();
        // The limit may be from the same batch, and not be published yet.
        let unpublished = || LimitStatus { limit: limit.clone(), ..LimitStatus::default() };
        let status = prefixes.entry(limit.subject.name.clone()).or_insert_with(unpublished);
        if limit.only_reports {
            status.reported += 1;
        } else {
            status.refused += 1;
        }
    }
}
