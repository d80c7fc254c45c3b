// SPDX-License-Identifier: Apache-2.0
//! Why a takeover cannot go on.

use cairn_core::state::FatalError;
use cairn_etcd::{LoadError, ReplayError};
use cairn_mvcc::OpError;
use std::{
    io,
    path::{Path, PathBuf},
};

pub type Result<T, E = TakeoverError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum TakeoverError {
    #[error("cannot access {path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("etcd still runs on {0}: stop it first")]
    InUse(PathBuf),
    #[error(
        "{path}: {damage}: mount any missing volume, or else put etcd back, and let it replace this member"
    )]
    Damaged { path: PathBuf, damage: String },
    #[error(
        "{0} is in the way: mount any missing volume. If none is missing, it is left from an earlier conversion, so \
         move it elsewhere"
    )]
    InTheWay(PathBuf),
    #[error(
        "converting etcd's data needs {} MiB in {dir}, and {} MiB are free: make room, or put etcd back",
        needed_bytes >> 20,
        free_bytes >> 20
    )]
    NoSpace { dir: PathBuf, needed_bytes: u64, free_bytes: u64 },
    #[error(
        "etcd has keys of its API of version 2, which Cairn does not serve: put etcd back and move them, or give \
         them up with --v2-deprecation=write-only-drop-data"
    )]
    V2Keys,
    #[error(
        "Cairn has run here, and these files of etcd lack what it has acknowledged: mount any missing volume, put \
         Cairn's directory `member` back, or remove the member and add it again with an empty directory"
    )]
    RolledBack,
    #[error(
        "the cluster was taken over at index {origin} of etcd's log, and this member knows that {committed} was \
         committed, so etcd has gone on beside Cairn: save its keys with `cairnctl restore`"
    )]
    Split { origin: u64, committed: u64 },
    #[error(
        "this is no member of the cluster that Cairn has taken over: add it anew, with an empty directory"
    )]
    NoMember,
    #[error("this member's copy of the history does not lead to the newest log")]
    Misfit,
    #[error("{0}: {advice}", advice = replay_advice(.0))]
    Replay(#[from] ReplayError),
    #[error("cannot convert etcd's database: {0}{advice}", advice = load_advice(.0))]
    Load(#[from] LoadError),
    #[error("cannot write the new store: {0}")]
    Store(#[from] FatalError),
    #[error(
        "{0} is a link or a mount point, so Cairn's store would leave that volume: link or mount the \
         directory that contains it instead"
    )]
    SplitLayout(PathBuf),
    #[error(
        "{0} has etcd's WAL and other parts of its data: stop etcd, move the .wal files into a directory of their \
         own, and pass that as --wal-dir"
    )]
    SharedWalDir(PathBuf),
    #[error(
        "both {0} and {1} have a member: move the files of the outdated one away. Only the second is on the volume, \
         so keep the current member there"
    )]
    TwoMembers(PathBuf, PathBuf),
    #[error("{0} is a link that leads nowhere: mount its volume")]
    MissingVolume(PathBuf),
    #[error(
        "{0} has a store of Cairn, but the WAL and the volume snap have a whole member of etcd. If Cairn has \
         started here without the volume, move the files directly in {0} away, and keep the directories"
    )]
    StoreBesideEtcd(PathBuf),
    #[error(
        "the restored store in {0} is not on the volume member/snap: move it there as \"If member/snap is a volume\" \
         in docs/replacing.md describes, or remove that link or mount"
    )]
    StoreBesideVolume(PathBuf),
    #[error(
        "{0} is inside the volume of the store, but this member keeps its WAL in {1}: move the old files there aside, \
         put these in their place, and remove the empty directory"
    )]
    WalOnVolume(PathBuf, PathBuf),
    /// The store size and the quota, in bytes.
    #[error(
        "the data take {0} bytes in Cairn, which is more than in etcd, and over 90 % of the quota of {1}: raise \
         --quota-backend-bytes on all members"
    )]
    OverQuota(u64, u64),
    /// At this revision.
    #[error(
        "the converted store does not have etcd's hash at revision {0}: check this machine's disk and memory"
    )]
    WrongHash(i64),
    #[error("the undo of this takeover is not finished: run `cairn takeover undo` again, on all members")]
    Aborted,
    #[error("the takeover cannot be undone: {0}")]
    CannotUndo(String),
    #[error(
        "etcd lists two members at {0}, and may crash if you remove one: stop the clients, save a snapshot, and \
         restore all members from it with the etcdutl of their release"
    )]
    SharedPeerUrl(String),
}

fn load_advice(error: &LoadError) -> &'static str {
    match error {
        LoadError::Store(cairn_mvcc::LoadError::Refused { .. }) => {
            ". etcd has lost a change from its history: write one key, run `etcdctl compaction --physical` at the \
             newest revision, and rehearse again"
        }
        _ => "",
    }
}

fn replay_advice(error: &ReplayError) -> &'static str {
    match error {
        ReplayError::ReleaseNeeded { .. } | ReplayError::WrongRelease { .. } => {
            "set --etcd-version, or the key etcd-version of a config file, to what `etcd --version` prints"
        }
        _ => "put etcd back, disarm its alarms, and write one key, so that its database has this request",
    }
}

impl TakeoverError {
    /// Returns the function that adds a path to an error of the system.
    pub fn io(path: &Path) -> impl FnOnce(io::Error) -> TakeoverError {
        move |source| TakeoverError::Io { path: path.to_path_buf(), source }
    }

    pub(crate) fn damaged(path: &Path, damage: impl ToString) -> TakeoverError {
        TakeoverError::Damaged { path: path.to_path_buf(), damage: damage.to_string() }
    }
}

impl From<cairn_engine::Error> for TakeoverError {
    fn from(error: cairn_engine::Error) -> TakeoverError {
        TakeoverError::Store(error.into())
    }
}

impl From<OpError> for TakeoverError {
    fn from(error: OpError) -> TakeoverError {
        TakeoverError::Store(error.into())
    }
}
