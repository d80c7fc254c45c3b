// SPDX-License-Identifier: Apache-2.0
//! Clients that watch. Each has at most one stream, to one member at a time.
//!
//! Owns      the streams and the watchers on them.
//! Holds     a watcher that loses its stream continues from the same revision, at any member.
//! Never     decides which events a watcher must get: [`crate::watcher::WatcherModel`] does.

use super::{StepError, World, broken};
use crate::digest;
use crate::watcher::{WatcherModel, fragments_of};
use cairn_core::watch::{Outbox, OutboxItem, StreamId};
use cairn_proto::etcdserverpb as pb;
use std::sync::Arc;

#[derive(Default)]
pub(super) struct WatchClient {
    pub stream: Option<ClientStream>,
    pub watchers: Vec<WatcherModel>,
}

pub(super) struct ClientStream {
    /// The member at the other end.
    at: usize,
    id: StreamId,
    outbox: Arc<Outbox>,
}

impl World {
    /// Closes the streams of a member that went down.
    pub(super) fn close_streams(&mut self, at: usize) {
        for client in &mut self.watch_clients {
            client.stream.take_if(|stream| stream.at == at);
        }
    }

    /// Lets a client use this member. The client opens a stream if it has none, and then resumes, adds or cancels a
    /// watcher, or asks for progress.
    pub(super) fn watch(&mut self, at: usize) -> Result<(), StepError> {
        if !self.node(at).serves_clients() {
            return Ok(());
        }
        let client = self.rng.index(self.watch_clients.len());
        let now_ms = self.clock(at);
        let Some(stream) = &self.watch_clients[client].stream else {
            let (id, outbox) = self.node(at).hub.open_stream(now_ms, Arc::new(|| ()));
            let opened = &mut self.watch_clients[client];
            opened.stream = Some(ClientStream { at, id, outbox });
            opened.watchers.retain(|watcher| !watcher.ended);
            for number in 0..opened.watchers.len() {
                // From here on the client chooses the ids, so that it knows them before the answer.
                self.watch_clients[client].watchers[number].resume(number as i64 + 1);
                self.stats.resumed += 1;
                self.create(client, number)?;
            }
            return Ok(());
        };
        let at = stream.at;
        let id = stream.id;
        let now = self.node(at).reader.revision().map_err(|e| e.to_string())?;
        let watchers = &self.watch_clients[client].watchers;
        match self.rng.below(8) {
            0 => self.node(at).hub.progress(id),
            1 if !watchers.is_empty() => {
                let watch_id = watchers[self.rng.index(watchers.len())].watch_id;
                self.note(format_args!("cancel watcher {watch_id}"));
                self.node(at).hub.cancel(id, watch_id, now);
            }
            _ if watchers.iter().filter(|w| !w.ended).count() < self.swarm.watchers => {
                let number = watchers.len();
                let request = self.traffic.watch(&mut self.rng, self.model.revision());
                self.watch_clients[client].watchers.push(WatcherModel::new(request, number as i64 + 1));
                self.create(client, number)?;
            }
            _ => {}
        }
        Ok(())
    }

    fn create(&mut self, client: usize, number: usize) -> Result<(), StepError> {
        let WatchClient { stream, watchers } = &self.watch_clients[client];
        let ClientStream { at, id, .. } = *stream.as_ref().expect("it is open");
        let watcher = &watchers[number];
        let request = pb::WatchCreateRequest { watch_id: watcher.watch_id, ..watcher.request.clone() };
        let now = self.node(at).reader.revision().map_err(|e| e.to_string())?;
        self.note(format_args!("client {client} of member {at} watches {request:?}"));
        self.node(at).hub.create(id, &request, now);
        Ok(())
    }

    /// Lets a client of this member read some responses from its stream.
    pub(super) fn drain(&mut self, at: usize) -> Result<(), StepError> {
        let of = |stream: &Option<ClientStream>| stream.as_ref().is_some_and(|stream| stream.at == at);
        let clients: Vec<usize> =
            (0..self.watch_clients.len()).filter(|c| of(&self.watch_clients[*c].stream)).collect();
        if clients.is_empty() {
            return Ok(());
        }
        let client = clients[self.rng.index(clients.len())];
        let outbox = self.watch_clients[client].stream.as_ref().expect("it is open").outbox.clone();
        let (responses, paused) = [(1, false), (5, false), (100, true)][self.rng.index(3)];
        if paused {
            outbox.join();
        }
        for _ in 0..responses {
            let Some(out) = outbox.pop() else { break };
            self.take_watch_response(client, &out)?;
        }
        Ok(())
    }

    fn take_watch_response(&mut self, client: usize, out: &OutboxItem) -> Result<(), StepError> {
        match out {
            OutboxItem::Events { watch_id, events, .. } => {
                let number = digest::compute(|digest| {
                    digest.number(*watch_id as u64);
                    events.iter().for_each(|event| digest.bytes(event));
                });
                self.note_long(number, format_args!("client {client} is told {out:?}"));
            }
            _ => self.note(format_args!("client {client} is told {out:?}")),
        }
        let watch_id = match out {
            OutboxItem::Created { watch_id, .. }
            | OutboxItem::Canceled { watch_id, .. }
            | OutboxItem::Compacted { watch_id, .. }
            | OutboxItem::Revoked { watch_id, .. }
            | OutboxItem::Events { watch_id, .. }
            | OutboxItem::Progress { watch_id, .. } => *watch_id,
            OutboxItem::Refused { reason, .. } => return broken(format!("a create was refused: {reason}")),
        };
        if let OutboxItem::Events { .. } = out {
            let pieces = fragments_of(out, self.swarm.fragment_bytes);
            self.stats.fragmented +=
                u64::from(pieces.map_err(|error| StepError::Broken(error.to_string()))? > 1);
        }
        let compacted = self.model.compacted;
        let all = watch_id == -1;
        let mut received = 0;
        // A progress notification of the stream applies to the watchers that existed at the time of the request.
        let meant = |w: &&mut WatcherModel| w.watch_id == watch_id || (all && w.created && !w.ended);
        for watcher in self.watch_clients[client].watchers.iter_mut().filter(meant) {
            // The answer to a cancel may follow the end by a compaction (WATCH-22).
            if watcher.ended && matches!(out, OutboxItem::Canceled { .. }) {
                continue;
            }
            let before = watcher.events;
            let taken = watcher.take(out, &self.model, compacted);
            taken.map_err(|what| {
                StepError::Broken(format!("watcher {watch_id} of client {client}: {what}"))
            })?;
            received += watcher.events - before;
        }
        self.stats.events += received;
        self.stats.cut_off += u64::from(matches!(out, OutboxItem::Compacted { .. }));
        Ok(())
    }
}
