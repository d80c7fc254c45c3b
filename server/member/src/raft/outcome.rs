// SPDX-License-Identifier: Apache-2.0
//! Follows how far the writes of a call have come.
//!
//! A call can fail in many places after its write has left: at its deadline, at a stop, or while it makes the response.
//! None of those places needs to know about the write, because the proposer records each step here.
//!
//! Holds     the outcome is unknown from just before a write leaves until its result is back.
//! Never     chooses a status: [`WriteOutcome::status`] does.

use cairn_proto::outcome::WriteOutcome;
use std::{cell::Cell, pin::Pin};

tokio::task_local! {
    static OUTCOME: Cell<WriteOutcome>;
}

/// Runs a call, and also returns the outcome of the writes that it has made on the current task.
pub async fn track_writes<F: Future>(call: Pin<&mut F>) -> (F::Output, WriteOutcome) {
    let tracked = async {
        let output = call.await;
        (output, OUTCOME.with(Cell::get))
    };
    OUTCOME.scope(Cell::new(WriteOutcome::NotApplied), tracked).await
}

/// A write that has left the call. If this is dropped, the outcome of the call stays unknown.
#[must_use]
pub struct PendingWrite {
    /// The outcome of the call's earlier writes.
    earlier: WriteOutcome,
}

impl PendingWrite {
    pub fn begin() -> PendingWrite {
        // The member's own writes belong to no call.
        let earlier = OUTCOME.try_with(|outcome| outcome.replace(WriteOutcome::Unknown));
        PendingWrite { earlier: earlier.unwrap_or(WriteOutcome::NotApplied) }
    }

    pub fn finish(self, outcome: WriteOutcome) {
        OUTCOME.try_with(|current| current.set(outcome.max(self.earlier))).ok();
    }
}

/// Runs a proposal that is no write of the caller, such as the alarm behind a refusal.
pub async fn untracked<F: Future>(proposal: F) -> F::Output {
    OUTCOME.scope(Cell::new(WriteOutcome::NotApplied), proposal).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use WriteOutcome::{Applied, NotApplied, Unknown};
    use std::pin::pin;

    #[tokio::test]
    async fn a_call_counts_as_not_applied_only_if_each_of_its_writes_was_refused() {
        for (results, expected) in [
            (&[][..], NotApplied),
            (&[Some(NotApplied), Some(NotApplied)], NotApplied),
            (&[Some(Applied), Some(NotApplied)], Applied),
            (&[Some(Applied), None], Unknown),
            (&[None, Some(NotApplied)], Unknown),
        ] {
            let call = async {
                for result in results {
                    let write = PendingWrite::begin();
                    if let Some(result) = result {
                        write.finish(*result);
                    }
                }
                untracked(async { PendingWrite::begin().finish(Applied) }).await;
            };
            assert_eq!(track_writes(pin!(call)).await.1, expected, "{results:?}");
        }
    }
}
