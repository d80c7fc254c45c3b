// SPDX-License-Identifier: Apache-2.0
//! Copy-on-write B+trees over pages: pure functions that take a source, a root and input, and return answers or a new
//! root.
//!
//! Holds     1. a written node never changes: a change writes new nodes and releases the nodes that they replace;
//!           2. each step from parent to child lowers the level by one and never raises the birth, so a walk ends even
//!              in a corrupt tree;
//!           3. memory use depends on the height of the tree and the size of a node, not on the number of entries.
//! Never     knows files, checkpoints, or what keys and values mean.

mod append;
mod branches;
mod build;
pub(crate) mod copy;
mod cursor;
mod directory;
mod extent;
mod items;
mod merge;
mod read;
mod relocate;
pub(crate) mod salvage;
mod scan;
mod scrub;
mod unmapped;
mod verify;

use std::path::Path;
use std::sync::Arc;

pub use append::append;
pub(crate) use branches::{BranchCache, LeafAt};
pub use cursor::{Cursor, CursorEntry};
pub(crate) use items::shared_len;
pub(crate) use merge::{DroppedValues, merge_with};
pub use merge::{delete_sorted, merge};
pub use read::{ValueRef, get, weight};
pub(crate) use read::{join_into, lookup, nth_entry};
pub use relocate::{FileTail, RelocateResult, relocate};
pub use scan::{Bounds, ScanMode};
pub(crate) use scan::{SeeEntry, scan};
pub use scrub::{ScrubRange, ScrubResult, scrub};
pub(crate) use unmapped::KnownLeaves;
pub use verify::{Extent, ExtentKind, SoundExtents, TreeStats, Visitor, survey, verify};

use crate::error::{Corruption, Error};
use crate::format::DecodeError;
use crate::page::{PAGE_BYTES, PageId};

/// The weight of an entry. It makes counting a range possible without a walk.
#[derive(Clone, Copy, Debug)]
pub enum Weight {
    /// Every entry weighs 1. Values are never read for it.
    One,
    /// A function of key and value.
    Of(fn(&[u8], &[u8]) -> u64),
}

/// The size of nodes, and when they are joined. Sizes are bytes of content, headers included.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Shape {
    pub leaf_bytes: usize,
    pub branch_bytes: usize,
    /// How full a bulk build makes a node, in percent. A leaf that consists mostly of long keys gets at least 95.
    pub fill: u8,
    /// A changed node that is less full than this, in percent, is joined with a neighbour.
    pub join: u8,
}

impl Shape {
    /// For trees that grow at their right edge: nodes are full, because nothing is ever inserted between entries.
    pub const fn append(leaf_pages: u16) -> Shape {
        Shape {
            leaf_bytes: leaf_pages as usize * PAGE_BYTES,
            branch_bytes: 4 * PAGE_BYTES,
            fill: 100,
            join: 60,
        }
    }

    /// For trees that change everywhere.
    pub const fn ordered(leaf_pages: u16) -> Shape {
        Shape {
            leaf_bytes: leaf_pages as usize * PAGE_BYTES,
            branch_bytes: 2 * PAGE_BYTES,
            fill: 85,
            join: 50,
        }
    }

    fn node_bytes(&self, level: u8) -> usize {
        if level == 0 { self.leaf_bytes } else { self.branch_bytes }
    }
}

/// What every function here needs in addition to the root.
#[derive(Clone, Debug)]
pub struct TreeContext {
    /// The file to name in errors.
    pub file: Arc<Path>,
    /// Low bits of the file's uuid. They are part of each header and each checksum.
    pub uuid: u64,
    /// The checkpoint that is being built: the birth of all new nodes. For a reader, the checkpoint that it reads.
    pub seq: u64,
    pub tree: u8,
    pub shape: Shape,
    pub weight: Weight,
}

impl TreeContext {
    fn weigh(&self, key: &[u8], value: &[u8]) -> u64 {
        match self.weight {
            Weight::One => 1,
            Weight::Of(weight) => weight(key, value),
        }
    }

    #[cold]
    fn corrupt(&self, extent: PageId, fault: DecodeError) -> Error {
        let offset = extent.byte_offset() + fault.at as u64;
        Corruption::new(&self.file, fault.what)
            .at(offset)
            .page(offset / PAGE_BYTES as u64)
            .tree(self.tree)
            .mismatch(fault.expected, fault.found)
            .into()
    }
}
