// SPDX-License-Identifier: Apache-2.0
//! Shows the current step in one line on a terminal.
//!
//! Owns      the last line of stderr during a run.
//! Holds     the line is erased by [`ProgressLine::clear`], or when the last clone is dropped.
//! Never     prints without a terminal.

use indicatif::{ProgressBar, ProgressStyle};

#[derive(Clone)]
pub(crate) struct ProgressLine(ProgressBar);

impl ProgressLine {
    pub(crate) fn new() -> ProgressLine {
        let style = ProgressStyle::with_template("{prefix}{msg}").expect("the template is well formed");
        ProgressLine(ProgressBar::no_length().with_style(style))
    }

    /// Sets the text before each following note.
    pub(crate) fn stage(&self, prefix: impl Into<String>) {
        self.0.set_prefix(prefix.into());
        self.note("");
    }

    pub(crate) fn note(&self, text: &str) {
        self.0.set_message(text.to_owned());
        // The bar skips updates that follow each other closely, and this one may stand for minutes.
        self.0.force_draw();
    }

    pub(crate) fn clear(&self) {
        self.0.finish_and_clear();
    }
}
