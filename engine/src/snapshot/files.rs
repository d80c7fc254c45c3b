// SPDX-License-Identifier: Apache-2.0
//! Reads a backup as the files that a restore would make from it, without writing anything.
//!
//! Owns      the names of the two files (a tree file, and the one segment of a WAL), and the place of their bytes in
//!           the backup.
//! Holds     1. opening a backup checks the whole WAL part, and the headers of all frames up to the trailer. The reader
//!              checks the pages, as for any tree file;
//!           2. memory is a few bytes for each frame, the bitmaps and the commit slot.
//! Never     writes.

use std::collections::BTreeMap;
use std::io::{Error as IoError, ErrorKind, IoSlice, Result as IoResult};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::copy::{BackupHead, read_head};
use super::format::{
    FRAME_HEADER_BYTES, FrameHeader, HEADER_BYTES, StreamHeader, TRAILER_BYTES, TRAILER_MAGIC, Trailer,
};
use super::send::StreamPosition;
use super::whole::{check_end, check_next, pages_around};
use crate::error::{Corruption, Error, Result};
use crate::format::DecodeError;
use crate::io::{FileLock, MapView, OpenHow, VFile, Vfs};
use crate::page::PAGE_BYTES;
use crate::recover::FILE_NAME;
use crate::schema::InstallId;
use crate::space::{FIRST_DATA, LivePages};

/// The directory of the WAL, next to the tree file.
const LOG_DIR: &str = "wal";

/// The files of one backup. Their paths use the backup's own name as if it were a directory.
#[derive(Debug)]
pub struct BackupFiles {
    dir: PathBuf,
    tree: Arc<FileImage>,
    /// The segment's path and its bytes, if the backup has a WAL part.
    log: Option<(PathBuf, Arc<FileImage>)>,
}

/// A file made of pieces of the backup, pages of its own, and zeros between them.
#[derive(Debug)]
struct FileImage {
    backup: Arc<dyn VFile>,
    bytes: u64,
    /// In the order of the image, without overlap.
    pieces: Vec<ImagePiece>,
    /// Pages that are not in the backup, by number.
    pages: BTreeMap<u64, Vec<u8>>,
}

/// Consecutive bytes of the image that are also consecutive in the backup.
#[derive(Clone, Copy, Debug)]
struct ImagePiece {
    at: u64,
    bytes: u64,
    in_backup: u64,
}

impl BackupFiles {
    /// Opens the backup `from`.
    ///
    /// # Errors
    /// As [`read_head`], and [`Error::Corrupt`] if the backup is incomplete.
    pub fn open(vfs: &dyn Vfs, from: &Path) -> Result<BackupFiles> {
        let BackupHead { checkpoint: header, log, stream_at } = read_head(vfs, from)?;
        let file = vfs.open(from, OpenHow::Read).map_err(|e| Error::io("open", from, None, e))?;
        let frames = FrameIndex::read(&*file, from, &header, stream_at)?;
        let install = log.as_ref().map_or(InstallId(0), |log| log.base.install);
        let around = pages_around(&header, &frames.trailer, &frames.live, install, 1);
        let tree = FileImage {
            backup: Arc::clone(&file),
            bytes: header.high_water.max(FIRST_DATA) * PAGE_BYTES as u64,
            pieces: frames.pieces,
            pages: around.into_iter().map(|(page, bytes)| (page.get(), bytes)).collect(),
        };
        let log = log.map(|log| {
            let path = from.join(LOG_DIR).join(log.segment_name());
            let piece = ImagePiece { at: 0, bytes: stream_at, in_backup: 0 };
            let image =
                FileImage { backup: file, bytes: stream_at, pieces: vec![piece], pages: BTreeMap::new() };
            (path, Arc::new(image))
        });
        Ok(BackupFiles { dir: from.to_path_buf(), tree: Arc::new(tree), log })
    }

    /// Returns the directory of the WAL, if the backup has a WAL part.
    pub fn log_dir(&self) -> Option<PathBuf> {
        self.log.as_ref().map(|_| self.dir.join(LOG_DIR))
    }

    fn find(&self, path: &Path) -> Option<&Arc<FileImage>> {
        if path == self.dir.join(FILE_NAME) {
            return Some(&self.tree);
        }
        self.log.as_ref().filter(|(segment, _)| segment == path).map(|(_, image)| image)
    }
}

/// The result of reading all frame headers.
struct FrameIndex {
    pieces: Vec<ImagePiece>,
    live: LivePages,
    trailer: Trailer,
}

impl FrameIndex {
    /// Reads one header after the other, and skips the pages between them.
    fn read(file: &dyn VFile, path: &Path, header: &StreamHeader, stream_at: u64) -> Result<FrameIndex> {
        let size = file.size().map_err(|e| Error::io("measure", path, None, e))?;
        let mut pieces = Vec::new();
        let mut live = LivePages::default();
        let mut position = StreamPosition::default();
        let mut at = stream_at + HEADER_BYTES as u64;
        loop {
            let damage = |fault: DecodeError| {
                let damage = Corruption::new(path, fault.what).at(at + fault.at as u64);
                damage.mismatch(format_args!("{:#x}", fault.expected), format_args!("{:#x}", fault.found))
            };
            let ends = || Corruption::new(path, "the backup ends before its trailer does").at(size);
            let read = |out: &mut [u8]| {
                if at + out.len() as u64 > size {
                    return Err(Error::from(ends()));
                }
                file.read_at(out, at).map_err(|e| Error::io("read", path, Some(at), e))
            };
            let mut head = [0; FRAME_HEADER_BYTES];
            read(&mut head)?;
            if head.starts_with(TRAILER_MAGIC) {
                let mut bytes = [0; TRAILER_BYTES];
                read(&mut bytes)?;
                let trailer = Trailer::decode(&bytes, header).map_err(damage)?;
                check_end(header, &trailer, position, &live).map_err(damage)?;
                let end = at + TRAILER_BYTES as u64;
                if end != size {
                    return Err(damage(DecodeError::new(
                        "bytes behind the trailer",
                        TRAILER_BYTES,
                        0,
                        size - end,
                    ))
                    .into());
                }
                return Ok(FrameIndex { pieces, live, trailer });
            }
            let frame = FrameHeader::decode(&head, header).map_err(damage)?;
            check_next(position, &frame).map_err(damage)?;
            let first = frame.page;
            let bytes = frame.bytes() as u64;
            let in_backup = at + FRAME_HEADER_BYTES as u64;
            if in_backup + bytes > size {
                return Err(ends().into());
            }
            let is_new = live.add(first.get(), frame.npages.into());
            assert!(is_new, "a frame that was checked comes behind the others");
            pieces.push(ImagePiece { at: first.byte_offset(), bytes, in_backup });
            position = position.after(header, &frame);
            at = in_backup + bytes;
        }
    }
}

impl Vfs for BackupFiles {
    fn open(&self, path: &Path, how: OpenHow) -> IoResult<Arc<dyn VFile>> {
        if how != OpenHow::Read {
            return Err(read_only());
        }
        let image = self.find(path).ok_or_else(|| IoError::from(ErrorKind::NotFound))?;
        Ok(Arc::<FileImage>::clone(image))
    }

    fn rename(&self, _: &Path, _: &Path) -> IoResult<()> {
        Err(read_only())
    }

    fn remove(&self, _: &Path) -> IoResult<()> {
        Err(read_only())
    }

    fn sync_dir(&self, _: &Path) -> IoResult<()> {
        Err(read_only())
    }

    fn list(&self, path: &Path) -> IoResult<Vec<PathBuf>> {
        if path == self.dir {
            return Ok(vec![self.dir.join(FILE_NAME)]);
        }
        match &self.log {
            Some((segment, _)) if segment.parent() == Some(path) => Ok(vec![segment.clone()]),
            _ => Err(ErrorKind::NotFound.into()),
        }
    }

    fn create_dir(&self, _: &Path) -> IoResult<()> {
        Err(read_only())
    }

    fn exists(&self, path: &Path) -> IoResult<bool> {
        Ok(path == self.dir || Some(path) == self.log_dir().as_deref() || self.find(path).is_some())
    }

    fn lock(&self, _: &Path) -> IoResult<Box<dyn FileLock>> {
        Err(read_only())
    }
}

impl FileImage {
    /// Fills the start of `out` with the bytes at `at`, as far as one source has them. Returns how many.
    fn read_some(&self, out: &mut [u8], at: u64) -> IoResult<usize> {
        let page = at / PAGE_BYTES as u64;
        let inside = (at % PAGE_BYTES as u64) as usize;
        let next = self.pieces.partition_point(|piece| piece.at <= at);
        let piece =
            next.checked_sub(1).map(|before| self.pieces[before]).filter(|piece| at - piece.at < piece.bytes);
        if let Some(piece) = piece {
            let left = piece.bytes - (at - piece.at);
            let n = out.len().min(usize::try_from(left).unwrap_or(usize::MAX));
            self.backup.read_at(&mut out[..n], piece.in_backup + (at - piece.at))?;
            return Ok(n);
        }
        let n = out.len().min(PAGE_BYTES - inside);
        match self.pages.get(&page) {
            Some(bytes) => out[..n].copy_from_slice(&bytes[inside..inside + n]),
            None => out[..n].fill(0),
        }
        Ok(n)
    }
}

impl VFile for FileImage {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> IoResult<()> {
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > self.bytes) {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let mut done = 0;
        while done < bytes.len() {
            done += self.read_some(&mut bytes[done..], offset + done as u64)?;
        }
        Ok(())
    }

    fn write_at(&self, _: &[IoSlice<'_>], _: u64) -> IoResult<()> {
        Err(read_only())
    }

    fn sync_data(&self) -> IoResult<()> {
        Err(read_only())
    }

    fn set_len(&self, _: u64) -> IoResult<()> {
        Err(read_only())
    }

    fn size(&self) -> IoResult<u64> {
        Ok(self.bytes)
    }

    fn allocate(&self, _: u64, _: u64) -> IoResult<()> {
        Err(read_only())
    }

    fn punch(&self, _: u64, _: u64) -> IoResult<()> {
        Err(read_only())
    }

    fn drop_cache(&self) -> IoResult<()> {
        self.backup.drop_cache()
    }

    fn map(&self, _: u64) -> IoResult<Option<MapView>> {
        Ok(None)
    }
}

fn read_only() -> IoError {
    IoError::new(ErrorKind::ReadOnlyFilesystem, "a backup is only read")
}
