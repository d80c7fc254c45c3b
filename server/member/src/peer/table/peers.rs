// SPDX-License-Identifier: Apache-2.0
//! The table of peers.
//!
//! Owns      the peers by id, their counters, and the limit on received bytes.
//! Holds     1. the bytes that wait for the replica are bounded: at the limit this member stops reading from its
//!              peers;
//!           2. this member accepts calls from the same peers that it calls.
//! Never     reads more of a message than its kind and its receiver.

use super::{
    inbound::InboundConnections,
    log_holds::LogHolds,
    other_clusters::OtherClusters,
    outbox::Lane,
    peer::Peer,
    pending::{PeerUrls, PendingPeers},
    removal_claim::RemovalClaim,
    stats::{PeerCounters, RejectionCounter},
};
use crate::{
    peer::transport::{connection::PeerConnection, dialer::PeerDialer, snapshot::inbox::StoreInbox, wire},
    state::ReplicaMessage,
    types::PeerStats,
};
use cairn_core::{
    MemberId,
    replica::{
        Input,
        message::{MessageKind, PeerMessage},
    },
};
use parking_lot::{Mutex, RwLock};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::{runtime::Handle, sync::Semaphore};
use tracing::{info, warn};

/// The maximum number of bytes of messages that have arrived and that the replica has not taken in yet.
pub(crate) const RECEIVED_BYTES_MAX: usize = 64 << 20;

/// The peers of this member.
pub(crate) struct Peers {
    pub(crate) runtime: Handle,
    dialer: PeerDialer,
    pub(crate) pending: PendingPeers,
    table: RwLock<BTreeMap<u64, Arc<Peer>>>,
    /// The counts of every peer that was ever in the table.
    counters: Mutex<BTreeMap<u64, Arc<PeerCounters>>>,
    refused_handshakes: RejectionCounter,
    refused_messages: RejectionCounter,
    pub(crate) inbound: InboundConnections,
    /// The `--leader-priority` from the last handshake of each peer.
    leader_priorities: Mutex<BTreeMap<u64, i64>>,
    pub(crate) other_clusters: OtherClusters,
    pub(crate) removal_claim: Mutex<Option<RemovalClaim>>,
    pub(crate) received: Arc<Semaphore>,
    pub(crate) incoming: StoreInbox,
    pub(crate) holds: LogHolds,
    /// Peers that asked for a store and are being sent one.
    pub(crate) repairing: Mutex<BTreeSet<MemberId>>,
}

impl Peers {
    /// Makes an empty table. `known` are the peers that are known from the start. The members at the URLs `named` may
    /// confirm others.
    pub(crate) fn new(runtime: Handle, dialer: PeerDialer, known: PeerUrls, named: Vec<String>) -> Peers {
        Peers {
            runtime,
            dialer,
            pending: PendingPeers::new(known, named),
            table: RwLock::default(),
            counters: Mutex::default(),
            refused_handshakes: RejectionCounter::default(),
            refused_messages: RejectionCounter::default(),
            inbound: InboundConnections::default(),
            leader_priorities: Mutex::default(),
            other_clusters: OtherClusters::default(),
            removal_claim: Mutex::default(),
            received: Arc::new(Semaphore::new(RECEIVED_BYTES_MAX)),
            incoming: Default::default(),
            holds: Default::default(),
            repairing: Mutex::default(),
        }
    }

    /// Brings the table up to date with the `wanted` peers, and runs `dial` for each lane of a new one. The connections
    /// to a peer that left stay open for `farewell`, so that it can learn of its removal.
    pub(crate) fn update<F: Future<Output = ()> + Send + 'static>(
        &self,
        wanted: impl FnOnce() -> PeerUrls,
        farewell: Duration,
        dial: impl Fn(Arc<Peer>, Lane) -> F,
    ) {
        // Lock before reading the members: then the last caller has the newest ones.
        let mut table = self.table.write();
        let wanted = wanted();
        for (id, peer) in table.extract_if(.., |id, _| !wanted.contains_key(id)) {
            info!("remote-peer-id" = %MemberId(id), "removed remote peer");
            self.runtime.spawn(async move {
                tokio::time::sleep(farewell).await;
                peer.hang_up();
            });
        }
        for (id, urls) in wanted {
            match table.get(&id) {
                Some(peer) => peer.set_urls(urls),
                None => drop(table.insert(id, self.start(id, urls, &dial))),
            }
        }
    }

    /// Notes the URLs of a caller that its record here lacks, if the operator has named them. A member whose store is
    /// from before the leader moved could otherwise never answer, and so never get that change.
    pub(crate) fn note_own_urls(&self, hello: &wire::Hello) {
        let Some(peer) = self.get(hello.from) else { return };
        let known = peer.urls();
        let mut moved_to = self.pending.named_among(&hello.peer_urls);
        moved_to.retain(|url| !known.contains(url));
        *peer.moved_to.lock() = moved_to;
    }

    fn start<F: Future<Output = ()> + Send + 'static>(
        &self,
        id: u64,
        urls: Vec<String>,
        dial: impl Fn(Arc<Peer>, Lane) -> F,
    ) -> Arc<Peer> {
        let counters = self.counters.lock().entry(id).or_default().clone();
        let peer = Arc::new(Peer::new(MemberId(id), urls, counters, self.dialer.callback_requester()));
        let tasks = [Lane::Data, Lane::Urgent].map(|lane| self.runtime.spawn(dial(peer.clone(), lane)));
        peer.tasks.lock().extend(tasks);
        peer
    }

    pub(crate) fn get(&self, id: u64) -> Option<Arc<Peer>> {
        self.table.read().get(&id).cloned()
    }

    /// Sends each message or drops it. Returns what the replica has to know: proposals that were not sent, and peers
    /// that did not get their entries.
    pub(crate) fn dispatch(&self, messages: impl Iterator<Item = PeerMessage>) -> Vec<ReplicaMessage> {
        let table = self.table.read();
        let mut unreachable = Vec::new();
        let mut feedback = Vec::new();
        for message in messages {
            let lane = if message.is_urgent() { Lane::Urgent } else { Lane::Data };
            let peer = table.get(&message.to);
            let back = match peer {
                Some(peer) => peer.outbox(lane).push(message),
                None => Some(message),
            };
            let Some(message) = back else { continue };
            if let Some(peer) = peer {
                peer.counters.sent_failures.fetch_add(1, Relaxed);
            }
            match message.kind() {
                Some(MessageKind::Propose) => feedback.push(Input::NotSent(Box::new(message)).into()),
                Some(MessageKind::Append) if !unreachable.contains(&message.to) => {
                    unreachable.push(message.to)
                }
                _ => {}
            }
        }
        feedback.extend(unreachable.into_iter().map(|peer| Input::Unreachable { peer }.into()));
        feedback
    }

    pub(crate) fn set_leader_priority(&self, id: u64, priority: i64) {
        self.leader_priorities.lock().insert(id, priority);
    }

    /// Returns whether a peer has opened a stream to this member since this member started.
    pub(crate) fn has_called(&self, id: u64) -> bool {
        self.leader_priorities.lock().contains_key(&id)
    }

    /// Returns a peer's `--leader-priority`. One that has not called yet outranks nobody.
    pub(crate) fn leader_priority(&self, id: u64) -> i64 {
        self.leader_priorities.lock().get(&id).copied().unwrap_or(i64::MIN)
    }

    /// Returns the URLs at which a peer answers plain HTTP.
    pub(crate) fn urls_of(&self, id: u64) -> Vec<String> {
        self.get(id).map(|peer| peer.urls()).unwrap_or_default()
    }

    /// Returns when the current connection to a peer was made (SR-2).
    pub(crate) fn connected_since(&self, id: u64) -> Option<Instant> {
        self.get(id)?.urgent.queue().open
    }

    /// Returns one of Raft's connections, for a request that must work whenever Raft does. A large response needs the
    /// data lane: on a link with a wrong MTU, it blocks all behind it.
    pub(crate) fn connection_to(&self, id: u64, lane: Lane) -> Option<Arc<PeerConnection>> {
        self.get(id)?.outbox(lane).queue().connection.upgrade()
    }

    /// Returns the peers that this member reaches only by callbacks.
    pub(crate) fn calling_back(&self) -> Vec<MemberId> {
        self.table.read().values().filter(|peer| peer.needs_callbacks()).map(|peer| peer.id).collect()
    }

    /// Returns the longest round trip to a peer that is connected, as last measured.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let table = self.table.read();
        let connected = table.values().filter(|peer| peer.urgent.queue().open.is_some());
        let round_trips = connected.map(|peer| *peer.round_trip.lock());
        round_trips.max().unwrap_or_default()
    }

    /// Returns the number of peers, and how many of them are connected.
    pub(crate) fn counts(&self) -> (usize, usize) {
        let table = self.table.read();
        (table.len(), table.values().filter(|peer| peer.urgent.queue().open.is_some()).count())
    }

    /// Returns the counts of each peer, and of former peers.
    pub(crate) fn stats(&self) -> Vec<PeerStats> {
        let all = self.counters.lock().clone();
        let now = |(id, counters): (u64, Arc<PeerCounters>)| {
            let peer = self.get(id);
            let active = peer.as_ref().is_some_and(|peer| peer.urgent.queue().open.is_some());
            counters.snapshot(id, peer.is_some(), active)
        };
        all.into_iter().map(now).collect()
    }

    /// Counts a refused caller, and logs some of the refusals.
    pub(crate) fn refuse_caller(&self, from: Option<MemberId>, reason: &str) {
        log_rejection(&self.refused_handshakes, "refused a caller at the port for peers", from, reason);
    }

    /// Ends the connections from a removed member. It learns of its removal when it connects again (CL-5).
    pub(crate) fn notify_removed(&self, id: MemberId) {
        self.inbound.cut(id);
    }

    /// Ends the connections from a peer that sent something no member sends.
    pub(crate) fn accuse(&self, from: MemberId, reason: &str) {
        self.inbound.cut(from);
        log_rejection(&self.refused_messages, "refused a message of a peer", Some(from), reason);
    }

    /// Returns the number of refused callers, and of refused messages.
    pub(crate) fn refused(&self) -> (u64, u64) {
        (self.refused_handshakes.count(), self.refused_messages.count())
    }

    pub(crate) fn counters_of(&self, id: MemberId) -> Arc<PeerCounters> {
        let known = self.counters.lock().get(&id.0).cloned();
        known.unwrap_or_default()
    }

    /// Empties the table and ends all tasks that send.
    pub(crate) fn hang_up(&self) {
        let table = std::mem::take(&mut *self.table.write());
        table.into_values().for_each(|peer| peer.hang_up());
    }
}

fn log_rejection(rejections: &RejectionCounter, message: &str, from: Option<MemberId>, reason: &str) {
    if let Some(count) = rejections.add(Instant::now()) {
        let from = from.map_or_else(|| "unknown".to_owned(), |from| from.to_string());
        warn!("remote-peer-id" = from, error = reason, refused = count, "{message}");
    }
}
