// SPDX-License-Identifier: Apache-2.0
//! Output that is held back, so that a command can begin again without printing anything twice.
//!
//! Owns      a buffer, and a temporary file without a name for what does not fit into it.
//! Holds     1. the file takes at most half of the space that was free, because a member may share its disk;
//!           2. a failed write loses no byte.

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::os::unix::fs::FileExt as _;

use cairn_engine::io::{StdVfs, Vfs as _};

const BUFFER_BYTES: usize = 1 << 20;

#[derive(Default)]
pub(crate) struct OutputSpool {
    file: Option<File>,
    file_bytes: u64,
    file_bytes_max: u64,
    /// The bytes after those in the file.
    buffer: Vec<u8>,
}

impl OutputSpool {
    /// Keeps `bytes`, also if it fails. After a failure the caller should drain the spool.
    pub(crate) fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() < BUFFER_BYTES {
            return Ok(());
        }
        let file = match &mut self.file {
            Some(file) => file,
            none => {
                let space = StdVfs.room(&std::env::temp_dir())?;
                self.file_bytes_max = space.map_or(u64::MAX, |space| space.free_bytes / 2);
                none.insert(tempfile::tempfile()?)
            }
        };
        let end = self.file_bytes + self.buffer.len() as u64;
        if end > self.file_bytes_max {
            return Err(io::ErrorKind::StorageFull.into());
        }
        file.write_all_at(&self.buffer, self.file_bytes)?;
        self.file_bytes = end;
        self.buffer.clear();
        Ok(())
    }

    /// Writes everything to `to`.
    pub(crate) fn drain(self, to: &mut impl Write) -> io::Result<()> {
        if let Some(file) = self.file {
            io::copy(&mut file.take(self.file_bytes), to)?;
        }
        to.write_all(&self.buffer)
    }
}
