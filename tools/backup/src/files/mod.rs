// SPDX-License-Identifier: Apache-2.0
//! Detects the kind of a backup, and opens those that are single files.
//!
//! Owns      which backup an address stands for.
//! Holds     a folder that has a continuous backup stands for that, whatever files lie beside it.
//! Never     changes a backup.

pub mod folder;
mod format;
mod keys;
mod snapshot;

pub use format::FileFormat;
pub use keys::{Pairs, read_pairs};
pub use snapshot::{SnapshotError, SnapshotFile};

use crate::{
    error::{BackupError, Result},
    layout::name::LineId,
    storage::is_url,
};
use cairn_restore::{Loss, Rivalry};
use std::{
    fs,
    path::{Path, PathBuf},
};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupSource {
    /// A snapshot of etcd's format, or a file of `engine backup`.
    File(PathBuf),
    /// A folder that `cairnctl backup` has filled. `held` is an earlier snapshot that has much more than the newest.
    Folder {
        newest: PathBuf,
        held: Option<PathBuf>,
    },
    Continuous,
    /// A directory without a backup, or nothing at all.
    Unknown,
}

impl BackupSource {
    /// In a folder, only the snapshots of the cluster `preferred` count, if it has any.
    ///
    /// # Errors
    /// If those of several clusters are left.
    pub fn detect(address: &Path, preferred: Option<u64>) -> Result<BackupSource> {
        if address.is_file() {
            return Ok(BackupSource::File(address.to_owned()));
        }
        if address.to_str().is_some_and(is_url) || has_lines(address) {
            return Ok(BackupSource::Continuous);
        }
        let mut snapshots = folder::list(address).unwrap_or_default();
        let is_preferred = |snapshot: &folder::BackupFile| folder::cluster_id(&snapshot.name) == preferred;
        if snapshots.iter().any(is_preferred) {
            snapshots.retain(is_preferred);
        }
        // A copy of the folder has other times, but the same names.
        snapshots.sort_by(|one, other| one.name.cmp(&other.name));
        let Some(newest) = snapshots.pop() else { return Ok(BackupSource::Unknown) };
        if !snapshots.iter().all(|snapshot| folder::same_cluster(&snapshot.name, &newest.name)) {
            return Err(BackupError::usage(format!(
                "{} has snapshots of several clusters: name one of the files that `cairnctl backup list` shows",
                address.display()
            )));
        }
        let held = snapshots.iter().rfind(|snapshot| snapshot.held).map(|held| address.join(&held.name));
        Ok(BackupSource::Folder { newest: address.join(newest.name), held })
    }

    /// Returns the one file that the source stands for.
    pub fn file(&self) -> Option<&Path> {
        match self {
            BackupSource::File(file) | BackupSource::Folder { newest: file, .. } => Some(file),
            BackupSource::Continuous | BackupSource::Unknown => None,
        }
    }

    /// Returns the snapshots that a restore of a folder would pass over. Naming a file is the operator's own choice.
    pub fn losses(&self) -> Vec<Loss> {
        let BackupSource::Folder { newest, held } = self else { return Vec::new() };
        let rival = |file: &Path, rivalry| Loss::OtherSnapshot { file: file.display().to_string(), rivalry };
        let dir = newest.parent().unwrap_or(newest);
        let mut losses = Vec::from_iter(held.iter().map(|held| rival(held, Rivalry::Held)));
        for other in folder::list_others(dir) {
            losses.push(rival(&dir.join(other.name), Rivalry::NotCompared));
        }
        losses
    }

    /// Returns what a command that only reads the newest snapshot of a folder says about that choice.
    pub fn notes(&self) -> Vec<String> {
        let BackupSource::Folder { newest, .. } = self else { return Vec::new() };
        let mut notes = vec![format!("The newest snapshot is {}.", newest.display())];
        notes.extend(self.losses().iter().map(|loss| format!("Warning: {loss}")));
        notes
    }
}

fn has_lines(dir: &Path) -> bool {
    let is_line = |entry: fs::DirEntry| entry.file_name().to_string_lossy().parse::<LineId>().is_ok();
    fs::read_dir(dir).into_iter().flatten().flatten().any(is_line)
}
