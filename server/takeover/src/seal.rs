// SPDX-License-Identifier: Apache-2.0
//! The seal: it keeps etcd out of a directory, and has this member's state of the agreement.
//!
//! It is a file named `proxy`. Every etcd from 3.4 on refuses a data directory that has this name beside `member`. If
//! `member` or its `snap` is a volume of its own, the directory around it may not last. So the seal is on that volume
//! too, and a directory `snap/.touch` fails the test by which etcd begins: it cannot create a file of that name.
//!
//! Owns      the bytes of the seal, and the order in which its parts come and go.
//! Holds     1. etcd is kept out before a promise is durable;
//!           2. the seals of all releases can be read. Those of 0.3.0 have no attempt.

use crate::{
    DataDirs, Result, TakeoverError,
    agreement::{Acceptor, Origin},
    file_ops::{GUARD, SEAL, remove_dir, remove_file, sync_dir},
    layout::{Layout, Placement},
};
use cairn_engine::io::{FileAccess, ReplaceOptions, TempName, replace_file};
use prost::Message;
use std::{fs, io::ErrorKind, path::Path};

/// The seal begins with one of these lines, for the person who finds it.
const HEAD: &[u8] = b"Cairn takes this cluster over from etcd. This file keeps etcd out: do not remove it.\n";
const ABORTED_HEAD: &[u8] = b"The takeover is aborted. Only `cairn takeover undo` may remove this file.\n";

/// The content of the seal.
#[derive(Clone, PartialEq, Message)]
pub struct TakeoverRecord {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(uint64, tag = "2")]
    pub cluster_id: u64,
    #[prost(message, required, tag = "3")]
    pub acceptor: Acceptor,
    /// The decision, once this member knows it.
    #[prost(message, optional, tag = "4")]
    pub origin: Option<Origin>,
    /// Cairn's files have taken the place of etcd's.
    #[prost(bool, tag = "5")]
    pub is_installed: bool,
    /// The other members that were seen with a store of Cairn, or have left.
    #[prost(uint64, repeated, tag = "6")]
    pub arrived_ids: Vec<u64>,
}

/// Further fields of the seal. Their tags follow those of [`TakeoverRecord`], which 0.3.0 stored alone.
#[derive(Clone, PartialEq, Message)]
pub struct Attempt {
    /// A random number that distinguishes this seal from any other of the member. It is zero in a seal of 0.3.0.
    #[prost(uint64, tag = "20")]
    pub id: u64,
    /// The release of etcd by whose rules all members replay this member's WAL. It is empty if unknown.
    #[prost(string, tag = "21")]
    pub release: String,
    /// This member's store has had the hash of the origin's database.
    #[prost(bool, tag = "22")]
    pub is_proven: bool,
    /// The term of the files that were sealed. A restore begins at 1 again, often with the same ids.
    #[prost(uint64, tag = "23")]
    pub etcd_term: u64,
    /// This member's files of etcd contradict the origin, so they may have writes that the cluster lacks.
    #[prost(bool, tag = "24")]
    pub has_diverged: bool,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Seal {
    pub record: TakeoverRecord,
    pub attempt: Attempt,
    /// The member never takes part in this attempt again.
    pub is_aborted: bool,
}

impl Seal {
    /// Returns `None` if the directory is not sealed.
    ///
    /// # Errors
    /// If the seal cannot be read.
    pub fn read(dirs: &DataDirs) -> Result<Option<Seal>> {
        match read_seal_file(&Layout::of(dirs).base.join(SEAL))? {
            None => read_seal_file(&dirs.original_data().join(SEAL)),
            inner => Ok(inner),
        }
    }

    /// Seals the directory, or replaces the content of its seal.
    ///
    /// # Errors
    /// If the disk fails. The seal is then the old one or the new one.
    pub fn write(&self, dirs: &DataDirs) -> Result<()> {
        let layout = Layout::of(dirs);
        self.write_file(&dirs.original_data().join(SEAL))?;
        if layout.placement == Placement::Renamed {
            return Ok(());
        }
        guard_etcd_database(dirs)?;
        self.write_file(&layout.base.join(SEAL))
    }

    pub(crate) fn write_file(&self, path: &Path) -> Result<()> {
        let head = if self.is_aborted { ABORTED_HEAD } else { HEAD };
        let content = [head, &self.record.encode_to_vec(), &self.attempt.encode_to_vec()].concat();
        let options = ReplaceOptions {
            access: FileAccess::Shared,
            temp_name: TempName::Extension("tmp"),
            ..Default::default()
        };
        replace_file(path, &content, options).map_err(TakeoverError::io(path))
    }

    /// Unseals a directory that has etcd's files in their places.
    pub(crate) fn remove(dirs: &DataDirs) -> Result<()> {
        let snap = dirs.original_member().join("snap");
        remove_dir(&snap.join(GUARD))?;
        sync_dir(&snap)?;
        remove_file(&Layout::of(dirs).base.join(SEAL))?;
        remove_file(&dirs.original_data().join(SEAL))
    }
}

/// Keeps etcd from starting on its old database, if that stays at its path.
pub(crate) fn guard_etcd_database(dirs: &DataDirs) -> Result<()> {
    let snap = dirs.original_member().join("snap");
    // The operator may have removed `snap`.
    if Layout::of(dirs).placement == Placement::Renamed || !snap.exists() {
        return Ok(());
    }
    fs::create_dir_all(snap.join(GUARD)).map_err(TakeoverError::io(&snap))?;
    sync_dir(&snap)
}

pub(crate) fn read_seal_file(path: &Path) -> Result<Option<Seal>> {
    let bytes = match fs::read(path) {
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            return Ok(None);
        }
        bytes => bytes.map_err(TakeoverError::io(path))?,
    };
    decode(&bytes).map(Some).ok_or_else(|| TakeoverError::damaged(path, "it is no seal of Cairn"))
}

fn decode(bytes: &[u8]) -> Option<Seal> {
    let is_aborted = bytes.starts_with(ABORTED_HEAD);
    let fields = bytes.strip_prefix(if is_aborted { ABORTED_HEAD } else { HEAD })?;
    Some(Seal { record: Message::decode(fields).ok()?, attempt: Message::decode(fields).ok()?, is_aborted })
}
