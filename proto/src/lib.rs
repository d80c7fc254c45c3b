// SPDX-License-Identifier: Apache-2.0
//! The wire protocol of etcd v3: messages, services, error messages, and the table of methods.
//!
//! Owns      the types of all messages between clients, servers and members, with the names and numbers of
//!           `tests/rules/wire.md`; all texts and codes of `tests/rules/errors.tsv`; the list of all RPCs,
//!           and their policies.
//! Holds     1. [`serve`] and the plain modules put the same bytes on the wire;
//!           2. every `bytes` field is a [`bytes::Bytes`], so the keys and values of a request are slices of the
//!              buffer that it was read into.
//! Never     opens a socket, and never decides what a response should be.

pub mod errors;
pub mod keys;
pub mod methods;
pub mod outcome;
mod permission;
pub mod policy;
pub mod txn;

/// Generated code does not follow this repository's lints.
macro_rules! generated {
    ($(#[$doc:meta])* $name:ident, $file:literal) => {
        $(#[$doc])*
        #[allow(clippy::all, clippy::pedantic, rust_2018_idioms, rustdoc::all)]
        pub mod $name {
            include!(concat!(env!("OUT_DIR"), "/", $file));
        }
    };
}

generated!(
    /// KV, Watch, Lease, Cluster, Maintenance and Auth, and the requests that the Raft log contains.
    etcdserverpb, "plain/etcdserverpb.rs"
);
generated!(
    /// Stored pairs and events.
    mvccpb, "plain/mvccpb.rs"
);
generated!(
    /// Users, roles and permissions, as the store keeps them.
    authpb, "plain/authpb.rs"
);
generated!(
    /// The lock service.
    v3lockpb, "plain/v3lockpb.rs"
);
generated!(
    /// The election service.
    v3electionpb, "plain/v3electionpb.rs"
);
generated!(
    /// Changes of the membership, as the Raft log contains them.
    membershippb, "plain/membershippb.rs"
);
generated!(
    /// Leases, as the store keeps them, and the requests about them between members.
    leasepb, "plain/leasepb.rs"
);
generated!(
    /// The gRPC health service, `grpc.health.v1`.
    health, "plain/grpc.health.v1.rs"
);

/// The types for the server. Stored messages stay encoded: the server sends the same bytes that it has stored.
///
/// `RangeResponse.kvs`, `PutResponse.prev_kv`, `DeleteRangeResponse.prev_kvs`, `WatchResponse.events` and
/// `LeaderResponse.kv` hold encoded `mvccpb` messages. An empty `prev_kv` or `kv` is left out on the wire. Types and
/// services without such a field are those of the plain modules.
pub mod serve {
    generated!(
        /// The responses of KV and Watch, and these two services.
        etcdserverpb, "serve/etcdserverpb.rs"
    );
    generated!(
        /// The responses of Election, and that service.
        v3electionpb, "serve/v3electionpb.rs"
    );
    pub use etcdserverpb::{
        DeleteRangeResponse, PutResponse, RangeResponse, RangeStreamResponse, ResponseOp, TxnResponse,
        WatchResponse, kv_server, response_op, watch_server,
    };
    pub use v3electionpb::{LeaderResponse, election_server};
}

/// The encoded `google.protobuf.FileDescriptorSet` of all files under `proto/`, with the names as in the files.
pub const DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));
