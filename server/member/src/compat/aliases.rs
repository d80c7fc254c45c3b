// SPDX-License-Identifier: Apache-2.0
//! The released names of types, functions and modules that have other names now.
//!
//! Owns      one module of aliases for each public module, which re-exports it.
//! Holds     an alias is a `use` where a type alias would lose a constructor, variants or parameters. The compiler
//!           does not warn about those.
//! Never     has code.

pub mod root {
    pub use crate::compat::config::MemberConfig;
    #[deprecated = "use `MemberFailure`"] pub type Failure = crate::MemberFailure;
    #[deprecated = "use `PeerStats`"] pub type PeerFigures = crate::PeerStats;
    #[deprecated = "use `RpcError`"] pub type Refusal = crate::RpcError;
    #[deprecated = "use `DiskShortage`"] pub type Shortage = crate::DiskShortage;
    #[deprecated = "use `TxnResult`"] pub type TxnAnswer = crate::TxnResult;
    #[deprecated = "use `CompactionGuard`"] pub use crate::CompactionGuard as Asked;
    #[deprecated = "use `EndReason`"] pub use crate::EndReason as Ended;
    #[deprecated = "use `StartMode`"] pub use crate::StartMode as Start;
}

pub mod config {
    #[deprecated = "use `MemberFailure`"] pub type Failure = crate::config::MemberFailure;
    #[deprecated = "use `EndReason`"] pub use crate::config::EndReason as Ended;
}

pub mod peers {
    pub use crate::compat::peers::serve;
    #[deprecated = "use `PeerIdentity`"] pub type Names = crate::peers::PeerIdentity;
    #[deprecated = "use `PeerStats`"] pub type PeerFigures = crate::peers::PeerStats;
    #[deprecated = "use `cairn::member::peers::dialer`"] pub use crate::peers::dialer as reach;
    #[deprecated = "use `cairn::member::peers::disk_space`"] pub use crate::peers::disk_space as room;
}

pub mod peers_dialer {
    #[deprecated = "use `PeerSocket`"] pub type Connection = crate::peers::dialer::PeerSocket;
    #[deprecated = "use `PeerStream`"] pub type Heard = crate::peers::dialer::PeerStream;
    #[deprecated = "use `PeerDialer`"] pub type Reach = crate::peers::dialer::PeerDialer;
    #[deprecated = "use `ConnectError`"] pub use crate::peers::dialer::ConnectError as ReachError;
    #[deprecated = "use `TlsFailure`"] pub use crate::peers::dialer::TlsFailure as Said;
}

pub mod peers_disk_space {
    #[deprecated = "use `DISK_SPACE`"] pub use crate::peers::disk_space::DISK_SPACE as ROOM;
    #[deprecated = "use `peers_with_space`"] pub use crate::peers::disk_space::peers_with_space as with_room;
}

pub mod peers_hashes {
    #[deprecated = "use `PeerAddress`"] pub type Asked = crate::peers::hashes::PeerAddress;
    #[deprecated = "use `HashQuery`"] pub type Question = crate::peers::hashes::HashQuery;
    #[deprecated = "use `HashKind`"] pub use crate::peers::hashes::HashKind as Which;
    #[deprecated = "use `other_members`"] pub use crate::peers::hashes::other_members as others;
}

pub mod peers_http {
    #[deprecated = "use `PeerResponse`"] pub type Answer = crate::peers::http::PeerResponse;
    #[deprecated = "use `request_peer`"] pub use crate::peers::http::request_peer as ask;
}

pub mod peers_members {
    pub use crate::compat::peers::{ask_to_promote, serve_members as serve};
    #[deprecated = "use `fetch_members`"] pub use crate::peers::members::fetch_members as ask_for_members;
    #[deprecated = "use `request_promotion`"] pub use crate::peers::members::request_promotion as ask_to_promote_as;
}

pub mod peers_repair {
    #[deprecated = "use `StoreReceiver`"] pub type Taker = crate::peers::repair::StoreReceiver;
}

pub mod peers_versions {
    #[deprecated = "use `PeerVersions`"] pub type Told = crate::peers::versions::PeerVersions;
    #[deprecated = "use `fetch_all_versions`"] pub use crate::peers::versions::fetch_all_versions as ask_all;
    #[deprecated = "use `fetch_versions`"] pub use crate::peers::versions::fetch_versions as ask;
}

pub mod peers_wire {
    #[deprecated = "use `SnapshotPosition`"] pub type At = crate::peers::wire::SnapshotPosition;
    #[deprecated = "use `MessageBatch`"] pub type Batch = crate::peers::wire::MessageBatch;
    #[deprecated = "use `FrameReader`"] pub use crate::peers::wire::FrameReader as Frames;
}

pub mod stages {
    #[deprecated = "use `RecentSyncs`"] pub use crate::stages::RecentSyncs as Syncs;
    #[deprecated = "use `RequestStage`"] pub use crate::stages::RequestStage as Stage;
    #[deprecated = "use `StageTimes`"] pub use crate::stages::StageTimes as Spent;
}
