// SPDX-License-Identifier: Apache-2.0
//! What `cairn init --from` names, and the runs of `cairnctl` that plan and build a store from it.

use super::{error::SetupError, flags::SourceFlags};
use cairn_core::repair::store_file;
use cairn_host::security::pki::PkiDir;
use cairn_restore::STAGE_DIR;
use cairn_takeover::is_of_etcd;
use std::{
    ffi::OsString,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// These keep the source's password out of the process list.
const SOURCE_LOGIN_VARIABLES: [&str; 2] = ["ETCDCTL_FROM_USER", "ETCDCTL_FROM_PASSWORD"];

#[derive(PartialEq, Debug)]
pub(super) enum Source {
    /// A file, a directory or a bucket.
    Backup(String),
    /// The data directories of members of Cairn.
    Survivors(Vec<PathBuf>),
    /// The data directories of a stopped etcd.
    StoppedEtcd(Vec<PathBuf>),
    /// The client URLs of an etcd, with commas between them.
    RunningEtcd(String),
}

/// Runs a command of [`Source::builder`]. It prints its own errors.
pub(super) fn run(mut command: Command) -> Result<(), SetupError> {
    let status = command.stdout(Stdio::null()).status().map_err(SetupError::io("run cairnctl"))?;
    if status.success() { Ok(()) } else { Err(SetupError::UnreadSource) }
}

/// Returns `cairnctl` from beside this binary, without the environment variables that name a cluster.
pub(super) fn cairnctl() -> Command {
    let beside = std::env::current_exe().map(|own| own.with_file_name("cairnctl"));
    let mut command = Command::new(beside.ok().filter(|beside| beside.exists()).unwrap_or("cairnctl".into()));
    let is_inherited = |name: &OsString| {
        !name.as_encoded_bytes().starts_with(b"ETCDCTL_")
            || SOURCE_LOGIN_VARIABLES.iter().any(|login| name == login)
    };
    command.env_clear().envs(std::env::vars_os().filter(|(name, _)| is_inherited(name)));
    command
}

/// Returns the data directory that a path stands for: itself, or the one in a `--dir`.
fn data_dir_at(path: &str) -> Option<PathBuf> {
    let path = std::path::absolute(path).ok()?;
    // An interruption may fall between the move of the old store and that of the new one.
    let has_store =
        |dir: &PathBuf| dir.join("member").is_dir() || dir.join(STAGE_DIR).join("member").is_dir();
    [path.clone(), path.join("data")].into_iter().find(has_store)
}

impl Source {
    pub(super) fn of(flags: &SourceFlags) -> Result<Option<Source>, SetupError> {
        let is_url = |word: &String| word.starts_with("http://") || word.starts_with("https://");
        let dirs = flags.from.iter().map(|word| data_dir_at(word)).collect::<Option<Vec<_>>>();
        let source = match (&flags.from[..], dirs) {
            ([], _) => return Ok(None),
            // Commands and errors would print its password.
            (words, _) if words.iter().any(|word| is_url(word) && word.contains('@')) => {
                return Err(SetupError::LoginInUrl);
            }
            (urls, _) if urls.iter().all(is_url) => Source::RunningEtcd(urls.join(",")),
            (_, Some(dirs)) if dirs.iter().any(|dir| is_of_etcd(dir)) => Source::StoppedEtcd(dirs),
            (_, Some(dirs)) => Source::Survivors(dirs),
            ([path], _) if store_file(Path::new(path)).exists() => {
                return Err(SetupError::BareStore(path.clone()));
            }
            ([path], _) if path.ends_with("member/snap/db") => {
                return Err(SetupError::BareDatabase(path.clone()));
            }
            ([address], _) if address.contains("://") || Path::new(address).exists() => {
                Source::Backup(address.clone())
            }
            (words, _) => {
                let wrong = words.iter().find(|word| data_dir_at(word).is_none());
                return Err(SetupError::NoSource(wrong.cloned().unwrap_or_default()));
            }
        };
        let unfit = match source {
            Source::Backup(_) => flags.of_etcd(),
            Source::RunningEtcd(_) => flags.of_backup(),
            _ => [flags.of_backup(), flags.of_etcd()].concat(),
        };
        match unfit.first() {
            Some((flag, _)) => Err(SetupError::UnfitFlag(flag)),
            None => Ok(Some(source)),
        }
    }

    /// Returns the command that creates a data directory from this source. It lacks the flags of the new member.
    pub(super) fn builder(&self, flags: &SourceFlags) -> Command {
        let mut command = cairnctl();
        command.arg("restore").args(self.dirs());
        if let Source::Backup(address) = self {
            command.arg(address).args(arguments(&flags.of_backup()));
        }
        command
    }

    /// Returns the places beside the data of survivors in which their CA may be.
    pub(crate) fn ca_dirs_beside(&self) -> Vec<PkiDir> {
        let Source::Survivors(dirs) = self else { return Vec::new() };
        let beside = dirs.iter().flat_map(|dir| [dir.with_file_name("pki"), dir.with_file_name("cairn-pki")]);
        beside.map(PkiDir).collect()
    }

    pub(super) fn dirs(&self) -> &[PathBuf] {
        let (Source::Survivors(dirs) | Source::StoppedEtcd(dirs)) = self else { return &[] };
        dirs
    }

    pub(crate) fn has_dir(&self, dir: &Path) -> bool {
        self.dirs().iter().any(|own| own.canonicalize().ok() == dir.canonicalize().ok())
    }
}

pub(super) fn arguments(flags: &[(&str, &str)]) -> Vec<String> {
    flags.iter().map(|(name, value)| format!("--{name}={value}")).collect()
}
