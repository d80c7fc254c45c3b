// SPDX-License-Identifier: Apache-2.0
//! The terms in which members compare their data.
//!
//! Owns      the settings of the comparison, a slice with its cost, and the status that a member reports.
//! Never     hashes a store, or asks a peer.

use super::progress::ComparisonProgress;
use crate::settings::flags::default_of;
use cairn_mvcc::Revision;
use std::{ops::Range, time::Duration};

/// What a slice costs the member that chooses it, in bytes.
pub(crate) const SLICE_COST: u64 = 16 << 20;
/// What it may cost another member, which may still have records that the first one has purged.
pub(crate) const PEER_SLICE_COST: u64 = 2 * SLICE_COST;

/// What is compared, and how often.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompareConfig {
    /// `--compact-hash-check-time`: how often the hashes that compactions left are compared. They are also compared
    /// after each compaction. It is the period of the comparison in slices too. `None` without the gate `CompactHashCheck`.
    pub compactions_every: Option<Duration>,
    /// `--corrupt-check-time`: how often whole stores are compared.
    pub stores_every: Option<Duration>,
    /// The gate `InitialCorruptCheck`.
    pub at_start: AtStart,
}

/// Whether a member compares its store with its peers' before it starts, and which result prevents the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AtStart {
    Never,
    /// Compares the newest revisions, and all of a store below 256 MiB. The member does not start if a majority of the
    /// members holds other data.
    Majority,
    /// Compares a store of any size. The member does not start if any other member holds other data.
    Anyone,
}

impl Default for CompareConfig {
    fn default() -> CompareConfig {
        CompareConfig {
            compactions_every: Some(default_of("compact-hash-check-time")),
            stores_every: Some(default_of::<Duration>("corrupt-check-time"))
                .filter(|period| !period.is_zero()),
            at_start: AtStart::Majority,
        }
    }
}

/// A slice of revisions, as [`cairn_mvcc::Reader::hash_slice`] takes it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct RevisionSlice {
    pub revisions: Range<Revision>,
    pub horizon: i64,
}

/// Why a member has no hash of a slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum SliceError {
    #[error("the member has not reached the slice, or has compacted past its horizon")]
    OutOfStep,
    #[error("the member cannot read the slice")]
    Unreadable,
}

/// What a member says about itself.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ComparisonStatus {
    pub revision: i64,
    pub applied_index: u64,
    /// No leader has compared the member since its start.
    pub is_newcomer: bool,
    pub progress: ComparisonProgress,
}
