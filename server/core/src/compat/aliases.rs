// SPDX-License-Identifier: Apache-2.0
//! The released names of types, functions and modules that have other names now.
//!
//! Owns      one module of aliases for each public module, which re-exports it.
//! Holds     an alias is a `use` where a type alias would lose a constructor, variants or parameters. The compiler
//!           does not warn about those.
//! Never     has code.

pub mod root {
    #[deprecated = "use `RpcError`"] pub type Refusal = crate::RpcError;
    #[deprecated = "use `cairn_core::data_dir_owner`"] pub use crate::data_dir_owner as whose;
    #[deprecated = "use `cairn_core::scanned`"] pub use crate::scanned as looks;
    #[deprecated = "use `cairn_core::validate`"] pub use crate::validate as door;
}

pub mod auth {
    #[deprecated = "use `AuthChange`"] pub type Change = crate::auth::AuthChange;
    #[deprecated = "use `RecordWrite`"] pub type Write = crate::auth::RecordWrite;
}

pub mod auth_needs {
    #[deprecated = "use `AccessChecker`"] pub use crate::auth::needs::AccessChecker as Judge;
}

pub mod auth_rights {
    #[deprecated = "use `Coverage`"] pub use crate::auth::rights::Coverage as Reach;
}

pub mod boot {
    #[deprecated = "use `BootedMember`"] pub use crate::boot::BootedMember as Booted;
    #[deprecated = "use `StartMode`"] pub use crate::boot::StartMode as Start;
}

pub mod convert {
    #[deprecated = "use `rpc_error`"] pub use crate::convert::rpc_error as refusal;
}

pub mod data_dir_owner {
    #[deprecated = "use `OwnerClaim`"] pub type Claim = crate::data_dir_owner::OwnerClaim;
    #[deprecated = "use `DataDirOwner`"] pub type Found = crate::data_dir_owner::DataDirOwner;
    #[deprecated = "use `abandon`"] pub use crate::data_dir_owner::abandon as give_up;
    #[deprecated = "use `is_abandoned`"] pub use crate::data_dir_owner::is_abandoned as is_given_up;
}

pub mod divergence {
    #[deprecated = "use `StartComparison`"] pub type StartVerdict = crate::divergence::StartComparison;
    #[deprecated = "use `HashComparison`"] pub use crate::divergence::HashComparison as Verdict;
    #[deprecated = "use `compare_at_start`"] pub use crate::divergence::compare_at_start as judge_start;
    #[deprecated = "use `compare_compaction`"] pub use crate::divergence::compare_compaction as judge_compaction;
    #[deprecated = "use `compare_stores`"] pub use crate::divergence::compare_stores as judge_stores;
}

pub mod etcd {
    #[deprecated = "use `DatabaseImage`"] pub type Image = crate::etcd::DatabaseImage;
    #[deprecated = "use `LoadSummary`"] pub type Loaded = crate::etcd::LoadSummary;
    #[deprecated = "use `StateCapture`"] pub type Moment = crate::etcd::StateCapture;
    #[deprecated = "use `ReplaySummary`"] pub type Replayed = crate::etcd::ReplaySummary;
    #[deprecated = "use `EtcdDatabase`"] pub use crate::etcd::EtcdDatabase as Source;
}

pub mod etcd_log {
    #[deprecated = "use `EtcdEntry`"] pub type Entry = crate::etcd::log::EtcdEntry;
    #[deprecated = "use `LogOwner`"] pub type Owner = crate::etcd::log::LogOwner;
    #[deprecated = "use `LogTail`"] pub type Tail = crate::etcd::log::LogTail;
}

pub mod force {
    #[deprecated = "use `ForceError`"] pub use crate::force::ForceError as ForceRefused;
}

pub mod founders {
    #[deprecated = "use `InitialCluster`"] pub type Named = crate::founders::InitialCluster;
    pub use crate::compat::string_errors::members_named;
}

pub mod leaders {
    #[deprecated = "use `LeaderTracker`"] pub type Leaders = crate::leaders::LeaderTracker;
    #[deprecated = "use `LeaderEvent`"] pub use crate::leaders::LeaderEvent as News;
}

pub mod mirror {
    #[deprecated = "use `MirrorChange`"] pub type Change = crate::mirror::MirrorChange;
    #[deprecated = "use `LeapStep`"] pub type Leap = crate::mirror::LeapStep;
    #[deprecated = "use `LeasesStep`"] pub type Leases = crate::mirror::LeasesStep;
    #[deprecated = "use `StepPart`"] pub type Part = crate::mirror::StepPart;
    #[deprecated = "use `RepeatStep`"] pub type Repeat = crate::mirror::RepeatStep;
    #[deprecated = "use `MirrorStatus`"] pub type Standing = crate::mirror::MirrorStatus;
    #[deprecated = "use `UsersStep`"] pub type Users = crate::mirror::UsersStep;
    #[deprecated = "use `MirrorPhase`"] pub use crate::mirror::MirrorPhase as Phase;
    #[deprecated = "use `MirrorStep`"] pub use crate::mirror::MirrorStep as Step;
}

pub mod quota {
    #[deprecated = "use `QuotaUsage`"] pub type Usage = crate::quota::QuotaUsage;
}

pub mod repair {
    #[deprecated = "use `StoreFit`"] pub use crate::repair::StoreFit as Fit;
    #[deprecated = "use `is_quarantined`"] pub use crate::repair::is_quarantined as is_aside;
    #[deprecated = "use `quarantine`"] pub use crate::repair::quarantine as set_aside;
    #[deprecated = "use `quarantine_file`"] pub use crate::repair::quarantine_file as aside_file;
    #[deprecated = "use `recorded_members`"] pub use crate::repair::recorded_members as members_named;
}

pub mod replica {
    #[deprecated = "use `CommittedEntry`"] pub use crate::replica::CommittedEntry as Committed;
    #[deprecated = "use `ReplicaError`"] pub use crate::replica::ReplicaError as Stopped;
    #[deprecated = "use `ReplicaStartError`"] pub use crate::replica::ReplicaStartError as StartRefused;
}

pub mod replica_conf {
    #[deprecated = "use `ChangeKind`"] pub use crate::replica::conf::ChangeKind as Kind;
}

pub mod replica_log {
    #[deprecated = "use `RaftLog`"] pub use crate::replica::log::RaftLog as Log;
}

pub mod state {
    #[deprecated = "use `AppliedCompaction`"] pub type Compacted = crate::state::AppliedCompaction;
    #[deprecated = "use `ApplyResult`"] pub use crate::state::ApplyResult as Applied;
    #[deprecated = "use `BatchOutcome`"] pub use crate::state::BatchOutcome as Outcome;
    #[deprecated = "use `FatalError`"] pub use crate::state::FatalError as Fatal;
    #[deprecated = "use `ProposalContext`"] pub use crate::state::ProposalContext as Carried;
}

pub mod state_reconfig {
    #[deprecated = "use `ClusterHealth`"] pub use crate::state::reconfig::ClusterHealth as Seen;
}

pub mod urls {
    #[deprecated = "use `UrlParts`"] pub use crate::urls::UrlParts as Parts;
    pub use crate::compat::string_errors::{check_announced, split};
}

pub mod watch {
    #[deprecated = "use `CatchUpResult`"] pub type Caught = crate::watch::CatchUpResult;
    #[deprecated = "use `HistoryChunk`"] pub type Chunk = crate::watch::HistoryChunk;
    #[deprecated = "use `PendingEvents`"] pub type News = crate::watch::PendingEvents;
    #[deprecated = "use `CatchUpPlan`"] pub type Plan = crate::watch::CatchUpPlan;
    #[deprecated = "use `CatchUpStep`"] pub use crate::watch::CatchUpStep as Step;
    #[deprecated = "use `OutboxItem`"] pub use crate::watch::OutboxItem as Out;
}

pub mod watch_catchup {
    #[deprecated = "use `CatchUpResult`"] pub type Caught = crate::watch::catchup::CatchUpResult;
    #[deprecated = "use `HistoryChunk`"] pub type Chunk = crate::watch::catchup::HistoryChunk;
    #[deprecated = "use `CatchUpPlan`"] pub type Plan = crate::watch::catchup::CatchUpPlan;
    #[deprecated = "use `CatchUpStep`"] pub use crate::watch::catchup::CatchUpStep as Step;
}

pub mod watch_history {
    #[deprecated = "use `HistoryChunk`"] pub type Chunk = crate::watch::history::HistoryChunk;
}

pub mod watch_interest {
    #[deprecated = "use `KeyBound`"] pub use crate::watch::interest::KeyBound as End;
    #[deprecated = "use `WatchTarget`"] pub use crate::watch::interest::WatchTarget as Watched;
}

pub mod watch_outbox {
    #[deprecated = "use `OutboxItem`"] pub use crate::watch::outbox::OutboxItem as Out;
}

pub mod watch_publish {
    #[deprecated = "use `PendingEvents`"] pub type News = crate::watch::publish::PendingEvents;
}

pub mod watch_ranges {
    #[deprecated = "use `KeyBound`"] pub use crate::watch::ranges::KeyBound as End;
    #[deprecated = "use `WatchTarget`"] pub use crate::watch::ranges::WatchTarget as Watched;
    #[deprecated = "use `WatcherIndex`"] pub use crate::watch::ranges::WatcherIndex as Ranges;
}

pub mod watch_slab {
    #[deprecated = "use `SlabKey`"] pub type Key = crate::watch::slab::SlabKey;
}
