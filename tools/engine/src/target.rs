// SPDX-License-Identifier: Apache-2.0
//! A new data directory: built under a temporary name, and renamed once it is complete.
//!
//! Owns      `member.partial` in the given directory, which becomes `member` in the end; the mark in a separate WAL
//!           directory; and the lock that distinguishes a running command from a leftover.
//! Holds     1. a directory that has a member is refused before anything is written;
//!           2. `member` exists only if it is whole and durable;
//!           3. an interrupted command leaves `member.partial`, so that no member starts empty there. The next
//!              command takes it over;
//!           4. a failed command leaves the directory as it found it: missing, empty, or marked as unfinished;
//!           5. what root makes belongs to the owner of its place.
//! Never     touches files that no such command made.

use cairn_common::text::shell_word;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, Read, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_backup::load;
use cairn_core::PeerRecord;
use cairn_core::data_dir_owner::{DataDirOwner, UNFINISHED_COMMAND, UNFINISHED_DIR, UNFINISHED_LOG};
use cairn_engine::embedded::EmbeddedKind;
use cairn_engine::io::{StdVfs, Vfs};
use cairn_engine::wal::{LogPart, WalOptions};
use cairn_engine::{Db, InstallId};
use cairn_mvcc::SCHEMA;
use cairn_takeover::resolve_data_dir;
use tempfile::TempDir;

use crate::interrupt::{self, OutputStage};
use crate::member_paths::{MARK, STORE_FILE};
use crate::outcome::{Failure, Outcome};
use crate::owner::{Owner, missing_dirs};
use cairn_engine::io::parent_of;

/// Only the owner may read a member's files.
const DIR_MODE: u32 = 0o700;

pub(crate) struct NewDataDir {
    dir: PathBuf,
    partial: PathBuf,
    /// The directory of the WAL, if it is outside the data directory.
    log: Option<PathBuf>,
    made_dir: bool,
    /// Who gets the new files, if that is not this process.
    owner: Option<Owner>,
    /// The directories that this command has made on the way to `partial` and `log`.
    made_dirs: Vec<PathBuf>,
    /// An earlier command was interrupted here.
    resumed: bool,
    done: bool,
    /// The lock on `dir`.
    _lock: File,
}

impl NewDataDir {
    /// Begins a data directory in `dir`, and creates `dir` if it is missing.
    pub(crate) fn begin(dir: &Path) -> Outcome<NewDataDir> {
        refuse_member(dir)?;
        let partial = dir.join(UNFINISHED_DIR);
        let made_dir = !dir.exists();
        let resumed = partial.exists();
        let owner = Owner::of_place(dir);
        let made_dirs = missing_dirs(dir);
        if partial.is_symlink() {
            return Err(Failure::Unable(format!("{} is a symbolic link: remove it", partial.display())));
        }
        let parent = parent_of(dir);
        if !parent.exists() {
            StdVfs.create_dir(parent).map_err(|e| Failure::io("make", dir, &e))?;
        }
        let mut stage = interrupt::stage();
        // Both directories are made at once, so that `dir` is not seen empty.
        let made = DirBuilder::new().recursive(true).mode(DIR_MODE).create(&partial);
        made.map_err(|e| Failure::io("make", &partial, &e))?;
        let _lock = lock(dir)?;
        *stage = OutputStage::UnfinishedDir(dir.to_path_buf());
        drop(stage);
        let target = NewDataDir {
            dir: dir.to_path_buf(),
            partial,
            log: None,
            made_dir,
            owner,
            made_dirs,
            resumed,
            done: false,
            _lock,
        };
        // Another command may have finished before the lock was taken.
        refuse_member(dir)?;
        target.prepare().map_err(|e| Failure::io("prepare", &target.partial, &e))?;
        Ok(target)
    }

    fn prepare(&self) -> io::Result<()> {
        clear(&self.partial, UNFINISHED_COMMAND)?;
        write_synced(&self.partial.join(UNFINISHED_COMMAND), own_command().as_bytes())?;
        write_synced(&self.partial.join(MARK), b"")?;
        StdVfs.sync_dir(&self.partial)?;
        // Both exist already. These calls make their names durable.
        StdVfs.create_dir(&self.partial)?;
        StdVfs.create_dir(&self.dir)
    }

    /// Puts the WAL into `dir` if there is one. It must be missing, empty, or left by an interrupted command that
    /// made the same data directory.
    pub(crate) fn with_log_in(mut self, dir: Option<&Path>) -> Outcome<NewDataDir> {
        let Some(dir) = dir.filter(|dir| *dir != self.dir.join("member/wal")) else { return Ok(self) };
        self.made_dirs.extend(missing_dirs(dir));
        StdVfs.create_dir(dir).map_err(|e| Failure::io("make", dir, &e))?;
        let owner = fs::canonicalize(&self.dir).map_err(|e| Failure::io("find", &self.dir, &e))?;
        let owner = owner.as_os_str().as_bytes();
        let mark = dir.join(UNFINISHED_LOG);
        let files = fs::read_dir(dir).map_err(|e| Failure::io("list", dir, &e))?.count();
        // A command that was killed while it wrote the mark has left it empty.
        let is_leftover =
            fs::read(&mark).is_ok_and(|named| named == owner || (named.is_empty() && files == 1));
        if files > 0 && !is_leftover {
            return Err(Failure::Unable(format!("{} is not empty: name an empty --wal-dir", dir.display())));
        }
        self.log = Some(dir.to_path_buf());
        let marked = clear(dir, UNFINISHED_LOG).and_then(|()| write_synced(&mark, owner));
        marked.and_then(|()| StdVfs.sync_dir(dir)).map_err(|e| Failure::io("prepare", dir, &e))?;
        Ok(self)
    }

    /// The directory for the new store.
    pub(crate) fn store(&self) -> &Path {
        &self.partial
    }

    /// The directory for the new WAL.
    pub(crate) fn log(&self) -> PathBuf {
        self.log.clone().unwrap_or_else(|| self.partial.join("wal"))
    }

    /// Makes the new WAL from `part`.
    pub(crate) fn make_log(&self, part: &LogPart, install: InstallId) -> Outcome<()> {
        let wal = part.make_log(&self.log(), wal_options(part.member_id)?, install)?;
        // An embedded store may lie unopened for long, and has no peer that would show a lost end.
        if EmbeddedKind::of_log_owner(part.member_id).is_some() {
            wal.mark_end()?;
        }
        Ok(())
    }

    /// Renames the finished directory to `member`.
    pub(crate) fn finish(mut self) -> Outcome<()> {
        let member = self.dir.join("member");
        let failed = |error: io::Error| Failure::io("name", &member, &error);
        fs::remove_file(self.partial.join(UNFINISHED_COMMAND)).map_err(failed)?;
        // Without this file, a repair at the first start could undo a restore with the old cluster's store.
        let peers = self.peer_record().unwrap_or_default();
        write_synced(&self.partial.join(PeerRecord::FILE), &peers).map_err(failed)?;
        if let Err(error) = self.hand_over() {
            // A file system may forbid that to root. The data is whole all the same.
            eprintln!("Warning: cannot give {} to the owner of its place: {error}", self.dir.display());
        }
        // The names of the files must be durable before `member` is.
        StdVfs.sync_dir(&self.partial).map_err(failed)?;
        let mut stage = interrupt::stage();
        StdVfs.rename(&self.partial, &member).map_err(failed)?;
        // From here on a failure must not remove the log of the finished member.
        self.done = true;
        *stage = OutputStage::CompleteDir(self.dir.clone());
        StdVfs.sync_dir(&self.dir).map_err(failed)?;
        // If the command is killed before this, the member removes the mark at its start.
        if let Some(log) = &self.log {
            let mark = log.join(UNFINISHED_LOG);
            let removed = fs::remove_file(&mark).and_then(|()| StdVfs.sync_dir(log));
            removed.map_err(|e| Failure::io("remove", &mark, &e))?;
        }
        Ok(())
    }

    /// Returns `None` if the new files name no cluster.
    fn peer_record(&self) -> Option<Vec<u8>> {
        let vfs: Arc<dyn Vfs> = Arc::new(StdVfs);
        let mut owner = DataDirOwner::inspect(&vfs, &self.partial, &self.log()).ok()??;
        owner.read_log(&StdVfs, &self.log()).ok()?;
        Some(PeerRecord::encode(owner.cluster_id?, owner.member_id, &owner.members))
    }

    fn hand_over(&self) -> io::Result<()> {
        let Some(owner) = self.owner else { return Ok(()) };
        for tree in self.log.iter().chain([&self.partial]) {
            owner.take_tree(tree)?;
        }
        self.made_dirs.iter().try_for_each(|dir| owner.take_dir(dir))
    }

    /// Removes what this command made. The WAL goes first, so that a mark is the last thing to go.
    fn abandon(&self) -> io::Result<()> {
        self.log.iter().try_for_each(|log| clear(log, UNFINISHED_LOG))?;
        if self.resumed {
            return clear(&self.partial, UNFINISHED_COMMAND);
        }
        self.log.iter().try_for_each(|log| fs::remove_file(log.join(UNFINISHED_LOG)))?;
        fs::remove_dir_all(&self.partial)?;
        let mut stage = interrupt::stage();
        if matches!(*stage, OutputStage::UnfinishedDir(_)) {
            *stage = OutputStage::Nothing;
        }
        if self.made_dir { fs::remove_dir(&self.dir) } else { Ok(()) }
    }
}

impl Drop for NewDataDir {
    fn drop(&mut self) {
        if !self.done {
            // The caller reports the failure that led here. After an error here, it also says that the directory is
            // unfinished.
            self.abandon().ok();
        }
    }
}

/// Returns true if `dir` is the data directory or the WAL directory of an interrupted or running command.
pub(crate) fn is_unfinished(dir: &Path) -> bool {
    let is_unfinished_log = dir.join(UNFINISHED_LOG).exists();
    let is_unfinished_data = dir.join(UNFINISHED_DIR).exists() && !dir.join("member").exists();
    is_unfinished_log || is_unfinished_data
}

/// Refuses a directory that has a member.
pub(crate) fn refuse_member(dir: &Path) -> Outcome<()> {
    // Its program would go on using that store, and ignore the new one.
    if dir.join(STORE_FILE).exists() {
        return Err(Failure::Unable(format!(
            "{} has a store already: name a directory that has none",
            dir.display()
        )));
    }
    // A store does not open beside a `member` that is not its own.
    if dir.ends_with("member") && parent_of(dir).join(STORE_FILE).exists() {
        return Err(Failure::Unable(format!(
            "{} is inside the directory of a store: name a directory outside it",
            dir.display()
        )));
    }
    if !dir.join("member").exists() {
        return Ok(());
    }
    if resolve_data_dir(dir).is_ok_and(|resolved| resolved != dir) {
        return Err(Failure::Unable(format!(
            "the store of {} belongs on its volume member/snap: name a new directory, and then follow \"If member/snap \
             is a volume\" in docs/replacing.md",
            dir.display()
        )));
    }
    *interrupt::stage() = OutputStage::OccupiedDir(dir.to_path_buf());
    Err(Failure::Unable(format!("{} has a member already: name a directory that has none", dir.display())))
}

pub(crate) fn lock(dir: &Path) -> Outcome<File> {
    let file = File::open(dir).map_err(|e| Failure::io("open", dir, &e))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            Err(Failure::Unable(format!("another command is making {}: wait for it", dir.display())))
        }
        Err(TryLockError::Error(error)) => Err(Failure::io("lock", dir, &error)),
    }
}

/// Removes everything in `dir` except the file `spared`.
fn clear(dir: &Path, spared: &str) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else if entry.file_name() != spared {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

fn write_synced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::create(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

/// Returns a random number from the system.
pub(crate) fn random() -> Outcome<u64> {
    let path = Path::new("/dev/urandom");
    let mut bytes = [0; 8];
    let read = fs::File::open(path).and_then(|mut file| file.read_exact(&mut bytes));
    read.map_err(|e| Failure::io("read", path, &e))?;
    Ok(u64::from_le_bytes(bytes))
}

/// Returns the options for loading a store that founds a new cluster. It compresses as a member does: a backup of a
/// store that fitted its quota must fit it again.
pub(crate) fn store_options() -> cairn_engine::Options {
    let mut options = cairn_engine::Options::default();
    options.compress_values = true;
    options
}

/// Returns a random install id for a new store and its WAL.
pub(crate) fn install() -> Outcome<InstallId> {
    random().map(InstallId)
}

/// Returns the options of a member's new WAL.
pub(crate) fn wal_options(member_id: u64) -> Outcome<WalOptions> {
    let mut options = WalOptions::new(Arc::new(StdVfs), member_id, random()?);
    options.parity = true;
    Ok(options)
}

/// Makes a directory that only this user can read, and that goes when the result is dropped or a signal ends the command.
pub(crate) fn private_dir(prefix: &str, parent: &Path) -> Outcome<TempDir> {
    let mut scratch_dirs = interrupt::scratch_dirs()?;
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o700);
    let made = tempfile::Builder::new().prefix(prefix).permissions(mode).tempdir_in(parent);
    let made = made.map_err(|error| Failure::io("make a directory in", parent, &error))?;
    scratch_dirs.push(made.path().to_path_buf());
    Ok(made)
}

/// Changes a new store in one transaction, outside its WAL.
pub(crate) fn edit_store<T>(
    dir: &Path,
    edit: impl FnOnce(&mut cairn_mvcc::Batch<'_>) -> Outcome<T>,
) -> Outcome<T> {
    let (db, _) = Db::open(dir, SCHEMA, cairn_engine::Options::default())?;
    let meta = db.view().meta().clone();
    let mut store = cairn_mvcc::Store::open(db.clone())?;
    let mut batch = store.batch()?;
    let result = edit(&mut batch)?;
    batch.commit(meta.applied_index, meta.applied_term)?;
    load::settle(&db)?;
    db.confirm()?;
    Ok(result)
}

/// The flags of `cairnctl` whose values may be secret. Commands on files do not need them.
const SECRET_FLAGS: [&str; 3] = ["--user", "--password", "--auth-jwt-token"];

/// Returns a command line that repeats this process. It has no credentials, because a member may log it.
pub fn own_command() -> String {
    let mut words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let mut words_left = Vec::new();
    while let Some(word) = words.next() {
        if SECRET_FLAGS.contains(&word.as_str()) {
            words.next();
        } else if word.split_once('=').is_none_or(|(flag, _)| !SECRET_FLAGS.contains(&flag)) {
            words_left.push(shell_word(&word));
        }
    }
    match std::env::current_dir() {
        Ok(dir) => format!("cd {} && {}", shell_word(&dir.to_string_lossy()), words_left.join(" ")),
        // A process without a working directory can only have used absolute paths.
        Err(_) => words_left.join(" "),
    }
}
