// SPDX-License-Identifier: Apache-2.0
//! What names a commit and a checkpoint.
//!
//! Holds     the two numbers have types of their own, because they count different things.
//! Never     depends on another module: the file format and the views both use these types.

use bytes::Bytes;

/// The number of a commit, counted from when the store was opened.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct CommitSeq(pub u64);

/// The number of a checkpoint, counted from when the store was created.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct CheckpointSeq(pub u64);

/// Metadata of a commit. The slot of the checkpoint that folds the commit carries it to the disk.
///
#[doc = include_str!("example_setup.md")]
/// db.begin()?.commit(CommitMeta { applied_index: 7, ..CommitMeta::default() }, 2)?;
/// assert_eq!(db.view().meta().applied_index, 7);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CommitMeta {
    /// The newest log index whose effect is in the commit.
    pub applied_index: u64,
    /// The term of that index.
    pub applied_term: u64,
    /// Data of the owner that the engine does not read. At most [`OWNER_META_BYTES_MAX`] bytes.
    pub owner: Bytes,
}

/// The maximum size of [`CommitMeta::owner`]: they are part of a commit slot.
pub const OWNER_META_BYTES_MAX: usize = 512;
