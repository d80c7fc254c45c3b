// SPDX-License-Identifier: Apache-2.0
//! The limit on the old values of one revision, which a watcher with `prev_kv` gets in one response.
//!
//! Owns      that limit, and the reason with which a watcher above it ends.
//! Never     lets a watcher miss an event without telling it.

use super::hub::Hub;

pub(super) const TOO_MANY_OLD_VALUES: &str = "etcdserver: the old values of one revision need more memory than one \
    response may take: watch fewer keys, leave out prev_kv, or raise --memory-budget-bytes";

/// What only Cairn's own member asks of a [`Hub`].
pub trait HubExt {
    /// Sets the limit. A new hub has none.
    #[must_use]
    fn with_old_bytes_max(self, bytes: usize) -> Self;
}

impl HubExt for Hub {
    fn with_old_bytes_max(mut self, bytes: usize) -> Hub {
        self.old_bytes_max = bytes;
        self
    }
}
