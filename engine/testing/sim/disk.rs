// SPDX-License-Identifier: Apache-2.0
//! The state of a simulated disk, and the changes that lead from one state to the next.
//!
//! Owns      names, the files they stand for, and the effect of each change on them, whole or torn.
//! Holds     1. a name and a file are separate: a change to one can reach the disk without the other;
//!           2. a torn write changes whole 512-byte sectors of its own range, and nothing else.
//! Never     decides what a crash keeps: `crash` does.

use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::content::FileContent;

/// The unit that a disk writes as a whole or not at all.
pub(super) const SECTOR_BYTES: u64 = 512;

/// The number of a file. It stays the same when names change.
pub(super) type Ino = u64;

#[derive(Clone, Debug, Default)]
pub(super) struct DiskState {
    pub(super) files: BTreeMap<Ino, Arc<FileContent>>,
    pub(super) names: BTreeMap<PathBuf, Ino>,
    pub(super) dirs: BTreeSet<PathBuf>,
}

/// One change that the code under test requested.
#[derive(Clone, Debug)]
pub(super) enum DiskChange {
    Write { ino: Ino, offset: u64, bytes: Arc<[u8]> },
    SetLen { ino: Ino, len: u64 },
    Allocate { ino: Ino, end: u64 },
    Punch { ino: Ino, offset: u64, bytes: u64 },
    Link { path: PathBuf, ino: Ino },
    Unlink { path: PathBuf },
    Rename { from: PathBuf, to: PathBuf, ino: Ino },
}

/// The result of a crash for one sector of a torn write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SectorFate {
    New,
    Old,
    Zeros,
    /// Bytes of some earlier write.
    Stale(Arc<[u8]>),
}

impl DiskChange {
    /// Returns the file whose sync makes this change durable.
    pub(super) fn file(&self) -> Option<Ino> {
        match self {
            DiskChange::Write { ino, .. }
            | DiskChange::SetLen { ino, .. }
            | DiskChange::Allocate { ino, .. }
            | DiskChange::Punch { ino, .. } => Some(*ino),
            _ => None,
        }
    }

    /// Returns true if the sync of `dir` makes this change durable.
    pub(super) fn is_in_dir(&self, dir: &Path) -> bool {
        match self {
            DiskChange::Link { path, .. } | DiskChange::Unlink { path } => path.parent() == Some(dir),
            DiskChange::Rename { to, .. } => to.parent() == Some(dir),
            _ => false,
        }
    }

    /// Returns the range of a write, split at the sector boundaries.
    pub(super) fn sectors(&self) -> Vec<Range<u64>> {
        let DiskChange::Write { offset, bytes, .. } = self else { return Vec::new() };
        let end = offset + bytes.len() as u64;
        let mut cuts = Vec::new();
        let mut at = *offset;
        while at < end {
            let next = ((at / SECTOR_BYTES + 1) * SECTOR_BYTES).min(end);
            cuts.push(at..next);
            at = next;
        }
        cuts
    }
}

impl fmt::Display for DiskChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DiskChange::Write { ino, offset, bytes } => write!(f, "write #{ino} {offset}+{}", bytes.len()),
            DiskChange::SetLen { ino, len } => write!(f, "set_len #{ino} {len}"),
            DiskChange::Allocate { ino, end } => write!(f, "allocate #{ino} to {end}"),
            DiskChange::Punch { ino, offset, bytes } => write!(f, "punch #{ino} {offset}+{bytes}"),
            DiskChange::Link { path, ino } => write!(f, "create {} #{ino}", path.display()),
            DiskChange::Unlink { path } => write!(f, "remove {}", path.display()),
            DiskChange::Rename { from, to, .. } => write!(f, "rename {} {}", from.display(), to.display()),
        }
    }
}

impl DiskState {
    /// Applies the whole change.
    pub(super) fn apply(&mut self, change: &DiskChange) {
        match change {
            DiskChange::Write { ino, offset, bytes } => self.file_mut(*ino).write(bytes, *offset),
            DiskChange::SetLen { ino, len } => self.file_mut(*ino).set_len(*len),
            DiskChange::Allocate { ino, end } => {
                let file = self.file_mut(*ino);
                if file.len() < *end {
                    file.set_len(*end);
                }
            }
            DiskChange::Punch { ino, offset, bytes } => self.file_mut(*ino).zero(*offset, *bytes),
            DiskChange::Link { path, ino } => {
                self.file_mut(*ino);
                self.names.insert(path.clone(), *ino);
            }
            DiskChange::Unlink { path } => {
                self.names.remove(path);
            }
            DiskChange::Rename { from, to, ino } => {
                self.file_mut(*ino);
                self.names.remove(from);
                self.names.insert(to.clone(), *ino);
            }
        }
    }

    /// Applies a torn write. `fates` has the result for each sector. Sectors that keep their old bytes do not grow
    /// the file.
    pub(super) fn apply_torn(&mut self, change: &DiskChange, fates: &[SectorFate]) {
        let DiskChange::Write { ino, offset, bytes } = change else {
            unreachable!("only writes are torn: {change}");
        };
        let zeros = [0; SECTOR_BYTES as usize];
        for (range, fate) in change.sectors().into_iter().zip(fates) {
            let n = (range.end - range.start) as usize;
            let from = (range.start - offset) as usize;
            let source = match fate {
                SectorFate::Old => continue,
                SectorFate::New => &bytes[from..from + n],
                SectorFate::Zeros => &zeros[..n],
                SectorFate::Stale(stale) => &stale[..n.min(stale.len())],
            };
            self.file_mut(*ino).write(source, range.start);
        }
    }

    /// Returns a hash. It is the same for two disks if every path has the same content on both.
    pub(super) fn hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        for (path, ino) in &self.names {
            path.hash(&mut hasher);
            self.files[ino].hash().hash(&mut hasher);
        }
        hasher.finish()
    }

    /// Returns the file `ino`. Makes it if its creation was lost and only a later change reached the disk.
    fn file_mut(&mut self, ino: Ino) -> &mut FileContent {
        Arc::make_mut(self.files.entry(ino).or_default())
    }
}
