// SPDX-License-Identifier: Apache-2.0
//! Shows the current step in one line on a terminal.
//!
//! Owns      the last line of stderr during a run. Without a terminal it prints nothing.
//! Holds     the line is erased before anything else is printed, at the latest when this value is dropped.

use std::io::{IsTerminal, Write, stderr};

pub struct ProgressLine {
    terminal: bool,
    prefix: String,
    shown: bool,
}

impl ProgressLine {
    pub fn new() -> ProgressLine {
        ProgressLine { terminal: stderr().is_terminal(), prefix: String::new(), shown: false }
    }

    /// Sets the text before each following note.
    pub fn stage(&mut self, prefix: impl Into<String>) {
        self.prefix = prefix.into();
        self.note("");
    }

    pub fn note(&mut self, text: &str) {
        if self.terminal {
            // If the line cannot be shown, the measurement continues.
            drop(write!(stderr(), "\r\x1b[K{}{text}", self.prefix));
            self.shown = true;
        }
    }

    pub fn clear(&mut self) {
        if std::mem::take(&mut self.shown) {
            drop(write!(stderr(), "\r\x1b[K"));
        }
    }
}

impl Default for ProgressLine {
    fn default() -> ProgressLine {
        ProgressLine::new()
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        self.clear();
    }
}
