// SPDX-License-Identifier: Apache-2.0
//! The tasks that accept connections, and the threads that serve them.
//!
//! Owns      one runtime for each CPU, and the order in which listeners close.
//! Holds     a connection belongs to one thread, so its requests never wait for another one.

use crate::api::{ApiState, ListenerRole, listen::Listener};
use cairn_host::log::Log;
use std::{sync::Arc, thread};
use tokio::{
    runtime::{Builder, Handle},
    sync::watch,
    task::JoinHandle,
};

pub(crate) struct ListenerTasks {
    api: Arc<ApiState>,
    workers: Arc<[Handle]>,
    connections_max: usize,
    /// These close last, when the member owes its peers nothing more (SD-3).
    pub(super) peers: ListenerGroup,
    pub(super) others: ListenerGroup,
}

/// Listeners that close together.
#[derive(Default)]
pub(super) struct ListenerGroup {
    closing: watch::Sender<bool>,
    tasks: Vec<JoinHandle<()>>,
}

impl ListenerTasks {
    /// Starts the worker threads. They never end, so inside another program the caller's thread serves.
    pub(crate) fn new(api: Arc<ApiState>, connections_max: usize) -> ListenerTasks {
        let workers = thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let workers = if api.options().owns_process {
            (0..workers).map(|i| start_worker(i, &api.log)).collect()
        } else {
            Arc::from([Handle::current()])
        };
        ListenerTasks {
            api,
            workers,
            connections_max,
            peers: ListenerGroup::default(),
            others: ListenerGroup::default(),
        }
    }

    pub(crate) fn start(&mut self, listeners: Vec<Listener>) {
        for listener in listeners {
            let api = self.api.clone();
            let workers = self.workers.clone();
            let group = if listener.role == ListenerRole::Peer { &mut self.peers } else { &mut self.others };
            let serving = listener.serve(api, workers, self.connections_max, group.closing.subscribe());
            group.tasks.push(tokio::spawn(serving));
        }
    }
}

impl ListenerGroup {
    /// Closes the listeners, and waits until their connections have ended. A second call waits for those that are left.
    pub(super) async fn close(&mut self) {
        self.closing.send_replace(true);
        while let Some(task) = self.tasks.last_mut() {
            // A listener that panicked has already logged it.
            drop(task.await);
            self.tasks.pop();
        }
    }
}

/// Starts a thread with its own runtime, which lives as long as the process.
fn start_worker(number: usize, log: &Log) -> Handle {
    let runtime =
        Builder::new_current_thread().enable_all().build().expect("descriptors were counted at start");
    let handle = runtime.handle().clone();
    let spawned = thread::Builder::new()
        .name(format!("rpc-{number}"))
        .spawn(move || runtime.block_on(std::future::pending::<()>()));
    if let Err(error) = spawned {
        log.fatal("cannot start a thread", &[("error", error.to_string().into())]);
    }
    handle
}
