// SPDX-License-Identifier: Apache-2.0
//! The cluster settings as they are in effect on this member now.
//!
//! Owns      the current [`SettingValues`], and a copy of those that every request reads.
//! Holds     reading the quota or the request size limit costs one load.

use crate::settings::{
    cluster::table::SettingValues, flags::retention::retention_text, options::MemberOptions,
};
use cairn_core::{AutoCompaction, registry::Registry};
use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicUsize, Ordering::Relaxed},
};
use tracing::info;

/// A watch response may be this much larger than a request before it is cut into fragments (WATCH-32).
const FRAGMENT_OVERHEAD_BYTES: usize = 512 << 10;

pub(crate) struct LiveSettings {
    pub options: Arc<MemberOptions>,
    current: Mutex<Arc<SettingValues>>,
    /// Negative without a quota.
    quota_bytes: AtomicI64,
    request_bytes_max: AtomicUsize,
}

impl LiveSettings {
    pub(crate) fn new(options: Arc<MemberOptions>) -> LiveSettings {
        let values = SettingValues::resolve(&options, &Registry::default());
        LiveSettings {
            quota_bytes: AtomicI64::new(values.quota_bytes),
            request_bytes_max: AtomicUsize::new(values.request_bytes_max),
            current: Mutex::new(Arc::new(values)),
            options,
        }
    }

    /// Puts the settings of `registry` into effect.
    pub(crate) fn follow(&self, registry: &Registry) {
        let new = Arc::new(SettingValues::resolve(&self.options, registry));
        self.quota_bytes.store(new.quota_bytes, Relaxed);
        self.request_bytes_max.store(new.request_bytes_max, Relaxed);
        let old = std::mem::replace(&mut *self.current.lock(), new.clone());

        let limits_changed =
            old.quota_bytes != new.quota_bytes || old.request_bytes_max != new.request_bytes_max;
        if limits_changed || old.compaction != new.compaction {
            info!(
                "quota-backend-bytes" = new.quota_bytes,
                "max-request-bytes" = new.request_bytes_max,
                "auto-compaction-retention" = retention_text(new.compaction),
                "took over the settings of the cluster"
            );
        }
    }

    /// Returns all values. This takes a lock.
    pub(crate) fn current(&self) -> Arc<SettingValues> {
        self.current.lock().clone()
    }

    /// Returns the quota in bytes, or `None` if there is none (QU-1).
    pub(crate) fn quota(&self) -> Option<u64> {
        u64::try_from(self.quota_bytes.load(Relaxed)).ok()
    }

    pub(crate) fn request_bytes_max(&self) -> usize {
        self.request_bytes_max.load(Relaxed)
    }

    pub(crate) fn fragment_bytes(&self) -> usize {
        self.request_bytes_max() + FRAGMENT_OVERHEAD_BYTES
    }

    pub(crate) fn compaction(&self) -> AutoCompaction {
        self.current.lock().compaction
    }
}
