// SPDX-License-Identifier: Apache-2.0
//! Recognises a file by its first bytes.
//!
//! Owns      the marks of the files that people keep next to a member's, and their names for an operator.
//! Never     says whether a file is whole.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use cairn_engine::snapshot::is_backup;

/// How many first bytes decide the format.
pub(super) const HEAD_BYTES: usize = 8192;

/// The mark that bbolt, etcd's store, writes into each of its first two pages, after the page header.
const BBOLT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
const BBOLT_MAGIC_AT: usize = 16;
const BBOLT_PAGE_BYTES: usize = 4096;

/// A backup ends in a trailer with this mark.
const TRAILER_MAGIC: &[u8] = b"CAIRNEND";
const TRAILER_BYTES: u64 = 2048;

const UNPACK: &str = "unpack it, and run the same command again with the snapshot";
const DECRYPT: &str = "decrypt it, and run the same command again with the snapshot";
const SAVE: &str = "to get a snapshot, run `cairnctl snapshot save FILE`";
const FROM_DATA_DIR: &str = "on the whole data directory, run `cairnctl restore DIR`";
const FROM_MEMBER: &str = "on the whole data directory, run `cairnctl recover DIR --data-dir NEW`";

/// The place and the bytes of a mark, the name of its format, and the next step.
const FOREIGN: &[(usize, &[u8], &str, &str)] = &[
    (257, b"ustar", "a tar archive", UNPACK),
    (0, b"\xfd7zXZ\0", "an xz file", UNPACK),
    (0, b"\x28\xb5\x2f\xfd", "a zstd file", UNPACK),
    (0, b"BZh", "a bzip2 file", UNPACK),
    (0, b"\x04\x22\x4d\x18", "an lz4 file", UNPACK),
    (0, b"7z\xbc\xaf\x27\x1c", "a 7z archive", UNPACK),
    (0, b"age-encryption.org/", "a file that age has encrypted", DECRYPT),
    (0, b"Salted__", "a file that openssl has encrypted", DECRYPT),
    (0, b"-----BEGIN PGP MESSAGE", "a PGP message", DECRYPT),
    (
        0,
        b"SQLite format 3\0",
        "an SQLite database",
        "if it is from k3s, start k3s with --cluster-init, and run `k3s etcd-snapshot save`",
    ),
    (
        0,
        b"CAIRNDB\0",
        "Cairn's engine.db, which lacks the newest writes without its log",
        "to copy a running member, run `cairnctl snapshot save FILE`; for a stopped one, run `cairnctl recover DIR \
         --data-dir NEW`. If only this file is left, put it into an empty DIR as engine.db, run `engine export DIR \
         FILE`, and import that",
    ),
    (0, b"CAIRNWAL", "a segment of Cairn's log", FROM_MEMBER),
    (0, b"{\"cairn_export\"", "an export of Cairn", "to make a data directory, run `engine import FILE DIR`"),
    // The first record of a segment is its checksum. The frame before it has eight bytes.
    (0, b"\x04\0\0\0\0\0\0\x84\x08\x04\x10\0", "a segment of etcd's log", FROM_DATA_DIR),
    (0, b"\x08\0\0\0\0\0\0\0\x08\x04\x10", "a segment of etcd's log", FROM_DATA_DIR),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileFormat {
    /// Made by `engine backup`.
    Backup,
    /// A database of etcd, or a snapshot, which is a copy of one.
    Bbolt,
    Gzip,
    Zip,
    /// A format that no command reads as a snapshot.
    Foreign {
        name: &'static str,
        next_step: &'static str,
    },
    Unknown,
}

impl FileFormat {
    pub fn of_file(file: &File) -> io::Result<FileFormat> {
        let mut head = vec![0; HEAD_BYTES];
        let read = read_some(file, &mut head)?;
        let format = FileFormat::of_head(&head[..read]);
        let file_bytes = file.metadata()?.len();
        if !matches!(format, FileFormat::Unknown) {
            return Ok(format);
        }
        let Some(trailer) = file_bytes.checked_sub(TRAILER_BYTES) else { return Ok(format) };
        // The first mark of a backup may be damaged.
        let mut mark = [0; TRAILER_MAGIC.len()];
        file.read_exact_at(&mut mark, trailer)?;
        Ok(if mark == TRAILER_MAGIC { FileFormat::Backup } else { FileFormat::Unknown })
    }

    /// Takes the first [`HEAD_BYTES`] of a file, or all of a shorter one.
    pub(crate) fn of_head(head: &[u8]) -> FileFormat {
        let has = |at: usize, mark: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(mark));
        // One of the two pages may be damaged, so either mark is enough.
        let is_bbolt = [0, BBOLT_PAGE_BYTES].iter().any(|page| has(page + BBOLT_MAGIC_AT, &BBOLT_MAGIC));
        let is_text = head.iter().all(|byte| !byte.is_ascii_control() || byte.is_ascii_whitespace());
        match FOREIGN.iter().find(|(at, mark, ..)| has(*at, mark)) {
            _ if is_backup(head) => FileFormat::Backup,
            _ if is_bbolt => FileFormat::Bbolt,
            _ if has(0, b"\x1f\x8b") => FileFormat::Gzip,
            _ if has(0, b"PK\x03\x04") || has(0, b"PK\x05\x06") => FileFormat::Zip,
            Some(&(_, _, name, next_step)) => FileFormat::Foreign { name, next_step },
            None if head.is_empty() => FileFormat::Foreign { name: "an empty file", next_step: SAVE },
            None if is_text => FileFormat::Foreign { name: "a text file", next_step: SAVE },
            None => FileFormat::Unknown,
        }
    }

    /// Returns the name of the format, and the next step for an operator who took the file for a snapshot.
    pub fn describe(self) -> (&'static str, &'static str) {
        match self {
            FileFormat::Backup => (
                "a backup in the format of `engine backup`",
                "to inspect it, run `engine info FILE`; to restore it, run `engine restore FILE DIR`",
            ),
            FileFormat::Bbolt => ("a database of bbolt", SAVE),
            FileFormat::Gzip => ("a gzip file", UNPACK),
            FileFormat::Zip => ("a zip archive", UNPACK),
            FileFormat::Foreign { name, next_step } => (name, next_step),
            FileFormat::Unknown => ("a file of an unknown format, or one whose first pages are lost", SAVE),
        }
    }
}

fn read_some(file: &File, out: &mut [u8]) -> io::Result<usize> {
    let mut done = 0;
    while done < out.len() {
        match file.read_at(&mut out[done..], done as u64)? {
            0 => break,
            n => done += n,
        }
    }
    Ok(done)
}
