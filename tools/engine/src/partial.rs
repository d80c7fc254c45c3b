// SPDX-License-Identifier: Apache-2.0
//! A new file: written as `NAME.tmp`, and renamed once it is complete.
//!
//! Owns      the temporary name, and the stage that the last line of an interrupted command reports.
//! Holds     a leftover of a killed command is replaced, and no other file is.
//! Never     knows what the file holds, except for how it begins.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use cairn_engine::io::{StdVfs, Vfs as _};

use crate::interrupt::{self, OutputStage};
use crate::outcome::{Failure, Outcome};
use cairn_engine::io::{CreateError, Leftover, PRIVATE_MODE, parent_of};

pub(crate) struct PartialFile {
    pub file: File,
    pub temp: PathBuf,
    path: PathBuf,
}

impl PartialFile {
    /// Begins the file `path`, which must not exist. `is_own` recognises the first bytes of such a file.
    pub(crate) fn begin(path: &Path, is_own: fn(&[u8]) -> bool) -> Outcome<PartialFile> {
        if path.exists() {
            return Err(Failure::Unable(format!("{} already exists: name a new file", path.display())));
        }
        let mut temp = path.as_os_str().to_owned();
        temp.push(".tmp");
        let temp = PathBuf::from(temp);
        let mut stage = interrupt::stage();
        let temp_name = temp.display();
        let created = cairn_engine::io::create(&temp, PRIVATE_MODE, Leftover::BeginningLike(is_own));
        let file = created.map_err(|error| match error {
            CreateError::Busy => {
                Failure::Unable(format!("another command is writing {temp_name}: wait for it"))
            }
            CreateError::InTheWay => {
                Failure::Unable(format!("{temp_name} is in the way: move it, or name another file"))
            }
            CreateError::Io(error) => Failure::io("make", &temp, &error),
            error => Failure::io("make", &temp, &io::Error::other(error)),
        })?;
        *stage = OutputStage::UnfinishedFile { temp: temp.clone(), path: path.to_path_buf() };
        Ok(PartialFile { file, temp, path: path.to_path_buf() })
    }

    /// Makes the file durable, and gives it its name.
    pub(crate) fn finish(self) -> Outcome<()> {
        self.file.sync_all().map_err(|e| Failure::io("write", &self.temp, &e))?;
        let mut stage = interrupt::stage();
        cairn_engine::io::rename(&self.file, &self.temp, &self.path)
            .map_err(|e| Failure::io("name", &self.path, &e))?;
        *stage = OutputStage::CompleteFile(self.path.clone());
        drop(stage);
        let parent = parent_of(&self.path);
        StdVfs.sync_dir(parent).map_err(|e| Failure::io("sync", parent, &e))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        let mut stage = interrupt::stage();
        if matches!(*stage, OutputStage::UnfinishedFile { .. }) {
            *stage = OutputStage::Nothing;
        }
        cairn_engine::io::discard(&self.file, &self.temp);
    }
}
