// SPDX-License-Identifier: Apache-2.0
//! SIGINT and SIGTERM for commands that must say in which state they end.
//!
//! Owns      the two exit statuses.
//! Holds     the work is dropped before the failure is returned, so its temporary files are gone.
//! Never     undoes a request that a member has received.

use crate::failure::{Failure, FailureCode, Outcome};
use tokio::signal::unix::{SignalKind, signal};

/// Runs `work` until it ends or a signal arrives.
///
/// # Errors
/// Those of `work`, and the signal.
pub async fn until_signal<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    tokio::select! {
        outcome = work => outcome,
        _ = interrupt.recv() => Err(Failure::new(FailureCode::Sigint, "interrupted by SIGINT")),
        _ = terminate.recv() => Err(Failure::new(FailureCode::Sigterm, "interrupted by SIGTERM")),
    }
}
