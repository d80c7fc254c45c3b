// SPDX-License-Identifier: Apache-2.0
//! SIGINT and SIGTERM for commands that must say in which state they end.
//!
//! Owns      the failure that names the signal.
//! Holds     the work is dropped before the failure is returned, so its temporary files are gone.
//! Never     undoes a request that a member has received.

use crate::failure::{Failure, Outcome};
use cairn_cli::signals::StopSignals;

/// Runs `work` until it ends or a signal arrives.
///
/// # Errors
/// Those of `work`, and the signal.
pub(crate) async fn until_signal<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let mut signals = StopSignals::catch()?;
    tokio::select! {
        outcome = work => outcome,
        signal = signals.recv() => Err(Failure::new(signal.into(), format!("interrupted by {signal}"))),
    }
}
