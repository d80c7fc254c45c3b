// SPDX-License-Identifier: Apache-2.0
//! Reports the progress of long operations to the calling program.
//!
//! Owns      the one function by which a program shows that.
//! Never     draws anything itself.

use std::sync::OnceLock;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ProgressUnit {
    Bytes,
    Objects,
    Changes,
}

/// Takes the units that are done since its last call. It is dropped when the work ends.
pub(crate) type Ticker = Box<dyn FnMut(u64) + Send>;

/// Begins to show work by its name, its unit and its total. The total is 0 if it is unknown.
pub type ProgressDisplay = fn(&'static str, ProgressUnit, u64) -> Ticker;

static DISPLAY: OnceLock<ProgressDisplay> = OnceLock::new();

/// Sets the display of this process. Only the first call counts.
pub fn set_display(display: ProgressDisplay) {
    DISPLAY.get_or_init(|| display);
}

pub(crate) struct Progress(Option<Ticker>);

impl Progress {
    pub(crate) fn new(what: &'static str, unit: ProgressUnit, total: u64) -> Progress {
        Progress(DISPLAY.get().map(|display| display(what, unit, total)))
    }

    pub(crate) fn tick(&mut self, units: u64) {
        if let Some(ticker) = &mut self.0 {
            ticker(units);
        }
    }
}
