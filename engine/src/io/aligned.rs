// SPDX-License-Identifier: Apache-2.0
//! Memory that the disk can write into without the page cache.
//!
//! Owns      a buffer that begins at an aligned address.
//! Holds     the buffer never moves or grows.

use std::ops::{Deref, DerefMut, Range};

use bytes::Bytes;

/// A read past the page cache needs memory, offset and length that are multiples of this.
pub(super) const DIRECT_ALIGN: usize = 4096;

/// A buffer that [`VFile::read_uncached`](super::VFile::read_uncached) fills without a copy.
#[derive(Debug)]
pub struct AlignedBuffer {
    memory: Vec<u8>,
    used: Range<usize>,
}

impl AlignedBuffer {
    /// Returns `len` zeros.
    pub fn zeroed(len: usize) -> AlignedBuffer {
        let memory = vec![0; len + DIRECT_ALIGN];
        let start = memory.as_ptr().addr().wrapping_neg() % DIRECT_ALIGN;
        AlignedBuffer { memory, used: start..start + len }
    }
}

impl Deref for AlignedBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.used.clone()]
    }
}

impl DerefMut for AlignedBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.used.clone()]
    }
}

impl From<AlignedBuffer> for Bytes {
    fn from(buffer: AlignedBuffer) -> Bytes {
        Bytes::from(buffer.memory).slice(buffer.used)
    }
}
