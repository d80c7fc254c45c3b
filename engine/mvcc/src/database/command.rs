// SPDX-License-Identifier: Apache-2.0
//! The WAL entries of a `Database`: a small part of etcd's `InternalRaftRequest`, which a member's code reads too.
//!
//! Owns      their bytes, which are written field by field so that the library needs no protobuf compiler.
//! Holds     a write is applied as it decodes from its entry, so a replay does the same.
//! Never     writes a condition to the WAL: only a transaction whose conditions have held gets an entry.

use std::sync::Arc;

use bytes::Bytes;

use crate::kv::{bytes_field, field, take_bytes, take_number};
use crate::ops::{Compare, KeyRange, RangeEnd};
use crate::varint;

/// Returns the tag of a field that has a length.
const fn delimited(number: u8) -> u8 {
    number << 3 | 2
}

// The fields of `InternalRaftRequest`.
const TXN: u8 = delimited(6);
const COMPACTION: u8 = delimited(7);
/// An empty header, which is field 100. The `engine` tool writes one.
const HEADER: &[u8] = &[0xa2, 0x06, 0];
// The fields of `TxnRequest` and of `RequestOp`.
const SUCCESS: u8 = delimited(2);
const PUT: u8 = delimited(2);
const DELETE_RANGE: u8 = delimited(3);
// The fields of `PutRequest` and of `DeleteRangeRequest`.
const KEY: u8 = delimited(1);
const VALUE_OR_END: u8 = delimited(2);
// The fields of `CompactionRequest`. The second is Cairn's own.
const REVISION: u8 = 1 << 3;
const SKIP: u8 = 15 << 3;

/// The tag of a field, and the longest length.
const FIELD_HEAD_BYTES_MAX: usize = 11;

pub(super) struct Command {
    pub request: Request,
    pub entry: Bytes,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// The first entry. A cluster cannot begin at index 0, so even an empty database needs one.
    Begin,
    Txn(TxnRequest),
    Compact(i64),
    /// `engine restore --bump-revision` adds this, and so does a compaction on a full disk.
    Skip(u64),
}

/// A transaction whose writes stay encoded. Decoded, a small one would take four times the memory.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct TxnRequest {
    pub compares: Vec<Compare>,
    pub write_count: usize,
    has_put: bool,
    encoded: Bytes,
}

#[derive(Clone, Copy)]
pub(super) enum Write<'a> {
    Put {
        key: &'a [u8],
        value: &'a [u8],
    },
    /// The end is as etcd's API has it.
    Delete {
        key: &'a [u8],
        end: &'a [u8],
    },
}

impl TxnRequest {
    fn decode(encoded: Bytes) -> Option<TxnRequest> {
        let mut rest = &encoded[..];
        let mut write_count = 0;
        let mut has_put = false;
        while !rest.is_empty() {
            has_put |= matches!(take_write(&mut rest)?, Write::Put { .. });
            write_count += 1;
        }
        Some(TxnRequest { compares: Vec::new(), write_count, has_put, encoded })
    }

    pub(super) fn writes(&self) -> impl Iterator<Item = Write<'_>> {
        let mut rest = &self.encoded[..];
        (0..self.write_count).map(move |_| take_write(&mut rest).expect("each write was decoded before"))
    }

    /// Returns the keys of one of its writes.
    pub(super) fn keys_of(&self, write: Write<'_>) -> KeyRange {
        let (key, end) = match write {
            Write::Put { key, .. } => (key, &[][..]),
            Write::Delete { key, end } => (key, end),
        };
        KeyRange { key: self.encoded.slice_ref(key), end: RangeEnd::from_wire(self.encoded.slice_ref(end)) }
    }
}

impl Command {
    pub(super) fn begin() -> Command {
        Command { request: Request::Begin, entry: Bytes::new() }
    }

    pub(super) fn compact(revision: i64) -> Command {
        let mut compaction = Vec::new();
        field(&mut compaction, REVISION, revision);
        Command::of_message(COMPACTION, &compaction)
    }

    pub(super) fn skip_revision() -> Command {
        Command::of_message(COMPACTION, &[SKIP, 1])
    }

    pub(super) fn has_put(&self) -> bool {
        matches!(self.request, Request::Txn(TxnRequest { has_put: true, .. }))
    }

    fn of_message(tag: u8, message: &[u8]) -> Command {
        let mut entry = Vec::with_capacity(field_bytes(message.len()));
        begin_field(&mut entry, tag, message.len());
        entry.extend_from_slice(message);
        Command::of_entry(entry.into())
    }

    fn of_entry(entry: Bytes) -> Command {
        Command { request: Request::decode(&entry).expect("this file has encoded it"), entry }
    }
}

/// The entry of a transaction, while it is built. A commit shares its memory instead of copying it.
#[derive(Clone, Default)]
pub(super) struct EncodedWrites(Arc<Vec<u8>>);

struct SharedEntry(Arc<Vec<u8>>);

impl AsRef<[u8]> for SharedEntry {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl EncodedWrites {
    /// Returns the size of the writes. They follow the room for the head of their field.
    pub(super) fn bytes(&self) -> usize {
        self.0.len().saturating_sub(FIELD_HEAD_BYTES_MAX)
    }

    pub(super) fn put(&mut self, key: &[u8], value: &[u8]) {
        self.push(PUT, key, value);
    }

    pub(super) fn delete(&mut self, keys: &KeyRange) {
        let end: &[u8] = match &keys.end {
            RangeEnd::Single => b"",
            RangeEnd::FromKey => b"\0",
            RangeEnd::Until(end) => {
                assert!(&end[..] > b"\0".as_slice(), "a lower end would mean one of the other two");
                end
            }
        };
        self.push(DELETE_RANGE, &keys.key, end);
    }

    pub(super) fn to_command(&self) -> Command {
        if self.bytes() == 0 {
            return Command::of_message(TXN, &[]);
        }
        let start = self.0.len() - field_bytes(self.bytes());
        Command::of_entry(Bytes::from_owner(SharedEntry(Arc::clone(&self.0))).slice(start..))
    }

    fn push(&mut self, operation: u8, key: &[u8], value_or_end: &[u8]) {
        let present = [key, value_or_end].into_iter().filter(|bytes| !bytes.is_empty());
        let request_bytes = present.map(|bytes| field_bytes(bytes.len())).sum();
        let write_bytes = field_bytes(field_bytes(request_bytes));
        let message_bytes = self.bytes() + write_bytes;
        let out = Arc::make_mut(&mut self.0);
        out.reserve(write_bytes + 2 * FIELD_HEAD_BYTES_MAX);
        out.resize(out.len().max(FIELD_HEAD_BYTES_MAX), 0);
        begin_field(out, SUCCESS, field_bytes(request_bytes));
        begin_field(out, operation, request_bytes);
        bytes_field(out, KEY, key);
        bytes_field(out, VALUE_OR_END, value_or_end);
        // The head is encoded behind the writes, and then moves directly before them.
        let end = out.len();
        begin_field(out, TXN, message_bytes);
        let head_bytes = out.len() - end;
        out.copy_within(end.., FIELD_HEAD_BYTES_MAX - head_bytes);
        out.truncate(end);
    }
}

fn field_bytes(content_bytes: usize) -> usize {
    1 + varint::len(content_bytes as u64) + content_bytes
}

fn begin_field(out: &mut Vec<u8>, tag: u8, content_bytes: usize) {
    out.push(tag);
    varint::put(out, content_bytes as u64);
}

impl Request {
    /// Returns `None` for an entry with any other field.
    pub(super) fn decode(entry: &Bytes) -> Option<Request> {
        let mut rest = &entry[..];
        let Some(&tag) = rest.first() else { return Some(Request::Begin) };
        let mut message = take_bytes(&mut rest, tag)?;
        let request = match tag {
            TXN => Request::Txn(TxnRequest::decode(entry.slice_ref(std::mem::take(&mut message)))?),
            COMPACTION if message.first() == Some(&SKIP) => {
                Request::Skip(take_number(&mut message, SKIP)? as u64)
            }
            COMPACTION => Request::Compact(take_number(&mut message, REVISION)?),
            _ => return None,
        };
        (message.is_empty() && (rest.is_empty() || rest == HEADER)).then_some(request)
    }
}

fn take_write<'a>(writes: &mut &'a [u8]) -> Option<Write<'a>> {
    let mut operation = take_bytes(writes, SUCCESS)?;
    let tag = *operation.first()?;
    let mut request = take_bytes(&mut operation, tag)?;
    let key = take_bytes(&mut request, KEY)?;
    let value_or_end = take_bytes(&mut request, VALUE_OR_END)?;
    match tag {
        _ if !operation.is_empty() || !request.is_empty() => None,
        PUT => Some(Write::Put { key, value: value_or_end }),
        DELETE_RANGE => Some(Write::Delete { key, end: value_or_end }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cut_or_changed_entry_decodes_to_the_same_request() {
        let mut writes = EncodedWrites::default();
        writes.put(b"key", &[7; 200]);
        writes.put(b"empty", b"");
        writes.delete(&KeyRange { key: "from".into(), end: RangeEnd::FromKey });
        for Command { request, entry } in [writes.to_command(), Command::compact(300)] {
            for at in 1..entry.len() {
                assert_eq!(Request::decode(&entry.slice(..at)), None);
            }
            for bit in 0..8 * entry.len() {
                let mut changed = entry.to_vec();
                changed[bit / 8] ^= 1 << (bit % 8);
                assert_ne!(Request::decode(&changed.into()).as_ref(), Some(&request), "bit {bit}");
            }
        }
    }
}
