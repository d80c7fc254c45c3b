// SPDX-License-Identifier: Apache-2.0
//! Where the files of a member or backup are.
//!
//! Owns      the resolution of the given path to the store and WAL directories, and to the `Vfs` that reads them.
//! Never     changes a file.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_backup::files::FileFormat;
use cairn_core::data_dir_owner::UNFINISHED_DIR;
use cairn_core::repair::quarantine_file;
use cairn_engine::inspect::Store;
use cairn_engine::io::{StdVfs, Vfs};
use cairn_engine::snapshot::BackupFiles;
use cairn_engine::wal::LogSurvey;
use cairn_mvcc::SCHEMA;
use cairn_takeover::{check_database_is_current, is_witness_store, outer_wal_dir, resolve_data_dir};

use crate::cli;
use crate::outcome::{Failure, Outcome};
use crate::store_kind::StoreKind;

/// A member's or a backup's directories.
#[derive(Clone, Debug)]
pub(crate) struct MemberPaths {
    /// Reads the files. Those in a backup are not files of the system, so they need a `Vfs` of their own.
    pub vfs: Arc<dyn Vfs>,
    /// The directory of `engine.db`.
    pub store: PathBuf,
    /// The directory of the WAL, if it was found.
    pub log: Option<PathBuf>,
    /// The backup, if the files are in one.
    pub backup: Option<PathBuf>,
    /// The temporary directory that has the files, if they were made from a snapshot. It goes with the last clone.
    pub _unpacked: Option<Arc<tempfile::TempDir>>,
}

pub(crate) const STORE_FILE: &str = "engine.db";
/// This file tells the daemon that the directory is Cairn's and not etcd's. It must exist before the WAL does,
/// because WAL files have names like etcd's.
pub(crate) const MARK: &str = "CAIRN";

impl MemberPaths {
    /// Finds a member's directories, for a command that copies or repairs them.
    pub(crate) fn find(args: &cli::MemberArgs) -> Outcome<MemberPaths> {
        MemberPaths::find_dir(&args.dir, args.wal_dir.as_deref())?.with_known_data()
    }

    /// Does the same, and also accepts a member that has set its damaged store aside, or has lost it.
    pub(crate) fn find_damaged(args: &cli::MemberArgs) -> Outcome<MemberPaths> {
        MemberPaths::find(args).and_then(MemberPaths::with_keys).or_else(|missing| {
            let mut candidates = store_dirs(&args.dir)?.into_iter();
            let log_of = |store: &Path| args.wal_dir.clone().unwrap_or_else(|| default_log(store));
            // etcd's directories have segments too, but no mark.
            let has_only_log = |dir: &Path| {
                dir.join(MARK).exists() && !dir.join(STORE_FILE).exists() && has_segments(&log_of(dir))
            };
            let is_member = |dir: &PathBuf| {
                !dir.ends_with(UNFINISHED_DIR) && (quarantine_file(dir).is_file() || has_only_log(dir))
            };
            let store = candidates.find(is_member).ok_or(missing)?;
            let log = log_of(&store);
            let paths = MemberPaths::in_dirs(&store, log.is_dir().then_some(log));
            if let Ok(store) = Store::open_file(&paths.vfs, paths.store_or_quarantined(), SCHEMA) {
                paths.refuse_witness(&store)?;
            }
            Ok(paths)
        })
    }

    /// Returns the store's file, or the damaged one if the member has set that aside and has got no other.
    pub(crate) fn store_or_quarantined(&self) -> PathBuf {
        let aside = quarantine_file(&self.store);
        if !self.store_file().exists() && aside.exists() { aside } else { self.store_file() }
    }

    /// A cluster that is made from the store of a witness would be empty, and would have no authentication.
    fn refuse_witness(&self, store: &Store) -> Outcome<()> {
        // The command itself reports a store that cannot be read.
        if !is_witness_store(store.view()).unwrap_or(false) {
            return Ok(());
        }
        Err(Failure::Unable(format!(
            "{} does not have etcd's data yet, because its takeover is unfinished: start the member until it has \
             them, use only other members, or see \"If a member fails\" in docs/replacing.md",
            self.store.display()
        )))
    }

    /// Returns the kind of the store in a directory or a backup, if it can be opened. It prints no warning.
    pub(crate) fn kind_at(path: &Path) -> Option<StoreKind> {
        if path.is_file() {
            return MemberPaths::in_backup(path).ok()?.kind();
        }
        store_dirs(path).ok()?.iter().find_map(|dir| MemberPaths::in_dirs(dir, None).kind())
    }

    pub(crate) fn kind(&self) -> Option<StoreKind> {
        Store::open(&self.vfs, &self.store, SCHEMA).ok().as_ref().map(StoreKind::of)
    }

    /// Refuses the store of a witness, and one whose trees only its program knows.
    pub(crate) fn with_known_data(self) -> Outcome<MemberPaths> {
        let Ok(store) = Store::open(&self.vfs, &self.store, SCHEMA) else { return Ok(self) };
        self.refuse_witness(&store)?;
        if StoreKind::of(&store) == StoreKind::OwnTrees { Err(self.unknown_trees()) } else { Ok(self) }
    }

    /// Also refuses a store without keys.
    pub(crate) fn with_keys(self) -> Outcome<MemberPaths> {
        if self.kind() != Some(StoreKind::Revisions) {
            return self.with_known_data();
        }
        let dir = self.store.display();
        Err(Failure::Unable(format!("{dir} is a RevisionStore, which has no keys: use info, dump or backup")))
    }

    pub(crate) fn unknown_trees(&self) -> Failure {
        Failure::Unable(format!(
            "{} has trees that only the program which embeds the engine knows: check them there, with Db::verify",
            self.store.display()
        ))
    }

    /// Finds a member's directories or a backup, for a command that only reads.
    pub(crate) fn find_readable(args: &cli::MemberArgs) -> Outcome<MemberPaths> {
        if !args.dir.is_file() {
            return MemberPaths::find_dir(&args.dir, args.wal_dir.as_deref());
        }
        let file = &args.dir;
        match format_of(file)? {
            FileFormat::Backup if args.wal_dir.is_some() => {
                let file = file.display();
                Err(Failure::Usage(format!(
                    "{file} is a backup and has its log with it: leave out --wal-dir"
                )))
            }
            FileFormat::Backup => MemberPaths::in_backup(file),
            FileFormat::Bbolt => Err(Failure::Unable(match check_database_is_current(file) {
                Err(outdated) => format!("{} {outdated}", file.display()),
                Ok(()) => format!(
                    "{} is a database or a snapshot of etcd: look at it with etcdutl snapshot status, or restore it \
                     with cairnctl snapshot restore",
                    file.display()
                ),
            })),
            _ => {
                let file = file.display();
                Err(Failure::Unable(format!(
                    "{file} is a file and no backup: name the directory that it is in"
                )))
            }
        }
    }

    /// Does the same for a command that needs no WAL.
    pub(crate) fn find_readable_store(args: &cli::StoreDir) -> Outcome<MemberPaths> {
        MemberPaths::find_readable(&cli::MemberArgs { dir: args.dir.clone(), wal_dir: None })
    }

    /// Finds the files in a backup.
    pub(crate) fn in_backup(file: &Path) -> Outcome<MemberPaths> {
        let files = BackupFiles::open(&StdVfs, file)?;
        let store = file.to_path_buf();
        let log = files.log_dir();
        Ok(MemberPaths { vfs: Arc::new(files), backup: Some(store.clone()), store, log, _unpacked: None })
    }

    /// Takes the files in the directories `store` and `log`.
    pub(crate) fn in_dirs(store: &Path, log: Option<PathBuf>) -> MemberPaths {
        MemberPaths { vfs: Arc::new(StdVfs), store: store.to_path_buf(), log, backup: None, _unpacked: None }
    }

    fn find_dir(dir: &Path, wal_dir: Option<&Path>) -> Outcome<MemberPaths> {
        if let Some(log) = wal_dir.filter(|log| !log.is_dir()) {
            return Err(Failure::Unable(format!("{} is no directory", log.display())));
        }
        let has_finished = dir.join("member").exists() || dir.join(STORE_FILE).exists();
        let has_only_unfinished = dir.join(UNFINISHED_DIR).exists() && !has_finished;
        if dir.ends_with(UNFINISHED_DIR) || has_only_unfinished {
            return Err(Failure::Unable(format!(
                "{} is unfinished: the command that makes it still runs, or must be repeated",
                dir.display()
            )));
        }
        let candidates = store_dirs(dir)?;
        let Some(store) = candidates.iter().find(|dir| dir.join(STORE_FILE).is_file()) else {
            return Err(Failure::Unable(missing(dir, &candidates)));
        };
        let beside = Some(default_log(store)).filter(|log| log.is_dir());
        let log = wal_dir.map(Path::to_path_buf).or(beside);
        // The commands would call it damage.
        if let Some(log) = &log
            && store.join(MARK).exists()
            && std::fs::read_dir(log).is_ok_and(|mut entries| entries.next().is_none())
        {
            eprintln!("engine: warning: {} is empty: check that the WAL's volume is mounted", log.display());
        }
        // No command refuses such a copy, and a backup or a new store made from it no longer shows the loss.
        if let Some(lost) = log.as_ref().and_then(|log| LogSurvey::lost_end_of_copy(&StdVfs, log)) {
            eprintln!(
                "engine: warning: {} is a copy, and lacks writes: its original had entries up to {}",
                dir.display(),
                lost.last_index
            );
        }
        Ok(MemberPaths::in_dirs(store, log))
    }

    /// Finds the directory of the store, for a command that needs no WAL.
    pub(crate) fn find_store(args: &cli::StoreDir) -> Outcome<PathBuf> {
        Ok(MemberPaths::find_dir(&args.dir, None)?.store)
    }

    /// Finds the WAL's directory, and the store that it belongs to. A WAL may also be alone, without a store.
    pub(crate) fn find_log(args: &cli::MemberArgs) -> Outcome<(PathBuf, Option<MemberPaths>)> {
        let alone = args.wal_dir.as_ref().unwrap_or(&args.dir);
        match MemberPaths::find_readable(args) {
            Ok(paths) => match paths.log.clone() {
                Some(log) => Ok((log, Some(paths))),
                None => Err(paths.without_log()),
            },
            Err(_) if has_segments(alone) => Ok((alone.clone(), None)),
            Err(missing) => match MemberPaths::find_damaged(args) {
                Ok(MemberPaths { log: Some(log), .. }) => Ok((log, None)),
                _ => Err(missing),
            },
        }
    }

    /// Returns the error for a command that needs the WAL and has none.
    pub(crate) fn without_log(&self) -> Failure {
        let beside = self.default_log();
        Failure::Unable(format!("there is no log in {}: say where it is with --wal-dir", beside.display()))
    }

    /// Returns where the WAL is without `--wal-dir`.
    pub(crate) fn default_log(&self) -> PathBuf {
        default_log(&self.store)
    }

    /// Returns the file that holds the store.
    pub(crate) fn store_file(&self) -> PathBuf {
        self.backup.clone().unwrap_or_else(|| self.store.join(STORE_FILE))
    }
}

pub(crate) fn format_of(file: &Path) -> Outcome<FileFormat> {
    let format = std::fs::File::open(file).and_then(|file| FileFormat::of_file(&file));
    format.map_err(|error| Failure::io("read", file, &error))
}

fn has_segments(dir: &Path) -> bool {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).any(|path| path.extension().is_some_and(|end| end == "wal"))
}

/// Returns where the store may be, if `dir` is a data directory or its `member`.
fn store_dirs(dir: &Path) -> Outcome<[PathBuf; 3]> {
    let data_dir = resolve_data_dir(dir).map_err(|error| Failure::Unable(error.to_string()))?;
    Ok([dir.to_path_buf(), data_dir.join("member"), dir.join("snap/member")])
}

fn default_log(store: &Path) -> PathBuf {
    // A relative path may begin inside etcd's data directory.
    let from_root = || outer_wal_dir(&std::path::absolute(store).ok()?);
    outer_wal_dir(store).or_else(from_root).unwrap_or_else(|| store.join("wal"))
}

fn missing(dir: &Path, candidates: &[PathBuf]) -> String {
    let dir_text = dir.display();
    let has_mark = candidates.iter().any(|dir| dir.join(MARK).exists());
    let database = dir.join("member/snap/db");
    if database.exists() && !has_mark {
        if let Err(outdated) = check_database_is_current(&database) {
            return format!("{} {outdated}", database.display());
        }
        return format!("{dir_text} is etcd's: look at it with etcdutl, or move it with cairnctl restore");
    }
    if let Some(aside) = candidates.iter().map(|dir| quarantine_file(dir)).find(|file| file.exists()) {
        return format!(
            "the member has set its damaged store aside as {}, and waits for that of a peer: if none is sound, run \
             cairnctl recover, or engine surgery salvage",
            aside.display()
        );
    }
    if dir.is_file() {
        return format!("{dir_text} is a file: name the directory that it is in");
    }
    if !dir.exists() {
        return format!("{dir_text} does not exist");
    }
    format!("there is no store in {dir_text}: neither {STORE_FILE} nor member/{STORE_FILE} is there")
}
