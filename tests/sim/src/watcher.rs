// SPDX-License-Identifier: Apache-2.0
//! A watcher from a client's point of view, and the responses that it may get.
//!
//! Owns      the progress of one watcher over all its streams and all crashes.
//! Holds     events are in order, complete, without duplicates or gaps, and never too early. Each response is
//!           compared with the model's changes since the last response (WATCH-17, 18, 23, 26, 29, 36, 39).
//! Never     asks the member anything.

use crate::model::{KeyChange, Model};
use crate::rule::{RuleError, broken};
use bytes::Bytes;
use cairn_core::watch::OutboxItem;
use cairn_proto::{
    etcdserverpb::{ResponseHeader, WatchCreateRequest},
    mvccpb, serve,
};
use prost::Message;

#[derive(Debug)]
pub struct WatcherModel {
    pub request: WatchCreateRequest,
    pub watch_id: i64,
    pub created: bool,
    /// The first revision that the watcher has no report of yet. `None` until this is known.
    pub next: Option<i64>,
    pub ended: bool,
    pub events: u64,
}

fn wants(request: &WatchCreateRequest, change: &KeyChange) -> bool {
    let key = &request.key[..];
    let end = &request.range_end[..];
    let inside = match end {
        [] => change.key == key,
        [0] => &change.key[..] >= key,
        end => &change.key[..] >= key && &change.key[..] < end,
    };
    let filtered = request.filters.contains(&i32::from(change.kv.is_none()));
    inside && !filtered
}

impl WatcherModel {
    pub fn new(request: WatchCreateRequest, watch_id: i64) -> WatcherModel {
        let next = (request.start_revision > 0).then_some(request.start_revision);
        WatcherModel { request, watch_id, created: false, next, ended: false, events: 0 }
    }

    /// Continues the same watcher on a new stream after a crash.
    pub fn resume(&mut self, watch_id: i64) {
        self.created = false;
        self.watch_id = watch_id;
        self.request.start_revision = self.next.unwrap_or(0);
    }

    /// Returns whether the watcher has everything that it wants up to `to`.
    pub fn is_caught_up(&self, model: &Model, to: i64) -> bool {
        let next = self.next.unwrap_or(i64::MAX);
        self.ended || owed(&self.request, model, next, to).next().is_none()
    }

    /// Checks a response for this watcher, or a progress notification of the whole stream.
    ///
    /// # Errors
    /// The broken rule.
    pub fn take(&mut self, out: &OutboxItem, model: &Model, compacted: i64) -> Result<(), RuleError> {
        if self.ended {
            return broken!("an ended watcher is sent {out:?}");
        }
        match out {
            OutboxItem::Created { revision, .. } => {
                if std::mem::replace(&mut self.created, true) {
                    return broken!("created twice");
                }
                self.next.get_or_insert(revision + 1);
                return Ok(());
            }
            _ if !self.created => return broken!("before it was created: {out:?}"),
            _ => {}
        }
        let next = self.next.expect("known since it was created");
        match out {
            OutboxItem::Events { events, .. } => self.take_events(events, model, next, compacted),
            OutboxItem::Progress { revision, .. } => {
                let mut owed = owed(&self.request, model, next, *revision);
                if let Some((main, change)) = owed.find(|one| !may_be_gone(model, one, compacted)) {
                    return broken!("progress to {revision}, but {:?}@{main} was not sent", change.key);
                }
                self.next = Some(next.max(revision + 1));
                Ok(())
            }
            OutboxItem::Compacted { compact_revision, .. } => {
                self.ended = true;
                if next < *compact_revision && *compact_revision <= compacted {
                    Ok(())
                } else {
                    broken!("cut off at {compact_revision} while it needs {next}")
                }
            }
            OutboxItem::Canceled { .. } => {
                self.ended = true;
                Ok(())
            }
            OutboxItem::Created { .. } | OutboxItem::Refused { .. } | OutboxItem::Revoked { .. } => {
                broken!("unexpected: {out:?}")
            }
        }
    }

    fn take_events(
        &mut self,
        events: &[Bytes],
        model: &Model,
        next: i64,
        compacted: i64,
    ) -> Result<(), RuleError> {
        let events: Vec<mvccpb::Event> =
            events.iter().map(|e| mvccpb::Event::decode(&e[..]).expect("events are messages")).collect();
        let last = events.last().and_then(|e| e.kv.as_ref()).map(|kv| kv.mod_revision);
        let to = last.ok_or_else(|| RuleError::new("a response without events"))?;
        let mut expected = owed(&self.request, model, next, to);
        for (at, event) in events.iter().enumerate() {
            let kv = event.kv.as_ref().expect("every event has its pair");
            let recurs = || events[at + 1..].iter().any(|later| later.kv == event.kv);
            let (main, change) = loop {
                let Some((main, change)) = expected.next() else {
                    return broken!("{:?}@{} was not owed", kv.key, kv.mod_revision);
                };
                let wanted = change.kv.clone().unwrap_or_else(|| mvccpb::KeyValue {
                    key: change.key.clone(),
                    mod_revision: main,
                    ..Default::default()
                });
                // Two deletes of a key in one revision look alike. If only one was sent, it is the last.
                let is_passed = || is_deleted_again(model, main, change) && main <= compacted && !recurs();
                if *kv == wanted && event.r#type == i32::from(change.kv.is_none()) && !is_passed() {
                    break (main, change);
                }
                if !may_be_gone(model, &(main, change), compacted) {
                    return broken!("{event:?} in place of {change:?}@{main}");
                }
            };
            let before = self.request.prev_kv.then(|| model.at(&change.key, main - 1)).flatten();
            let creates = change.kv.as_ref().is_some_and(|kv| kv.create_revision == main);
            let prev = if creates { None } else { before };
            // If the old pair is compacted, the event may lack it (WATCH-29).
            let left_out = event.prev_kv.is_none() && main - 1 < compacted;
            if event.prev_kv.as_ref() != prev && !left_out {
                return broken!("prev_kv {:?} in place of {prev:?}", event.prev_kv);
            }
        }
        if let Some((main, change)) = expected.find(|one| !may_be_gone(model, one, compacted)) {
            return broken!("{:?}@{main} is missing", change.key);
        }
        self.events += events.len() as u64;
        self.next = Some(to + 1);
        Ok(())
    }
}

/// Returns how many messages a response becomes. All except the last must say that more follow. Each has whole
/// events, and stays below the limit unless it has a single event. Together they must equal the response (WATCH-32,
/// WATCH-33).
///
/// # Errors
/// The violated condition.
pub fn fragments_of(out: &OutboxItem, limit: usize) -> Result<usize, RuleError> {
    let OutboxItem::Events { revision, fragment, events, .. } = out else {
        return broken!("not events: {out:?}");
    };
    let messages = out.clone().into_responses(ResponseHeader::default(), limit);
    let joined: Vec<&Bytes> = messages.iter().flat_map(|m| &m.events).collect();
    let at = |m: &serve::WatchResponse| m.header.as_ref().map(|header| header.revision);
    let flags_right = messages.iter().enumerate().all(|(i, m)| m.fragment == (i + 1 < messages.len()));
    let sizes_right = messages.iter().all(|m| m.events.len() == 1 || m.encoded_len() < limit);
    let whole = !fragment && messages.len() == 1;
    let right =
        joined.into_iter().eq(events) && messages.iter().all(|m| at(m) == Some(*revision)) && flags_right;
    if right && (whole || *fragment && sizes_right) {
        Ok(messages.len())
    } else {
        broken!("{out:?} in pieces of {limit} bytes: {messages:?}")
    }
}

/// Returns whether a compaction may have removed a change, because a later change of the same key follows in its
/// revision. A watcher that begins at the compact revision does not see such a change (COMPACT-5).
fn may_be_gone(model: &Model, (main, change): &(i64, &KeyChange), compacted: i64) -> bool {
    *main <= compacted && later_changes(model, *main, change).next().is_some()
}

/// Returns whether a change is a delete, and its revision deletes the same key once more.
fn is_deleted_again(model: &Model, main: i64, change: &KeyChange) -> bool {
    change.kv.is_none() && later_changes(model, main, change).any(|later| later.kv.is_none())
}

/// Returns the changes of the same key that follow a change in its revision.
fn later_changes<'a>(
    model: &'a Model,
    main: i64,
    change: &'a KeyChange,
) -> impl Iterator<Item = &'a KeyChange> {
    let later = model.changes(main).iter().skip_while(move |other| !std::ptr::eq(*other, change)).skip(1);
    later.filter(|other| other.key == change.key)
}

/// Returns the events that a watcher must get for revisions `from` to `to`, both included.
fn owed<'a>(
    request: &'a WatchCreateRequest,
    model: &'a Model,
    from: i64,
    to: i64,
) -> impl Iterator<Item = (i64, &'a KeyChange)> {
    let revisions = from.max(2)..=to.min(model.revision());
    let changes = revisions.flat_map(|main| model.changes(main).iter().map(move |change| (main, change)));
    changes.filter(|(_, change)| wants(request, change))
}
