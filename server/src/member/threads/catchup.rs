// SPDX-License-Identifier: Apache-2.0
//! The thread that reads the history for watchers that lag, so that neither writers nor the network wait for it.
//!
//! Owns      the steps of catching up: plan, read, deliver.
//! Holds     the hub's lock is free while the history is read.
//! Never     decides which events a watcher gets: the hub does.

use crate::member::shared::{IDLE, SharedState, wake_all};
use cairn_core::watch::{CatchUpStep, HistoryError, ReaderHistory};
use std::sync::Arc;

pub(in crate::member) fn run(shared: &Arc<SharedState>) {
    let history = ReaderHistory::new(shared.reads.reader.clone());
    let mut wakes = Vec::new();
    while shared.queues.catchup.drain(&mut wakes, IDLE) && !shared.life.is_ended() {
        wakes.clear();
        if let Err(error) = catch_up(shared, &history) {
            shared.life.fail(error);
        }
    }
}

fn catch_up(shared: &SharedState, history: &ReaderHistory) -> Result<(), HistoryError> {
    while !shared.life.is_ended() {
        let (step, wakers) = {
            let mut hub = shared.hub();
            (hub.plan(history)?, hub.take_wakers())
        };
        wake_all(wakers);
        let plan = match step {
            CatchUpStep::Read(plan) => plan,
            CatchUpStep::Again => {
                // Threads that wait for the hub's lock get it between two steps.
                std::thread::yield_now();
                continue;
            }
            CatchUpStep::Idle => break,
        };
        let caught = plan.read(history)?;
        let wakers = {
            let mut hub = shared.hub();
            hub.deliver(caught, history)?;
            hub.take_wakers()
        };
        wake_all(wakers);
    }
    Ok(())
}
