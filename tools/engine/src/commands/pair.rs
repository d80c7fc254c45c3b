// SPDX-License-Identifier: Apache-2.0
//! How keys, values and changes are printed, and how keys are typed.

use bytes::Bytes;
use cairn_mvcc::{KeyRange, ListedPair, RangeEnd, StoredChange};
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};

use crate::bytes::{escaped, put, unescape};
use crate::cli::{GroupingArgs, KeySyntax};
use crate::outcome::{Failure, Outcome};

/// How many characters of a value a table shows.
const VALUE_CHARS_MAX: usize = 60;

/// Returns the bytes of a key on the command line.
pub(super) fn typed(text: &str, how: &KeySyntax) -> Outcome<Vec<u8>> {
    if how.escaped {
        unescape(text).map_err(|error| Failure::Usage(error.to_string()))
    } else {
        Ok(text.as_bytes().to_vec())
    }
}

/// Returns the range of all keys that begin with `prefix`, starting at `from`.
pub(super) fn range(prefix: &[u8], from: Vec<u8>) -> KeyRange {
    let mut end = prefix.to_vec();
    while end.pop_if(|last| *last == u8::MAX).is_some() {}
    let end = match end.last_mut() {
        None => RangeEnd::FromKey,
        Some(last) => {
            *last += 1;
            RangeEnd::Until(end.into())
        }
    };
    KeyRange { key: Bytes::from(from.max(prefix.to_vec())), end }
}

/// Returns the smallest key above `key`.
pub(super) fn after(key: &[u8]) -> Vec<u8> {
    [key, b"\0"].concat()
}

impl GroupingArgs {
    /// Returns where each prefix of `key` ends, the shortest first. Delimiters at the start of the key belong to the
    /// first level.
    pub(crate) fn ends(&self, key: &[u8]) -> Vec<usize> {
        let mut utf8 = [0; 4];
        let delimiter = self.delimiter.encode_utf8(&mut utf8).as_bytes();
        let mut at = 0;
        while key[at..].starts_with(delimiter) {
            at += delimiter.len();
        }
        let mut ends = Vec::new();
        while ends.len() < self.depth {
            let Some(found) = key[at..].windows(delimiter.len()).position(|window| window == delimiter)
            else {
                break;
            };
            at += found + delimiter.len();
            ends.push(at);
        }
        ends
    }
}

/// Shortens a value to one line for a table.
pub(crate) fn format_value(value: &[u8]) -> String {
    let text = escaped(&value[..value.len().min(4 * VALUE_CHARS_MAX)]);
    if text.chars().count() <= VALUE_CHARS_MAX && value.len() <= 4 * VALUE_CHARS_MAX {
        return text;
    }
    text.chars().take(VALUE_CHARS_MAX - 1).chain(['…']).collect()
}

/// Prints a lease as etcd's tools do, or nothing if the lease is 0.
pub(crate) fn format_lease(lease: i64) -> String {
    if lease == 0 { String::new() } else { format!("{lease:x}") }
}

/// A pair as JSON, with or without its value.
pub(crate) struct PairJson<'p> {
    pub listed: ListedPair<'p>,
    pub value: bool,
}

fn pair<M: SerializeMap>(map: &mut M, listed: ListedPair<'_>, value: bool) -> Result<(), M::Error> {
    let ListedPair { kv, value_bytes } = listed;
    put(map, "key", kv.key)?;
    map.serialize_entry("create_revision", &kv.create)?;
    map.serialize_entry("mod_revision", &kv.modified)?;
    map.serialize_entry("version", &kv.version)?;
    map.serialize_entry("lease", &kv.lease)?;
    map.serialize_entry("value_bytes", &value_bytes)?;
    if value { put(map, "value", kv.value) } else { Ok(()) }
}

impl Serialize for PairJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        pair(&mut map, self.listed, self.value)?;
        map.end()
    }
}

/// A change as JSON.
pub(crate) struct ChangeJson<'c> {
    pub change: StoredChange<'c>,
    pub value: bool,
}

impl Serialize for ChangeJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(None)?;
        map.serialize_entry("revision", &self.change.revision.to_string())?;
        if self.change.delete {
            map.serialize_entry("change", "delete")?;
            put(&mut map, "key", self.change.kv.key)?;
        } else {
            map.serialize_entry("change", "put")?;
            pair(&mut map, self.change.kv.into(), self.value)?;
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_key_that_does_not_begin_with_it() {
        let until = |prefix: &[u8]| match range(prefix, Vec::new()).end {
            RangeEnd::Until(end) => Some(end.to_vec()),
            _ => None,
        };
        assert_eq!(until(b"ab"), Some(b"ac".to_vec()));
        assert_eq!(until(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!((until(b""), until(b"\xff")), (None, None));
        assert_eq!(&range(b"b", b"ba".to_vec()).key[..], b"ba");
        assert_eq!(&range(b"b", Vec::new()).key[..], b"b");
    }

    #[test]
    fn levels_end_behind_their_delimiter() {
        let ends = |key: &str, depth| {
            let levels = GroupingArgs { delimiter: '/', depth };
            levels.ends(key.as_bytes()).into_iter().map(|end| key[..end].to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(ends("/registry/pods/a/b", 2), ["/registry/", "/registry/pods/"]);
        assert_eq!(ends("registry/pods", 2), ["registry/"]);
        assert_eq!(ends("a//b", 3), ["a/", "a//"]);
        assert!(ends("plain", 2).is_empty() && ends("/", 2).is_empty() && ends("a/b", 0).is_empty());
    }

    #[test]
    fn long_values_are_cut() {
        assert_eq!(format_value(b"short\n"), "short\\x0a");
        let long = format_value(&[b'x'; 1000]);
        assert_eq!((long.chars().count(), long.ends_with('…')), (60, true));
        assert_eq!(format_value(&[0xff; 16]).chars().count(), 60);
    }
}
