// SPDX-License-Identifier: Apache-2.0
//! The WAL entries of a `Database`: a small part of etcd's `InternalRaftRequest`, which a member's code reads too.
//!
//! Owns      their bytes, which are written field by field so that the library needs no protobuf compiler.
//! Holds     a write is applied as it decodes from its entry, so a replay does the same.
//! Never     writes a condition to the WAL: only a transaction whose conditions have held gets an entry.

use bytes::Bytes;

use crate::kv::{bytes_field, field, take_bytes, take_number};
use crate::ops::{DeleteOp, KeyRange, Op, PutOp, RangeEnd, TxnOp};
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

pub(super) struct Command {
    pub request: Request,
    pub entry: Bytes,
}

#[derive(PartialEq, Eq, Debug)]
pub(super) enum Request {
    /// The first entry. A cluster cannot begin at index 0, so even an empty database needs one.
    Begin,
    Txn(TxnOp),
    Compact(i64),
    /// `engine restore --bump-revision` adds this, and so does a compaction on a full disk.
    Skip(u64),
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
        let Request::Txn(txn) = &self.request else { return false };
        txn.success.iter().any(|write| matches!(write, Op::Put(_)))
    }

    fn of_message(tag: u8, message: &[u8]) -> Command {
        let mut entry = Vec::with_capacity(field_bytes(message.len()));
        begin_field(&mut entry, tag, message.len());
        entry.extend_from_slice(message);
        let entry = Bytes::from(entry);
        Command { request: Request::decode(&entry).expect("this file has encoded it"), entry }
    }
}

/// The field `success` of a `TxnRequest`.
#[derive(Clone, Default)]
pub(super) struct EncodedWrites(Vec<u8>);

impl EncodedWrites {
    pub(super) fn bytes(&self) -> usize {
        self.0.len()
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
        Command::of_message(TXN, &self.0)
    }

    fn push(&mut self, operation: u8, key: &[u8], value_or_end: &[u8]) {
        let present = [key, value_or_end].into_iter().filter(|bytes| !bytes.is_empty());
        let request_bytes = present.map(|bytes| field_bytes(bytes.len())).sum();
        self.0.reserve(field_bytes(field_bytes(request_bytes)));
        begin_field(&mut self.0, SUCCESS, field_bytes(request_bytes));
        begin_field(&mut self.0, operation, request_bytes);
        bytes_field(&mut self.0, KEY, key);
        bytes_field(&mut self.0, VALUE_OR_END, value_or_end);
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
            TXN => {
                let mut txn = TxnOp::default();
                while !message.is_empty() {
                    txn.success.push(decode_write(entry, take_bytes(&mut message, SUCCESS)?)?);
                }
                Request::Txn(txn)
            }
            COMPACTION if message.first() == Some(&SKIP) => {
                Request::Skip(take_number(&mut message, SKIP)? as u64)
            }
            COMPACTION => Request::Compact(take_number(&mut message, REVISION)?),
            _ => return None,
        };
        (message.is_empty() && (rest.is_empty() || rest == HEADER)).then_some(request)
    }
}

fn decode_write(entry: &Bytes, mut operation: &[u8]) -> Option<Op> {
    let tag = *operation.first()?;
    let mut request = take_bytes(&mut operation, tag)?;
    let key = entry.slice_ref(take_bytes(&mut request, KEY)?);
    let value_or_end = entry.slice_ref(take_bytes(&mut request, VALUE_OR_END)?);
    match tag {
        _ if !operation.is_empty() || !request.is_empty() => None,
        PUT => Some(Op::Put(PutOp::new(key, value_or_end))),
        DELETE_RANGE => {
            let keys = KeyRange { key, end: RangeEnd::from_wire(value_or_end) };
            Some(Op::Delete(DeleteOp { keys, prev_kv: false }))
        }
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
