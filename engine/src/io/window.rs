// SPDX-License-Identifier: Apache-2.0
//! Joins small reads that go upward through a file, where the kernel does not read ahead.
//!
//! Owns      the bytes that were read ahead, and the size of the next read.
//! Holds     1. a read takes at most twice what was used of the one before, and at most [`WINDOW_BYTES_MAX`];
//!           2. bytes that were read ahead are handed out once, so a caller that asks again reads the disk again;
//!           3. an error belongs to the bytes that the caller asked for.
//! Never     notices that the file has changed: its owner drops it then.

use std::ops::Range;

use bytes::Bytes;

use super::AlignedBuffer;

const WINDOW_BYTES_MAX: u64 = 1 << 20;
/// A read that begins at most this far behind the previous one continues it.
const GAP_BYTES_MAX: u64 = 64 << 10;

#[derive(Debug, Default)]
pub(crate) struct ReadWindow {
    /// The bytes that were read ahead, and their offset.
    ahead: Bytes,
    ahead_at: u64,
    /// The bytes that were handed out since the last read that continued another.
    used: u64,
    /// The end of the last read that the window could not serve.
    stray_end: Option<u64>,
}

impl ReadWindow {
    /// Returns the bytes of `range`. `read` fills a buffer from the start of the range.
    pub(crate) fn read<E>(
        &mut self,
        range: Range<u64>,
        read: impl Fn(&mut [u8]) -> Result<(), E>,
    ) -> Result<Bytes, E> {
        let load = |len: u64| {
            let mut buffer = AlignedBuffer::zeroed(len as usize);
            read(&mut buffer).map(|()| Bytes::from(buffer))
        };
        let len = range.end - range.start;
        let ahead_end = self.ahead_at + self.ahead.len() as u64;
        if range.start < self.ahead_at || range.end > ahead_end {
            let follows = |start: u64, end: u64| (start..=end + GAP_BYTES_MAX).contains(&range.start);
            let wanted = if self.used > 0 && follows(self.ahead_at, ahead_end) {
                2 * self.used
            } else if self.stray_end.is_some_and(|end| follows(end, end)) {
                2 * len
            } else {
                self.stray_end = Some(range.end);
                return load(len);
            };
            // The larger read may pass the end of the file, or meet a bad block that nobody asked for.
            self.ahead = load(wanted.min(WINDOW_BYTES_MAX).max(len)).or_else(|_| load(len))?;
            self.ahead_at = range.start;
            self.used = 0;
            self.stray_end = None;
        }
        let taken = self.ahead.split_to((range.end - self.ahead_at) as usize);
        self.ahead_at = range.end;
        self.used += len;
        Ok(taken.slice(taken.len() - len as usize..))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    const PART: u64 = 32 << 10;

    /// Reads the numbered parts of a file that has 1,000, and returns how many parts each read of the file took.
    fn reads_for(parts: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let (mut window, reads) = (ReadWindow::default(), RefCell::new(Vec::new()));
        let read = |bytes: &mut [u8], offset: u64| {
            reads.borrow_mut().push(bytes.len() as u64 / PART);
            bytes.chunks_mut(PART as usize).zip(offset / PART..).for_each(|(part, n)| part.fill(n as u8));
            if offset + bytes.len() as u64 <= 1000 * PART { Ok(()) } else { Err("past the end") }
        };
        for n in parts {
            let bytes = window
                .read(n * PART..(n + 1) * PART, |bytes| read(bytes, n * PART))
                .expect("inside the file");
            assert!(bytes == vec![n as u8; PART as usize], "part {n}");
        }
        reads.into_inner()
    }

    #[test]
    fn reads_grow_while_they_go_upward_and_scattered_ones_take_only_their_bytes() {
        assert_eq!(reads_for(0..127), [1, 2, 4, 8, 16, 32, 32, 32]);
        assert_eq!(reads_for([500, 10, 900, 20, 700]), [1; 5]);
        assert_eq!(reads_for([0, 1, 500, 2, 3]), [1, 2, 1, 4], "a stray read leaves the window");
    }

    #[test]
    fn a_repeated_read_goes_to_the_file_and_the_end_of_the_file_is_no_error() {
        assert_eq!(reads_for([0, 1, 1, 1]), [1, 2, 1, 1]);
        assert_eq!(reads_for([998, 999]), [1, 2, 1]);
    }
}
