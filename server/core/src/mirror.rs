// SPDX-License-Identifier: Apache-2.0
//! The messages by which a cluster mirrors another one during a live migration.
//!
//! Owns      the steps of a migration, as they are on the wire and in the Raft log, and their refusals.
//! Holds     the mirror's own revision says how far the migration is. So the sender keeps no state, and a step that
//!           arrives twice changes no key twice.
//! Never     applies a step: `state::mirroring` does.

use crate::{RpcError, auth::Auth};
use bytes::Bytes;
use cairn_mvcc::{KvRef, Revision};
use cairn_proto::{authpb, mvccpb::KeyValue};
use prost::{Enumeration, Message, Oneof};

/// The size of a part of a large step.
pub const PART_BYTES: usize = 512 << 10;
/// The maximum number of parts of one step.
pub(crate) const PARTS_MAX: u32 = 1024;

/// The id of a lease that marks a mirror whose first copy is not complete. The sender grants it before the first key,
/// and ends it when it first copies the leases. It is a lease because members of every version can store one.
pub const FIRST_COPY_LEASE: i64 = 0x7fff_ffff_c0b1_ed00;

const FAILED_PRECONDITION: u32 = 9;
const ABORTED: u32 = 10;

const fn rpc_error(symbol: &'static str, text: &'static str) -> RpcError {
    RpcError { symbol, code: FAILED_PRECONDITION, text }
}

pub const READ_ONLY: RpcError = rpc_error(
    "MirrorReadOnly",
    "cairn: this cluster mirrors another one and takes no writes until `cairnctl migrate live --cut-over`",
);
pub const NOT_EMPTY: RpcError = rpc_error(
    "MirrorNotEmpty",
    "cairn: this cluster has had keys, leases or users: a migration needs a new, empty cluster",
);
pub const HALF_COPIED: RpcError = rpc_error(
    "MirrorHalfCopied",
    "cairn: this cluster has only a part of its source's data: wait until `cairnctl migrate live` says `following`",
);
pub const OTHER_SOURCE: RpcError =
    rpc_error("MirrorOtherSource", "cairn: this cluster does not mirror that source");
pub const OUT_OF_TURN: RpcError = RpcError {
    symbol: "MirrorOutOfTurn",
    code: ABORTED,
    text: "cairn: the mirror is at another revision than the step expects",
};
pub const MISFIT: RpcError = rpc_error(
    "MirrorMisfit",
    "cairn: the changes of the source do not continue the history of this cluster: begin again with an empty cluster",
);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub enum MirrorPhase {
    /// No migration has begun.
    Unused = 0,
    /// The cluster has only a part of the source's keys.
    Copying = 1,
    /// The cluster has the source's state at some revision.
    Following = 2,
    /// The migration is over, and clients may write.
    Open = 3,
}

/// The stored state of a migration.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Mirror {
    /// The id of the source cluster.
    #[prost(uint64, tag = "1")]
    pub source: u64,
    #[prost(enumeration = "MirrorPhase", tag = "2")]
    pub phase: i32,
}

impl Mirror {
    /// Returns whether only the migration may write.
    pub fn is_active(&self) -> bool {
        matches!(self.phase(), MirrorPhase::Copying | MirrorPhase::Following)
    }

    /// Returns whether a store with this revision and these leases has only a part of its source's data.
    pub fn is_half_copied(&self, revision: i64, mut leases: impl Iterator<Item = i64>) -> bool {
        match self.phase() {
            MirrorPhase::Copying => true,
            MirrorPhase::Following => revision == 1 || leases.any(|id| id == FIRST_COPY_LEASE),
            MirrorPhase::Unused | MirrorPhase::Open => false,
        }
    }
}

/// The answer to each step: where the cluster stands after it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct MirrorStatus {
    #[prost(message, required, tag = "1")]
    pub mirror: Mirror,
    #[prost(int64, tag = "2")]
    pub revision: i64,
    #[prost(int64, tag = "3")]
    pub compact_revision: i64,
    #[prost(uint64, tag = "4")]
    pub auth_revision: u64,
    #[prost(bool, tag = "5")]
    pub auth_enabled: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct StepRequest {
    /// The id of the source cluster.
    #[prost(uint64, tag = "1")]
    pub source: u64,
    /// The revision that the mirror must have before the step.
    #[prost(int64, tag = "2")]
    pub after: i64,
    /// Without a step the request only asks for the standing, and does not go through the Raft log.
    #[prost(oneof = "MirrorStep", tags = "3, 4, 5, 6, 7, 8, 9, 10")]
    pub step: Option<MirrorStep>,
}

#[derive(Clone, PartialEq, Oneof)]
pub enum MirrorStep {
    /// Makes an empty cluster a mirror.
    #[prost(message, tag = "3")]
    Begin(()),
    #[prost(message, tag = "4")]
    Leap(LeapStep),
    #[prost(message, tag = "5")]
    Repeat(RepeatStep),
    #[prost(int64, tag = "6")]
    Compact(i64),
    #[prost(message, tag = "7")]
    Leases(LeasesStep),
    #[prost(message, tag = "8")]
    Users(UsersStep),
    #[prost(message, tag = "9")]
    Part(StepPart),
    /// Ends the migration. Clients may write, and each lease begins its full TTL.
    #[prost(message, tag = "10")]
    Open(()),
}

/// One change of one key. The mod revision of the pair is the revision of the change, also for a deletion.
#[derive(Clone, PartialEq, Message)]
pub struct MirrorChange {
    #[prost(message, required, tag = "1")]
    pub kv: KeyValue,
    #[prost(int64, tag = "2")]
    pub sub: i64,
    #[prost(bool, tag = "3")]
    pub delete: bool,
}

impl MirrorChange {
    pub fn of(
        cairn_mvcc::StoredChange { revision, delete, kv }: cairn_mvcc::StoredChange<'_>,
    ) -> MirrorChange {
        let kv = KeyValue {
            key: Bytes::copy_from_slice(kv.key),
            create_revision: kv.create,
            mod_revision: revision.main,
            version: kv.version,
            value: Bytes::copy_from_slice(kv.value),
            lease: kv.lease,
        };
        MirrorChange { kv, sub: revision.sub, delete }
    }

    /// Returns the change as the store takes it.
    pub fn borrowed(&self) -> cairn_mvcc::StoredChange<'_> {
        let KeyValue { ref key, create_revision: create, mod_revision: modified, version, ref value, lease } =
            self.kv;
        let kv = KvRef { key, create, modified, version, value, lease };
        cairn_mvcc::StoredChange {
            revision: Revision { main: modified, sub: self.sub },
            delete: self.delete,
            kv,
        }
    }
}

/// Revisions that the source has compacted. See [`cairn_mvcc::Batch::leap`].
#[derive(Clone, PartialEq, Message)]
pub struct LeapStep {
    #[prost(int64, tag = "1")]
    pub to: i64,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub stale: Vec<Bytes>,
    #[prost(message, repeated, tag = "3")]
    pub kept: Vec<MirrorChange>,
    /// Whether `to` is the source's compact revision.
    #[prost(bool, tag = "4")]
    pub last: bool,
}

/// The next whole revisions of the source.
#[derive(Clone, PartialEq, Message)]
pub struct RepeatStep {
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<MirrorChange>,
}

/// Leases that were granted, or expired or were revoked, at the source. The deletions of their keys arrive as changes.
#[derive(Clone, PartialEq, Message)]
pub struct LeasesStep {
    /// The granted TTL in seconds, by id.
    #[prost(btree_map = "int64, int64", tag = "1")]
    pub granted: std::collections::BTreeMap<i64, i64>,
    #[prost(int64, repeated, tag = "2")]
    pub ended: Vec<i64>,
}

/// All users and roles of the source.
#[derive(Clone, PartialEq, Message)]
pub struct UsersStep {
    #[prost(bool, tag = "1")]
    pub enabled: bool,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(message, repeated, tag = "3")]
    pub users: Vec<authpb::User>,
    #[prost(message, repeated, tag = "4")]
    pub roles: Vec<authpb::Role>,
}

impl From<&Auth> for UsersStep {
    fn from(auth: &Auth) -> UsersStep {
        UsersStep {
            enabled: auth.enabled(),
            revision: auth.revision(),
            users: auth.users().cloned().collect(),
            roles: auth.roles().cloned().collect(),
        }
    }
}

/// A part of an encoded [`StepRequest`] that is too large for one entry of the Raft log. One revision may delete
/// millions of keys. The mirror stores the parts, and applies the step with the last one.
#[derive(Clone, PartialEq, Message)]
pub struct StepPart {
    /// Counts from 0.
    #[prost(uint32, tag = "1")]
    pub number: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub bytes: Bytes,
    /// Only the last part has the CRC-32C of all parts. It keeps the parts of two senders apart.
    #[prost(fixed32, optional, tag = "3")]
    pub checksum: Option<u32>,
}

impl StepRequest {
    /// Returns the requests to send: this one, or its parts if it is large.
    pub fn in_parts(self) -> Vec<StepRequest> {
        if self.encoded_len() <= PART_BYTES {
            return vec![self];
        }
        let whole = Bytes::from(self.encode_to_vec());
        let count = whole.len().div_ceil(PART_BYTES);
        let part = |(number, bytes): (usize, &[u8])| {
            let checksum = (number + 1 == count).then(|| crc32c::crc32c(&whole));
            let part = StepPart { number: number as u32, bytes: whole.slice_ref(bytes), checksum };
            StepRequest { source: self.source, after: self.after, step: Some(MirrorStep::Part(part)) }
        };
        whole.chunks(PART_BYTES).enumerate().map(part).collect()
    }
}
