// SPDX-License-Identifier: Apache-2.0
//! The last line of a command that makes a directory or a file, if a signal or a failure ends it.
//!
//! Owns      the stage that the command has reached, its temporary directories, and what SIGINT and SIGTERM do at each stage.
//! Holds     1. the last line says what state the files are in, and which command continues;
//!           2. the line is true, because a command holds the stage's lock while it names its result;
//!           3. after a signal the exit code is 128 plus its number.
//! Never     waits for the command: everything that it makes is safe against an end at any moment.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use cairn_cli::signals::{self, StopSignal};
use cairn_common::text::shell_word;
use parking_lot::{Mutex, MutexGuard};

use crate::outcome::{Failure, Outcome};

/// What the command has made so far.
#[derive(Debug)]
pub(crate) enum OutputStage {
    Nothing,
    /// A data directory on which no member starts.
    UnfinishedDir(PathBuf),
    /// A file under its temporary name.
    UnfinishedFile {
        temp: PathBuf,
        path: PathBuf,
    },
    /// The data directory had a member before the command began.
    OccupiedDir(PathBuf),
    CompleteDir(PathBuf),
    CompleteFile(PathBuf),
    /// The result is only a step of the calling program.
    WithCaller,
}

static STAGE: Mutex<OutputStage> = Mutex::new(OutputStage::Nothing);

static SCRATCH_DIRS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

/// Locks the list of the directories that a signal removes. From now on SIGINT and SIGTERM do that.
pub(crate) fn scratch_dirs() -> Outcome<MutexGuard<'static, Vec<PathBuf>>> {
    catch_signals()?;
    Ok(SCRATCH_DIRS.lock())
}

/// Locks the stage. A signal takes effect only after the guard is dropped.
pub(crate) fn stage() -> MutexGuard<'static, OutputStage> {
    STAGE.lock()
}

/// Begins a command. From now on SIGINT and SIGTERM end the process with a last line.
pub(crate) fn handle_signals() -> Outcome<()> {
    *stage() = OutputStage::Nothing;
    catch_signals()
}

fn catch_signals() -> Outcome<()> {
    static STARTED: OnceLock<std::io::Result<()>> = OnceLock::new();
    let started = STARTED.get_or_init(|| signals::spawn_handler(exit_on));
    started.as_ref().map_err(|error| Failure::Unable(format!("cannot handle signals: {error}"))).copied()
}

/// Returns the line that follows the cause of a failure.
pub(crate) fn line_after_failure() -> String {
    stage().describe("remove the cause, and run the same command again")
}

fn exit_on(signal: StopSignal) {
    let stage = stage();
    let scratch_dirs = SCRATCH_DIRS.lock();
    let mut stderr = std::io::stderr().lock();
    // The process ends next, and has no other place to report a failure of these steps.
    let mut report = |path: &Path, removed: std::io::Result<()>| {
        if let Err(error) = removed
            && error.kind() != std::io::ErrorKind::NotFound
        {
            writeln!(stderr, "cannot remove {}: {error}", path.display()).ok();
        }
    };
    if let OutputStage::UnfinishedFile { temp, .. } = &*stage {
        report(temp, std::fs::remove_file(temp));
    }
    for dir in scratch_dirs.iter() {
        report(dir, std::fs::remove_dir_all(dir));
    }
    signal.exit_with(&format!("interrupted; {}", stage.describe("run the same command again")))
}

impl OutputStage {
    fn describe(&self, retry: &str) -> String {
        let quoted = |path: &Path| shell_word(&path.to_string_lossy());
        let start = |dir: &Path| format!("run `cairn --data-dir {}` with its flags", quoted(dir));
        let complete = |file: &Path| format!("the file is complete: run `ls -l {}` to see it", quoted(file));
        match self {
            // The engine names a backup itself, without the lock.
            OutputStage::UnfinishedFile { path, .. } if path.exists() => complete(path),
            OutputStage::Nothing | OutputStage::UnfinishedFile { .. } => format!("nothing was made: {retry}"),
            OutputStage::UnfinishedDir(dir) => format!("{} is unfinished: {retry}", dir.display()),
            OutputStage::OccupiedDir(dir) => {
                format!("nothing was changed: to use that member, {}", start(dir))
            }
            OutputStage::CompleteDir(dir) => format!("the new member is complete: {}", start(dir)),
            OutputStage::CompleteFile(file) => complete(file),
            OutputStage::WithCaller => retry.to_owned(),
        }
    }
}
