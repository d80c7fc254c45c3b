// SPDX-License-Identifier: Apache-2.0
//! The window for the data of a client, on one stream or on the connection.
//!
//! Owns      when the client hears that it may send more.
//! Holds     a client whose window is used up hears of every byte that becomes free.
//! Never     holds data.

pub(crate) struct Window {
    /// What the client may still send.
    open: usize,
    /// Bytes that are free again, which the client does not know yet.
    freed: usize,
}

impl Window {
    pub fn new(bytes: usize) -> Window {
        Window { open: bytes, freed: 0 }
    }

    /// Returns false if the client has sent too much.
    pub fn take(&mut self, bytes: usize) -> bool {
        self.open.checked_sub(bytes).map(|rest| self.open = rest).is_some()
    }

    /// Returns the size of a window update, if one is due. Call this after each `take` too, if only with 0.
    pub fn free(&mut self, bytes: usize) -> Option<usize> {
        self.freed += bytes;
        (self.freed > self.open / 2).then(|| {
            self.open += self.freed;
            std::mem::take(&mut self.freed)
        })
    }
}
