// SPDX-License-Identifier: Apache-2.0
//! The key or interval that a watcher watches.
//!
//! Owns      its two forms: [`WatchTarget`] for reading and writing, [`Interest`] for little memory.
//! Holds     all copies of an [`Interest`] share one allocation, so an idle watcher stores its key once.

use bytes::Bytes;
use cairn_mvcc::{KeyRange, RangeEnd};
use std::{cmp::Ordering, fmt, sync::Arc};

/// The end of a range: before a key, or open.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum KeyBound {
    Before(Bytes),
    Open,
}

/// What a watcher watches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum WatchTarget {
    Key(Bytes),
    /// Half-open, never empty.
    Range(Bytes, KeyBound),
}

impl WatchTarget {
    /// Returns key and end in the form of a request.
    pub(crate) fn on_wire(&self) -> (&[u8], &[u8]) {
        match self {
            WatchTarget::Key(key) => (key, b""),
            WatchTarget::Range(start, KeyBound::Open) => (start, OPEN),
            WatchTarget::Range(start, KeyBound::Before(end)) => (start, end),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match self {
            WatchTarget::Key(only) => only == key,
            WatchTarget::Range(start, KeyBound::Open) => &start[..] <= key,
            WatchTarget::Range(start, KeyBound::Before(end)) => &start[..] <= key && key < &end[..],
        }
    }
}

/// The end of an open range in requests.
const OPEN: &[u8] = b"\0";
/// The length of the start, in bytes, takes this many bytes.
const HEAD: usize = 4;

/// A [`WatchTarget`] in one allocation: the length of the start, the start, and the end in the form of a request.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Interest(Arc<[u8]>);

/// The end of an interest. Open ends sort last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum EndRef<'a> {
    Before(&'a [u8]),
    Open,
}

impl EndRef<'_> {
    pub(super) fn is_after(self, key: &[u8]) -> bool {
        match self {
            EndRef::Before(end) => key < end,
            EndRef::Open => true,
        }
    }
}

impl From<&WatchTarget> for Interest {
    fn from(watched: &WatchTarget) -> Interest {
        let (start, end) = watched.on_wire();
        Interest::new(start, end)
    }
}

impl Interest {
    /// Makes an interest from the key and end of a request. An empty end means one key, and a zero byte means an open
    /// end.
    pub fn new(start: &[u8], end: &[u8]) -> Interest {
        let len = u32::try_from(start.len()).expect("a request is smaller than 4 GiB");
        Interest([&len.to_le_bytes()[..], start, end].concat().into())
    }

    fn split(&self) -> (&[u8], &[u8]) {
        let (head, rest) = self.0.split_first_chunk::<HEAD>().expect("it begins with the length");
        rest.split_at(u32::from_le_bytes(*head) as usize)
    }

    pub fn start(&self) -> &[u8] {
        self.split().0
    }

    /// Returns key and end in the form of a request.
    pub(crate) fn on_wire(&self) -> (&[u8], &[u8]) {
        self.split()
    }

    pub(super) fn is_key(&self) -> bool {
        self.split().1.is_empty()
    }

    /// Returns the end of a range. It has no meaning for a single key.
    pub(super) fn end(&self) -> EndRef<'_> {
        match self.split().1 {
            OPEN => EndRef::Open,
            end => EndRef::Before(end),
        }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_key() { key == self.start() } else { self.start() <= key && self.end().is_after(key) }
    }

    /// Compares ranges by start, then by end.
    pub(super) fn order(&self, other: &Interest) -> Ordering {
        self.start().cmp(other.start()).then_with(|| self.end().cmp(&other.end()))
    }

    /// Returns the interval as the store's type.
    pub(crate) fn key_range(&self) -> KeyRange {
        let (start, end) = self.split();
        let end = RangeEnd::from_wire(Bytes::copy_from_slice(end));
        KeyRange { key: Bytes::copy_from_slice(start), end }
    }
}

impl fmt::Debug for Interest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (start, end) = self.split();
        write!(f, "Interest({}, {})", start.escape_ascii(), end.escape_ascii())
    }
}
