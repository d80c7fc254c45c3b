// SPDX-License-Identifier: Apache-2.0
//! Writes segments of etcd's log for tests, from the rules WA-2 to WA-5.

use bytes::Bytes;
use cairn_etcd::log::{EtcdEntry, HardState, LogOwner};
use prost::Message;

#[derive(Clone, PartialEq, Message)]
pub(crate) struct Record {
    #[prost(int64, required, tag = "1")]
    pub kind: i64,
    #[prost(uint32, required, tag = "2")]
    pub checksum: u32,
    #[prost(bytes = "vec", tag = "3")]
    pub data: Vec<u8>,
}

/// Returns the records with which each segment begins.
pub(crate) fn head() -> Vec<Record> {
    vec![record(4, &()), record(1, &LogOwner { member_id: 7, cluster_id: 8 })]
}

pub(crate) fn entry(index: u64, term: u64, data: Bytes) -> Record {
    record(2, &EtcdEntry { kind: 0, term, index, data })
}

pub(crate) fn commit(commit: u64) -> Record {
    record(3, &HardState { term: 2, commit })
}

fn record(kind: i64, message: &impl Message) -> Record {
    Record { kind, checksum: 0, data: message.encode_to_vec() }
}

/// Frames the records, and continues the running `checksum`.
pub(crate) fn segment(records: Vec<Record>, checksum: &mut u32) -> Vec<u8> {
    let mut out = Vec::new();
    for record in records {
        *checksum = crc32c::crc32c_append(*checksum, &record.data);
        let bytes = Record { checksum: *checksum, ..record }.encode_to_vec();
        let padding = (bytes.len().next_multiple_of(8) - bytes.len()) as u64;
        out.extend((bytes.len() as u64 | if padding > 0 { (0x80 | padding) << 56 } else { 0 }).to_le_bytes());
        out.extend(bytes);
        out.resize(out.len().next_multiple_of(8), 0);
    }
    out
}
