// SPDX-License-Identifier: Apache-2.0
//! Writes past the page cache, for files that are synced after each write and seldom read.
//!
//! Owns      a second descriptor of a file, and the aligned copy that such a write needs.
//! Holds     1. the descriptor keeps no data and no error back: each write reports its own result;
//!           2. once the system has refused such a write, it is not asked again for this file.
//! Never     makes anything durable: the disk's own cache still needs the sync.

use std::cell::RefCell;
use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use rustix::fs::OFlags;

use super::OpenHow;
use super::descriptors::is_out_of_descriptors;
use super::fallback::{self, Fallback};

/// Memory, offset and length must be multiples of this.
const BLOCK_BYTES: usize = 4096;
/// The maximum number of bytes of one system call, and so of the aligned copy.
const PIECE_BYTES_MAX: usize = 2 << 20;
/// A write of at most this many bytes is copied into the buffer of its thread.
const SMALL_BYTES_MAX: usize = 32 << 10;

thread_local! {
    static SMALL_BUFFER: RefCell<Vec<u8>> = RefCell::new(buffer_for(SMALL_BYTES_MAX));
}

#[derive(Debug, Default)]
pub(super) struct DirectWriter {
    file: DirectFile,
    refused: AtomicBool,
}

impl DirectWriter {
    /// Writes all of `bytes` into `file`. Returns `false` if the system refuses this for the file or the range. The
    /// caller then writes them in the ordinary way.
    pub(super) fn write(&self, file: &File, bytes: &[IoSlice<'_>], offset: u64) -> io::Result<bool> {
        let len: usize = bytes.iter().map(|part| part.len()).sum();
        let is_aligned = len.is_multiple_of(BLOCK_BYTES) && offset.is_multiple_of(BLOCK_BYTES as u64);
        if !is_aligned || self.refused.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let Some(direct) = self.file.get(file, OpenHow::ReadWrite) else {
            return Ok(false);
        };
        let write_with_own_buffer =
            || write_in_pieces(direct, bytes, offset, &mut buffer_for(len.min(PIECE_BYTES_MAX)));
        let written = if let [whole] = bytes
            && whole.as_ptr().addr().is_multiple_of(BLOCK_BYTES)
        {
            direct.write_all_at(whole, offset)
        } else if len <= SMALL_BYTES_MAX {
            // The buffer may be gone if the destructor of another thread-local value writes.
            SMALL_BUFFER
                .try_with(|buffer| write_in_pieces(direct, bytes, offset, &mut buffer.borrow_mut()))
                .unwrap_or_else(|_| write_with_own_buffer())
        } else {
            write_with_own_buffer()
        };
        match written {
            // The disk has larger blocks, or the file system accepted the flag only at the open.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => {
                fallback::record(Fallback::DirectIo, format_args!("a write with O_DIRECT: {error}"));
                self.refused.store(true, Ordering::Relaxed);
                Ok(false)
            }
            done => done.map(|()| true),
        }
    }
}

/// A second descriptor of a file, which passes the page cache. It holds `None` if the system does not support this.
#[derive(Debug, Default)]
pub(super) struct DirectFile(OnceLock<Option<File>>);

impl DirectFile {
    /// Opens `file` again at the first call. It goes through the descriptor, because the name may now belong to another
    /// file.
    pub(super) fn get(&self, file: &File, how: OpenHow) -> Option<&File> {
        if let Some(known) = self.0.get() {
            return known.as_ref();
        }
        let path = format!("/proc/self/fd/{}", file.as_raw_fd());
        let mut options = OpenOptions::new();
        options.read(how == OpenHow::Read).write(how != OpenHow::Read);
        let opened = options.custom_flags(OFlags::DIRECT.bits().cast_signed()).open(&path);
        match &opened {
            Ok(_) => {}
            // The next call tries again.
            Err(error) if is_out_of_descriptors(error) => return None,
            Err(error) => {
                fallback::record(Fallback::DirectIo, format_args!("open {path} with O_DIRECT: {error}"));
            }
        }
        self.0.get_or_init(|| opened.ok()).as_ref()
    }
}

/// Returns an empty buffer that has room for `bytes` from an aligned address on.
fn buffer_for(bytes: usize) -> Vec<u8> {
    Vec::with_capacity(bytes + BLOCK_BYTES)
}

fn write_in_pieces(
    file: &File,
    bytes: &[IoSlice<'_>],
    mut offset: u64,
    buffer: &mut Vec<u8>,
) -> io::Result<()> {
    // The buffer never outgrows its capacity, so it does not move.
    let piece_bytes = (buffer.capacity() / BLOCK_BYTES - 1) * BLOCK_BYTES;
    let start = buffer.as_ptr().addr().wrapping_neg() % BLOCK_BYTES;
    buffer.resize(start, 0);
    for part in bytes {
        let mut rest = &part[..];
        while !rest.is_empty() {
            let (now, later) = rest.split_at(rest.len().min(start + piece_bytes - buffer.len()));
            buffer.extend_from_slice(now);
            rest = later;
            if buffer.len() == start + piece_bytes {
                file.write_all_at(&buffer[start..], offset)?;
                offset += piece_bytes as u64;
                buffer.truncate(start);
            }
        }
    }
    file.write_all_at(&buffer[start..], offset)
}
