// SPDX-License-Identifier: Apache-2.0
//! Turns a panic of a thread or a stage into the end of the member.
//!
//! Owns      the start of the member's threads.
//! Holds     the data directory stays locked while a thread runs.
//! Never     restarts what has panicked.

use crate::state::{Lifecycle, shared::SharedState};
use cairn_scheduler::stage::{NextTurn, Runner, Stage};
use std::sync::Arc;

/// How long a thread waits when nothing is due.
pub(crate) const IDLE: std::time::Duration = std::time::Duration::from_secs(1);

/// Starts a thread of the member. A panic in it ends the member, because its state is in doubt.
pub(crate) fn spawn(
    shared: &SharedState,
    name: &'static str,
    run: impl FnOnce() + Send + 'static,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    let life = shared.life.clone();
    let disk = shared.disk.clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        life.catch_panic(name, run);
        // The directory stays locked as long as the thread runs, whichever parts it has.
        drop(disk);
    })
}

/// A stage whose panic ends the member, on whichever thread it runs.
pub(crate) struct GuardedStage<S> {
    pub name: &'static str,
    pub life: Arc<Lifecycle>,
    pub stage: S,
}

impl<S: Stage> Stage for GuardedStage<S> {
    fn turn(&mut self, runner: Runner) -> NextTurn {
        self.life.catch_panic(self.name, || self.stage.turn(runner)).unwrap_or(NextTurn::Never)
    }
}
