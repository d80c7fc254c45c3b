// SPDX-License-Identifier: Apache-2.0
//! Gives a sealed directory back to etcd, if Cairn has taken no write.
//!
//! Owns      the rule of the two phases, which `tests/takeover_model` checks, and the reverse of the swap.
//! Holds     1. a member aborts only if its WAL has no client write, and it has seen that all others could abort too;
//!           2. a seal goes only after a moment at which no member had one that was not aborted;
//!           3. the seal goes last, and each step before can be retried.
//! Never     sends a message, or changes a byte of etcd's files.

use crate::{
    DataDirs, Result, TakeoverError,
    file_ops::{MARK, list_files, move_files, remove_dir, remove_file, rename, sync_dir},
    layout::{Layout, Placement, SharedLogDir, is_inside},
    seal::Seal,
    volume_notes::remove_volume_notes,
};
use cairn_core::{repair::store_file, state::is_housekeeping};
use cairn_engine::{
    inspect::with_store,
    wal::{LogInspector, LogRecord},
};
use cairn_mvcc::SCHEMA;
use prost::{Enumeration, Message};
use std::fs;

/// What a member keeps beside its store. Any other file there may be the operator's.
const SIDE_FILES: [&str; 3] = ["LOCK", "peers", "reserve"];

/// The state of a member on which no daemon of Cairn runs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Enumeration)]
#[repr(i32)]
pub enum UndoState {
    /// It has passed [`DataDirs::check_undo`], but could still go on with the takeover.
    Clean = 0,
    Aborted = 1,
    Unsealed = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Message)]
pub struct UndoVote {
    #[prost(enumeration = "UndoState", tag = "1")]
    pub state: i32,
    #[prost(uint64, tag = "2")]
    pub attempt_id: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UndoStep {
    Abort,
    Unseal,
}

/// Returns what a member may do after two rounds of questions to all others. The answers of one round come at
/// different times, and a takeover could move from member to member between them. Two equal rounds rule that out.
pub fn next_undo_step(
    own: UndoState,
    earlier: &[Option<UndoVote>],
    later: &[Option<UndoVote>],
) -> Option<UndoStep> {
    let has_left = |vote: &Option<UndoVote>| vote.is_some_and(|vote| vote.state() != UndoState::Clean);
    match own {
        UndoState::Clean if later.iter().all(Option::is_some) => Some(UndoStep::Abort),
        UndoState::Aborted if earlier == later && later.iter().all(has_left) => Some(UndoStep::Unseal),
        _ => None,
    }
}

impl DataDirs {
    /// Checks that etcd's files are whole, and that Cairn's have nothing that they lack.
    ///
    /// # Errors
    /// [`TakeoverError::CannotUndo`], also if the files do not show that.
    pub fn check_undo(&self, seal: &Seal) -> Result<()> {
        let refusal = |cause: &str| Err(TakeoverError::CannotUndo(cause.to_owned()));
        let is_renamed = Layout::of(self).placement == Placement::Renamed;
        if is_renamed && self.wal.as_ref().is_some_and(|wal| is_inside(wal, &self.member())) {
            return refusal("0.3.0 has left etcd's WAL inside Cairn's directory `member`");
        }
        let checked = self.open_etcd_files().and_then(|_| match &seal.record.origin {
            Some(origin) if self.is_of_cairn() => check_log(self, origin.index()),
            _ if seal.record.is_installed || self.is_of_cairn() => {
                refusal("the WAL with which Cairn began is gone")
            }
            _ => Ok(()),
        });
        match checked {
            Err(TakeoverError::Damaged { path, damage }) => refusal(&format!("{}: {damage}", path.display())),
            Err(TakeoverError::Store(error)) => refusal(&error.to_string()),
            other => other,
        }
    }

    /// Deletes Cairn's files, puts etcd's back, and removes the seal.
    ///
    /// # Errors
    /// If the disk fails, or etcd's files cannot be opened in their places. The seal then stays.
    pub fn restore_etcd_files(&self) -> Result<()> {
        assert!(Seal::read(self)?.is_some_and(|seal| seal.is_aborted), "the first phase comes first");
        let layout = Layout::of(self);
        let member = self.member();
        let staging = self.staging();
        if layout.placement == Placement::InPlace {
            remove_file(&member.join(MARK))?;
            remove_file(&store_file(&member))?;
            SIDE_FILES.iter().try_for_each(|name| remove_file(&member.join(name)))?;
        } else if self.is_of_cairn() {
            remove_dir(&staging)?;
            rename(&member, &staging)?;
            if layout.placement == Placement::Renamed {
                // After a crash before this rename, `DataDirs::recover` takes the first one back.
                rename(&self.etcd_member(), &member)?;
            }
        }
        if let Some(log) = &layout.shared_log {
            restore_log(log)?;
        }
        remove_dir(&staging)?;
        self.remove_working_files()?;
        remove_volume_notes(self.original_data())?;
        self.open_etcd_files()?;
        Seal::remove(self)
    }
}

fn check_log(dirs: &DataDirs, origin_index: u64) -> Result<()> {
    let vfs = &dirs.options.vfs;
    let dir = dirs.wal.clone().unwrap_or_else(|| dirs.member().join("wal"));
    let log = LogInspector::open(&**vfs, &dir, || Ok(None))?;
    let applied = with_store(vfs, &dirs.member(), SCHEMA, |store| Ok(store.slot().meta.applied_index))?;
    if log.first_index != origin_index + 1 || log.last_index < applied {
        return Err(TakeoverError::CannotUndo(
            "this member's WAL no longer has all entries since then".to_owned(),
        ));
    }
    log.batches(|_, batch| {
        for record in &batch.records {
            if let LogRecord::Entry(entry) = record
                && !is_housekeeping(entry)
            {
                let cause = format!("Cairn has taken a write or ended a lease, at index {}", entry.index);
                return Err(TakeoverError::CannotUndo(cause));
            }
        }
        Ok(())
    })
}

fn restore_log(log: &SharedLogDir) -> Result<()> {
    if log.etcd.exists() {
        list_files(&log.dir)?.iter().try_for_each(|file| remove_file(file))?;
        rename(&log.etcd, &log.partial)?;
    }
    if log.partial.exists() {
        move_files(&log.partial, &log.dir)?;
        fs::remove_dir(&log.partial).map_err(TakeoverError::io(&log.partial))?;
    }
    sync_dir(&log.dir)
}
