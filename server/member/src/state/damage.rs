// SPDX-License-Identifier: Apache-2.0
//! Damage to the store that the member has found, and with which it keeps running.
//!
//! Owns      the newest report.
//! Never     acts on it: `monitors::damage` does.

use cairn_engine::Error;
use tokio::sync::watch;

#[derive(Default)]
pub(crate) struct StoreDamage(watch::Sender<Option<Error>>);

impl StoreDamage {
    pub fn report(&self, error: Error) {
        self.0.send_replace(Some(error));
    }

    pub fn is_found(&self) -> bool {
        self.0.borrow().is_some()
    }

    /// Returns a receiver that sees a change for each report.
    pub fn reports(&self) -> watch::Receiver<Option<Error>> {
        self.0.subscribe()
    }
}
