// SPDX-License-Identifier: Apache-2.0
//! The WAL's stage: makes one write and one fsync for everything that was appended since the last one.
//!
//! Owns      the calls of `Wal::sync` and `Wal::seal`, and the pace of the WAL's end marker.
//! Holds     an entry is reported as durable only after a sync that covers it.
//! Never     continues after a failed write, unless it only lacked disk space or a file descriptor: the member ends, and
//!           recovers from the WAL.

use crate::state::{
    CheckpointMessage,
    shared::SharedState,
    threads::{GuardedStage, IDLE},
};
use cairn_core::replica::Input;
use cairn_engine::{Error, wal::Wal};
use cairn_scheduler::stage::{NextTurn, Runner, Stage};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tracing::warn;

/// After this time without an append the newest batch is sealed. Then corruption of it can be proven.
const QUIET: Duration = Duration::from_millis(100);
/// The end marker lags by the writes of at most this time. Otherwise each sync would cost a further system
/// call.
const MARKER_LAG: Duration = Duration::from_millis(10);
/// The pause before the next try on a full disk, or without a free file descriptor.
const SHORTAGE_RETRY: Duration = Duration::from_millis(200);

struct LogStage {
    shared: Arc<SharedState>,
    requests: Vec<()>,
    /// When to seal the newest batch. `None` if it is sealed.
    seal_at: Option<Instant>,
    marker_pace: MarkerPace,
    /// The last write of the end marker has failed.
    is_marker_failing: bool,
}

/// Decides which syncs write the end marker: the first after a pause, and then as few as [`MARKER_LAG`] allows.
#[derive(Default)]
struct MarkerPace {
    last_sync: Option<Instant>,
    first_unmarked_sync: Option<Instant>,
}

impl MarkerPace {
    /// Returns whether the sync that has just `ended` must write the marker.
    fn is_due_after(&mut self, ended: Instant) -> bool {
        let since = self.first_unmarked_sync.or(self.last_sync);
        let is_due = since.is_none_or(|since| ended >= since + MARKER_LAG);
        self.first_unmarked_sync = if is_due { None } else { self.first_unmarked_sync.or(Some(ended)) };
        self.last_sync = Some(ended);
        is_due
    }
}

pub(crate) fn start(shared: &Arc<SharedState>) {
    let life = shared.life.clone();
    let marker_pace = MarkerPace::default();
    let stage = LogStage {
        shared: shared.clone(),
        requests: Vec::new(),
        seal_at: None,
        marker_pace,
        is_marker_failing: false,
    };
    shared.queues.log.start(Box::new(GuardedStage { name: "log", life, stage }), NextTurn::Now);
}

impl Stage for LogStage {
    fn turn(&mut self, _: Runner) -> NextTurn {
        let shared = &self.shared;
        // The queue is emptied before the sync, so an append that the sync misses leaves a request for the next turn.
        self.requests.clear();
        let is_open = shared.queues.log.drain(&mut self.requests);
        // After a failure nothing more is written: the next start recovers from what is durable.
        if shared.life.has_failed() {
            return NextTurn::Never;
        }
        if !is_open {
            sync(shared);
            seal(shared);
            self.mark_end();
            return NextTurn::Never;
        }
        if !self.requests.is_empty() {
            if let Some((batch, ended)) = sync(shared) {
                self.seal_at = Some(ended + QUIET);
                if self.marker_pace.is_due_after(ended) {
                    self.mark_end();
                }
                let queues = &self.shared.queues;
                // The replica's turn may commit entries. This thread then applies them, and wakes no other.
                queues.log.end_turn_soon();
                // A closed queue means that the member ends, and then no stage needs this message.
                queues.replica.push_as_guest(Input::Durable { batch }.into()).ok();
            }
        } else if self.seal_at.is_some_and(|time| time <= Instant::now()) {
            self.seal_at = None;
            seal(shared);
            self.mark_end();
        } else if self.seal_at.is_none() {
            // A marker that was written during a copy can bind later copies once that one has ended.
            self.mark_end();
        }
        NextTurn::At(self.seal_at.unwrap_or_else(|| Instant::now() + IDLE))
    }
}

impl LogStage {
    fn mark_end(&mut self) {
        let disk = &self.shared.disk;
        let may_be_copied = || disk.dir.copies.get().is_none_or(|copies| copies.may_be_copied());
        let marked = disk.watch_log_write(Instant::now(), |wal| wal.mark_end_for_copies(&may_be_copied));
        if let Err(error) = &marked
            && !self.is_marker_failing
        {
            warn!(%error, "cannot write the end marker of the WAL; the member continues without it");
        }
        self.is_marker_failing = marked.is_err();
    }
}

/// Returns the number of the newest durable batch and the end of its sync, or `None` if the member has failed.
fn sync(shared: &SharedState) -> Option<(u64, Instant)> {
    let started = Instant::now();
    let mut failures: u32 = 0;
    let mut lacks_descriptor = false;
    loop {
        let is_first_attempt = failures == 0 && !lacks_descriptor;
        let attempt_began = if is_first_attempt { started } else { Instant::now() };
        let (synced, ended) = shared.disk.time_log_write(attempt_began, Wal::sync);
        match synced {
            Ok(point) => {
                shared.disk.space.set_log_waits(false);
                shared.disk.space.reserves.log_failed(0);
                shared.observer.wal_synced((ended - started).as_secs_f64());
                shared.raft.syncs.lock().record(point.last_index, started..ended);
                shared.disk.db.log_durable(point.last_index);
                return Some((point.batch_no.0, ended));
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
                    shared.life.fail(error);
                    return None;
                }
                std::thread::sleep(SHORTAGE_RETRY);
                failures = failures.saturating_add(1);
                shared.disk.space.reserves.log_failed(failures);
            }
            // The entries stay queued here too. To the other members, this one looks as if its disk hung.
            Err(error @ Error::TooManyOpenFiles { .. }) if !shared.life.is_ended() => {
                if !lacks_descriptor {
                    warn!(%error, "writes wait for a free file descriptor");
                }
                lacks_descriptor = true;
                std::thread::sleep(SHORTAGE_RETRY);
            }
            Err(error) => {
                shared.life.fail(shared.disk.failure_of(error));
                return None;
            }
        }
    }
}

fn seal(shared: &SharedState) {
    let (sealed, _) = shared.disk.time_log_write(Instant::now(), Wal::seal);
    match sealed {
        Ok(()) => {}
        Err(Error::NoSpace { .. } | Error::TooManyOpenFiles { .. }) => {}
        Err(error) => shared.life.fail(shared.disk.failure_of(error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the syncs that write the marker. All times are in milliseconds.
    fn marked(syncs: &[u64]) -> Vec<u64> {
        let begin = Instant::now();
        let mut pace = MarkerPace::default();
        syncs.iter().copied().filter(|ms| pace.is_due_after(begin + Duration::from_millis(*ms))).collect()
    }

    #[test]
    fn a_write_after_a_pause_is_marked_at_once() {
        assert_eq!(marked(&[0, 10, 20, 500]), [0, 10, 20, 500]);
        assert_eq!(marked(&[0, 1, 2, 12]), [0, 12]);
    }

    #[test]
    fn the_writes_after_the_marker_span_less_than_10_ms() {
        assert_eq!(marked(&Vec::from_iter(0..25)), [0, 11, 22]);
        assert_eq!(marked(&[0, 7, 14, 21, 28, 35, 42]), [0, 21, 42]);
    }
}
