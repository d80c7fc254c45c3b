// SPDX-License-Identifier: Apache-2.0
//! The start and the end of a member.
//!
//! Owns      whether the member is ready, stopping or ended, and the reason for its end.
//! Holds     the first failure is the reason for the end, and no request is answered as done after it.
//! Never     waits for a thread: `Member::join` does.

use super::{cluster::ClusterState, queues::ThreadQueues};
use crate::{
    scheduling::admission::AdmissionQueue,
    types::observer::{EndReason, FailureKind, MemberFailure},
};
use cairn_engine::Error;
use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Instant,
};
use tokio::sync::{Notify, watch};

/// How far the member is on its way from its start to its end.
pub(crate) struct Lifecycle {
    /// The member leads and has applied everything before its term.
    pub ready: watch::Sender<bool>,
    /// A leader is known.
    pub knows_leader: watch::Sender<bool>,
    /// The member has caught up after its start, and has published its name.
    pub is_published: AtomicBool,
    /// The time by which a stop has to be over.
    pub stop_by: OnceLock<Instant>,
    /// The member is stopping, and takes no more requests.
    pub stopping: AtomicBool,
    /// The snapshots that are being received or checked. The member restarts if it takes one.
    pub snapshots_arriving: AtomicUsize,
    pub damage: StoreDamage,
    pub ended: OnceLock<EndReason>,
    ended_notify: Notify,
    // The end stops these three.
    cluster: Arc<ClusterState>,
    admission: Arc<AdmissionQueue>,
    queues: Arc<ThreadQueues>,
}

impl Lifecycle {
    pub(crate) fn new(
        cluster: Arc<ClusterState>,
        admission: Arc<AdmissionQueue>,
        queues: Arc<ThreadQueues>,
    ) -> Lifecycle {
        Lifecycle {
            ready: watch::Sender::default(),
            knows_leader: watch::Sender::default(),
            is_published: AtomicBool::new(false),
            stop_by: OnceLock::new(),
            stopping: AtomicBool::new(false),
            snapshots_arriving: AtomicUsize::new(0),
            damage: StoreDamage::default(),
            ended: OnceLock::new(),
            ended_notify: Notify::new(),
            cluster,
            admission,
            queues,
        }
    }

    pub(crate) fn is_ended(&self) -> bool {
        self.ended.get().is_some()
    }

    /// Returns whether the member ended because of a failure. Then nothing more is written.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self.ended.get(), Some(EndReason::Failed(_) | EndReason::Damaged(_)))
    }

    /// Ends the member. The first reason stays.
    pub(crate) fn end(&self, reason: EndReason) {
        self.stopping.store(true, Ordering::Release);
        let is_first_reason = self.ended.set(reason).is_ok();
        if is_first_reason {
            self.cluster.raft.reads_alone.store(false, Ordering::Release);
            self.cluster.peers.hang_up();
            self.ended_notify.notify_waiters();
            self.admission.close();
        }
        // The replica closes the queues of the log and the state in its last turn, and the state those that follow it.
        self.queues.replica.close();
    }

    /// Ends the member because of a failure. No request is answered as done after it.
    pub(crate) fn fail(&self, reason: impl Into<MemberFailure>) {
        let reason = reason.into();
        // A restart would meet the same damage. One sound peer can replace the store, also without a quorum.
        let replaced = reason.kind == FailureKind::StoreDamaged && self.cluster.has_peers();
        self.end(if replaced { EndReason::Damaged(reason) } else { EndReason::Failed(reason) });
    }

    /// Runs `work`, and ends the member if it panics.
    pub(crate) fn catch_panic<T>(&self, name: &str, work: impl FnOnce() -> T) -> Option<T> {
        let panic = match std::panic::catch_unwind(std::panic::AssertUnwindSafe(work)) {
            Ok(result) => return Some(result),
            Err(panic) => panic,
        };
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        self.fail(MemberFailure::other(format!("the {name} thread panicked: {text}; this is a bug")));
        None
    }

    /// Waits until the member has ended.
    pub(crate) async fn wait_ended(&self) -> EndReason {
        loop {
            // The future is made before the check, so an end between the two still wakes it.
            let notified = self.ended_notify.notified();
            if let Some(ended) = self.ended.get() {
                return ended.clone();
            }
            notified.await;
        }
    }
}

#[derive(Default)]
pub(crate) struct StoreDamage {
    newest: watch::Sender<Option<Error>>,
    /// The alarm CORRUPT of this member is for this corruption, and not for data that differ.
    pub has_raised_alarm: AtomicBool,
}

impl StoreDamage {
    pub(crate) fn report(&self, error: Error) {
        self.newest.send_replace(Some(error));
    }

    pub(crate) fn is_known(&self) -> bool {
        self.newest.borrow().is_some()
    }

    /// Returns a receiver that sees a change for each report.
    pub(crate) fn reports(&self) -> watch::Receiver<Option<Error>> {
        self.newest.subscribe()
    }
}
