// SPDX-License-Identifier: Apache-2.0
//! The key-value store for applications that embed the engine.
//!
//! Owns      its offered calls, and the order of an open and a close.
//! Holds     its tree file and its WAL entries are those of a member, so the tools read them, and a restore creates a
//!           cluster from them.
//! Never     has leases or users.

mod command;
mod commit_queue;
mod disk_guard;
mod entries;
mod entry;
mod error;
mod key_history;
mod keys;
mod rows;
mod snapshot;
mod transaction;
mod watcher;
mod writer;

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use cairn_engine::Options;
use cairn_engine::embedded::{EmbeddedKind, StoreFiles};

use crate::read::Reader;
use crate::store::Store;
use crate::trees::SCHEMA;
use command::Command;
use commit_queue::CommitQueue;
pub use entries::Entries;
pub use entry::{Entry, KeyChange};
pub use error::DatabaseError;
use error::Result;
pub use key_history::KeyHistory;
pub use keys::Keys;
pub use snapshot::Snapshot;
pub use transaction::{Condition, Transaction};
use watcher::Subscriptions;
pub use watcher::Watcher;
use writer::{Applied, Writer};

/// A small database makes small checkpoints, so its WAL stays short.
const OVERLAY_BYTES_MIN: u64 = 16 << 20;
/// With random writes to a large index, each checkpoint rewrites most of it, so they must be rare.
const OVERLAY_BYTES_MAX: u64 = 128 << 20;
/// A process has 128 TiB of addresses, and may open thousands of databases. A larger file gets a larger map.
const MAP_RESERVE: u64 = 16 << 30;
/// The size of an empty tree file. A close cuts the file to a multiple of it.
const FILE_UNIT_BYTES: u64 = 128 << 10;

/// A durable, ordered key-value store with history, in one directory.
///
/// Each write that changes something gets the next *revision*, and is on disk when it returns. Old revisions stay
/// readable until you [`compact`](Database::compact) them. Threads share a `Database` by reference or in an `Arc`, and
/// their concurrent writes share one fsync.
///
/// ```
/// # let dir = tempfile::tempdir()?;
/// let db = cairn_mvcc::Database::open(&dir)?;
/// let revision = db.put("color", "red")?;
/// db.delete("color")?;
///
/// assert_eq!(db.get("color")?, None);
/// assert_eq!(db.snapshot_at(revision)?.get("color")?, Some(b"red".to_vec()));
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Database {
    reader: Arc<Reader>,
    /// `None` if the database is read-only.
    writer: Option<Writer>,
    queue: CommitQueue<Command, Applied>,
    subscriptions: Arc<Subscriptions>,
    is_closed: bool,
}

impl Database {
    /// Opens the database in `dir`, or creates it. It recovers from a crash by itself.
    ///
    /// # Errors
    /// [`DatabaseError::Storage`] if the directory is in use, is corrupt, or contains another kind of store.
    pub fn open(dir: impl AsRef<Path>) -> Result<Database> {
        Database::open_with(dir, Database::default_options())
    }

    /// Opens the database in `dir`, and creates none.
    ///
    /// # Errors
    /// [`DatabaseError::NotFound`], and those of [`open`](Database::open).
    pub fn open_existing(dir: impl AsRef<Path>) -> Result<Database> {
        let options = Database::default_options();
        require_database(dir.as_ref(), &options)?;
        Database::open_with(dir, options)
    }

    /// Opens the database in `dir` without changing any file, so it also works on a read-only disk. Several processes can
    /// do this at once, but none can open the database for writing meanwhile.
    ///
    /// Its writes, compactions and backups fail with [`DatabaseError::ReadOnly`], and its watchers end with the history.
    ///
    /// # Errors
    /// As [`open_existing`](Database::open_existing).
    pub fn open_read_only(dir: impl AsRef<Path>) -> Result<Database> {
        let dir = dir.as_ref();
        let options = Database::default_options();
        require_database(dir, &options)?;
        let (db, entries) = StoreFiles::read(dir, EmbeddedKind::Database, SCHEMA, options)?;
        let mut store = Store::open(db)?.for_database();
        writer::replay(&mut store, &entries, dir)?;
        // A database that was never written has had no commit, which gives a view its revision.
        if store.reader().shared.db.view().stamp() == 0 {
            store.batch()?.commit(0, 0)?;
        }
        let subscriptions = Arc::<Subscriptions>::default();
        subscriptions.close();
        let reader = Arc::new(store.reader());
        Ok(Database { reader, writer: None, queue: CommitQueue::new(dir), subscriptions, is_closed: false })
    }

    /// Returns the options of [`open`](Database::open), for you to change.
    pub fn default_options() -> Options {
        let mut options = Options::default();
        options.compress_values = true;
        options.overlay_bytes_min = OVERLAY_BYTES_MIN;
        options.overlay_bytes_max = OVERLAY_BYTES_MAX;
        options.map_reserve = MAP_RESERVE;
        options.growth.first_bytes = FILE_UNIT_BYTES;
        // The bytes include the overhead of each entry.
        options.overlay_entries = u64::MAX;
        options
    }

    /// Opens or creates the database with custom options. Start from [`default_options`](Database::default_options):
    /// `Options::default()` has no compression.
    pub fn open_with(dir: impl AsRef<Path>, options: Options) -> Result<Database> {
        let files = StoreFiles::open(dir.as_ref(), EmbeddedKind::Database, SCHEMA, options)?;
        let queue = CommitQueue::new(&files.wal_dir);
        let subscriptions = Arc::default();
        let (writer, reader) = Writer::start(files, Arc::clone(&subscriptions))?;
        Ok(Database {
            reader: Arc::new(reader),
            writer: Some(writer),
            queue,
            subscriptions,
            is_closed: false,
        })
    }

    /// Returns the current value of a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>> {
        self.get_with(key, <[u8]>::to_vec)
    }

    /// Passes the current value of a key to `read`, without a copy.
    pub fn get_with<T>(&self, key: impl AsRef<[u8]>, read: impl FnOnce(&[u8]) -> T) -> Result<Option<T>> {
        snapshot::read_pair(&self.reader, None, key.as_ref(), |kv| read(kv.value))
    }

    /// Returns the current value of a key, with its revisions and its version.
    pub fn get_entry(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>> {
        snapshot::read_pair(&self.reader, None, key.as_ref(), Entry::from_kv)
    }

    /// Returns whether a key exists. It reads no value.
    pub fn contains(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.snapshot().contains(key)
    }

    /// Returns the number of keys in a range, without visiting them.
    pub fn count(&self, keys: impl Into<Keys>) -> Result<u64> {
        self.snapshot().count(keys)
    }

    /// Iterates over a range such as `"a".."n"` or `..`, in byte order. Later writes do not affect the iterator.
    pub fn range(&self, keys: impl Into<Keys>) -> Entries {
        Entries::new(self.snapshot(), keys.into())
    }

    /// Iterates over the keys that begin with `prefix`, as [`range`](Database::range) does.
    pub fn prefix(&self, prefix: impl AsRef<[u8]>) -> Entries {
        self.range(Keys::prefix(prefix))
    }

    /// Sets a key, and returns the revision of that write. Use a [`Transaction`] to write many keys with one fsync.
    ///
    /// # Errors
    /// As [`commit`](Database::commit).
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<i64> {
        self.commit(Transaction::new().put(key, value))
    }

    /// Deletes a key, and returns whether it existed.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        Ok(self.delete_range(Keys::one(key))? > 0)
    }

    /// Deletes a range in one revision, and returns the number of its keys. This takes memory for each of them.
    pub fn delete_range(&self, keys: impl Into<Keys>) -> Result<u64> {
        Ok(self.submit(Transaction::new().delete_range(keys).to_command()?)?.deleted)
    }

    /// Applies all writes of a transaction in one revision, if all its conditions hold. Returns the revision after it.
    ///
    /// # Errors
    /// [`DatabaseError::ConditionFailed`], [`DatabaseError::DiskFull`], or an error for an empty or
    /// oversized key. After [`DatabaseError::Storage`] the transaction may or may not be on disk, and all writes fail
    /// until the next open.
    pub fn commit(&self, transaction: &Transaction) -> Result<i64> {
        Ok(self.submit(transaction.to_command()?)?.revision)
    }

    /// Returns the revision of the last change. It is 1 in a new database.
    pub fn revision(&self) -> i64 {
        snapshot::revision_of_view(&self.reader.shared.db.view())
    }

    /// Returns the oldest revision that [`compact`](Database::compact) has left readable.
    pub fn oldest_revision(&self) -> i64 {
        self.reader.compact_revision().expect("the open has decoded it, and commits encode it").max(1)
    }

    /// Returns a consistent view of the current revision.
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::newest(&self.reader)
    }

    /// Returns a consistent view of an earlier revision.
    ///
    /// # Errors
    /// [`DatabaseError::Compacted`], [`DatabaseError::FutureRevision`].
    pub fn snapshot_at(&self, revision: i64) -> Result<Snapshot> {
        Snapshot::at(&self.reader, revision)
    }

    /// Iterates over the changes of a key that no compaction has discarded, the newest first.
    pub fn history(&self, key: impl AsRef<[u8]>) -> Result<KeyHistory> {
        KeyHistory::new(&self.reader, key.as_ref())
    }

    /// Returns the changes of a range from now on.
    pub fn watch(&self, keys: impl Into<Keys>) -> Watcher {
        let watcher = Watcher::new(&self.reader, &self.subscriptions, keys.into(), None);
        watcher.expect("no compaction passes the current revision")
    }

    /// Returns the changes of a range in `revision` and after it. The revision may be in the past or in the future.
    ///
    /// # Errors
    /// [`DatabaseError::Compacted`] if it is below the [oldest revision](Database::oldest_revision).
    pub fn watch_from(&self, keys: impl Into<Keys>, revision: i64) -> Result<Watcher> {
        Watcher::new(&self.reader, &self.subscriptions, keys.into(), Some(revision.max(1)))
    }

    /// Discards the history before `revision`. The current value of each key always stays.
    ///
    /// A database that overwrites or deletes keys grows until you call this. The space is reclaimed in the background,
    /// once no snapshot, iterator or watcher needs it. A revision that is already compacted is ignored.
    ///
    /// If the current revision has deleted more than 10,000 keys, or the disk is nearly full, compacting it adds an empty
    /// one, so that its tombstones go too. Only that new revision stays readable.
    ///
    /// # Errors
    /// [`DatabaseError::FutureRevision`].
    pub fn compact(&self, revision: i64) -> Result<()> {
        self.submit(Command::compact(revision)).map(drop)
    }

    /// Writes a backup to a new file, while reads and writes continue. Returns its revision, which includes every
    /// write that returned before this call.
    pub fn backup(&self, file: impl AsRef<Path>) -> Result<i64> {
        Ok(self.writer()?.backup(file.as_ref())?)
    }

    /// Creates a database in `dir` from a [backup](Database::backup), and opens it.
    ///
    /// # Errors
    /// [`DatabaseError::Storage`] if `dir` already has a store, or the backup is corrupt. After a failed restore, `dir`
    /// cannot be opened until you retry the restore or delete the directory. This keeps it from opening as an empty
    /// database.
    pub fn restore(file: impl AsRef<Path>, dir: impl AsRef<Path>) -> Result<Database> {
        let options = Database::default_options();
        StoreFiles::restore(file.as_ref(), dir.as_ref(), EmbeddedKind::Database, SCHEMA, options)?;
        Database::open(dir)
    }

    /// Does what dropping the database does, and reports whether its last checkpoint has failed.
    ///
    /// # Errors
    /// [`DatabaseError::Storage`]. No acknowledged write is lost then: the next open reads it from the WAL.
    pub fn close(mut self) -> Result<()> {
        self.finish()
    }

    fn finish(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.is_closed, true) {
            return Ok(());
        }
        self.subscriptions.close();
        if let Some(failure) = self.queue.failure() {
            return Err(failure.into());
        }
        Ok(self.writer.as_mut().map_or(Ok(()), Writer::close)?)
    }

    fn writer(&self) -> Result<&Writer> {
        self.writer.as_ref().ok_or(DatabaseError::ReadOnly)
    }

    fn submit(&self, command: Command) -> Result<Applied> {
        let writer = self.writer()?;
        let result = self.queue.submit(command, |group| writer.commit(group));
        self.subscriptions.wake();
        result
    }
}

fn require_database(dir: &Path, options: &Options) -> Result<()> {
    if StoreFiles::exist(dir, EmbeddedKind::Database, &*options.vfs)? {
        return Ok(());
    }
    Err(DatabaseError::NotFound(dir.to_owned()))
}

/// Finishes the background work, so that the next open has nothing to replay. Durability does not depend on it.
impl Drop for Database {
    fn drop(&mut self) {
        // The log has every write, and the next open repeats the rest.
        self.finish().ok();
    }
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("revision", &self.revision()).finish_non_exhaustive()
    }
}
