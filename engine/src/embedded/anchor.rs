// SPDX-License-Identifier: Apache-2.0
//! Keeps the WAL of an embedded store from touching another store that has taken its path.
//!
//! An application may move its directory away, restore a backup in its place, and only then drop the old store. The WAL
//! names its files by path, and the names of segments repeat between stores.
//!
//! Owns      the check that the path still leads to this store's tree file.
//! Never     makes that check and the call after it atomic.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use crate::error::{Error, Result};
use crate::io::{DiskSpace, FileLock, OpenHow, VFile, Vfs};

#[derive(Debug)]
pub(super) struct AnchoredVfs {
    inner: Arc<dyn Vfs>,
    tree_path: PathBuf,
    /// The WAL of a new store is created before its tree file.
    tree_file: OnceLock<Arc<dyn VFile>>,
}

impl AnchoredVfs {
    pub(super) fn new(inner: Arc<dyn Vfs>, tree_path: PathBuf) -> AnchoredVfs {
        AnchoredVfs { inner, tree_path, tree_file: OnceLock::new() }
    }

    /// From now on, each call fails unless the path leads to the tree file that it has now. Returns that file.
    pub(super) fn anchor(&self) -> Result<Arc<dyn VFile>> {
        let file = self.inner.open(&self.tree_path, OpenHow::Read);
        let file = file.map_err(|e| Error::io("open", &self.tree_path, None, e))?;
        self.tree_file.set(file.clone()).expect("a store is opened once");
        Ok(file)
    }

    fn checked(&self) -> io::Result<&dyn Vfs> {
        if let Some(own) = self.tree_file.get()
            && self.inner.identity_of(&self.tree_path)? != own.identity()?
        {
            return Err(io::Error::other(
                "the directory was moved while it was open, and another store has its path",
            ));
        }
        Ok(&*self.inner)
    }
}

impl Vfs for AnchoredVfs {
    fn open(&self, path: &Path, how: OpenHow) -> io::Result<Arc<dyn VFile>> {
        self.checked()?.open(path, how)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.checked()?.rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.checked()?.remove(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        self.checked()?.sync_dir(path)
    }

    fn list(&self, path: &Path) -> io::Result<Vec<PathBuf>> {
        self.checked()?.list(path)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.checked()?.create_dir(path)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.checked()?.exists(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>> {
        self.checked()?.lock(path)
    }

    fn absolute(&self, path: &Path) -> PathBuf {
        self.inner.absolute(path)
    }

    fn room(&self, path: &Path) -> io::Result<Option<DiskSpace>> {
        self.inner.room(path)
    }
}
