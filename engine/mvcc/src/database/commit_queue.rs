// SPDX-License-Identifier: Apache-2.0
//! Group commit. The writes that arrive during one commit form the next group, and its first thread commits them all.
//!
//! Owns      the open group, the turn to commit, and the first failure.
//! Holds     1. one group is committed at a time, in the order of arrival. It has at most one write of each thread;
//!           2. after a failure or a panic nothing more is committed, because the WAL may be ahead of the trees.
//! Never     delays a write in the hope of a larger group, or hands a lone one to another thread.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use cairn_engine::Error;
use parking_lot::{Condvar, Mutex};

use super::error::Result;

/// The result of each write, or the failure of all.
type GroupResult<R> = std::result::Result<Vec<Result<R>>, Error>;

pub(super) struct CommitQueue<W, R> {
    state: Mutex<QueueState<W, R>>,
    /// Only the first thread of the open group waits here.
    turn_ended: Condvar,
    failure: OnceLock<Error>,
    wal_dir: PathBuf,
}

struct QueueState<W, R> {
    writes: Vec<W>,
    result: Arc<OnceLock<GroupResult<R>>>,
    is_committing: bool,
}

impl<W, R: Clone> CommitQueue<W, R> {
    pub(super) fn new(wal_dir: &Path) -> Self {
        CommitQueue {
            state: Mutex::new(QueueState {
                writes: Vec::new(),
                result: Arc::default(),
                is_committing: false,
            }),
            turn_ended: Condvar::new(),
            failure: OnceLock::new(),
            wal_dir: wal_dir.to_owned(),
        }
    }

    pub(super) fn failure(&self) -> Option<Error> {
        self.failure.get().cloned()
    }

    /// Returns the result of `write`, after this thread or another one has called `commit` for its group.
    pub(super) fn submit(&self, write: W, commit: impl FnOnce(Vec<W>) -> GroupResult<R>) -> Result<R> {
        let mut state = self.state.lock();
        let place = state.writes.len();
        state.writes.push(write);
        let result = Arc::clone(&state.result);
        drop(state);
        if place == 0 {
            self.lead(commit);
        }
        match result.wait() {
            Ok(results) => results[place].clone(),
            Err(failure) => Err(failure.clone().into()),
        }
    }

    fn lead(&self, commit: impl FnOnce(Vec<W>) -> GroupResult<R>) {
        let mut state = self.state.lock();
        self.turn_ended.wait_while(&mut state, |state| state.is_committing);
        state.is_committing = true;
        let writes = std::mem::take(&mut state.writes);
        let slot = std::mem::take(&mut state.result);
        drop(state);

        if let Some(failure) = self.failure.get() {
            return self.end_turn(&slot, Err(failure.clone()));
        }
        match catch_unwind(AssertUnwindSafe(|| commit(writes))) {
            Ok(result) => self.end_turn(&slot, result),
            Err(panic) => {
                self.end_turn(&slot, Err(Error::Poisoned { file: self.wal_dir.clone(), full: false }));
                resume_unwind(panic)
            }
        }
    }

    fn end_turn(&self, slot: &OnceLock<GroupResult<R>>, result: GroupResult<R>) {
        if let Err(failure) = &result {
            self.failure.get_or_init(|| failure.clone());
        }
        // These threads wake first, so their next writes can still join the open group.
        assert!(slot.set(result).is_ok(), "a group has one leader");
        self.state.lock().is_committing = false;
        self.turn_ended.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::thread;

    /// Lets 15 writes arrive while a first one is committed. Returns their results: each write, and the size of its group.
    fn submit_during(end_of_first: fn() -> GroupResult<(usize, usize)>) -> Vec<Option<(usize, usize)>> {
        let queue = &CommitQueue::new(Path::new("wal"));
        let commit = |writes: Vec<usize>| Ok(writes.iter().map(|write| Ok((*write, writes.len()))).collect());
        thread::scope(|scope| {
            let mut others = Vec::new();
            let first = |_| {
                others.extend((1..16).map(|write| scope.spawn(move || queue.submit(write, commit).ok())));
                while queue.state.lock().writes.len() < others.len() {
                    thread::yield_now();
                }
                end_of_first()
            };
            drop(catch_unwind(AssertUnwindSafe(|| queue.submit(0, first))));
            others.into_iter().map(|other| other.join().expect("no panic")).collect()
        })
    }

    #[test]
    fn the_writes_that_arrive_during_a_commit_share_the_next_one() {
        assert_eq!(
            submit_during(|| Ok(vec![Ok((0, 1))])),
            Vec::from_iter((1..16).map(|write| Some((write, 15))))
        );
    }

    #[test]
    fn after_a_failure_or_a_panic_every_write_fails_and_none_hangs() {
        assert_eq!(submit_during(|| Err(Error::Abandoned)), [None; 15]);
        assert_eq!(submit_during(|| panic!("a bug")), [None; 15]);
    }
}
