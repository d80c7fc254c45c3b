// SPDX-License-Identifier: Apache-2.0
//! What only Cairn's own member asks of the hub: how watchers end that it cannot serve.
//!
//! Owns      the limit on the old values of one revision, and the end of watchers whose history is corrupt.
//! Never     lets a watcher miss an event without telling it.

use super::hub::{Hub, WatcherState};

pub(super) const TOO_MANY_OLD_VALUES: &str = "etcdserver: the old values of one revision need more memory than one \
    response may take: watch fewer keys, leave out prev_kv, or raise --memory-budget-bytes";

/// What only Cairn's own member asks of a [`Hub`].
pub trait HubExt {
    /// Limits the old values of one revision, which a watcher with `prev_kv` gets in one response. A new hub has no limit.
    #[must_use]
    fn with_old_bytes_max(self, bytes: usize) -> Self;

    /// Follows a plan that could not be read, and ends the watcher that is furthest behind. The others may not need the
    /// corrupt part, so they get another plan. Without a `reason` the whole stream ends, and its client resumes
    /// elsewhere.
    fn fail_plan(&mut self, reason: Option<&'static str>);
}

impl HubExt for Hub {
    fn with_old_bytes_max(mut self, bytes: usize) -> Hub {
        self.old_bytes_max = bytes;
        self
    }

    fn fail_plan(&mut self, reason: Option<&'static str>) {
        let watchers = (0..self.watchers.slot_count()).filter_map(|slot| self.watchers.at(slot));
        let reading = watchers.filter(|(_, watcher)| watcher.state == WatcherState::Reading);
        let in_open_streams = reading.filter(|(_, watcher)| self.stream(watcher.stream).is_some());
        let planned =
            Vec::from_iter(in_open_streams.map(|(key, watcher)| (watcher.next, watcher.stream, key)));
        for &(next, _, key) in &planned {
            self.set_state(key, WatcherState::Lagging, next);
        }
        let Some(&(_, stream, key)) = planned.iter().min() else { return };
        match reason {
            Some(reason) => self.end_watcher(key, reason),
            None => self.close_stream(stream),
        }
    }
}
