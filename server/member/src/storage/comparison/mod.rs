// SPDX-License-Identifier: Apache-2.0
//! Detects members whose data differ.
//!
//! Owns      the check at the start, and the three comparisons that a leader runs side by side.
//! Never     repairs data.

pub(crate) mod checker;
mod rounds;
pub(crate) mod startup_check;

use checker::CorruptionChecker;

/// Compares this member's data with its peers' whenever it leads, until the caller drops this future.
pub(crate) async fn compare_with_peers(checker: &CorruptionChecker) {
    // All run at the same time, because a peer needs long to hash its whole store.
    tokio::join!(checker.watch_compactions(), watch_slices(checker), checker.watch_stores());
}

async fn watch_slices(checker: &CorruptionChecker) {
    let Some(period) = checker.options.compare.compactions_every else { return };
    rounds::run(checker, period).await;
}
