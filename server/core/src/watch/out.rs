// SPDX-License-Identifier: Apache-2.0
//! A response that waits in an outbox.
//!
//! Owns      its kinds, its size, the joining of several into one, and the splitting of one into its revisions.
//! Holds     1. joining keeps the order of each watcher's events, and moves no event past a response of another kind;
//!           2. a joined response is no larger than one of a watcher that catches up (WATCH-24).
//! Never     encodes a response.

use bytes::Bytes;
use std::{collections::VecDeque, ops::Deref, sync::Arc};

/// The most events and bytes in a joined response.
const JOINED_EVENTS_MAX: usize = 1000;
const JOINED_BYTES_MAX: usize = 128 << 10;
/// The memory of a response, and of each event handle in it, without the bytes of the events.
pub(super) const OUT_BYTES: usize = 128;
const EVENT_BYTES: usize = size_of::<Bytes>();

/// The encoded events of one response. Watchers with the same events share the list.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Events {
    list: Arc<[Bytes]>,
    bytes: usize,
    /// Each revision with the index of its first event, if the response may be split into them.
    revisions: Option<Arc<[(i64, usize)]>>,
}

impl Events {
    /// Lets the response be split. `revisions` has each revision with the index of its first event.
    pub(super) fn with_revisions(self, revisions: impl Into<Arc<[(i64, usize)]>>) -> Events {
        Events { revisions: Some(revisions.into()), ..self }
    }

    /// Keeps the response from being split.
    pub(super) fn whole(self) -> Events {
        Events { revisions: None, ..self }
    }
}

impl From<Vec<Bytes>> for Events {
    fn from(list: Vec<Bytes>) -> Events {
        let bytes = list.iter().map(|event| event.len() + EVENT_BYTES).sum();
        Events { list: list.into(), bytes, revisions: None }
    }
}

impl Deref for Events {
    type Target = [Bytes];

    fn deref(&self) -> &[Bytes] {
        &self.list
    }
}

impl<'a> IntoIterator for &'a Events {
    type Item = &'a Bytes;
    type IntoIter = std::slice::Iter<'a, Bytes>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// One response before its header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OutboxItem {
    Created {
        watch_id: i64,
        revision: i64,
    },
    /// A create that failed (WATCH-8).
    Refused {
        reason: String,
        revision: i64,
    },
    Canceled {
        watch_id: i64,
        revision: i64,
    },
    /// The user who created the watcher may no longer read its keys, or a response would be too large.
    Revoked {
        watch_id: i64,
        reason: &'static str,
        revision: i64,
    },
    /// The watcher needs history that was compacted (WATCH-20). The header's revision is 0.
    Compacted {
        watch_id: i64,
        compact_revision: i64,
    },
    Events {
        watch_id: i64,
        revision: i64,
        fragment: bool,
        events: Events,
    },
    /// `watch_id` -1 answers a request of the client (WATCH-37).
    Progress {
        watch_id: i64,
        revision: i64,
    },
}

impl OutboxItem {
    pub(super) fn events(&self) -> Option<&Events> {
        match self {
            OutboxItem::Events { events, .. } => Some(events),
            _ => None,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        OUT_BYTES + self.events().map_or(0, |events| events.bytes)
    }
}

impl OutboxItem {
    /// Returns how many responses with events [`OutboxItem::split`] makes of this one.
    pub(super) fn split_count(&self) -> usize {
        self.events().map_or(0, |events| events.revisions.as_ref().map_or(1, |revisions| revisions.len()))
    }

    pub(super) fn can_split(&self) -> bool {
        self.events().is_some_and(|events| events.revisions.is_some())
    }

    /// Calls `send` with a response for each revision, which has that revision in its header (WATCH-25).
    pub(super) fn split(self, mut send: impl FnMut(OutboxItem)) {
        let OutboxItem::Events {
            watch_id,
            fragment,
            events: Events { list, revisions: Some(revisions), .. },
            ..
        } = &self
        else {
            return send(self);
        };
        let ends = revisions.iter().skip(1).map(|(_, first)| *first).chain([list.len()]);
        for (&(revision, first), end) in revisions.iter().zip(ends) {
            let events = list[first..end].to_vec().into();
            send(OutboxItem::Events { watch_id: *watch_id, revision, fragment: *fragment, events });
        }
    }

    /// Returns the watcher of a response with events.
    fn receiver(&self) -> Option<i64> {
        if let OutboxItem::Events { watch_id, .. } = self { Some(*watch_id) } else { None }
    }
}

/// Returns the same events in fewer responses.
pub(super) fn join(mut queue: VecDeque<OutboxItem>) -> VecDeque<OutboxItem> {
    let queue = queue.make_contiguous();
    queue.split_mut(|out| out.events().is_none()).for_each(|events| events.sort_by_key(OutboxItem::receiver));
    let mut joined = VecDeque::new();
    let mut rest = &*queue;
    let mut before: &[OutboxItem] = &[];
    while !rest.is_empty() {
        let (parts, after) = rest.split_at(joinable(rest));
        rest = after;
        // The last part has the newest revision for the header.
        let mut out = parts[parts.len() - 1].clone();
        if parts.len() > 1
            && let OutboxItem::Events { events, .. } = &mut out
        {
            // Watchers of the same keys go on sharing one list.
            *events = match joined.back().and_then(OutboxItem::events) {
                Some(shared) if lists(parts).eq(lists(before)) => shared.clone(),
                _ => {
                    parts.iter().filter_map(OutboxItem::events).flatten().cloned().collect::<Vec<_>>().into()
                }
            };
        }
        joined.push_back(out);
        before = parts;
    }
    joined
}

/// Returns how many of the first responses become one.
fn joinable(responses: &[OutboxItem]) -> usize {
    let same = responses.iter().take_while(|out| out.receiver() == responses[0].receiver());
    let mut fitting = 0;
    let mut count = 0;
    let mut bytes = 0;
    for events in same.map_while(OutboxItem::events) {
        count += events.len();
        bytes += events.bytes;
        if count > JOINED_EVENTS_MAX || bytes > JOINED_BYTES_MAX {
            break;
        }
        fitting += 1;
    }
    fitting.max(1)
}

/// Returns the addresses of the responses' lists.
fn lists(responses: &[OutboxItem]) -> impl Iterator<Item = *const Bytes> {
    responses.iter().filter_map(OutboxItem::events).map(|events| events.as_ptr())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(revisions: &[u8]) -> Events {
        revisions.iter().map(|revision| Bytes::from(vec![*revision])).collect::<Vec<_>>().into()
    }

    fn to(watch_id: i64, events: &Events) -> OutboxItem {
        let revision = events[events.len() - 1][0].into();
        OutboxItem::Events { watch_id, revision, fragment: false, events: events.clone() }
    }

    // rule: WATCH-23, WATCH-27
    #[test]
    fn each_watcher_gets_its_own_events_in_order_and_equal_lists_are_shared() {
        let [a, b, c] = [&[1, 2][..], &[3], &[4]].map(list);
        let joined = join([to(8, &a), to(7, &a), to(9, &a), to(7, &b), to(8, &b), to(9, &c)].into());
        assert_eq!(joined, [to(7, &list(&[1, 2, 3])), to(8, &list(&[1, 2, 3])), to(9, &list(&[1, 2, 4]))]);
        assert!(lists(&[joined[0].clone()]).eq(lists(&[joined[1].clone()])));
    }

    // rule: WATCH-31, WATCH-39
    #[test]
    fn no_event_passes_a_response_of_another_kind() {
        for other in [
            OutboxItem::Progress { watch_id: -1, revision: 1 },
            OutboxItem::Canceled { watch_id: 7, revision: 1 },
        ] {
            let queue = [to(7, &list(&[1])), other.clone(), other, to(3, &list(&[2])), to(7, &list(&[2]))];
            assert_eq!(join(queue.clone().into()), queue);
        }
    }

    // rule: WATCH-24
    #[test]
    fn a_joined_response_has_bounded_events_and_bytes() {
        for (bytes, count, wanted) in
            [(1, 2300, [1000, 1000, 300]), (50_000, 5, [2, 2, 1]), (200_000, 3, [1; 3])]
        {
            let joined = join(vec![to(7, &vec![Bytes::from(vec![1; bytes])].into()); count].into());
            assert!(
                joined.iter().filter_map(OutboxItem::events).map(|events| events.len()).eq(wanted),
                "{bytes}"
            );
        }
    }
}
