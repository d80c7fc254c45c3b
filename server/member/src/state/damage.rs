// SPDX-License-Identifier: Apache-2.0
//! Corruption of the store that the member has found, and with which it keeps running.
//!
//! Owns      the newest report.
//! Never     acts on it: `monitors::damage` does.

use cairn_engine::Error;
use std::sync::atomic::AtomicBool;
use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct StoreDamage {
    newest: watch::Sender<Option<Error>>,
    /// The alarm CORRUPT of this member is for this corruption, and not for data that differ.
    pub has_raised_alarm: AtomicBool,
}

impl StoreDamage {
    pub(crate) fn report(&self, error: Error) {
        self.newest.send_replace(Some(error));
    }

    pub(crate) fn is_known(&self) -> bool {
        self.newest.borrow().is_some()
    }

    /// Returns a receiver that sees a change for each report.
    pub(crate) fn reports(&self) -> watch::Receiver<Option<Error>> {
        self.newest.subscribe()
    }
}
