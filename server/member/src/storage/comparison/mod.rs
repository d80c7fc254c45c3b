// SPDX-License-Identifier: Apache-2.0
//! Detects members whose data differ: at the start, and by three comparisons that a leader runs side by side.

mod checker;
mod rounds;
pub(crate) mod startup_check;

use crate::handle::Member;

impl Member {
    /// Compares this member's data with its peers' whenever it leads, until the caller drops this future.
    pub async fn compare_with_peers(self) {
        // All run at the same time, because a peer needs long to hash its whole store.
        tokio::join!(self.watch_compactions(), self.watch_slices(), self.watch_stores());
    }

    async fn watch_slices(&self) {
        let Some(period) = self.shared.options.compare.compactions_every else { return };
        rounds::run(self, period).await;
    }
}
