// SPDX-License-Identifier: Apache-2.0
//! Where this member has lately met members of another cluster.
//!
//! Owns      those addresses and peer URLs, for the diagnosis.
//! Holds     there are at most [`PEERS_MAX`] of them, and each is forgotten soon after the last meeting.
//! Never     affects Raft or readiness, because any caller can claim to be from another cluster.

use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

const PEERS_MAX: usize = 8;
/// A refused member dials again every second or so.
const MEMORY_TIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct OtherClusters(Mutex<BTreeMap<String, Instant>>);

impl OtherClusters {
    pub(crate) fn note(&self, peer: String, now: Instant) {
        let mut peers = self.0.lock();
        peers.retain(|_, met| now.duration_since(*met) < MEMORY_TIME);
        if peers.len() < PEERS_MAX || peers.contains_key(&peer) {
            peers.insert(peer, now);
        }
    }

    pub(crate) fn list(&self, now: Instant) -> Vec<String> {
        let peers = self.0.lock();
        let recent = peers.iter().filter(|(_, met)| now.duration_since(**met) < MEMORY_TIME);
        recent.map(|(peer, _)| peer.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meetings_are_bounded_and_forgotten() {
        let others = OtherClusters::default();
        let now = Instant::now();
        (0..100).for_each(|number| others.note(number.to_string(), now));
        assert_eq!(others.list(now).len(), PEERS_MAX);
        others.note("late".into(), now + MEMORY_TIME);
        assert_eq!(others.list(now + MEMORY_TIME), ["late"]);
    }
}
