// SPDX-License-Identifier: Apache-2.0
//! The keys that a user may read, and the keys that a user may write.
//!
//! Owns      the merging of granted ranges, and the check that they cover a requested range (AU-17).
//! Holds     1. the intervals of a set are sorted, and at least one key lies between two neighbours;
//!           2. requested ranges are checked in their wire form: only an open end covers an open end.

use bytes::Bytes;
use cairn_proto::authpb::{Permission, permission::Type};

/// The end of an open range on the wire.
pub const OPEN: &[u8] = b"\0";

/// The end of an interval: before a key, or open.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum IntervalEnd {
    Before(Bytes),
    Open,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct Interval {
    start: Bytes,
    end: IntervalEnd,
}

impl Interval {
    fn granted(key: &Bytes, range_end: &Bytes) -> Interval {
        let end = match &range_end[..] {
            [] => IntervalEnd::Before([&key[..], b"\0"].concat().into()),
            OPEN => IntervalEnd::Open,
            _ => IntervalEnd::Before(range_end.clone()),
        };
        Interval { start: key.clone(), end }
    }
}

/// A set of keys.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Intervals(Vec<Interval>);

impl Intervals {
    fn new(mut intervals: Vec<Interval>) -> Intervals {
        intervals.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        let mut merged: Vec<Interval> = Vec::new();
        for next in intervals {
            match merged.last_mut() {
                // Adjacent intervals merge too: together they cover ranges that neither covers alone.
                Some(last) if last.end >= IntervalEnd::Before(next.start.clone()) => {
                    last.end = std::mem::replace(&mut last.end, IntervalEnd::Open).max(next.end);
                }
                _ => merged.push(next),
            }
        }
        Intervals(merged)
    }

    /// Returns how far the set reaches from `key` without a gap.
    fn coverage(&self, key: &[u8]) -> Coverage {
        let at = self.0.partition_point(|interval| interval.start[..] <= *key);
        match at.checked_sub(1).map(|at| &self.0[at].end) {
            Some(IntervalEnd::Open) => Coverage::Everywhere,
            Some(IntervalEnd::Before(end)) if key < &end[..] => Coverage::Before(end.clone()),
            _ => Coverage::Nowhere,
        }
    }

    /// Returns whether the set covers every key of a range. An inverted range has no keys, so only its start counts.
    pub(crate) fn cover(&self, key: &[u8], range_end: &[u8]) -> bool {
        let at = self.0.partition_point(|interval| interval.start[..] <= *key);
        let Some(interval) = at.checked_sub(1).map(|at| &self.0[at]) else { return false };
        match &interval.end {
            IntervalEnd::Open => true,
            IntervalEnd::Before(_) if range_end == OPEN => false,
            IntervalEnd::Before(end) if range_end > key => *range_end <= end[..],
            IntervalEnd::Before(end) => *key < end[..],
        }
    }
}

/// How far permissions reach from a given key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Coverage {
    /// The permissions do not cover the key itself.
    Nowhere,
    /// The permissions cover all keys up to this one, which is excluded.
    Before(Bytes),
    /// The permissions cover all later keys.
    Everywhere,
}

/// The permissions of one user.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Rights {
    /// The user has role root, and may do everything (AU-18).
    pub root: bool,
    read: Intervals,
    write: Intervals,
}

impl Rights {
    /// Returns the union of the granted permissions.
    pub fn from_permissions<'a>(root: bool, permissions: impl Iterator<Item = &'a Permission>) -> Rights {
        let mut read = Vec::new();
        let mut write = Vec::new();
        for permission in permissions {
            let interval = Interval::granted(&permission.key, &permission.range_end);
            // A permission type that this version does not know grants nothing.
            match Type::try_from(permission.perm_type) {
                Ok(Type::Read) => read.push(interval),
                Ok(Type::Write) => write.push(interval),
                Ok(Type::Readwrite) => {
                    read.push(interval.clone());
                    write.push(interval);
                }
                Err(_) => {}
            }
        }
        Rights { root, read: Intervals::new(read), write: Intervals::new(write) }
    }

    pub fn may_read(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.root || self.read.cover(key, range_end)
    }

    pub fn may_write(&self, key: &[u8], range_end: &[u8]) -> bool {
        self.root || self.write.cover(key, range_end)
    }

    /// Returns how far the user may read from this key on without a gap.
    pub(crate) fn read_coverage(&self, key: &[u8]) -> Coverage {
        if self.root { Coverage::Everywhere } else { self.read.coverage(key) }
    }

    /// Returns how far the user may write from this key on without a gap.
    pub(crate) fn write_coverage(&self, key: &[u8]) -> Coverage {
        if self.root { Coverage::Everywhere } else { self.write.coverage(key) }
    }
}

/// Returns whether a role may get a permission on this range (AU-15).
pub fn is_grantable(key: &[u8], range_end: &[u8]) -> bool {
    !key.is_empty() && (range_end.is_empty() || range_end == OPEN || key < range_end)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(ranges: &[(&'static str, &'static str)]) -> Rights {
        let permissions: Vec<Permission> = ranges
            .iter()
            .map(|(key, end)| Permission {
                perm_type: Type::Read as i32,
                key: Bytes::from_static(key.as_bytes()),
                range_end: Bytes::from_static(end.as_bytes()),
            })
            .collect();
        Rights::from_permissions(false, permissions.iter())
    }

    // rule: AU-17
    // rule: AUTH-2
    #[test]
    fn neighbours_and_overlaps_cover_together() {
        let rights = read(&[("c", "e"), ("a", "b"), ("b", "c"), ("d", "g"), ("x", ""), ("p", "q")]);
        for (key, end, covered) in [
            ("a", "g", true),
            ("a", "h", false),
            ("a", "", true),
            ("g", "", false),
            ("fz", "", true),
            ("x", "", true),
            ("x\0", "", false),
            ("x", "x\0", true),
            ("x", "x\0\0", false),
            ("o", "q", false),
            ("a", "\0", false),
            ("p", "o", true),
            ("q", "o", false),
        ] {
            assert_eq!(rights.may_read(key.as_bytes(), end.as_bytes()), covered, "[{key:?}, {end:?})");
            assert!(!rights.may_write(key.as_bytes(), end.as_bytes()), "reading is not writing");
        }
    }

    // rule: AU-17
    #[test]
    fn rights_reach_from_a_key_to_the_end_of_what_covers_it() {
        let rights = read(&[("b", "d"), ("d", "f"), ("k", ""), ("x", "\0")]);
        let before = |end: &'static str| Coverage::Before(Bytes::from_static(end.as_bytes()));
        for (key, coverage) in [
            ("a", Coverage::Nowhere),
            ("b", before("f")),
            ("ez", before("f")),
            ("f", Coverage::Nowhere),
            ("k", before("k\0")),
            ("y", Coverage::Everywhere),
        ] {
            assert_eq!(rights.read_coverage(key.as_bytes()), coverage, "{key}");
            assert_eq!(rights.write_coverage(key.as_bytes()), Coverage::Nowhere);
        }
        let root = Rights { root: true, ..Rights::default() };
        assert_eq!(
            (root.read_coverage(b"a"), root.write_coverage(b"")),
            (Coverage::Everywhere, Coverage::Everywhere)
        );
    }

    // rule: AU-17
    #[test]
    fn only_an_open_end_covers_an_open_end() {
        for ranges in [&[("a", "")][..], &[("a", "\u{7f}")], &[("\0", ""), ("a", "z")]] {
            assert!(!read(ranges).may_read(b"a", b"\0"), "{ranges:?}");
        }
        let open = read(&[("a", "c"), ("c", "\0"), ("x", "")]);
        for (key, end) in [("a", "\0"), ("zz", "\0"), ("a", "zz"), ("zz", "")] {
            assert!(open.may_read(key.as_bytes(), end.as_bytes()), "[{key:?}, {end:?})");
        }
        assert!(!open.may_read(b"\0", b"\0"));
    }

    // rule: AU-15
    #[test]
    fn an_empty_range_cannot_be_granted() {
        for (key, end, can) in [
            ("", "", false),
            ("", "\0", false),
            ("", "a", false),
            ("a", "", true),
            ("a", "\0", true),
            ("a", "b", true),
            ("a", "a", false),
            ("b", "a", false),
            ("\0", "\0", true),
            ("\0", "\0\0", true),
        ] {
            assert_eq!(is_grantable(key.as_bytes(), end.as_bytes()), can, "[{key:?}, {end:?})");
        }
    }

    #[test]
    fn an_unknown_type_grants_nothing() {
        let permission = Permission { perm_type: 7, key: Bytes::from_static(b"a"), range_end: Bytes::new() };
        assert_eq!(Rights::from_permissions(false, std::iter::once(&permission)), Rights::default());
    }
}
