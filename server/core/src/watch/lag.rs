// SPDX-License-Identifier: Apache-2.0
//! Reports to an operator which watchers lag.
//!
//! Owns      the choice of the watchers that are reported: the one of each stream that is farthest behind.

use super::hub::{Hub, StreamId};
use std::{cmp::Reverse, sync::Arc};

/// A watcher that lacks events.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatcherLag {
    pub user: Option<Arc<str>>,
    pub address: Option<Arc<str>>,
    /// The first key that it watches.
    pub key: Vec<u8>,
    pub revisions: u64,
    /// Its stream's outbox is full.
    pub is_unread: bool,
}

impl Hub {
    /// Notes the client of a stream, for [`Hub::lags`].
    pub fn set_address(&mut self, id: StreamId, address: Arc<str>) {
        if let Some(stream) = self.stream_mut(id) {
            stream.address = Some(address);
        }
    }

    /// Returns up to `count` watchers, first those whose clients do not read. Looks at each stream if any watcher lags.
    pub fn lags(&self, count: usize) -> Vec<WatcherLag> {
        if self.stats().slow == 0 {
            return Vec::new();
        }
        let streams = (0..self.streams.slot_count()).filter_map(|slot| self.streams.at(slot));
        let mut lagging: Vec<_> =
            streams.filter_map(|(_, stream)| Some((stream, *stream.lagging.first()?))).collect();
        lagging.sort_unstable_by_key(|(stream, (next, _))| (Reverse(stream.full), *next));
        let lags = lagging.into_iter().take(count).filter_map(|(stream, (next, key))| {
            let watcher = self.watchers.get(key)?;
            Some(WatcherLag {
                user: watcher.owner.clone(),
                address: stream.address.clone(),
                key: watcher.interest.start().to_vec(),
                revisions: (self.revision + 1 - next).max(0) as u64,
                is_unread: stream.full,
            })
        });
        lags.collect()
    }
}
