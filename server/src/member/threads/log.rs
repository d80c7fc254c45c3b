// SPDX-License-Identifier: Apache-2.0
//! The log's thread: makes one write and one sync for everything that was appended since the last one.
//!
//! Owns      the calls of `Wal::sync` and `Wal::seal`.
//! Holds     an entry is reported as durable only after a sync that covers it.
//! Never     continues after a failed write, unless the disk was full: the member ends, and recovers from the log.

use crate::member::shared::{CheckpointMessage, IDLE, SharedState};
use cairn_core::replica::Input;
use cairn_engine::{Error, wal::Wal};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// After this time without an append the newest batch is sealed. Then damage to it can be proven.
const QUIET: Duration = Duration::from_millis(100);
/// The pause before the next try on a full disk.
const FULL_RETRY: Duration = Duration::from_millis(200);

pub(in crate::member) fn run(shared: &Arc<SharedState>) {
    let mut wakes = Vec::new();
    let mut sealed = true;
    loop {
        wakes.clear();
        let timeout = if sealed { IDLE } else { QUIET };
        let open = shared.queues.log.drain(&mut wakes, timeout);
        if !wakes.is_empty() {
            sealed = false;
            sync(shared);
        } else if !sealed {
            sealed = true;
            seal(shared);
        }
        if !open || shared.life.has_failed() {
            break;
        }
    }
    if !shared.life.has_failed() {
        sync(shared);
        seal(shared);
    }
}

fn sync(shared: &SharedState) {
    let started = Instant::now();
    let mut failures: u32 = 0;
    loop {
        match shared.disk.time_log_write(Wal::sync) {
            Ok(point) => {
                shared.disk.space.set_log_waits(false);
                shared.disk.space.reserves.log_failed(0);
                shared.observer.wal_synced(started.elapsed().as_secs_f64());
                shared
                    .raft
                    .syncs
                    .lock()
                    .expect("nothing fails under this lock")
                    .record(point.last_index, started..Instant::now());
                shared.disk.db.log_durable(point.last_index);
                // A closed queue means that the member ends, and then no thread needs this message.
                shared.queues.replica.push(Input::Durable { batch: point.batch_no.0 }.into()).ok();
                return;
            }
            // The next try may take room from the reserve.
            Err(Error::NoSpace { .. }) if failures == 0 => {
                failures = 1;
                shared.disk.space.reserves.log_failed(failures);
            }
            // Nothing is lost: the appended entries stay queued, and no new write that takes room is admitted.
            Err(error @ Error::NoSpace { .. }) => {
                shared.disk.space.set_log_waits(true);
                shared.disk.measure_space(0);
                // The checkpointer knows what can be given back.
                shared.queues.checkpointer.extend([CheckpointMessage::Checkpoint]);
                if shared.life.is_ended() {
                    return shared.life.fail(error);
                }
                std::thread::sleep(FULL_RETRY);
                failures = failures.saturating_add(1);
                shared.disk.space.reserves.log_failed(failures);
            }
            Err(error) => return shared.fail_on_files(error),
        }
    }
}

fn seal(shared: &SharedState) {
    match shared.disk.time_log_write(Wal::seal) {
        Ok(()) => {}
        Err(Error::NoSpace { .. }) => {}
        Err(error) => shared.fail_on_files(error),
    }
}
