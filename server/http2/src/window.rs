// SPDX-License-Identifier: Apache-2.0
//! The window for the data of a client, on one stream or on the connection.
//!
//! Owns      when the client hears that it may send more.
//! Holds     a client whose window is used up hears of every byte that becomes free.

pub(crate) struct ReceiveWindow {
    /// What the client may still send. New settings can make it negative.
    open: i64,
}

impl ReceiveWindow {
    pub(crate) fn new(bytes: usize) -> ReceiveWindow {
        ReceiveWindow { open: bytes as i64 }
    }

    pub(crate) fn open_bytes(&self) -> usize {
        self.open.max(0) as usize
    }

    /// Returns false if the client has sent too much.
    pub(crate) fn take(&mut self, bytes: usize) -> bool {
        let fits = bytes <= self.open_bytes();
        if fits {
            self.open -= bytes as i64;
        }
        fits
    }

    /// Follows a change of the first window of all streams.
    pub(crate) fn shift(&mut self, bytes: i64) {
        self.open += bytes;
    }

    /// Returns the size of a window update, if one is due. The owner has memory for `size` bytes, and `held` of them
    /// are in use. Call this after each `take` too.
    pub(crate) fn refill(&mut self, size: usize, held: usize) -> Option<usize> {
        let target = size.saturating_sub(held) as i64;
        let freed = target - self.open;
        (target > 0 && freed > self.open.max(0) / 2).then(|| {
            self.open = target;
            freed as usize
        })
    }
}
