// SPDX-License-Identifier: Apache-2.0
//! Shared between Cairn's crates, but not public API: it may change in any release.
//!
//! Owns      only re-exports.
//! Never     appears in the signature of an offered item.

pub use crate::boot::error::BootError;
pub use crate::boot::open::{boot, derive_founders, first_log};
pub use crate::compactor::resumed::add_past_samples;
pub use crate::etcd::hash::{DatabaseHashes, hash_change, hash_database, hash_revisions};
pub use crate::etcd::preflight::EtcdTables;
pub use crate::etcd::roster::Roster;
pub use crate::history::targets::{BACKUP_TARGETS_MAX, BackupTargetEntry, backup_targets};
pub use crate::lessor::ext::LessorExt;
pub use crate::peer_record::{ForeignPeer, PeerRecord};
pub use crate::registry::abort::{ABORT_UNDER_WAY, ABORT_UNSUPPORTED, NOTHING_TO_ABORT, is_part_of_abort};
pub use crate::registry::succession::{REPLACED_FILE, inherit_trust, rotated_out, write_registry};
pub use crate::replica::health::{HandoverReason, Health, HostStatus};
pub use crate::replica::input::{Input, ReplicaExt};
pub use crate::state::bounded::StateExt;
pub use crate::state::entries::is_housekeeping;
pub use crate::watch::ext::HubExt;
pub use crate::watch::moving::MovedStream;

/// The key of the cluster's id in the tree of single values.
pub const CLUSTER_ID: &[u8] = crate::state::CLUSTER_ID;
