// SPDX-License-Identifier: Apache-2.0
//! Moves the watchers of a stream from the hub of one member to that of another.
//!
//! Owns      the description of a stream on its way, which is part of the peer protocol.
//! Holds     1. the old outbox has every event below a watcher's next revision, and the new one gets all others;
//!           2. a move keeps the ids of the watchers, and sends the client no response of its own.
//! Never     decides when a stream moves.

use super::{
    hub::{Hub, May, StreamId, WATCHERS_PER_STEP, Watcher, WatcherState, admit},
    outbox::OutboxItem,
};
use bytes::Bytes;
use cairn_proto::etcdserverpb::{WatchCreateRequest, watch_create_request::FilterType};
use prost::Message;

/// A move is one step under the hub's lock, so a stream with more watchers stays where it is.
const MOVED_WATCHERS_MAX: usize = 10 * WATCHERS_PER_STEP;

/// The watchers of a stream between two hubs.
#[derive(Clone, PartialEq, Message)]
pub struct MovedStream {
    /// The new hub must have reached this revision, so that no response names an older one than before.
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(int64, tag = "2")]
    next_id: i64,
    #[prost(message, repeated, tag = "3")]
    watchers: Vec<MovedWatcher>,
}

#[derive(Clone, PartialEq, Message)]
struct MovedWatcher {
    /// It has the watcher's real id, and a start revision only while that lies ahead.
    #[prost(message, required, tag = "1")]
    request: WatchCreateRequest,
    #[prost(int64, tag = "2")]
    next: i64,
    #[prost(string, optional, tag = "3")]
    owner: Option<String>,
    #[prost(bool, tag = "4")]
    has_ended: bool,
}

impl MovedStream {
    /// Closes a stream, and returns its watchers. The outbox keeps its responses. Returns `None`, and changes nothing, if
    /// the stream is closed already or has too many watchers.
    pub fn detach(hub: &mut Hub, id: StreamId) -> Option<MovedStream> {
        let stream = hub.stream(id).filter(|stream| stream.watchers.len() <= MOVED_WATCHERS_MAX)?;
        let watchers = stream.watchers.values().map(|key| {
            MovedWatcher::new(hub.watchers.get(*key).expect("a stream lists living watchers"), hub.revision)
        });
        let moved =
            MovedStream { revision: hub.revision, next_id: stream.next_id, watchers: watchers.collect() };
        hub.close_stream(id);
        Some(moved)
    }

    /// Returns whether `may` accepts each watcher that can still get events.
    pub fn is_permitted(&self, may: May<'_>) -> bool {
        let mut living = self.watchers.iter().filter(|watcher| !watcher.has_ended);
        living.all(|watcher| {
            may(watcher.owner.as_deref(), &watcher.request.key, &watcher.request.range_end).is_ok()
        })
    }

    /// Continues the watchers in a new stream. Those that `may` refuses end, as after a change of permissions.
    pub fn attach(&self, hub: &mut Hub, id: StreamId, may: May<'_>) {
        assert!(hub.revision >= self.revision, "a stream moves only to a hub that has caught up");
        let Some(stream) = hub.stream_mut(id) else { return };
        stream.next_id = self.next_id;
        for watcher in &self.watchers {
            if let Err(reason) = watcher.attach(hub, id, may) {
                let watch_id = watcher.request.watch_id;
                hub.push(id, OutboxItem::Revoked { watch_id, reason, revision: hub.revision });
            }
        }
    }
}

impl MovedWatcher {
    fn new(watcher: &Watcher, revision: i64) -> MovedWatcher {
        let is_synced = watcher.state == WatcherState::Synced;
        let starts_later = is_synced && !watcher.has_all(revision);
        let (key, range_end) = watcher.interest.on_wire();
        let filters = [(watcher.no_put, FilterType::Noput), (watcher.no_delete, FilterType::Nodelete)];
        MovedWatcher {
            request: WatchCreateRequest {
                key: Bytes::copy_from_slice(key),
                range_end: Bytes::copy_from_slice(range_end),
                start_revision: if starts_later { watcher.next } else { 0 },
                progress_notify: watcher.progress_notify,
                filters: filters
                    .into_iter()
                    .filter_map(|(is_on, kind)| is_on.then_some(kind as i32))
                    .collect(),
                prev_kv: watcher.prev_kv,
                watch_id: watcher.watch_id,
                fragment: watcher.fragment,
            },
            // Publishing does not move the `next` of a synced watcher.
            next: if is_synced { watcher.next.max(revision + 1) } else { watcher.next },
            owner: watcher.owner.as_deref().map(str::to_owned),
            has_ended: watcher.state == WatcherState::Ended,
        }
    }

    fn attach(&self, hub: &mut Hub, id: StreamId, may: May<'_>) -> Result<(), &'static str> {
        let MovedWatcher { request, next, owner, has_ended } = self;
        let interest = admit(request)?;
        if !has_ended {
            may(owner.as_deref(), &request.key, &request.range_end)?;
        }
        let key = hub.insert(Watcher {
            next: *next,
            ..Watcher::new(id, owner.as_deref().map(Into::into), interest, request)
        });
        if *has_ended {
            hub.set_state(key, WatcherState::Ended, *next);
        }
        Ok(())
    }
}
