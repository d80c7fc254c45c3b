// SPDX-License-Identifier: Apache-2.0
//! How `cairnctl recover --in-place` talks to the running member of a data directory.
//!
//! A member without quorum may serve no clients, so the two exchange files. That also means that only someone who may
//! write the data directory can give this order.
//!
//! Owns      the directory `recovery`: the request, the reply, the new store until it is installed, and the ids of the
//!           clusters that recoveries have given up.
//! Holds     1. a request counts only while the command that wrote it holds its lock;
//!           2. the old store is renamed before the new one, so an interruption between the two can be completed.
//! Never     decides whether a recovery is safe, or removes a store that has served.

use cairn_core::stored::free_old_store_path;
use cairn_engine::io::{ReplaceOptions, replace_file};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::SystemTime,
};

const SUCCESSIONS_MAX: usize = 32;

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct RecoveryRequest {
    pub id: u64,
    /// The member must close its store, and wait. Otherwise it only reports.
    pub wants_pause: bool,
}

#[derive(Serialize, Deserialize)]
pub struct RecoveryReply {
    pub request_id: u64,
    /// The member has closed its store. It then lists no members.
    pub is_paused: bool,
    /// The listed members and the voters. The member that replies comes first.
    pub members: Vec<SurveyedMember>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct SurveyedMember {
    pub name: String,
    pub peer_urls: Vec<String>,
    /// It votes in the cluster of the member that replies.
    pub is_voter: bool,
    pub store: StoreState,
}

/// What a listed member says about its data.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "state")]
pub enum StoreState {
    Empty,
    Open { cluster_id: String, term: u64, index: u64, revision: i64, has_leader: bool },
    Unknown { reason: String },
}

/// The ids of the old and the new cluster of each recovery in a data directory. The newest comes first.
#[derive(Default, Serialize, Deserialize)]
pub struct Successions(Vec<(String, String)>);

impl Successions {
    /// Returns the clusters that were given up on the way to this one.
    pub fn predecessors_of(&self, cluster_id: &str) -> Vec<&str> {
        let mut predecessors = Vec::new();
        for (old_id, new_id) in &self.0 {
            if new_id == predecessors.last().copied().unwrap_or(cluster_id) {
                predecessors.push(old_id.as_str());
            }
        }
        predecessors
    }
}

pub struct RecoveryDir {
    data_dir: PathBuf,
    dir: PathBuf,
}

fn read_json<T: DeserializeOwned>(file: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(file).ok()?).ok()
}

fn write_json(file: &Path, value: &impl Serialize) -> io::Result<()> {
    replace_file(file, &serde_json::to_vec(value)?, ReplaceOptions::default())
}

impl RecoveryDir {
    pub fn of(data_dir: &Path) -> RecoveryDir {
        RecoveryDir { data_dir: data_dir.to_owned(), dir: data_dir.join("recovery") }
    }

    /// Takes the lock for a command, and removes the request of an earlier one. Waits while another command has it.
    pub fn lock(&self) -> io::Result<File> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)?;
        let turn = File::create(self.dir.join("lock"))?;
        turn.lock()?;
        self.withdraw_request()?;
        Ok(turn)
    }

    pub fn write_request(&self, request: RecoveryRequest) -> io::Result<()> {
        write_json(&self.dir.join("request"), &request)
    }

    pub fn withdraw_request(&self) -> io::Result<()> {
        match fs::remove_file(self.dir.join("request")) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the request of a command that still runs.
    pub fn live_request(&self) -> Option<RecoveryRequest> {
        read_json(&self.dir.join("request")).filter(|_| self.has_command())
    }

    fn has_command(&self) -> bool {
        let lock = File::open(self.dir.join("lock"));
        lock.is_ok_and(|lock| matches!(lock.try_lock_shared(), Err(TryLockError::WouldBlock)))
    }

    pub fn write_reply(&self, reply: &RecoveryReply) -> io::Result<()> {
        write_json(&self.dir.join("reply"), reply)
    }

    pub fn reply_to(&self, request: RecoveryRequest) -> Option<RecoveryReply> {
        read_json(&self.dir.join("reply")).filter(|reply: &RecoveryReply| reply.request_id == request.id)
    }

    /// Records that the cluster `new_id` continues the cluster `old_id`.
    pub fn record_succession(&self, old_id: &str, new_id: &str) -> io::Result<()> {
        let mut successions = self.successions();
        successions.0.insert(0, (old_id.to_owned(), new_id.to_owned()));
        successions.0.truncate(SUCCESSIONS_MAX);
        write_json(&self.dir.join("successions"), &successions)
    }

    pub fn successions(&self) -> Successions {
        read_json(&self.dir.join("successions")).unwrap_or_default()
    }

    /// The data directory in which the new store is built.
    pub fn stage(&self) -> PathBuf {
        self.dir.join("stage")
    }

    /// Sets the member's store aside, and moves the staged one to its place. Returns where the old one is.
    pub fn install(&self) -> io::Result<PathBuf> {
        let old_store = free_old_store_path(&self.data_dir, SystemTime::now())?;
        fs::rename(self.data_dir.join("member"), &old_store)?;
        File::open(&self.data_dir)?.sync_all()?;
        self.finish_install()?;
        Ok(old_store)
    }

    /// Cleans up after an interrupted command, before the member starts. A staged store that is not installed now is
    /// removed, because the member's own store may get further writes.
    pub fn settle(&self) -> io::Result<()> {
        if !self.stage().exists() || self.has_command() {
            return Ok(());
        }
        self.finish_install()?;
        fs::remove_dir_all(self.stage())
    }

    /// Does the second half of [`RecoveryDir::install`], if only the first has happened.
    fn finish_install(&self) -> io::Result<()> {
        let staged = self.stage().join("member");
        let member = self.data_dir.join("member");
        if staged.exists() && !member.exists() {
            fs::rename(staged, member)?;
            File::open(&self.data_dir)?.sync_all()?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_that_was_never_installed_is_no_link_between_clusters() {
        let data_dir = tempfile::tempdir().expect("a directory");
        let recovery = RecoveryDir::of(data_dir.path());
        let _lock = recovery.lock().expect("it is free");
        for (old_id, new_id) in [("a", "b"), ("b", "interrupted"), ("b", "c")] {
            recovery.record_succession(old_id, new_id).expect("it is written");
        }
        assert_eq!(recovery.successions().predecessors_of("c"), ["b", "a"]);
        assert!(recovery.successions().predecessors_of("a").is_empty());
    }

    #[test]
    fn a_request_ends_with_the_command_that_wrote_it() {
        let data_dir = tempfile::tempdir().expect("a directory");
        let recovery = RecoveryDir::of(data_dir.path());
        let lock = recovery.lock().expect("it is free");
        recovery.write_request(RecoveryRequest { id: 7, wants_pause: true }).expect("it is written");
        assert_eq!(recovery.live_request().map(|request| request.id), Some(7));
        lock.unlock().expect("it was locked");
        assert!(recovery.live_request().is_none());
        let _lock = recovery.lock().expect("it is free");
        assert!(recovery.live_request().is_none(), "the next command does not revive it");
    }

    #[test]
    fn a_staged_store_is_installed_only_after_the_old_one_has_been_set_aside() {
        let data_dir = tempfile::tempdir().expect("a directory");
        let recovery = RecoveryDir::of(data_dir.path());
        let member = data_dir.path().join("member");
        fs::create_dir_all(member.join("old")).expect("it is created");
        fs::create_dir_all(recovery.stage().join("member/new")).expect("it is created");
        recovery.settle().expect("it is removed");
        assert!(member.join("old").exists() && !recovery.stage().exists(), "it would be outdated later");
        fs::create_dir_all(recovery.stage().join("member/new")).expect("it is created");
        fs::rename(&member, data_dir.path().join("aside")).expect("it is renamed");
        recovery.settle().expect("it is renamed");
        assert!(member.join("new").exists());
    }
}
