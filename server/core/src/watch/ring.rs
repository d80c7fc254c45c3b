// SPDX-License-Identifier: Apache-2.0
//! The newest revisions, with their events encoded for watchers.
//!
//! Owns      the ring, and the encoding of each event: once without its old value and once with it, for all watchers.
//! Holds     1. the ring's byte count includes all its revisions and their encoded events;
//!           2. the ring provides the old value of an event if it still has it.
//! Never     reads the store: the caller provides old values that the ring does not have.

use bytes::{BufMut, Bytes};
use cairn_mvcc::{Event, EventKind, RevisionEvents};
use prost::encoding::{encode_varint, encoded_len_varint};
use std::{
    collections::VecDeque,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicUsize, Ordering},
    },
};

/// The memory of an event in the ring, without its pair.
const EVENT_BYTES: usize = 160;
/// The ring keeps at most this much while the hub has no watcher.
const UNWATCHED_BYTES_MAX: usize = 1 << 20;

/// A revision, with its events as far as they have been encoded.
#[derive(Debug)]
pub(super) struct EncodedRevision {
    revision: Arc<RevisionEvents>,
    plain: OnceLock<Box<[OnceLock<Bytes>]>>,
    with_before: OnceLock<Box<[OnceLock<Bytes>]>>,
    /// Bytes of this revision. They are part of `total` too.
    bytes: AtomicUsize,
    total: Arc<AtomicUsize>,
}

impl EncodedRevision {
    /// Makes an entry whose bytes count in `total` until it is dropped.
    pub(super) fn new(revision: Arc<RevisionEvents>, total: &Arc<AtomicUsize>) -> EncodedRevision {
        let encoded = EncodedRevision {
            plain: OnceLock::new(),
            with_before: OnceLock::new(),
            bytes: AtomicUsize::new(0),
            total: total.clone(),
            revision,
        };
        encoded.count(encoded.events().iter().map(|event| event.kv.len() + EVENT_BYTES).sum());
        encoded
    }

    fn count(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.total.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn main(&self) -> i64 {
        self.revision.main
    }

    pub(super) fn events(&self) -> &[Event] {
        &self.revision.events
    }

    /// Returns the event without its old value.
    pub(super) fn plain(&self, at: usize) -> Bytes {
        self.form(&self.plain, at).get_or_init(|| self.encode(at, None)).clone()
    }

    /// Returns the event with its old value, if it has one. Returns `None` if the caller must provide the old value
    /// first.
    pub(crate) fn with_before(&self, at: usize) -> Option<Bytes> {
        match self.events()[at].prev {
            None => Some(self.plain(at)),
            Some(_) => self.form(&self.with_before, at).get().cloned(),
        }
    }

    /// Sets the old value of an event, and returns the encoded event.
    pub(crate) fn set_before(&self, at: usize, pair: Option<&Bytes>) -> Bytes {
        match pair {
            None => self.form(&self.with_before, at).get_or_init(|| self.plain(at)).clone(),
            pair => self.form(&self.with_before, at).get_or_init(|| self.encode(at, pair)).clone(),
        }
    }

    /// Does what [`EncodedRevision::set_before`] does, but keeps the result only while all revisions that count with
    /// this one take less than `bytes_max`.
    pub(crate) fn offer_before(&self, at: usize, pair: Option<&Bytes>, bytes_max: usize) -> Bytes {
        let has_room = self.total.load(Ordering::Relaxed) < bytes_max;
        if has_room { self.set_before(at, pair) } else { encode(&self.events()[at], pair) }
    }

    fn form<'a>(&self, forms: &'a OnceLock<Box<[OnceLock<Bytes>]>>, at: usize) -> &'a OnceLock<Bytes> {
        &forms.get_or_init(|| self.events().iter().map(|_| OnceLock::new()).collect())[at]
    }

    fn encode(&self, at: usize, before: Option<&Bytes>) -> Bytes {
        let bytes = encode(&self.events()[at], before);
        self.count(bytes.len());
        bytes
    }
}

impl Drop for EncodedRevision {
    fn drop(&mut self) {
        self.total.fetch_sub(*self.bytes.get_mut(), Ordering::Relaxed);
    }
}

/// Encodes an `mvccpb.Event` from the stored bytes of its pairs: `type = 1`, `kv = 2`, `prev_kv = 3`.
fn encode(event: &Event, before: Option<&Bytes>) -> Bytes {
    let field = |kv: &Bytes| 1 + encoded_len_varint(kv.len() as u64) + kv.len();
    let mut out = Vec::with_capacity(2 + field(&event.kv) + before.map_or(0, field));
    if event.kind == EventKind::Delete {
        out.put_slice(&[0x08, 1]);
    }
    for (tag, kv) in [(0x12, Some(&event.kv)), (0x1a, before)] {
        if let Some(kv) = kv {
            out.put_u8(tag);
            encode_varint(kv.len() as u64, &mut out);
            out.put_slice(kv);
        }
    }
    out.into()
}

/// Returns the old value of an event of revision `main`, if one of `revisions` wrote it. They are sorted.
pub(super) fn before_among(
    revisions: &VecDeque<Arc<EncodedRevision>>,
    main: i64,
    event: &Event,
) -> Option<Bytes> {
    // The old value is from before the transaction, so changes in the same transaction do not count.
    let change = event.prev.filter(|change| change.main < main)?;
    // Unless the store has skipped revisions, the distance from the first one is the place.
    let found = match usize::try_from(change.main - revisions.front()?.main()).ok()? {
        position if revisions.get(position).is_some_and(|revision| revision.main() == change.main) => {
            position
        }
        _ => revisions.binary_search_by_key(&change.main, |revision| revision.main()).ok()?,
    };
    let events = revisions[found].events();
    let before = &events[events.binary_search_by_key(&change.sub, |event| event.sub).ok()?];
    (before.kind == EventKind::Put && before.key == event.key).then(|| before.kv.clone())
}

/// The newest revisions, for watchers that fall slightly behind.
pub(super) struct RevisionRing {
    revisions: VecDeque<Arc<EncodedRevision>>,
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
    revisions_max: usize,
}

impl RevisionRing {
    pub(super) fn new(bytes_max: usize, revisions_max: usize) -> RevisionRing {
        RevisionRing { revisions: VecDeque::new(), bytes: Arc::default(), bytes_max, revisions_max }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Prepares a revision for the ring. The ring counts its bytes from now on.
    pub(super) fn encoded(&self, revision: &Arc<RevisionEvents>) -> Arc<EncodedRevision> {
        Arc::new(EncodedRevision::new(revision.clone(), &self.bytes))
    }

    pub(super) fn clear(&mut self) {
        self.revisions.clear();
    }

    pub(super) fn push(&mut self, revision: Arc<EncodedRevision>, is_watched: bool) {
        let bytes_max = if is_watched { self.bytes_max } else { self.bytes_max.min(UNWATCHED_BYTES_MAX) };
        self.revisions.push_back(revision);
        while self.revisions.len() > self.revisions_max || self.bytes() > bytes_max {
            if self.revisions.pop_front().is_none() {
                break;
            }
        }
    }

    /// Returns the oldest revision in the ring. The ring has every event from it on.
    pub(super) fn first(&self) -> Option<i64> {
        self.revisions.front().map(|oldest| oldest.main())
    }

    /// Returns up to `max` revisions from `next` on.
    pub(super) fn from(&self, next: i64, max: usize) -> VecDeque<Arc<EncodedRevision>> {
        let start = self.revisions.partition_point(|revision| revision.main() < next);
        self.revisions.range(start..).take(max).cloned().collect()
    }

    /// Returns the old value of an event of revision `main`, if the ring has it.
    pub(super) fn before(&self, main: i64, event: &Event) -> Option<Bytes> {
        before_among(&self.revisions, main, event)
    }
}
