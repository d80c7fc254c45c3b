// SPDX-License-Identifier: Apache-2.0
//! Reads that wait for an index.
//!
//! Owns      the running rounds of read indexes, and their contexts.
//! Holds     1. every round has a context that was never used before, in any boot;
//!           2. a round that began under one leader is never answered under the next.
//! Never     knows whether an index is right: Raft does.

use super::message::CONTEXT_BYTES;
use crate::mutants::planted;
use std::collections::VecDeque;

/// A read index without an answer is repeated after this time, because raft-rs drops some silently (RT-3).
const RETRY_MS: u64 = 500;
/// The most running rounds. Later reads share the next one.
const ROUNDS_MAX: usize = 4;

/// Reads that wait for a read index.
pub(super) struct PendingReads<R> {
    nonce: u64,
    contexts: u64,
    rounds: VecDeque<ReadRound<R>>,
    /// Reads that belong to no round yet, with the time when each began to wait.
    waiting: Vec<(u64, R)>,
}

struct ReadRound<R> {
    context: u64,
    requested_ms: u64,
    waiting: Vec<(u64, R)>,
}

impl<R> PendingReads<R> {
    pub fn new(nonce: u64) -> PendingReads<R> {
        PendingReads { nonce, contexts: 0, rounds: VecDeque::new(), waiting: Vec::new() }
    }

    pub fn push(&mut self, now_ms: u64, reads: Vec<R>) {
        self.waiting.extend(reads.into_iter().map(|read| (now_ms, read)));
    }

    /// Begins a round for all waiting reads, if one may begin. Returns its context.
    pub fn begin(&mut self, now_ms: u64) -> Option<Vec<u8>> {
        if self.waiting.is_empty() || self.rounds.len() >= ROUNDS_MAX {
            return None;
        }
        if !planted("read-context-reused") || self.contexts == 0 {
            self.contexts += 1;
        }
        let waiting = std::mem::take(&mut self.waiting);
        self.rounds.push_back(ReadRound { context: self.contexts, requested_ms: now_ms, waiting });
        let mut bytes = Vec::with_capacity(CONTEXT_BYTES);
        bytes.extend_from_slice(&self.nonce.to_be_bytes());
        bytes.extend_from_slice(&self.contexts.to_be_bytes());
        Some(bytes)
    }

    /// Returns the reads of the round with this context, if it is a running round of this boot.
    pub fn on_response(&mut self, context: &[u8]) -> Option<Vec<R>> {
        let (nonce, counter) = context.split_first_chunk::<8>()?;
        let counter = u64::from_be_bytes(counter.try_into().ok()?);
        if *nonce != self.nonce.to_be_bytes() && !planted("read-context-of-another-boot") {
            return None;
        }
        let at = self.rounds.iter().position(|round| round.context == counter)?;
        let round = self.rounds.remove(at).expect("just found");
        Some(round.waiting.into_iter().map(|(_, read)| read).collect())
    }

    /// Takes back rounds without an answer, so that they are repeated. Returns their number. Puts reads that have
    /// waited longer than `timeout_ms` into `late`.
    pub fn tick(&mut self, now_ms: u64, timeout_ms: u64, late: &mut Vec<R>) -> u64 {
        let stale = self.rounds.iter().filter(|round| now_ms >= round.requested_ms + RETRY_MS).count() as u64;
        if stale > 0 {
            let mut retries: Vec<_> = self.rounds.drain(..).flat_map(|round| round.waiting).collect();
            retries.append(&mut self.waiting);
            self.waiting = retries;
        }
        let due = |(since_ms, _): &mut (u64, R)| now_ms >= since_ms.saturating_add(timeout_ms);
        late.extend(self.waiting.extract_if(.., due).map(|(_, read)| read));
        stale
    }

    /// Returns the reads of all rounds, because their leader no longer leads.
    pub fn abort(&mut self) -> impl Iterator<Item = R> {
        self.rounds.drain(..).flat_map(|round| round.waiting).map(|(_, read)| read)
    }

    /// Returns everything, because the member stops.
    pub fn drain(&mut self) -> Vec<R> {
        let mut all: Vec<R> = self.abort().collect();
        all.extend(self.waiting.drain(..).map(|(_, read)| read));
        all
    }
}
