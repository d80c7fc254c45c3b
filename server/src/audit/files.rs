// SPDX-License-Identifier: Apache-2.0
//! The files that a member searches.
//!
//! Owns      the names that Cairn and logrotate give to rotated files.
//! Holds     the result names each of these files that could not be read.
//! Never     trusts a name for the order or the completeness of the lines: the marks show both.

use cairn_common::syntax::escape_bytes;
use cairn_insight::audit::{AuditFileError, AuditSearch};
use std::{
    fmt::Display,
    fs::{self, File},
    io::{self, BufReader},
    path::{Path, PathBuf},
};

/// A result names this many files that could not be read.
const UNREAD_FILES_MAX: usize = 10;
/// A date begins with at least this many digits.
const YEAR_DIGITS: usize = 4;

/// Reads the audit log at `path` and its rotated files. Returns those that could not be read, each with the cause.
pub(super) fn read_all(path: &Path, search: &mut AuditSearch) -> Vec<String> {
    let mut unread = Vec::new();
    // The current file comes first. If it is rotated meanwhile, the list has it again under its new name.
    unread.extend(read_one(path, search).err().map(|error| describe(path, error)));
    let dir = Path::new(".").join(path.with_file_name(""));
    match rotated_files(&dir, path) {
        Ok(files) => {
            for file in &files {
                unread.extend(read_one(file, search).err().map(|error| describe(file, error)));
            }
        }
        Err(error) => unread.push(describe(&dir, error)),
    }
    if unread.len() > UNREAD_FILES_MAX {
        let more = unread.split_off(UNREAD_FILES_MAX - 1).len();
        unread.push(format!("{more} more files cannot be read"));
    }
    unread
}

/// Why a file was not searched, or not to its end.
#[derive(Debug, thiserror::Error)]
enum ReadError {
    #[error(transparent)]
    Open(io::Error),
    #[error(transparent)]
    Content(AuditFileError),
}

fn read_one(path: &Path, search: &mut AuditSearch) -> Result<(), ReadError> {
    match File::open(path) {
        Ok(file) => search.read_file(BufReader::new(file)).map_err(ReadError::Content),
        // A rotation has just taken it. If its lines are in no other file, the marks show that.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(ReadError::Open(error)),
    }
}

fn describe(path: &Path, cause: impl Display) -> String {
    format!("{}: {cause}", escape_bytes(path.as_os_str().as_encoded_bytes()))
}

fn rotated_files(dir: &Path, log: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let file = log.with_file_name(&name);
        // Nobody may be writing to a pipe of such a name.
        let is_special = || fs::metadata(&file).is_ok_and(|found| !found.is_file());
        if is_rotated(&name.to_string_lossy(), log) && !is_special() {
            files.push(file);
        }
    }
    // Cairn's newest backup comes first, so that a rotation during the search takes only the oldest lines from it.
    files.sort_by(|one, other| other.cmp(one));
    Ok(files)
}

/// For `audit.log` these are names like `audit.log.1`, `audit.log-20260131`, `audit.1.log` and
/// `audit-2026-01-31T14-30-05.000.log`, with any further ending. `audit-2.log` may be the log of another member.
fn is_rotated(name: &str, log: &Path) -> bool {
    let digits = |text: &str| text.bytes().take_while(u8::is_ascii_digit).count();
    let whole = log.file_name().unwrap_or_default().to_string_lossy();
    let stem = log.file_stem().unwrap_or_default().to_string_lossy();
    let extension = &whole[stem.len()..];
    let Some(after_stem) = name.strip_prefix(&*stem) else { return false };
    let is_number = |text: &str| text.strip_prefix('.').is_some_and(|rest| digits(rest) > 0);
    let is_date = |text: &str| digits(text.trim_start_matches(['-', '_'])) >= YEAR_DIGITS;
    match after_stem.strip_prefix(extension) {
        Some(suffix) => is_number(suffix) || is_date(suffix),
        None => (is_number(after_stem) || is_date(after_stem)) && after_stem.contains(extension),
    }
}
