// SPDX-License-Identifier: Apache-2.0
//! The Raft messages that wait for one connection to a peer.
//!
//! Owns      a bounded queue, and the size of a batch.
//! Holds     a message is sent at most once: a broken connection loses its messages, and Raft sends them again.
//! Never     makes a sender wait: a full queue returns the message.

use crate::peer::transport::{connection::PeerConnection, wire};
use cairn_core::replica::message::{MessageKind, PeerMessage};
use parking_lot::{Mutex, MutexGuard};
use prost::Message as _;
use std::{collections::VecDeque, sync::Weak, time::Instant};
use tokio::sync::Notify;

/// The maximum number of bytes that wait for one connection. Messages beyond that are dropped.
const OUTBOX_BYTES_MAX: usize = 32 << 20;
/// The maximum number of bytes of messages in one frame. A frame holds at least one message, however large.
const BATCH_BYTES: usize = 1 << 20;

/// The two streams of messages to a peer. `Urgent` carries heartbeats and votes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Lane {
    Data,
    Urgent,
}

/// Messages that wait for one connection.
#[derive(Default)]
pub(crate) struct PeerOutbox {
    queue: Mutex<OutboxQueue>,
    filled: Notify,
}

#[derive(Default)]
pub(crate) struct OutboxQueue {
    /// Each with its encoded size.
    messages: VecDeque<(PeerMessage, usize)>,
    bytes: usize,
    /// When the connection was made; `None` without a connection.
    pub open: Option<Instant>,
    pub connection: Weak<PeerConnection>,
}

impl OutboxQueue {
    /// Moves the messages for one frame into `batch`.
    fn take_batch(&mut self, batch: &mut Vec<PeerMessage>) {
        assert!(batch.is_empty(), "the messages of the last frame are not sent again");
        let mut bytes_left = BATCH_BYTES;
        while batch.len() < wire::MESSAGES_MAX {
            let Some((message, bytes)) = self.messages.pop_front() else { break };
            if bytes > bytes_left && !batch.is_empty() {
                self.messages.push_front((message, bytes));
                break;
            }
            self.bytes -= bytes;
            bytes_left = bytes_left.saturating_sub(bytes);
            batch.push(message);
        }
        assert!(self.bytes == 0 || !self.messages.is_empty(), "an empty queue counts no bytes");
    }
}

impl PeerOutbox {
    pub(crate) fn queue(&self) -> MutexGuard<'_, OutboxQueue> {
        self.queue.lock()
    }

    /// Queues a message. Returns it if it cannot be sent now.
    pub(crate) fn push(&self, message: PeerMessage) -> Option<PeerMessage> {
        let bytes = message.encoded_len();
        let mut queue = self.queue();
        if queue.open.is_none() {
            return Some(message);
        }
        if queue.bytes + bytes > OUTBOX_BYTES_MAX && !queue.messages.is_empty() {
            if message.kind() == Some(MessageKind::Append) {
                // Raft now sends everything again that is not acknowledged. The copies must not wait behind these.
                queue.messages.retain(|(waiting, _)| waiting.kind() != Some(MessageKind::Append));
                queue.bytes = queue.messages.iter().map(|(_, bytes)| bytes).sum();
            }
            return Some(message);
        }
        queue.bytes += bytes;
        queue.messages.push_back((message, bytes));
        drop(queue);
        self.filled.notify_one();
        None
    }

    /// Opens or closes the queue. The messages in it are lost with the connection.
    pub(crate) fn set_open(&self, open: bool) {
        *self.queue() = OutboxQueue { open: open.then(Instant::now), ..OutboxQueue::default() };
    }

    /// Waits for messages, and moves the next to send into the empty `batch`. The caller may drop this future while it
    /// waits: no message is lost.
    pub(crate) async fn fill(&self, batch: &mut Vec<PeerMessage>) {
        loop {
            let filled = self.filled.notified();
            self.queue().take_batch(batch);
            if !batch.is_empty() {
                return;
            }
            filled.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(bytes: usize) -> PeerMessage {
        PeerMessage { context: vec![1; bytes].into(), ..Default::default() }
    }

    #[tokio::test]
    async fn what_waits_leaves_in_frames_of_bounded_size_and_in_order() {
        let outbox = PeerOutbox::default();
        assert!(outbox.push(message(1)).is_some(), "nobody is connected");
        outbox.set_open(true);
        for bytes in [BATCH_BYTES / 2, BATCH_BYTES / 4, BATCH_BYTES / 2, 2 * BATCH_BYTES, 1] {
            assert!(outbox.push(message(bytes)).is_none(), "there is room");
        }
        // A frame has a limited number of messages, so the small ones leave in several frames.
        for _ in 0..wire::MESSAGES_MAX {
            assert!(outbox.push(message(1)).is_none(), "there is room");
        }
        let mut batches = Vec::new();
        while !outbox.queue().messages.is_empty() {
            let mut batch = Vec::new();
            outbox.fill(&mut batch).await;
            batches.push(batch.len());
        }
        assert_eq!(batches, [2, 1, 1, wire::MESSAGES_MAX, 1]);
        assert_eq!(outbox.queue().bytes, 0);
    }

    #[test]
    fn a_connection_that_does_not_take_its_messages_gets_no_more() {
        let outbox = PeerOutbox::default();
        outbox.set_open(true);
        let pushed = (0..100).take_while(|_| outbox.push(message(1 << 20)).is_none()).count();
        assert!((30..=32).contains(&pushed), "{pushed}");
        outbox.set_open(false);
        assert!(outbox.queue().messages.is_empty(), "they are lost with it");
    }
}
