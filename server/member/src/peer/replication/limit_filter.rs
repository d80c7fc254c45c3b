// SPDX-License-Identifier: Apache-2.0
//! Keeps limits from members whose builds do not know them.
//!
//! Owns      what a leader leaves out of its messages to such a member, and the snapshot that takes the member past
//!           the entries of removed limits.
//! Holds     1. such a member gets no entry about limits, and so none that follows one;
//!           2. while the cluster has limits, it gets no entry at all.
//! Never     holds back a heartbeat or a vote. To Raft, a shortened message is like a slow link.

use super::snapshot;
use crate::state::{CheckpointMessage, shared::SharedState};
use cairn_core::{
    MemberId,
    limits::entry::LimitEntry,
    replica::message::{MessageKind, PeerMessage},
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{sync::oneshot, task::JoinHandle};
use tracing::warn;

/// The least time between two warnings or snapshots for one peer.
const RETRY: Duration = Duration::from_secs(10);

/// The filter for the messages to one peer. It lasts over all connections to that peer.
#[derive(Default)]
pub(super) struct LimitFilter {
    acted_at: Option<Instant>,
    transfer: Option<JoinHandle<()>>,
}

impl LimitFilter {
    /// Removes the entries that the peer must not get.
    pub(super) fn apply(&mut self, shared: &Arc<SharedState>, peer: MemberId, messages: &mut [PeerMessage]) {
        let knows_limits = shared.peers.features.knows_limits(peer.0);
        if knows_limits == Some(true) {
            return;
        }
        let has_limits = !shared.limits.is_empty();
        let has_cut = cut_entries(messages, has_limits);
        // A peer that has not called yet may know limits. Raft repeats the entries once it answers.
        if has_cut && knows_limits == Some(false) && self.is_due() {
            self.acted_at = Some(Instant::now());
            if has_limits {
                warn!(
                    "remote-peer-id" = %peer,
                    "a member's version has no limits, so it gets no entries: upgrade or remove it"
                );
            } else {
                self.transfer = Some(tokio::spawn(send_new_snapshot(shared.clone(), peer)));
            }
        }
    }

    fn is_due(&self) -> bool {
        self.acted_at.is_none_or(|at| at.elapsed() >= RETRY)
            && self.transfer.as_ref().is_none_or(JoinHandle::is_finished)
    }
}

/// Ends each append before its first entry about limits, or before its first entry of any kind. Returns whether that
/// removed an entry.
fn cut_entries(messages: &mut [PeerMessage], cuts_all: bool) -> bool {
    let mut has_cut = false;
    for message in messages.iter_mut().filter(|message| message.kind() == Some(MessageKind::Append)) {
        let first = message.entries.iter().position(|entry| cuts_all || LimitEntry::is_in(&entry.data));
        if let Some(first) = first {
            message.entries.truncate(first);
            has_cut = true;
        }
    }
    has_cut
}

/// Sends a checkpoint that is newer than the removal of the last limit.
async fn send_new_snapshot(shared: Arc<SharedState>, peer: MemberId) {
    let (to, done) = oneshot::channel();
    // Both fail only when the member ends.
    let Ok(()) = shared.queues.checkpointer.push(CheckpointMessage::DurableCheckpoint(to)) else { return };
    let Ok(()) = done.await else { return };
    // A new limit may have been set meanwhile, and the checkpoint may hold it.
    if shared.limits.is_empty() {
        // A failure is in the log already.
        snapshot::send(shared, peer, None).await.ok();
    }
}
