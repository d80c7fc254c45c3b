// SPDX-License-Identifier: Apache-2.0
//! The files of an embedded store, of either kind.
//!
//! Owns      their paths, the order in which they are created, and the replay of the WAL.
//! Holds     1. the WAL is created before the tree file, and an open after a crash in between finishes the work;
//!           2. a store that lost its WAL or its tree file does not open, so it never looks empty. Nor does a directory
//!              in which a restore was interrupted;
//!           3. an open erases no checkpoint and no entry unless the WAL continues the tree file.
//! Never     applies an entry.

use std::hash::{BuildHasher, RandomState};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::anchor::AnchoredVfs;
use crate::commit::CommitMeta;
use crate::db::Db;
use crate::error::{Corruption, Error, Result};
use crate::inspect::Store;
use crate::io::{FileLock, OpenHow, VFile, Vfs};
use crate::options::Options;
use crate::recover::{FILE_NAME, LOCK_NAME, RecoveryReport, lock};
use crate::schema::{InstallId, Schema};
use crate::snapshot::{self, RestoreLog, RestoreTo};
use crate::wal::join::LogSurvey;
use crate::wal::segment::seq_of;
use crate::wal::{Entry, Evidence, HardState, LogBase, LogInspector, LogPart, Wal, WalOptions};

/// There are no elections, so all entries have one term.
pub const EMBEDDED_TERM: u64 = 1;
const WAL_DIR: &str = "wal";
/// The `engine` tool puts a store into this subdirectory, and builds it in the second.
const TOOL_DIR: &str = "member";
const UNFINISHED_TOOL_DIR: &str = "member.partial";
const NAME_IS_RESERVED: &str = "the store in its parent directory would no longer open: choose another path";
const RESTORE_MARK: &str = "RESTORING";
/// The maximum number of bytes of the WAL that a replay reads at a time.
const REPLAY_BYTES: usize = 8 << 20;

/// The type that created a store. Its WAL has this number where a member's has the member id, which is a hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EmbeddedKind {
    RevisionStore = 1,
    Database = 2,
}

impl EmbeddedKind {
    pub fn of_log_owner(id: u64) -> Option<EmbeddedKind> {
        [EmbeddedKind::RevisionStore, EmbeddedKind::Database].into_iter().find(|kind| *kind as u64 == id)
    }

    /// Returns the kind of the store in `dir`, if that is an embedded one whose WAL can be read.
    pub fn of_dir(vfs: &dyn Vfs, dir: &Path) -> Option<EmbeddedKind> {
        let owner_in = |dir: &Path| Wal::owner(vfs, &dir.join(WAL_DIR)).ok().flatten();
        EmbeddedKind::of_log_owner(owner_in(&dir.join(TOOL_DIR)).or_else(|| owner_in(dir))?)
    }

    fn check_owner(self, file: &Path, owner: u64) -> Result<()> {
        let found = match EmbeddedKind::of_log_owner(owner) {
            Some(kind) if kind == self => return Ok(()),
            Some(other) => format!("a {other:?}"),
            None => "a member of a cluster".to_owned(),
        };
        Err(unusable(file, format!("it is {found}, and not a {self:?}: check the path")))
    }

    fn wal_options(self, vfs: Arc<dyn Vfs>) -> WalOptions {
        let mut wal = WalOptions::new(vfs, self as u64, random());
        // Only a replay reads the log.
        wal.cache_bytes = 0;
        wal.tolerates_full_disk = true;
        wal
    }
}

pub struct StoreFiles {
    pub wal: Wal,
    /// Holds the lock of the directory, so it is dropped after the WAL.
    pub db: Db,
    pub wal_dir: PathBuf,
    pub(super) tree: Arc<dyn VFile>,
    kind: EmbeddedKind,
    /// A backup holds this while it reads the WAL, so that no segment is released.
    release_turn: Mutex<()>,
    _dir_lock: Option<Box<dyn FileLock>>,
}

impl StoreFiles {
    /// Opens the store in `dir`, or creates it.
    pub fn open(dir: &Path, kind: EmbeddedKind, schema: Schema, options: Options) -> Result<StoreFiles> {
        let vfs = options.vfs.clone();
        let dir = &locate(&*vfs, dir, kind)?;
        let wal_dir = dir.join(WAL_DIR);
        let tree_file = dir.join(FILE_NAME);
        let log_vfs = Arc::new(AnchoredVfs::new(vfs.clone(), tree_file.clone()));
        let wal_options = kind.wal_options(log_vfs.clone());
        vfs.create_dir(dir).map_err(|e| Error::io("create", dir, None, e))?;
        let dir_lock = if kind == EmbeddedKind::Database { lock_dir(&*vfs, dir)? } else { None };
        // The tree file takes this lock itself, but the log is made before it.
        let locked = lock(dir, &options)?;
        if let Some(owner) = Wal::owner(&*vfs, &wal_dir)? {
            kind.check_owner(dir, owner)?;
        }
        if exists(&*vfs, &tree_file)? {
            drop(locked);
            let (db, recovered) =
                Db::open_if(dir, schema, options, |found| check_log(&*vfs, &wal_dir, found))?;
            let tree = log_vfs.anchor()?;
            let (wal, _) = Wal::open(&wal_dir, wal_options, evidence_of(&recovered))?;
            if kind == EmbeddedKind::Database {
                // A restore has ended before its last step.
                remove_restore_mark(&*vfs, dir)?;
            }
            return Ok(StoreFiles {
                wal,
                db,
                wal_dir,
                tree,
                kind,
                release_turn: Mutex::default(),
                _dir_lock: dir_lock,
            });
        }
        refuse_unfinished_copy(&*vfs, dir)?;
        let (wal, install) = if Wal::exists(&*vfs, &wal_dir)? {
            let end = LogSurvey::read(&*vfs, &wal_dir)?.end;
            if end.last_index > 0 {
                return Err(Error::io("open", &tree_file, None, ErrorKind::NotFound.into()));
            }
            let evidence = Evidence { applied_index: 0, applied_term: 0, install: end.base.install };
            (Wal::open(&wal_dir, wal_options, evidence)?.0, evidence.install)
        } else {
            let install = InstallId(random());
            (Wal::create(&wal_dir, wal_options, LogBase { index: 0, term: 0, install })?, install)
        };
        drop(locked);
        let db = Db::create(dir, schema, install, options)?;
        let tree = log_vfs.anchor()?;
        Ok(StoreFiles { wal, db, wal_dir, tree, kind, release_turn: Mutex::default(), _dir_lock: dir_lock })
    }

    /// Returns false if an open would create a store in `dir`, or finish creating one.
    pub fn exist(dir: &Path, kind: EmbeddedKind, vfs: &dyn Vfs) -> Result<bool> {
        let dir = &locate(vfs, dir, kind)?;
        if exists(vfs, &dir.join(FILE_NAME))? {
            return Ok(true);
        }
        refuse_unfinished_copy(vfs, dir)?;
        let wal_dir = dir.join(WAL_DIR);
        Ok(Wal::exists(vfs, &wal_dir)? && LogSurvey::read(vfs, &wal_dir)?.end.last_index > 0)
    }

    /// Opens the store in `dir` without writing to any file. Returns its newest checkpoint as a store whose commits stay
    /// in memory, and the entries that it lacks. Until that store is dropped, only other readers can open `dir`.
    pub fn read(
        dir: &Path,
        kind: EmbeddedKind,
        schema: Schema,
        options: Options,
    ) -> Result<(Db, Vec<Entry>)> {
        let vfs = options.vfs.clone();
        let dir = &locate(&*vfs, dir, kind)?;
        let wal_dir = dir.join(WAL_DIR);
        let locks = ReaderLocks::take(&*vfs, dir)?;
        if let Some(owner) = Wal::owner(&*vfs, &wal_dir)? {
            kind.check_owner(dir, owner)?;
        }
        let db = Store::open(&vfs, dir, schema)?.in_memory_under(Box::new(locks), options)?;
        let CommitMeta { applied_index: index, applied_term: term, .. } = *db.view().meta();
        let install = db.install_id();
        let evidence = Evidence { applied_index: index, applied_term: term, install };
        let log = LogInspector::open_after(&*vfs, &wal_dir, index, || Ok(Some(evidence)))?;
        check_embedded_log(&*vfs, &wal_dir, &log)?;
        Ok((db, LogPart::behind(&log, LogBase { index, term, install })?.entries))
    }

    /// Passes the entries that the tree file lacks to `apply`, in bounded parts.
    pub fn replay(&self, mut apply: impl FnMut(&[Entry]) -> Result<()>) -> Result<()> {
        let mut next = self.db.view().meta().applied_index + 1;
        let last = self.wal.last_index();
        self.db.log_durable(last);
        while next <= last {
            let entries = self.wal.read(next, last + 1, REPLAY_BYTES)?;
            next = entries.last().ok_or_else(|| self.bad_entry(next))?.index + 1;
            apply(&entries)?;
        }
        Ok(())
    }

    /// Takes the disk space for entries with these lengths of data. Nothing is written if that fails.
    pub fn reserve_log(&self, entry_bytes: impl Iterator<Item = usize>) -> Result<()> {
        self.wal.reserve(entry_bytes)
    }

    /// Removes the segments that no checkpoint needs.
    pub(super) fn release_log(&self) -> Result<()> {
        let _turn = self.release_turn.lock();
        self.wal.release(self.db.log_floor())
    }

    fn bad_entry(&self, index: u64) -> Error {
        Corruption::new(&self.wal_dir, format!("entry {index} of the log")).into()
    }

    /// Writes the newest checkpoint to a new file, and the entries that it lacks up to `applied_index`. Returns the
    /// checkpoint's stamp.
    pub fn backup(&self, to: &Path, applied_index: u64) -> Result<u64> {
        if to.as_os_str().is_empty() {
            return Err(unusable(to, "the path is empty: name a file"));
        }
        if is_tool_dir_of_store(&*self.db.shared().options().vfs, to)? {
            return Err(unusable(to, NAME_IS_RESERVED));
        }
        let turn = self.release_turn.lock();
        let snapshot = self.db.snapshot()?;
        let CommitMeta { applied_index: index, applied_term: term, .. } = snapshot.header().meta;
        let log = LogPart {
            member_id: self.kind as u64,
            base: LogBase { index, term, install: self.db.install_id() },
            hard_state: HardState::default(),
            entries: self.wal.read(index + 1, applied_index.max(index) + 1, usize::MAX)?,
        };
        drop(turn);
        assert!(log.last_index() >= applied_index, "the log has all that the newest checkpoint lacks");
        snapshot::backup(&snapshot, Some(&log), &*self.db.shared().options().vfs, to, &mut |_| {})?;
        Ok(snapshot.header().stamp)
    }

    /// Creates a store from a backup, in a directory that has none.
    pub fn restore(
        from: &Path,
        dir: &Path,
        kind: EmbeddedKind,
        schema: Schema,
        options: Options,
    ) -> Result<()> {
        let vfs = options.vfs.clone();
        let dir = locate(&*vfs, dir, kind)?;
        let mark = dir.join(RESTORE_MARK);
        let has_own_log = !exists(&*vfs, &mark)? && Wal::exists(&*vfs, &dir.join(WAL_DIR))?;
        if has_own_log || exists(&*vfs, &dir.join(FILE_NAME))? {
            return Err(unusable(&dir, "it has a store already: restore into an empty directory"));
        }
        // If the restore fails, this mark keeps a later open from creating an empty store.
        let marked = vfs
            .create_dir(&dir)
            .and_then(|()| vfs.open(&mark, OpenHow::Create))
            .and_then(|_| vfs.sync_dir(&dir));
        marked.map_err(|e| Error::io("create", &mark, None, e))?;
        kind.check_owner(from, snapshot::read_head(&*vfs, from)?.log.map_or(0, |log| log.member_id))?;
        discard_unfinished_restore(&dir, &options)?;
        let log = RestoreLog { dir: dir.join(WAL_DIR), options: kind.wal_options(vfs.clone()), then: None };
        let to = RestoreTo { dir, schema, options, install: InstallId(random()), log: Some(log) };
        snapshot::restore(from, &to, &mut |_| {})?;
        remove_restore_mark(&*vfs, &to.dir)
    }
}

/// Keeps a second writer out even if an operator has removed the lock file. NFS cannot lock a directory.
fn lock_dir(vfs: &dyn Vfs, dir: &Path) -> Result<Option<Box<dyn FileLock>>> {
    match vfs.lock(dir) {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(Error::Locked { file: dir.to_owned() }),
        locked => Ok(locked.ok()),
    }
}

/// Both locks of a writer, shared. A copy may lack the lock file, and NFS cannot lock a directory, so one is enough.
#[derive(Debug)]
struct ReaderLocks {
    _held: Vec<Box<dyn FileLock>>,
}

impl FileLock for ReaderLocks {}

impl ReaderLocks {
    fn take(vfs: &dyn Vfs, dir: &Path) -> Result<ReaderLocks> {
        let mut held = Vec::new();
        let mut first_failure = None;
        for path in [dir.to_owned(), dir.join(LOCK_NAME)] {
            match vfs.lock_shared(&path) {
                Ok(lock) => held.push(lock),
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    return Err(Error::Locked { file: path });
                }
                Err(error) => first_failure = first_failure.or(Some(Error::io("lock", &path, None, error))),
            }
        }
        match first_failure {
            Some(failure) if held.is_empty() => Err(failure),
            _ => Ok(ReaderLocks { _held: held }),
        }
    }
}

fn random() -> u64 {
    RandomState::new().hash_one(())
}

fn evidence_of(found: &RecoveryReport) -> Evidence {
    let CommitMeta { applied_index, applied_term, .. } = found.meta;
    Evidence { applied_index, applied_term, install: found.install_id }
}

fn check_log(vfs: &dyn Vfs, wal_dir: &Path, found: &RecoveryReport) -> Result<()> {
    let evidence = evidence_of(found);
    match LogInspector::open_after(vfs, wal_dir, evidence.applied_index, || Ok(Some(evidence))) {
        Err(error) if error.is_corrupt() && found.fell_back => {
            let what = "its newest checkpoint, and the WAL does not continue an older one";
            Err(Corruption::new(&wal_dir.with_file_name(FILE_NAME), what).into())
        }
        log => check_embedded_log(vfs, wal_dir, &log?),
    }
}

/// Refuses two WALs that a member accepts, because its cluster replaces their entries.
///
/// # Errors
/// [`Error::Corrupt`] if the WAL of an embedded store was compared with the tree file of another one, or if that of a
/// `Database` is a copy that lacks the end of its original.
pub fn check_embedded_log(vfs: &dyn Vfs, wal_dir: &Path, log: &LogInspector) -> Result<()> {
    let Some(kind) = EmbeddedKind::of_log_owner(log.member_id) else { return Ok(()) };
    if log.void {
        let what = format!("the WAL belongs to another `{FILE_NAME}`: keep the files of a store together");
        return Err(Corruption::new(wal_dir, what).into());
    }
    if kind == EmbeddedKind::Database
        && let Some(lost) = LogSurvey::lost_end_of_copy(vfs, wal_dir)
    {
        return Err(lost.damage.into());
    }
    Ok(())
}

/// Removes the WAL of a restore that was interrupted before its tree file was complete.
fn discard_unfinished_restore(dir: &Path, options: &Options) -> Result<()> {
    let vfs = &*options.vfs;
    let wal_dir = dir.join(WAL_DIR);
    if !exists(vfs, &wal_dir)? {
        return Ok(());
    }
    let _locked = lock(dir, options)?;
    // Another restore may have finished meanwhile.
    if exists(vfs, &dir.join(FILE_NAME))? {
        return Ok(());
    }
    let is_segment = |file: &&PathBuf| seq_of(file).is_some();
    let removed = vfs
        .list(&wal_dir)
        .and_then(|files| files.iter().filter(is_segment).try_for_each(|file| vfs.remove(file)));
    removed.and_then(|()| vfs.sync_dir(&wal_dir)).map_err(|e| Error::io("empty", &wal_dir, None, e))
}

fn remove_restore_mark(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
    let mark = dir.join(RESTORE_MARK);
    if !exists(vfs, &mark)? {
        return Ok(());
    }
    vfs.remove(&mark).and_then(|()| vfs.sync_dir(dir)).map_err(|e| Error::io("remove", &mark, None, e))
}

/// Returns the directory of the tree file: `dir`, or the subdirectory that the `engine` tool has made.
fn locate(vfs: &dyn Vfs, dir: &Path, kind: EmbeddedKind) -> Result<PathBuf> {
    if dir.as_os_str().is_empty() && kind == EmbeddedKind::Database {
        return Err(unusable(dir, "the path is empty: name a directory"));
    }
    // The log creates files long after the open, and the program may have changed its working directory by then.
    let dir = &*vfs.absolute(dir);
    if is_tool_dir_of_store(vfs, dir)? && kind == EmbeddedKind::Database {
        return Err(unusable(dir, NAME_IS_RESERVED));
    }
    let inner = dir.join(TOOL_DIR);
    if !exists(vfs, &inner)? {
        return Ok(dir.to_owned());
    }
    match EmbeddedKind::of_dir(vfs, &inner) {
        // Releases have allowed a `RevisionStore` beside any other files.
        None if kind == EmbeddedKind::RevisionStore => Ok(dir.to_owned()),
        _ if exists(vfs, &dir.join(FILE_NAME))? => {
            Err(unusable(dir, "it has a second store in `member`: move that away"))
        }
        _ if exists(vfs, &inner.join(FILE_NAME))? => Ok(inner),
        _ => Err(Error::io("open", &inner.join(FILE_NAME), None, ErrorKind::NotFound.into())),
    }
}

fn is_tool_dir_of_store(vfs: &dyn Vfs, path: &Path) -> Result<bool> {
    Ok(path.ends_with(TOOL_DIR) && exists(vfs, &path.with_file_name(FILE_NAME))?)
}

fn refuse_unfinished_copy(vfs: &dyn Vfs, dir: &Path) -> Result<()> {
    for name in [UNFINISHED_TOOL_DIR, RESTORE_MARK] {
        if exists(vfs, &dir.join(name))? {
            let cause = "a restore or copy into it has not finished: repeat that, or delete the directory";
            return Err(unusable(dir, cause));
        }
    }
    Ok(())
}

fn unusable(path: &Path, cause: impl Into<String>) -> Error {
    Error::Unusable { path: path.into(), cause: cause.into().into() }
}

fn exists(vfs: &dyn Vfs, path: &Path) -> Result<bool> {
    vfs.exists(path).map_err(|e| Error::io("look for", path, None, e))
}
