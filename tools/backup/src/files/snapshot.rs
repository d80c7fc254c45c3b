// SPDX-License-Identifier: Apache-2.0
//! Opens the file that an operator gives as a snapshot of etcd.
//!
//! Owns      the unpacking of gzip and zip, the check of the checksum, and the error for a file of another kind.
//! Holds     1. an unpacked snapshot is a file without a name, so not even a kill leaves it behind;
//!           2. memory does not grow with the snapshot;
//!           3. an intact file is never reported as corrupt, nor a truncated one as a copy without a checksum.
//! Never     changes the given file.

use std::fs::File;
use std::io::{self, BufReader, Read, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use cairn_etcd::bbolt::{Database, ReadError};
use cairn_takeover::{OutdatedDatabase, check_database_is_current};
use flate2::bufread::MultiGzDecoder;
use sha2::{Digest as _, Sha256};
use zip::{ZipArchive, result::ZipError};

use super::format::{FileFormat, HEAD_BYTES};
use crate::error::BackupError;
use cairn_cli::progress::{Progress, ProgressUnit};

/// The checksum at the end of a snapshot. A database without one has whole sectors.
const CHECKSUM_BYTES: u64 = 32;
const SECTOR_BYTES: u64 = 512;
/// How much is read at a time.
const CHUNK_BYTES: usize = 1 << 20;

const UNPACK: &str = "unpack it, and run the same command again with the file that it holds";
const RECOPY_ADVICE: &str = "copy or save it anew, and run the same command again";

/// Why a file cannot be used as a snapshot.
#[derive(Debug, thiserror::Error)]
#[error("{} {problem}", path.display())]
pub struct SnapshotError {
    path: PathBuf,
    problem: SnapshotProblem,
}

impl From<SnapshotError> for BackupError {
    fn from(error: SnapshotError) -> BackupError {
        BackupError::external(error)
    }
}

#[derive(Debug, thiserror::Error)]
enum SnapshotProblem {
    #[error("cannot be read: {0}")]
    Read(#[from] io::Error),
    #[error("cannot be unpacked in {}: {error}: make space there, and run the same command again", dir.display())]
    Scratch { dir: PathBuf, error: io::Error },
    #[error("is not a snapshot of etcd, but {name}: {next_step}")]
    OtherFormat { name: &'static str, next_step: &'static str },
    #[error("{0}")]
    Outdated(#[from] OutdatedDatabase),
    #[error("is {packing} that holds no snapshot of etcd, but {name}: {UNPACK}")]
    OtherContent { packing: &'static str, name: &'static str },
    #[error("is a zip archive of {0} files: unpack it, and run the same command again with the snapshot")]
    SeveralFiles(usize),
    #[error("is a zip archive that this program cannot read ({0}): {UNPACK}")]
    UnsupportedZip(ZipError),
    #[error("is {packing} that is damaged or cut off ({error}): {RECOPY_ADVICE}")]
    DamagedPacking { packing: &'static str, error: io::Error },
    #[error("is incomplete: it was cut off after {bytes} bytes; {RECOPY_ADVICE}")]
    CutOff { bytes: u64 },
    #[error(
        "has no checksum: a snapshot of etcdctl has one, a copied database has not; give --skip-hash-check to take it \
         as it is"
    )]
    NoChecksum,
    #[error("does not fit its checksum: it is damaged or cut off; {RECOPY_ADVICE}")]
    WrongChecksum,
}

impl SnapshotError {
    /// Returns whether the file is a snapshot with damage, and not of another kind or unreadable.
    pub fn is_damage(&self) -> bool {
        matches!(
            self.problem,
            SnapshotProblem::DamagedPacking { .. }
                | SnapshotProblem::CutOff { .. }
                | SnapshotProblem::WrongChecksum
        )
    }
}

/// A snapshot or a database of etcd, open and unpacked.
#[derive(Debug)]
pub struct SnapshotFile {
    path: PathBuf,
    file: File,
}

impl SnapshotFile {
    /// Opens a snapshot. Unpacks it in the directory `scratch` if it is in gzip or zip.
    ///
    /// # Errors
    /// If the file is of another kind, lacks pages, or cannot be read.
    pub fn open(path: &Path, scratch: &Path) -> Result<SnapshotFile, SnapshotError> {
        match open_database(path, scratch) {
            Ok(file) => Ok(SnapshotFile { path: path.to_owned(), file }),
            Err(problem) => Err(SnapshotError { path: path.to_owned(), problem }),
        }
    }

    /// Compares the snapshot with the checksum at its end.
    ///
    /// # Errors
    /// If it does not fit, or if the file is a copy of a database, which has none.
    pub fn check(&self) -> Result<(), SnapshotError> {
        check(&self.file).map_err(|problem| SnapshotError { path: self.path.clone(), problem })
    }

    /// Returns the unpacked snapshot. Read it by offsets, because its position is unspecified.
    pub fn into_file(self) -> File {
        self.file
    }
}

fn open_database(path: &Path, scratch: &Path) -> Result<File, SnapshotProblem> {
    if path.is_dir() {
        let next_step = if path.join("member/snap/db").exists() {
            "for a data directory of etcd, run `cairnctl restore DIR`"
        } else {
            "for a data directory of Cairn, run `cairnctl recover DIR`"
        };
        return Err(SnapshotProblem::OtherFormat { name: "a directory", next_step });
    }
    let file = File::open(path)?;
    let format = FileFormat::of_file(&file)?;
    // A saved snapshot may have any name and place. Only a member's own database can be left from a takeover.
    if format == FileFormat::Bbolt && file.metadata()?.len() % SECTOR_BYTES != CHECKSUM_BYTES {
        check_database_is_current(path)?;
    }
    let (name, next_step) = format.describe();
    let file = match format {
        FileFormat::Bbolt => file,
        FileFormat::Gzip => unpack(MultiGzDecoder::new(BufReader::new(file)), name, 0, scratch)?,
        FileFormat::Zip => unzip(file, name, scratch)?,
        _ => return Err(SnapshotProblem::OtherFormat { name, next_step }),
    };
    match Database::open(&file) {
        Err(ReadError::Short { .. }) => Err(SnapshotProblem::CutOff { bytes: file.metadata()?.len() }),
        // The checksum or the load reports other damage.
        _ => Ok(file),
    }
}

/// Unpacks the only file of an archive.
fn unzip(file: File, packing: &'static str, scratch: &Path) -> Result<File, SnapshotProblem> {
    let problem = |error| match error {
        ZipError::Io(error) => unreadable(packing, error),
        ZipError::InvalidArchive(_) => {
            SnapshotProblem::DamagedPacking { packing, error: io::Error::other(error) }
        }
        other => SnapshotProblem::UnsupportedZip(other),
    };
    let mut archive = ZipArchive::new(BufReader::new(file)).map_err(problem)?;
    let mut files = Vec::new();
    for index in 0..archive.len() {
        let entry = archive.by_index_raw(index).map_err(problem)?;
        // macOS adds a folder with the attributes of each file.
        if !entry.is_dir() && !entry.name_raw().starts_with(b"__MACOSX/") {
            files.push(index);
        }
    }
    let [index] = files[..] else { return Err(SnapshotProblem::SeveralFiles(files.len())) };
    let entry = archive.by_index(index).map_err(problem)?;
    let bytes = entry.size();
    unpack(entry, packing, bytes, scratch)
}

/// Copies a snapshot of about `bytes` from a decoder into a new file. 0 means that the size is unknown.
fn unpack(
    mut decoder: impl Read,
    packing: &'static str,
    bytes: u64,
    scratch: &Path,
) -> Result<File, SnapshotProblem> {
    let mut next_chunk = |chunk: &mut Vec<u8>, limit: usize| {
        chunk.clear();
        decoder.by_ref().take(limit as u64).read_to_end(chunk).map_err(|error| unreadable(packing, error))
    };
    let mut chunk = Vec::new();
    next_chunk(&mut chunk, HEAD_BYTES)?;
    let content = FileFormat::of_head(&chunk);
    if content != FileFormat::Bbolt {
        return Err(SnapshotProblem::OtherContent { packing, name: content.describe().0 });
    }
    let no_space = |error| SnapshotProblem::Scratch { dir: scratch.to_owned(), error };
    let mut file = tempfile::tempfile_in(scratch).map_err(no_space)?;
    let mut progress = Progress::new("unpacking", ProgressUnit::Bytes, bytes);
    while !chunk.is_empty() {
        file.write_all(&chunk).map_err(no_space)?;
        progress.tick(chunk.len() as u64);
        next_chunk(&mut chunk, CHUNK_BYTES)?;
    }
    Ok(file)
}

/// Distinguishes an OS error from a decoding error.
fn unreadable(packing: &'static str, error: io::Error) -> SnapshotProblem {
    if error.raw_os_error().is_some() {
        SnapshotProblem::Read(error)
    } else {
        SnapshotProblem::DamagedPacking { packing, error }
    }
}

fn check(file: &File) -> Result<(), SnapshotProblem> {
    let bytes = file.metadata()?.len();
    match bytes % SECTOR_BYTES {
        CHECKSUM_BYTES => {}
        0 => return Err(SnapshotProblem::NoChecksum),
        _ => return Err(SnapshotProblem::CutOff { bytes }),
    }
    let end = bytes - CHECKSUM_BYTES;
    let mut progress = Progress::new("checking", ProgressUnit::Bytes, end);
    let mut hash = Sha256::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    for offset in (0..end).step_by(CHUNK_BYTES) {
        let chunk = &mut buffer[..(end - offset).min(CHUNK_BYTES as u64) as usize];
        file.read_exact_at(chunk, offset)?;
        hash.update(&*chunk);
        progress.tick(chunk.len() as u64);
    }
    let mut expected = [0; CHECKSUM_BYTES as usize];
    file.read_exact_at(&mut expected, end)?;
    if hash.finalize()[..] == expected { Ok(()) } else { Err(SnapshotProblem::WrongChecksum) }
}
