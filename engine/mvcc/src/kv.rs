// SPDX-License-Identifier: Apache-2.0
//! The stored form of a pair: the protobuf message `mvccpb.KeyValue`, written and read field by field.
//!
//! Owns      the six fields in the order of their numbers, without zeros and empty strings, as etcd writes them. Also
//!           owns the byte before them that distinguishes a pair from a tombstone.
//! Holds     1. clients get the bytes of a pair as they are stored;
//!           2. a tombstone has a key and mod revision, which is the form of a delete event. Hashes use only its key
//!              field.
//! Never     accepts fields out of order: only this file writes them.

use bytes::Bytes;
use cairn_engine::{Error, Result, Value};

use crate::cell::LiveKey;
use crate::trees::damaged;
use crate::varint;

const KEY: u8 = 0x0a;
const CREATE: u8 = 0x10;
const MOD: u8 = 0x18;
const VERSION: u8 = 0x20;
const VALUE: u8 = 0x2a;
const LEASE: u8 = 0x30;

const PAIR: u8 = 0;
const TOMBSTONE: u8 = 1;

/// The fields of a pair, borrowed from its message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KvRef<'a> {
    pub key: &'a [u8],
    pub create: i64,
    pub modified: i64,
    pub version: i64,
    pub value: &'a [u8],
    pub lease: i64,
}

#[inline(always)]
pub(crate) fn field(out: &mut Vec<u8>, tag: u8, n: i64) {
    if n != 0 {
        out.push(tag);
        varint::put(out, n as u64);
    }
}

#[inline(always)]
pub(crate) fn bytes_field(out: &mut Vec<u8>, tag: u8, bytes: &[u8]) {
    if !bytes.is_empty() {
        out.push(tag);
        varint::put(out, bytes.len() as u64);
        out.extend_from_slice(bytes);
    }
}

/// Returns the number of bytes before the key inside its field.
fn key_offset(key: &[u8]) -> usize {
    1 + varint::len(key.len() as u64)
}

impl<'a> KvRef<'a> {
    /// Appends the message with the same bytes that etcd stores.
    #[inline(always)]
    pub fn encode_into(self, out: &mut Vec<u8>) {
        bytes_field(out, KEY, self.key);
        field(out, CREATE, self.create);
        field(out, MOD, self.modified);
        field(out, VERSION, self.version);
        bytes_field(out, VALUE, self.value);
        field(out, LEASE, self.lease);
    }

    /// Decodes `message`. Returns `None` if this file did not write it.
    #[inline]
    pub fn decode(message: &'a [u8]) -> Option<KvRef<'a>> {
        let mut rest = message;
        let key = take_bytes(&mut rest, KEY)?;
        let create = take_number(&mut rest, CREATE)?;
        let modified = take_number(&mut rest, MOD)?;
        let version = take_number(&mut rest, VERSION)?;
        let value = take_bytes(&mut rest, VALUE)?;
        let lease = take_number(&mut rest, LEASE)?;
        rest.is_empty().then_some(KvRef { key, create, modified, version, value, lease })
    }

    /// Returns the number of bytes that [`encode_into`](KvRef::encode_into) appends.
    #[inline(always)]
    pub fn encoded_len(self) -> usize {
        let number = |n: i64| if n == 0 { 0 } else { 1 + varint::len(n as u64) };
        let bytes = |bytes: &[u8]| if bytes.is_empty() { 0 } else { key_offset(bytes) + bytes.len() };
        let numbers = number(self.create) + number(self.modified) + number(self.version) + number(self.lease);
        bytes(self.key) + bytes(self.value) + numbers
    }

    /// Returns what a cell says about this pair, whose record has `record_bytes`.
    pub(crate) fn life(self, record_bytes: usize) -> LiveKey {
        LiveKey { create: self.create, version: self.version, size: record_bytes as u64, lease: self.lease }
    }

    /// Returns the length of the value that gives this pair, which has none, a record of `record_bytes`.
    pub(crate) fn value_len_in_record_of(self, record_bytes: u64) -> usize {
        // The record's first byte and the value's tag leave the value and its length.
        let rest = (record_bytes as usize).saturating_sub(self.encoded_len() + 2);
        let mut candidates = (1..=varint::len(rest as u64)).map(|head| rest.saturating_sub(head));
        candidates.find(|len| len + varint::len(*len as u64) == rest).unwrap_or(0)
    }

    /// Returns the pair without the value. Includes the lease only if `with_lease` is set.
    #[inline]
    pub(crate) fn without_value(self, with_lease: bool) -> KvRef<'a> {
        KvRef { value: &[], lease: if with_lease { self.lease } else { 0 }, ..self }
    }
}

#[inline(always)]
pub(crate) fn take_number(rest: &mut &[u8], tag: u8) -> Option<i64> {
    match rest.split_first() {
        Some((&found, after)) if found == tag => {
            *rest = after;
            Some(varint::take(rest)? as i64)
        }
        _ => Some(0),
    }
}

#[inline(always)]
pub(crate) fn take_bytes<'a>(rest: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    match rest.split_first() {
        Some((&found, after)) if found == tag => {
            *rest = after;
            let len = usize::try_from(varint::take(rest)?).ok()?;
            let (bytes, after) = rest.split_at_checked(len)?;
            *rest = after;
            Some(bytes)
        }
        _ => Some(&[]),
    }
}

/// Returns true for the record of a pair that is at least half key. The index has that key a second time.
pub fn is_mostly_key(record: &[u8]) -> bool {
    let Some(mut message) = record.strip_prefix(&[PAIR]) else { return false };
    take_bytes(&mut message, KEY).is_some_and(|key| 2 * key.len() >= record.len())
}

/// A value for the tree `rev`.
pub(crate) struct StoredPair {
    pub(crate) record: Bytes,
    key_len: usize,
}

impl StoredPair {
    fn new(kind: u8, kv: KvRef<'_>) -> StoredPair {
        // `Bytes` needs a second allocation for a vector with spare room.
        let mut record = Vec::with_capacity(1 + kv.encoded_len());
        record.push(kind);
        kv.encode_into(&mut record);
        StoredPair { record: record.into(), key_len: kv.key.len() }
    }

    /// Makes the record of a pair.
    pub(crate) fn pair(kv: KvRef<'_>) -> StoredPair {
        StoredPair::new(PAIR, kv)
    }

    /// Makes the record of a tombstone.
    pub(crate) fn tombstone(key: &[u8], modified: i64) -> StoredPair {
        StoredPair::new(TOMBSTONE, KvRef { key, create: 0, modified, version: 0, value: &[], lease: 0 })
    }

    /// It shares the memory of the record, as [`StoredPair::key`] does.
    pub(crate) fn message(&self) -> Bytes {
        self.record.slice(1..)
    }

    pub(crate) fn key(&self) -> Bytes {
        let start = 2 + varint::len(self.key_len as u64);
        self.record.slice(start..start + self.key_len)
    }
}

/// The record of a revision, as read from the tree.
pub(crate) struct RevisionRecord(Value);

impl RevisionRecord {
    pub(crate) fn new(value: Value) -> Option<RevisionRecord> {
        RevisionRecord::message_in(&value).is_some().then_some(RevisionRecord(value))
    }

    /// Returns the message in the bytes of a record, or `None` if they are no record.
    #[inline]
    pub(crate) fn message_in(record: &[u8]) -> Option<&[u8]> {
        let [PAIR | TOMBSTONE, message @ ..] = record else { return None };
        Some(message)
    }

    /// Returns the fields in the bytes of a record, and whether it is a tombstone.
    #[inline]
    pub(crate) fn decode(record: &[u8]) -> Option<(KvRef<'_>, bool)> {
        Some((KvRef::decode(RevisionRecord::message_in(record)?)?, record[0] == TOMBSTONE))
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.0[0] == TOMBSTONE
    }

    /// Returns the fields, or `None` if the record is corrupt.
    pub(crate) fn kv(&self) -> Option<KvRef<'_>> {
        KvRef::decode(&self.0[1..])
    }

    /// Returns the length of the message in a record of `record_bytes`.
    pub(crate) fn message_bytes(record_bytes: u64) -> usize {
        usize::try_from(record_bytes).unwrap_or(usize::MAX).saturating_sub(1)
    }

    pub(crate) fn message(&self) -> &[u8] {
        &self.0[1..]
    }

    /// Returns the message. It has its own memory, or shares it with the overlay.
    pub(crate) fn into_message(self) -> Bytes {
        self.0.into_bytes().slice(1..)
    }

    /// Returns the part of the record that a hash uses: the message of a pair, or the key field of a tombstone.
    pub(crate) fn hashed(&self) -> Option<&[u8]> {
        let message = &self.0[1..];
        if !self.is_tombstone() {
            return Some(message);
        }
        let key = KvRef::decode(message)?.key;
        message.get(..key_offset(key) + key.len())
    }
}

/// Returns the fields of a record, which must be a pair.
pub(crate) fn pair_of(record: &RevisionRecord) -> Result<KvRef<'_>> {
    record.kv().ok_or_else(|| Error::from(damaged("rev", "record of a pair")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|b| format!("{b:02x}")).collect()
    }

    // rule: HASH-5, HASH-8
    #[test]
    fn a_pair_is_the_bytes_that_etcd_stores() {
        let kv = KvRef { key: b"t1", create: 2, modified: 2, version: 1, value: b"a", lease: 7 };
        assert_eq!(hex(&StoredPair::pair(kv).message()), "0a0274311002180220012a01613007");
        let kv = KvRef { value: b"", lease: -1, ..kv };
        assert_eq!(hex(&StoredPair::pair(kv).message()), "0a02743110021802200130ffffffffffffffffff01");
        let tombstone = StoredPair::tombstone(b"t1", 300);
        assert_eq!((hex(&tombstone.message()), &tombstone.key()[..]), ("0a02743118ac02".into(), &b"t1"[..]));
        let record = RevisionRecord::new(tombstone.record.into()).expect("a record");
        assert_eq!(record.hashed().map(hex), Some("0a027431".into()));
    }

    #[test]
    fn fields_come_back_and_cut_or_shuffled_messages_do_not() {
        let key = vec![b'k'; 300];
        for (value, lease) in [(&b""[..], 0), (b"v", i64::MIN), (&[7; 200], 1)] {
            let kv = KvRef { key: &key, create: 5, modified: i64::MAX, version: 128, value, lease };
            let stored = StoredPair::pair(kv);
            assert_eq!(KvRef::decode(&stored.message()), Some(kv));
            assert_eq!(&stored.key()[..], &key[..]);
            for kv in [kv, kv.without_value(false), kv.without_value(true)] {
                assert_eq!(kv.encoded_len(), StoredPair::pair(kv).message().len());
            }
            assert_eq!(kv.without_value(true), KvRef { value: b"", ..kv });
            assert_eq!(kv.without_value(false), KvRef { value: b"", lease: 0, ..kv });
        }
        assert_eq!(KvRef::decode(&[MOD, 1, CREATE, 1]), None, "fields out of order");
        assert_eq!(KvRef::decode(&[KEY, 5, b'k']), None, "a length beyond the end");
        assert!(RevisionRecord::new(Bytes::from_static(&[9, KEY, 1, b'k']).into()).is_none());
        assert!(RevisionRecord::new(Bytes::new().into()).is_none());
    }
}
