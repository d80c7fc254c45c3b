// SPDX-License-Identifier: Apache-2.0
//! A range of keys, from any of Rust's range types.
//!
//! Owns      the conversion to one half-open form.
//! Holds     the start is never empty, because no key is.

use std::ops::{Bound, Range, RangeBounds, RangeFrom, RangeFull, RangeInclusive, RangeTo, RangeToInclusive};

use bytes::Bytes;
use cairn_engine::tree::Bounds;

use crate::keyset::after;
use crate::ops::{KeyRange, RangeEnd};

const FIRST_KEY: Bytes = Bytes::from_static(b"\0");

/// A range of keys to read, delete or watch. Rust's ranges of strings and byte strings convert to it.
///
/// ```
/// use cairn_mvcc::Keys;
///
/// assert_eq!(Keys::prefix("user/"), Keys::from("user/".."user0"));
/// assert_eq!(Keys::one("a"), Keys::from("a"..="a"));
/// assert_eq!(Keys::prefix(""), Keys::from(..));
/// ```
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keys {
    pub(super) start: Bytes,
    pub(super) end: Option<Bytes>,
}

impl Keys {
    /// Selects one key.
    pub fn one(key: impl AsRef<[u8]>) -> Keys {
        Keys::from(&key..=&key)
    }

    /// Selects the keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Keys {
        let prefix = prefix.as_ref();
        let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else { return Keys::from(prefix..) };
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        Keys::from(prefix..&end[..])
    }

    fn between(start: Bound<&[u8]>, end: Bound<&[u8]>) -> Keys {
        let start = match start {
            Bound::Unbounded | Bound::Included([]) => FIRST_KEY,
            Bound::Included(key) => Bytes::copy_from_slice(key),
            Bound::Excluded(key) => after(key),
        };
        let end = match end {
            Bound::Unbounded => None,
            Bound::Included(key) => Some(after(key)),
            Bound::Excluded(key) => Some(Bytes::copy_from_slice(key)),
        };
        Keys { start, end }
    }

    #[inline]
    pub(super) fn bounds(&self) -> Bounds<'_> {
        (Bound::Included(&self.start), self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded))
    }

    /// Returns `None` if no key can lie in the range.
    pub(super) fn to_range(&self) -> Option<KeyRange> {
        let end = match &self.end {
            None => RangeEnd::FromKey,
            Some(end) if *end <= self.start => return None,
            Some(end) if end.strip_suffix(b"\0") == Some(&self.start) => RangeEnd::Single,
            Some(end) => RangeEnd::Until(end.clone()),
        };
        Some(KeyRange { key: self.start.clone(), end })
    }
}

impl From<RangeFull> for Keys {
    fn from(_: RangeFull) -> Keys {
        Keys::between(Bound::Unbounded, Bound::Unbounded)
    }
}

macro_rules! from_ranges {
    ($($range:ty),*) => {$(
        impl<K: AsRef<[u8]>> From<$range> for Keys {
            fn from(range: $range) -> Keys {
                Keys::between(range.start_bound().map(K::as_ref), range.end_bound().map(K::as_ref))
            }
        }
    )*};
}

from_ranges!(
    Range<K>,
    RangeFrom<K>,
    RangeInclusive<K>,
    RangeTo<K>,
    RangeToInclusive<K>,
    (Bound<K>, Bound<K>)
);
