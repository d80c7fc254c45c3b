// SPDX-License-Identifier: Apache-2.0
//! How many bytes of entries a leader has on their way to each follower.
//!
//! raft-rs counts only messages, and repeats a probe with its entries after each heartbeat. On a slow link the copies
//! of one large entry would fill the connection faster than it drains.
//!
//! Owns      a window for each follower, and what a repeated probe carries.
//! Holds     1. a follower has at most [`WINDOW_BYTES`] and one append on their way;
//!           2. a repeated probe has no entries. They follow once the follower has accepted it;
//!           3. if a full window is lost, the next heartbeat finds that out.
//! Never     keeps an entry: Raft reads it from the WAL again.

use super::{MESSAGES_IN_FLIGHT, Replica};
use crate::EntryId;
use raft::{
    Progress, ProgressState,
    eraftpb::{Message, MessageType},
};
use std::collections::VecDeque;

/// Half of what the host queues for a connection. With round trips of 500 ms this allows 32 MiB per second.
const WINDOW_BYTES: usize = 16 << 20;

/// The appends that one follower has not acknowledged.
#[derive(Default)]
pub(super) struct SendWindow {
    /// The last index and the bytes of each append, by rising index.
    appends: VecDeque<(u64, usize)>,
    bytes: usize,
    /// Raft makes no appends for this follower.
    is_paused: bool,
    /// While Raft probes: the index that the last probe followed, and the leader's term.
    probe: Option<EntryId>,
}

impl SendWindow {
    fn is_full(&self) -> bool {
        self.bytes >= WINDOW_BYTES
    }

    /// Forgets the appends up to `matched`, and those beyond `sent`, which Raft will make again.
    fn release(&mut self, matched: u64, sent: u64) {
        while let Some((_, bytes)) = self.appends.pop_front_if(|(last, _)| *last <= matched) {
            self.bytes -= bytes;
        }
        while let Some((_, bytes)) = self.appends.pop_back_if(|(last, _)| *last > sent) {
            self.bytes -= bytes;
        }
    }

    /// Follows Raft's progress. Returns true if that ends a pause.
    fn follow(&mut self, progress: &mut Progress) -> bool {
        let replicates = progress.state == ProgressState::Replicate;
        self.release(progress.matched, if replicates { progress.next_idx - 1 } else { 0 });
        let resumes = self.is_paused && !self.is_full();
        if resumes {
            self.is_paused = false;
            progress.ins.set_cap(MESSAGES_IN_FLIGHT);
        }
        resumes
    }

    /// Counts an append that Raft has made, or takes it back. Returns whether it may leave.
    fn admit(&mut self, append: &mut Message, progress: &mut Progress) -> bool {
        if progress.state != ProgressState::Replicate {
            let probe = Some(EntryId::from((append.index, append.term)));
            if self.probe == probe {
                append.entries.clear();
            }
            self.probe = probe;
            return true;
        }
        self.probe = None;
        if append.index >= progress.next_idx {
            // It follows an append that was taken back.
            return false;
        }
        let Some(last) = append.entries.last().map(|entry| entry.index) else { return true };
        self.release(progress.matched, append.index);
        if self.is_full() {
            assert!(append.index > progress.matched, "a full window has entries before this append");
            progress.next_idx = append.index + 1;
            self.is_paused = true;
            progress.ins.reset();
            progress.ins.set_cap(0);
            return false;
        }
        let bytes = append.entries.iter().map(|entry| entry.data.len()).sum();
        self.appends.push_back((last, bytes));
        self.bytes += bytes;
        true
    }
}

impl<W, R> Replica<W, R> {
    /// Fits the appends that Raft has made since its last Ready to the windows.
    pub(super) fn limit_appends(&mut self) {
        if !self.leads() {
            return;
        }
        let raft = &mut self.node.raft;
        self.windows.retain(|peer, window| {
            let Some(progress) = raft.mut_prs().get_mut(*peer) else { return false };
            if window.follow(progress) {
                raft.send_append(*peer);
            }
            true
        });
        let mut messages = std::mem::take(&mut raft.msgs);
        messages.retain_mut(|message| {
            if message.msg_type != MessageType::MsgAppend || message.term != raft.term {
                return true;
            }
            let Some(progress) = raft.mut_prs().get_mut(message.to) else { return true };
            self.windows.entry(message.to).or_default().admit(message, progress)
        });
        raft.msgs = messages;
    }

    /// Goes on after a follower has accepted a probe without entries. raft-rs ignores an acknowledgement that reports
    /// no new entry, and would probe for ever.
    pub(super) fn on_acknowledgement(&mut self, peer: u64, index: u64) {
        let raft = &mut self.node.raft;
        let Some(progress) = raft.mut_prs().get_mut(peer) else { return };
        let is_accepted = progress.matched == index && progress.next_idx == index + 1;
        if progress.state == ProgressState::Probe && is_accepted {
            progress.become_replicate();
            raft.send_append(peer);
        }
    }

    /// Sends an empty append after a full window. The follower refuses it if the window was lost.
    pub(super) fn on_heartbeat_response(&mut self, peer: u64) {
        let raft = &mut self.node.raft;
        if !self.windows.get(&peer).is_some_and(|window| window.is_paused) {
            return;
        }
        let Some(index) = raft.prs().get(peer).map(|progress| progress.next_idx - 1) else { return };
        let Some(log_term) = self.log.term(index) else {
            // The log no longer reaches back so far. A probe finds out that the follower needs a snapshot.
            self.node.report_unreachable(peer);
            return;
        };
        let append = Message {
            msg_type: MessageType::MsgAppend,
            to: peer,
            from: raft.id,
            term: raft.term,
            index,
            log_term,
            commit: raft.raft_log.committed,
            ..Default::default()
        };
        raft.msgs.push(append);
    }
}
