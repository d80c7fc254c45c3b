// SPDX-License-Identifier: Apache-2.0
//! The released names of types, functions and modules that have other names now.
//!
//! Owns      one module of aliases for each public module, which re-exports it.
//! Holds     an alias is a `use` where a type alias would lose a constructor, variants or parameters. The compiler
//!           does not warn about those.
//! Never     has code.

pub mod root {
    #[deprecated = "use `RecoveryReport`"] pub type Recovered = crate::RecoveryReport;
    #[deprecated = "use `ScrubStep`"] pub type Scrubbed = crate::ScrubStep;
    #[deprecated = "use `VerifyReport`"] pub type Verified = crate::VerifyReport;
    #[deprecated = "use `CheckpointReason`"] pub use crate::CheckpointReason as Why;
    #[deprecated = "use `LockKind`"] pub use crate::LockKind as Lock;
    #[deprecated = "use `ShrinkStep`"] pub use crate::ShrinkStep as Shrinking;
    #[deprecated = "use `ShrinkUrgency`"] pub use crate::ShrinkUrgency as Aim;
}

pub mod embedded {
    #[deprecated = "use `RevisionScan`"] pub use crate::embedded::RevisionScan as Scan;
    #[deprecated = "use `RevisionView`"] pub use crate::embedded::RevisionView as Revisions;
}

pub mod format {
    #[deprecated = "use `DecodeError`"] pub type Fault = crate::format::DecodeError;
}

pub mod format_header {
    #[deprecated = "use `PageHeader`"] pub type Header = crate::format::header::PageHeader;
    #[deprecated = "use `HeaderKind`"] pub use crate::format::header::HeaderKind as Kind;
}

pub mod format_node {
    #[deprecated = "use `NodeLayout`"] pub type Layout = crate::format::node::NodeLayout;
    #[deprecated = "use `NodeCell`"] pub use crate::format::node::NodeCell as Cell;
    #[deprecated = "use `NodeKeys`"] pub use crate::format::node::NodeKeys as Keys;
}

pub mod format_slot {
    #[deprecated = "use `CommitSlot`"] pub type Slot = crate::format::slot::CommitSlot;
}

pub mod format_superblock {
    #[deprecated = "use `SuperblockError`"] pub use crate::format::superblock::SuperblockError as Refused;
}

pub mod inspect {
    #[deprecated = "use `ExtentInfo`"] pub type ExtentLook = crate::inspect::ExtentInfo;
    #[deprecated = "use `HiddenKeys`"] pub type Keys = crate::inspect::HiddenKeys;
    #[deprecated = "use `PageRole`"] pub use crate::inspect::PageRole as Role;
    #[deprecated = "use `RingPosition`"] pub use crate::inspect::RingPosition as Position;
    #[deprecated = "use `with_store`"] pub use crate::inspect::with_store as look;
}

pub mod io {
    #[deprecated = "use `DiskSpace`"] pub type Room = crate::io::DiskSpace;
}

#[cfg(feature = "sim")]
pub mod sim {
    #[deprecated = "use `InterleavedVfs`"] pub type Beside = crate::sim::InterleavedVfs;
    #[deprecated = "use `CallCounts`"] pub type Counters = crate::sim::CallCounts;
    #[deprecated = "use `ImageFailure`"] pub type Failure = crate::sim::ImageFailure;
    #[deprecated = "use `SearchLimits`"] pub type Limits = crate::sim::SearchLimits;
    #[deprecated = "use `SearchReport`"] pub type Report = crate::sim::SearchReport;
}

pub mod snapshot {
    #[deprecated = "use `BackupSummary`"] pub type Copied = crate::snapshot::BackupSummary;
    #[deprecated = "use `InstalledStore`"] pub type Installed = crate::snapshot::InstalledStore;
    #[deprecated = "use `StreamPosition`"] pub type Position = crate::snapshot::StreamPosition;
    #[deprecated = "use `SnapshotReceiver`"] pub type Receiver = crate::snapshot::SnapshotReceiver;
    #[deprecated = "use `CopyProgress`"] pub type Step = crate::snapshot::CopyProgress;
    #[deprecated = "use `CopyPhase`"] pub use crate::snapshot::CopyPhase as Phase;
    #[deprecated = "use `ReceivedSnapshot`"] pub use crate::snapshot::ReceivedSnapshot as Received;
    #[deprecated = "use `SnapshotStream`"] pub use crate::snapshot::SnapshotStream as Stream;
}

pub mod snapshot_format {
    #[deprecated = "use `StreamHeader`"] pub type Header = crate::snapshot::format::StreamHeader;
    #[deprecated = "use `HeaderError`"] pub use crate::snapshot::format::HeaderError as Refused;
}

pub mod surgery {
    #[deprecated = "use `RollbackReport`"] pub type WentBack = crate::surgery::RollbackReport;
}

pub mod tree {
    #[deprecated = "use `TreeContext`"] pub type Ctx = crate::tree::TreeContext;
    #[deprecated = "use `RelocateResult`"] pub type Relocated = crate::tree::RelocateResult;
    #[deprecated = "use `ScrubResult`"] pub type Scrubbed = crate::tree::ScrubResult;
    #[deprecated = "use `CursorEntry`"] pub use crate::tree::CursorEntry as Entry;
    #[deprecated = "use `FileTail`"] pub use crate::tree::FileTail as Tail;
    #[deprecated = "use `ScrubRange`"] pub use crate::tree::ScrubRange as Part;
}

pub mod wal {
    #[deprecated = "use `LogBase`"] pub type Base = crate::wal::LogBase;
    #[deprecated = "use `BatchInfo`"] pub type BatchLook = crate::wal::BatchInfo;
    #[deprecated = "use `SegmentCarry`"] pub type Carry = crate::wal::SegmentCarry;
    #[deprecated = "use `LogInspector`"] pub type LogLook = crate::wal::LogInspector;
    #[deprecated = "use `SegmentInfo`"] pub type SegmentLook = crate::wal::SegmentInfo;
    #[deprecated = "use `TailState`"] pub use crate::wal::TailState as Tail;
}

#[cfg(feature = "sim")]
pub mod wal_fuzz {
    #[deprecated = "use `FuzzOutcome`"] pub use crate::wal::fuzz::FuzzOutcome as Outcome;
}
