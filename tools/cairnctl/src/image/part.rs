// SPDX-License-Identifier: Apache-2.0
//! A file that is written under another name, and the end of a command that is interrupted meanwhile.
//!
//! Owns      `FILE.part`, and the last line of a guarded command that fails.
//! Holds     1. a file has its name once it is whole and durable, and not before;
//!           2. one command at a time writes a part. It replaces what a killed command has left;
//!           3. after a failure, SIGINT or SIGTERM, a guarded command leaves no part.

use super::{dir_of, failed};
use crate::{
    failure::{Failure, FailureCode, Outcome},
    program::stands_in,
};
use cairn_cli::signals;
use cairn_engine::io::{CreateError, Leftover, PRIVATE_MODE};
use parking_lot::{Mutex, MutexGuard};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

const RETRY_ADVICE: &str = "run the same command again";

/// How far the file of this process is. The lock keeps a signal from falling into a creation or a rename.
enum FileStage {
    NoFile,
    Writing(PathBuf),
    Named(PathBuf),
}

fn stage() -> MutexGuard<'static, FileStage> {
    static STAGE: Mutex<FileStage> = Mutex::new(FileStage::NoFile);
    STAGE.lock()
}

impl FileStage {
    fn describe(&self, unfinished: &str) -> String {
        match self {
            FileStage::Named(path) => format!("{} is written and whole", path.display()),
            _ => unfinished.to_owned(),
        }
    }
}

/// A file under another name until it is whole. It is removed if the work fails.
pub(crate) struct PartialFile {
    pub path: PathBuf,
    pub file: File,
    named: bool,
}

impl PartialFile {
    /// Returns the name that the file `to` has while it is written.
    fn path_of(to: &Path) -> PathBuf {
        let mut path = to.as_os_str().to_owned();
        path.push(".part");
        path.into()
    }

    /// Returns whether writing `to` would overwrite `other` meanwhile.
    pub(crate) fn would_overwrite(to: &Path, other: &Path) -> bool {
        is_same_file(other.metadata(), &PartialFile::path_of(to))
    }

    pub(crate) fn begin(to: &Path) -> Outcome<PartialFile> {
        let path = PartialFile::path_of(to);
        let mut stage = stage();
        let file =
            cairn_engine::io::create(&path, PRIVATE_MODE, Leftover::Any).map_err(|error| match error {
                CreateError::Busy => {
                    let reason = format!(
                        "another command writes {}: wait for its end, and {RETRY_ADVICE}",
                        path.display()
                    );
                    Failure::new(FailureCode::Interrupted, reason)
                }
                error => failed(&format!("could not open {}", path.display()), &error),
            })?;
        *stage = FileStage::Writing(path.clone());
        Ok(PartialFile { path, file, named: false })
    }

    pub(crate) fn finish(mut self, to: &Path) -> Outcome {
        self.file.sync_all().map_err(|error| failed("could not fsync snapshot", &error))?;
        let mut stage = stage();
        cairn_engine::io::rename(&self.file, &self.path, to).map_err(|error| {
            failed(&format!("could not rename {} to {}", self.path.display(), to.display()), &error)
        })?;
        self.named = true;
        *stage = FileStage::Named(to.to_owned());
        File::open(dir_of(to))
            .and_then(|dir| dir.sync_all())
            .map_err(|error| failed("could not fsync the directory", &error))
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if !self.named {
            let mut stage = stage();
            cairn_engine::io::discard(&self.file, &self.path);
            *stage = FileStage::NoFile;
        }
    }
}

fn is_same_file(file: io::Result<fs::Metadata>, path: &Path) -> bool {
    let id = |metadata: fs::Metadata| (metadata.dev(), metadata.ino());
    matches!((file.map(id), path.metadata().map(id)), (Ok(opened), Ok(named)) if opened == named)
}

/// Runs a command that writes at most one file. If it fails or gets a signal, its last line says what state things
/// are in, and how to continue. `unfinished` is that state until the file has its name.
pub(crate) async fn guarded<T>(unfinished: String, work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    exit_on_signal(unfinished.clone())?;
    work.await.map_err(|failure| {
        // Scripts compare the errors with those of etcd's tools.
        if stands_in() || failure.text.contains(RETRY_ADVICE) || failure.text.contains("run `") {
            return failure;
        }
        let state = stage().describe(&unfinished);
        let step = failure.next_step().unwrap_or("remove the cause");
        Failure { text: format!("{}\n{state}: {step}, and {RETRY_ADVICE}", failure.text), ..failure }
    })
}

/// Waits for signals on a thread of its own, because the work on files does not yield.
fn exit_on_signal(unfinished: String) -> io::Result<()> {
    signals::spawn_handler(move |signal| {
        // Both locks are held to the end, so the work can neither name its file nor print a later line.
        let stage = stage();
        let _stderr = io::stderr().lock();
        if let FileStage::Writing(path) = &*stage {
            // The next run replaces a part that stays.
            fs::remove_file(path).ok();
        }
        signal.exit_with(&format!("interrupted: {}; {RETRY_ADVICE}", stage.describe(&unfinished)))
    })
}
