// SPDX-License-Identifier: Apache-2.0
//! Requests in their wire form: encoded once, then patched in place.
//!
//! Owns      the key for each index, and a gRPC frame for each operation.
//! Holds     1. a key is `/bench/`, zeros up to its length, and 16 to 24 hexadecimal digits that scatter the index.
//!              So keys share a prefix, as real ones do, and are loaded in random order;
//!           2. two indexes never give the same key, because the scattering is a bijection;
//!           3. patching changes only the bytes of the key.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use cairn_engine::random::SplitMix;
use cairn_proto::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, compare, request_op,
};
use prost::Message;

pub(crate) const KEY_PREFIX: &[u8] = b"/bench/";
/// The first key after all keys with the prefix [`KEY_PREFIX`].
pub(crate) const KEY_PREFIX_END: &[u8] = b"/bench0";
const DIGITS_MIN: usize = 16;
const DIGITS_MAX: usize = 24;
pub(crate) const KEY_BYTES_MIN: usize = KEY_PREFIX.len() + DIGITS_MIN;
pub(crate) const KEY_BYTES_MAX: usize = 64 << 10;

/// Length of the gRPC head of each message: the compressed flag and the message length.
pub(crate) const GRPC_HEAD_BYTES: usize = 5;

pub(crate) const COMPACT_PATH: &str = "/etcdserverpb.KV/Compact";

/// The operation of a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Operation {
    Put,
    Get,
    GetSerializable,
    /// Puts the key if it exists (its mod revision is above zero), otherwise gets it.
    Txn,
    /// The pairs from a key on, up to the limit.
    Range,
    /// The pairs of all keys.
    List,
    /// The number of keys.
    Count,
}

impl Operation {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::GetSerializable => "get-serializable",
            Operation::Txn => "txn",
            Operation::Range => "range",
            Operation::List => "list",
            Operation::Count => "count",
        }
    }

    pub(crate) fn path(self) -> &'static str {
        match self {
            Operation::Put => "/etcdserverpb.KV/Put",
            Operation::Txn => "/etcdserverpb.KV/Txn",
            Operation::Get
            | Operation::GetSerializable
            | Operation::Range
            | Operation::List
            | Operation::Count => "/etcdserverpb.KV/Range",
        }
    }

    fn encode(self, key: Bytes, shape: &DataShape) -> Vec<u8> {
        let value = || Bytes::from(vec![VALUE_PLACEHOLDER; shape.value_bytes]);
        let put = || PutRequest { key: key.clone(), value: value(), ..Default::default() };
        let get = || RangeRequest { key: key.clone(), ..Default::default() };
        match self {
            Operation::Put => put().encode_to_vec(),
            Operation::Get => get().encode_to_vec(),
            Operation::GetSerializable => RangeRequest { serializable: true, ..get() }.encode_to_vec(),
            Operation::Txn => TxnRequest {
                compare: vec![Compare {
                    result: compare::CompareResult::Greater.into(),
                    target: compare::CompareTarget::Mod.into(),
                    key: key.clone(),
                    target_union: Some(compare::TargetUnion::ModRevision(0)),
                    ..Default::default()
                }],
                success: vec![RequestOp { request: Some(request_op::Request::RequestPut(put())) }],
                failure: vec![RequestOp { request: Some(request_op::Request::RequestRange(get())) }],
            }
            .encode_to_vec(),
            Operation::Range => {
                RangeRequest { range_end: Bytes::from_static(KEY_PREFIX_END), limit: shape.limit, ..get() }
                    .encode_to_vec()
            }
            Operation::List => full_range().encode_to_vec(),
            Operation::Count => RangeRequest { count_only: true, ..full_range() }.encode_to_vec(),
        }
    }

    /// Returns how often the key occurs in the request.
    fn keys(self) -> usize {
        match self {
            Operation::Put | Operation::Get | Operation::GetSerializable | Operation::Range => 1,
            Operation::Txn => 3,
            Operation::List | Operation::Count => 0,
        }
    }
}

/// The sizes of keys, values and responses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DataShape {
    /// Number of keys.
    pub keys: u64,
    pub key_bytes: usize,
    pub value_bytes: usize,
    /// Most pairs in a response to [`Operation::Range`].
    pub limit: i64,
}

impl DataShape {
    /// Returns a shape with pages of 500 pairs, as Kubernetes has them.
    pub(crate) const fn new(keys: u64, key_bytes: usize, value_bytes: usize) -> DataShape {
        DataShape { keys, key_bytes, value_bytes, limit: 500 }
    }
}

/// The byte of which a template's value consists.
const VALUE_PLACEHOLDER: u8 = b'v';

/// The frame of one operation. The key and a new random value are patched into it.
pub(crate) struct RequestTemplate {
    operation: Operation,
    frame: Vec<u8>,
    key_bytes: usize,
    key_at: Vec<usize>,
    /// Empty if the request has no value.
    value_at: Range<usize>,
    frames_made: AtomicU64,
}

impl RequestTemplate {
    pub(crate) fn new(operation: Operation, shape: &DataShape) -> RequestTemplate {
        // Only this key gives a run of 0xff: the value is printable, and tags are small.
        let placeholder = vec![0xff; shape.key_bytes];
        let frame = add_grpc_head(&operation.encode(Bytes::from(placeholder.clone()), shape));
        let mut key_at = Vec::new();
        let mut at = GRPC_HEAD_BYTES;
        while at + placeholder.len() <= frame.len() {
            if frame[at..].starts_with(&placeholder) {
                key_at.push(at);
                at += placeholder.len();
            } else {
                at += 1;
            }
        }
        assert_eq!(key_at.len(), operation.keys(), "keys found in a {} request", operation.name());
        // A put's value follows its key, behind a tag and a length.
        let put_key_at = match operation {
            _ if shape.value_bytes == 0 => None,
            Operation::Put => Some(key_at[0]),
            Operation::Txn => Some(key_at[1]),
            _ => None,
        };
        let value_at = put_key_at.map_or(0..0, |key_at| {
            let start = key_at + shape.key_bytes + 1 + prost::length_delimiter_len(shape.value_bytes);
            start..start + shape.value_bytes
        });
        assert!(frame[value_at.clone()].iter().all(|byte| *byte == VALUE_PLACEHOLDER), "the value is found");
        let frames_made = AtomicU64::new(0);
        RequestTemplate { operation, frame, key_bytes: shape.key_bytes, key_at, value_at, frames_made }
    }

    pub(crate) fn operation(&self) -> Operation {
        self.operation
    }

    /// Returns the frame for the key of this index.
    pub(crate) fn frame(&self, index: u64) -> Bytes {
        let mut frame = self.frame.clone();
        if let Some((&first, others)) = self.key_at.split_first() {
            write_key(index, &mut frame[first..first + self.key_bytes]);
            for &at in others {
                frame.copy_within(first..first + self.key_bytes, at);
            }
        }
        if !self.value_at.is_empty() {
            let number = self.frames_made.fetch_add(1, Ordering::Relaxed);
            SplitMix::new(scatter(scatter(index) ^ number)).fill(&mut frame[self.value_at.clone()]);
        }
        Bytes::from(frame)
    }
}

/// Returns the request for all keys of the bench.
pub(crate) fn full_range() -> RangeRequest {
    let [key, range_end] = [KEY_PREFIX, KEY_PREFIX_END].map(Bytes::from_static);
    RangeRequest { key, range_end, ..Default::default() }
}

/// Returns a write as kube-apiserver sends it: it happens if the key still has this mod revision, and a get otherwise.
pub(crate) fn guarded_request(key: Bytes, revision: i64, write: request_op::Request) -> TxnRequest {
    let unchanged = Compare {
        target: compare::CompareTarget::Mod.into(),
        key: key.clone(),
        target_union: Some(compare::TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let get = request_op::Request::RequestRange(RangeRequest { key, ..Default::default() });
    TxnRequest {
        compare: vec![unchanged],
        success: vec![RequestOp { request: Some(write) }],
        failure: vec![RequestOp { request: Some(get) }],
    }
}

/// Returns the frame of a message.
pub(crate) fn encode_frame(message: &impl Message) -> Bytes {
    add_grpc_head(&message.encode_to_vec()).into()
}

fn add_grpc_head(message: &[u8]) -> Vec<u8> {
    let mut frame = Vec::with_capacity(GRPC_HEAD_BYTES + message.len());
    frame.push(0);
    frame.extend_from_slice(&u32::try_from(message.len()).expect("a request fits in 4 GiB").to_be_bytes());
    frame.extend_from_slice(message);
    frame
}

/// Returns the key of this index.
pub(crate) fn key(index: u64, bytes: usize) -> Bytes {
    let mut key = vec![0; bytes];
    write_key(index, &mut key);
    key.into()
}

/// Writes the key of this index into `key`.
fn write_key(index: u64, key: &mut [u8]) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    let digits = (key.len() - KEY_PREFIX.len()).min(DIGITS_MAX);
    let (head, tail) = key.split_at_mut(key.len() - digits);
    head.fill(b'0');
    head[..KEY_PREFIX.len()].copy_from_slice(KEY_PREFIX);
    let mut bits = scatter(index);
    for (at, digit) in tail.iter_mut().enumerate() {
        if at == DIGITS_MIN {
            bits = scatter(!index);
        }
        *digit = HEX[(bits >> 60) as usize];
        bits <<= 4;
    }
}

/// Scatters a number with the finalizer of splitmix64, a bijection of 64 bits.
pub(crate) fn scatter(index: u64) -> u64 {
    cairn_engine::random::draw(index, 1)
}

/// Returns a value of random bytes. A store compresses by what values share, so each value needs its own seed.
pub(crate) fn random_value(seed: u64, bytes: usize) -> Bytes {
    let mut value = vec![0; bytes];
    SplitMix::new(scatter(seed)).fill(&mut value);
    value.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use expect_test::expect;
    use std::collections::HashSet;

    const SHAPE: DataShape = DataShape { keys: 10, key_bytes: 24, value_bytes: 4, limit: 500 };

    fn dump(operation: Operation) -> String {
        let frame = RequestTemplate::new(operation, &SHAPE).frame(1);
        frame.escape_ascii().to_string()
    }

    #[test]
    fn frames_are_the_bytes_of_etcds_messages() {
        let all = [
            Operation::Put,
            Operation::Get,
            Operation::GetSerializable,
            Operation::Txn,
            Operation::Range,
            Operation::List,
            Operation::Count,
        ]
        .map(|operation| format!("{}: {}", operation.name(), dump(operation)))
        .join("\n");
        expect![[r#"
            put: \x00\x00\x00\x00 \n\x18/bench/910a2dec89025cc1f\x12\x04\xc3\x86\x8dm
            get: \x00\x00\x00\x00\x1a\n\x18/bench/910a2dec89025cc1f
            get-serializable: \x00\x00\x00\x00\x1c\n\x18/bench/910a2dec89025cc1f8\x01
            txn: \x00\x00\x00\x00d\n \x08\x01\x10\x02\x1a\x18/bench/910a2dec89025cc1f0\x00\x12\"\x12 \n\x18/bench/910a2dec89025cc1f\x12\x04\xc3\x86\x8dm\x1a\x1c\n\x1a\n\x18/bench/910a2dec89025cc1f
            range: \x00\x00\x00\x00&\n\x18/bench/910a2dec89025cc1f\x12\x07/bench0\x18\xf4\x03
            list: \x00\x00\x00\x00\x12\n\x07/bench/\x12\x07/bench0
            count: \x00\x00\x00\x00\x14\n\x07/bench/\x12\x07/bench0H\x01"#]].assert_eq(&all);
    }

    #[test]
    fn a_patched_frame_decodes_to_the_request_for_that_key() {
        for (index, key_bytes) in [(0, 23), (7, 32), (u64::MAX, 300)] {
            let shape = DataShape { key_bytes, value_bytes: 256, ..SHAPE };
            let frame = RequestTemplate::new(Operation::Txn, &shape).frame(index);
            let txn = TxnRequest::decode(&frame[GRPC_HEAD_BYTES..]).expect("it was encoded here");
            let mut key = vec![0; key_bytes];
            write_key(index, &mut key);
            assert_eq!(txn.compare[0].key, key);
            assert_eq!(txn.encoded_len(), frame.len() - GRPC_HEAD_BYTES);
            let Some(request_op::Request::RequestPut(put)) = &txn.success[0].request else {
                panic!("the success branch is a put: {txn:?}");
            };
            assert_eq!((put.key.as_ref(), put.value.len()), (key.as_slice(), 256));
        }
    }

    #[test]
    fn no_two_puts_have_the_same_value_even_for_one_key() {
        let template = RequestTemplate::new(Operation::Put, &DataShape { value_bytes: 300, ..SHAPE });
        let value = |_| PutRequest::decode(&template.frame(1)[GRPC_HEAD_BYTES..]).expect("a put").value;
        let values: Vec<Bytes> = (0..100).map(value).collect();
        let words: HashSet<&[u8]> = values.iter().flat_map(|value| value.chunks_exact(8)).collect();
        assert_eq!(words.len(), 100 * (300 / 8));
    }

    #[test]
    fn keys_are_distinct_lie_under_the_prefix_and_have_their_length() {
        for key_bytes in [KEY_BYTES_MIN, 31, 64] {
            let mut seen = HashSet::new();
            for index in 0..10_000 {
                let mut key = vec![0; key_bytes];
                write_key(index, &mut key);
                assert!(key.as_slice() >= KEY_PREFIX && key.as_slice() < KEY_PREFIX_END);
                assert!(seen.insert(key), "index {index} at {key_bytes} bytes");
            }
        }
    }
}
