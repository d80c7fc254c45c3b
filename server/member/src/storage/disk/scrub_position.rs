// SPDX-License-Identifier: Apache-2.0
//! The file that tells a restarted member where its scrub was.
//!
//! Holds     the file is only a hint. It is never synced, and a member does without one that is lost or corrupt.
//! Never     fails: it logs what goes wrong.

use cairn_engine::{
    Db, Scrub,
    io::{OpenHow, Vfs},
};
use std::{
    io::{self, ErrorKind, IoSlice},
    path::{Path, PathBuf},
    sync::Arc,
};
use tracing::debug;

const FILE_NAME: &str = "scrub.position";
/// A position has one key, so a longer file is corrupt.
const FILE_BYTES_MAX: u64 = 16 << 20;

pub(crate) struct ScrubPositionFile {
    vfs: Arc<dyn Vfs>,
    path: PathBuf,
}

impl ScrubPositionFile {
    pub(crate) fn new(vfs: Arc<dyn Vfs>, member_dir: &Path) -> ScrubPositionFile {
        ScrubPositionFile { vfs, path: member_dir.join(FILE_NAME) }
    }

    pub(crate) fn load(&self, db: &Db) -> Option<Scrub> {
        let bytes = self.vfs.open(&self.path, OpenHow::Read).and_then(|file| {
            let mut bytes = vec![0; file.size()?.min(FILE_BYTES_MAX) as usize];
            file.read_at(&mut bytes, 0).map(|()| bytes)
        });
        db.resume_scrub(&bytes.inspect_err(|error| self.log_failure(error)).ok()?)
    }

    /// Removes the file if the scrub is between two passes.
    pub(crate) fn save(&self, scrub: &Scrub) {
        let saved = match scrub.to_bytes() {
            Some(bytes) => self.vfs.open(&self.path, OpenHow::Create).and_then(|file| {
                file.write_at(&[IoSlice::new(&bytes)], 0)?;
                file.set_len(bytes.len() as u64)
            }),
            None => self.vfs.remove(&self.path),
        };
        if let Err(error) = saved {
            self.log_failure(&error);
        }
    }

    fn log_failure(&self, error: &io::Error) {
        if error.kind() != ErrorKind::NotFound {
            debug!(path = %self.path.display(), %error, "failed to use the file with the scrub's position");
        }
    }
}
