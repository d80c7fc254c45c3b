// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not offered to other programs, and may change in any release.
//!
//! Owns      the list of these items.
//! Never     has code.

pub use crate::archive::{
    lines::cluster_name,
    scrub::{ScrubReport, scrub_line},
    snapshots_beside::compare_with_snapshots,
};
