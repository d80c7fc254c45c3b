// SPDX-License-Identifier: Apache-2.0
//! Reads that wait for an index.
//!
//! Owns      the running rounds of read indexes, and their contexts.
//! Holds     1. every round has a context that was never used before, in any boot;
//!           2. a round that began under one leader is never answered under the next;
//!           3. a response counts however late it is. It serves its own round and all earlier ones.
//! Never     knows whether an index is right: Raft does.

use super::message::CONTEXT_BYTES;
use crate::mutants::planted;
use std::collections::VecDeque;

/// A request without a response is retried after this time, because raft-rs drops some silently (RT-3). The first
/// request stays valid, so a longer round trip only costs a message.
const RETRY_MS: u64 = 500;
/// The most running rounds. Later reads share the next one, or the next repetition.
const ROUNDS_MAX: usize = 4;

/// Reads that wait for a read index.
pub(super) struct PendingReads<R> {
    nonce: u64,
    contexts: u64,
    /// The oldest is first, and each has a read.
    rounds: VecDeque<ReadRound<R>>,
    /// When the newest request was made.
    requested_ms: u64,
    /// The requests of the running rounds may be lost.
    must_repeat: bool,
    /// Reads that belong to no round yet, with the time when each began to wait.
    waiting: Vec<(u64, R)>,
}

struct ReadRound<R> {
    context: u64,
    waiting: Vec<(u64, R)>,
}

impl<R> PendingReads<R> {
    pub(super) fn new(nonce: u64) -> PendingReads<R> {
        PendingReads {
            nonce,
            contexts: 0,
            rounds: VecDeque::new(),
            requested_ms: 0,
            must_repeat: false,
            waiting: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, now_ms: u64, reads: Vec<R>) {
        self.waiting.extend(reads.into_iter().map(|read| (now_ms, read)));
    }

    /// Makes the next [`PendingReads::begin`] request an index for the running rounds too.
    pub(super) fn repeat(&mut self) {
        self.must_repeat = true;
    }

    /// Begins a round for all waiting reads, if one may begin or a request must be retried. Returns its context.
    pub(super) fn begin(&mut self, now_ms: u64) -> Option<Vec<u8>> {
        let repeats = self.must_repeat && !self.rounds.is_empty();
        self.must_repeat = false;
        let may_begin = !self.waiting.is_empty() && self.rounds.len() < ROUNDS_MAX;
        if !repeats && !may_begin {
            return None;
        }
        if !planted("read-context-reused") || self.contexts == 0 {
            self.contexts += 1;
        }
        self.requested_ms = now_ms;
        if !self.waiting.is_empty() {
            // With a shared context, the response to an earlier round would serve reads that began after its request.
            let is_unused = self.rounds.back().is_none_or(|round| round.context < self.contexts);
            assert!(is_unused, "each round of reads has its own context");
            let waiting = std::mem::take(&mut self.waiting);
            self.rounds.push_back(ReadRound { context: self.contexts, waiting });
        }
        let mut bytes = Vec::with_capacity(CONTEXT_BYTES);
        bytes.extend_from_slice(&self.nonce.to_be_bytes());
        bytes.extend_from_slice(&self.contexts.to_be_bytes());
        Some(bytes)
    }

    /// Returns the reads that began before the request with this context, if that is a request of this boot. The
    /// leader chose the index after they began, so it covers all that they must see.
    pub(super) fn on_response(&mut self, context: &[u8]) -> Option<Vec<R>> {
        let (nonce, counter) = context.split_first_chunk::<8>()?;
        let counter = u64::from_be_bytes(counter.try_into().ok()?);
        if *nonce != self.nonce.to_be_bytes() && !planted("read-context-of-another-boot") {
            return None;
        }
        let served = self.rounds.partition_point(|round| round.context <= counter);
        if served == 0 || counter > self.contexts {
            return None;
        }
        Some(self.rounds.drain(..served).flat_map(|round| round.waiting).map(|(_, read)| read).collect())
    }

    /// Puts reads that have waited longer than `timeout_ms` into `late`. Returns whether the newest request has had no
    /// response for so long that it will be retried.
    pub(super) fn tick(&mut self, now_ms: u64, timeout_ms: u64, late: &mut Vec<R>) -> bool {
        let is_late = |(since_ms, _): &mut (u64, R)| now_ms >= since_ms.saturating_add(timeout_ms);
        let in_rounds = self.rounds.iter_mut().map(|round| &mut round.waiting);
        for reads in in_rounds.chain([&mut self.waiting]) {
            late.extend(reads.extract_if(.., is_late).map(|(_, read)| read));
        }
        self.rounds.retain(|round| !round.waiting.is_empty());
        let is_slow = !self.rounds.is_empty() && now_ms >= self.requested_ms + RETRY_MS;
        self.must_repeat |= is_slow;
        is_slow
    }

    /// Returns the reads of all rounds, because their leader no longer leads.
    pub(super) fn abort(&mut self) -> impl Iterator<Item = R> {
        self.rounds.drain(..).flat_map(|round| round.waiting).map(|(_, read)| read)
    }

    /// Returns everything, because the member stops.
    pub(super) fn drain(&mut self) -> Vec<R> {
        let mut all: Vec<R> = self.abort().collect();
        all.extend(self.waiting.drain(..).map(|(_, read)| read));
        all
    }
}
