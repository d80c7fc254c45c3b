// SPDX-License-Identifier: Apache-2.0
//! The directory or the bucket of a backup.
//!
//! Owns      the forms of a target's address, and the listings.
//! Holds     1. a put returns once the object is durable, and may be repeated;
//!           2. an entry that no backup has written fails no listing;
//!           3. a get reads no more than the first bytes of the object allow.
//! Never     needs hard links, conditional writes or a deletion of many objects at once.

mod bucket;
mod directory;
mod s3_settings;
mod s3_trust;

use crate::{
    error::{BackupError, Result},
    layout::{
        catalog::{Catalog, LineCatalog},
        name::{LineId, ObjectName, Position},
    },
};
use bucket::Bucket;
use bytes::Bytes;
use directory::Directory;
use futures_util::{StreamExt as _, TryStreamExt as _, future::BoxFuture, stream};
use std::{collections::BTreeSet, io, sync::Arc};

const DELETIONS_AT_ONCE: usize = 8;
/// Each listing in search of a timeline's end reaches back this many times as far as the one before.
const SEARCH_FACTOR: i64 = 4;

/// Returns whether an argument names its target with a scheme.
pub fn is_url(target: &str) -> bool {
    target.split_once("://").is_some_and(|(scheme, _)| scheme.chars().all(|c| c.is_ascii_alphanumeric()))
}

/// The objects whose paths begin with `folder`, and do not sort before `first`.
#[derive(Clone, Default)]
pub struct ListRange {
    /// Empty, or with a slash at its end.
    pub folder: String,
    pub first: String,
}

/// A place for objects.
pub trait Backend: Send + Sync {
    /// Returns the names of the folders and objects at the top.
    fn top_names(&self) -> BoxFuture<'_, io::Result<Vec<String>>>;

    fn list(&self, range: ListRange) -> BoxFuture<'_, io::Result<Catalog>>;

    /// Returns `None` for an object that does not exist. Of one that is too long, the beginning is enough.
    fn get(&self, name: ObjectName) -> BoxFuture<'_, io::Result<Option<Bytes>>>;

    /// Returns once the object is durable. It replaces one of the same name.
    fn put(&self, name: ObjectName, object: Bytes) -> BoxFuture<'_, io::Result<()>>;

    /// Succeeds also if the object does not exist.
    fn delete(&self, name: ObjectName) -> BoxFuture<'_, io::Result<()>>;

    /// Returns whether a reader should keep a copy of an object that it needs twice.
    fn is_remote(&self) -> bool;
}

#[derive(Clone)]
pub struct BackupStorage {
    backend: Arc<dyn Backend>,
    /// The target as the user has named it.
    pub address: String,
}

impl BackupStorage {
    pub fn new(backend: Arc<dyn Backend>, address: &str) -> BackupStorage {
        BackupStorage { backend, address: address.to_owned() }
    }

    /// Opens `s3://BUCKET/PREFIX`, `file:///DIRECTORY` or a directory. With `creates`, makes a missing directory.
    ///
    /// # Errors
    /// If the address has another form, or the settings for S3 cannot work.
    pub fn open(address: &str, creates: bool) -> Result<BackupStorage> {
        let directory =
            |dir: &str| -> Result<Arc<dyn Backend>> { Ok(Arc::new(Directory::open(dir.as_ref(), creates)?)) };
        let backend = match address.split_once("://") {
            Some(("s3", place)) => Bucket::open(place).map(|bucket| Arc::new(bucket) as Arc<dyn Backend>),
            Some(("file", dir)) => directory(dir),
            Some((scheme, _)) if is_url(address) => {
                return Err(BackupError::usage(format!(
                    "a backup cannot lie at {scheme}://: name a directory or s3://BUCKET/PREFIX, and set AWS_ENDPOINT_URL \
                     for a server other than Amazon's"
                )));
            }
            _ => directory(address),
        };
        Ok(BackupStorage::new(backend.map_err(|error| error.at(address))?, address))
    }

    /// Returns the name by which the cluster tells this target from others, however the operator has spelled it.
    pub(crate) fn canonical_address(&self) -> String {
        let address = self.address.strip_prefix("file://").unwrap_or(&self.address);
        match std::fs::canonicalize(address) {
            Ok(path) if !is_url(address) => match machine_name() {
                Some(host) => format!("{host}:{}", path.display()),
                None => path.display().to_string(),
            },
            _ => address.trim_end_matches('/').to_owned(),
        }
    }

    pub fn is_remote(&self) -> bool {
        self.backend.is_remote()
    }

    pub async fn list_all(&self) -> Result<Catalog> {
        self.list(ListRange::default()).await
    }

    pub(crate) async fn list_line(&self, line: LineId) -> Result<LineCatalog> {
        let mut catalog = self.list(ListRange { folder: format!("{line}/"), ..ListRange::default() }).await?;
        Ok(catalog.lines.remove(&line).unwrap_or_default())
    }

    /// Returns the timelines, without reading their objects.
    pub async fn lines(&self) -> Result<BTreeSet<LineId>> {
        let names = self.backend.top_names().await.map_err(|reason| self.failed("list", &reason))?;
        Ok(names.iter().filter_map(|name| name.parse().ok()).collect())
    }

    /// Lists the newest segments of a timeline, which probably ends near `revision`. The work does not grow with its
    /// age.
    pub(crate) async fn list_end(&self, line: LineId, revision: i64) -> Result<LineCatalog> {
        let folder = format!("{line}/changes/");
        let mut distance: i64 = 1;
        loop {
            let lowest = revision.saturating_sub(distance).max(0);
            let range = ListRange { first: format!("{folder}{lowest:019}"), folder: folder.clone() };
            let end = self.list(range).await?.lines.remove(&line);
            if end.is_some() || lowest == 0 {
                return Ok(end.unwrap_or_default());
            }
            distance = distance.saturating_mul(SEARCH_FACTOR);
        }
    }

    /// Lists the segments of a timeline whose names do not sort before those that end at `first`.
    pub(crate) async fn list_segments_from(&self, line: LineId, first: Position) -> Result<LineCatalog> {
        let folder = format!("{line}/changes/");
        let mut catalog = self.list(ListRange { first: format!("{folder}{first}"), folder }).await?;
        Ok(catalog.lines.remove(&line).unwrap_or_default())
    }

    async fn list(&self, range: ListRange) -> Result<Catalog> {
        self.backend.list(range).await.map_err(|reason| self.failed("list", &reason))
    }

    /// Returns `None` for an object that does not exist. Of one that is too long, it returns only the beginning.
    pub async fn get(&self, name: ObjectName) -> Result<Option<Bytes>> {
        self.backend.get(name).await.map_err(|reason| self.failed("read from", &reason))
    }

    pub async fn put(&self, name: ObjectName, object: Bytes) -> Result {
        self.backend.put(name, object).await.map_err(|reason| self.failed("write to", &reason))
    }

    /// Removes objects in any order. Another copy of the command may have been faster.
    pub async fn delete(&self, names: &[ObjectName]) -> Result {
        let deletions = stream::iter(names).map(|name| self.backend.delete(*name));
        let deleted = deletions.buffer_unordered(DELETIONS_AT_ONCE).try_collect().await;
        deleted.map_err(|reason| self.failed("remove from", &reason))
    }

    fn failed(&self, verb: &str, reason: &io::Error) -> BackupError {
        BackupError::io(format!("cannot {verb} {}: {reason}", self.address))
    }
}

/// Two machines may back up to the same path. A container has no machine id, and its name changes although its volume stays.
fn machine_name() -> Option<String> {
    std::fs::metadata("/etc/machine-id").ok()?;
    Some(std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?.trim().to_owned())
}
