// SPDX-License-Identifier: Apache-2.0
//! Writes of the test's own beside the load, and the record of their acknowledgements.
//!
//! Owns      the writers, their latencies, and the comparison of a member with the record.
//! Holds     1. each attempt has a new key, so an attempt without an answer cannot hide a lost write;
//!           2. a latency counts from the time at which the write was due, over all its attempts.
//! Never     forgets a write: the record spans all steps, and all starts of the members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cairn_proto::etcdserverpb as pb;
use cairn_tests::client::Client;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use crate::large::requests::{POLL_INTERVAL, accepted};

const WRITERS: u32 = 8;
/// All writers together send 100 writes a second.
const WRITE_INTERVAL: Duration = Duration::from_millis(80);
/// After this time a writer tries the next member.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
const PREFIX: &str = "/ledger/";
const PREFIX_END: &str = "/ledger0";
const KEYS_PER_PAGE: i64 = 5_000;

#[derive(Clone, Default)]
pub(super) struct Ledger(Arc<Mutex<LedgerState>>);

#[derive(Default)]
struct LedgerState {
    attempts: u64,
    /// The writers do not pause.
    is_hurried: bool,
    /// In the order of their acknowledgements.
    writes: Vec<AcknowledgedWrite>,
}

struct AcknowledgedWrite {
    attempt: u64,
    revision: i64,
    at: Instant,
    latency: Duration,
}

/// What the writers have met in a span of time.
pub(super) struct WriteSummary {
    pub writes: usize,
    pub p99: Duration,
    /// The longest time without an acknowledgement.
    pub longest_gap: Duration,
}

impl Ledger {
    /// Starts the writers. They end with the returned set.
    pub(super) fn start_writers(&self, members: &[Client]) -> JoinSet<()> {
        self.set_hurried(false);
        (0..WRITERS).map(|writer| self.clone().keep_writing(writer, members.to_vec())).collect()
    }

    /// Lets the writers write without pauses, so that writes are under way when a member is killed.
    pub(super) fn set_hurried(&self, is_hurried: bool) {
        self.state().is_hurried = is_hurried;
    }

    pub(super) fn count(&self) -> usize {
        self.state().writes.len()
    }

    /// Waits until each writer could have written twice more.
    pub(super) async fn wait_for_writes(&self) {
        let wanted = self.count() + 2 * WRITERS as usize;
        while self.count() < wanted {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Sums up the time from `since` until now.
    pub(super) fn summary(&self, since: Instant) -> WriteSummary {
        let state = self.state();
        let writes = &state.writes[state.writes.partition_point(|write| write.at < since)..];
        let times: Vec<Instant> =
            [since].into_iter().chain(writes.iter().map(|write| write.at)).chain([Instant::now()]).collect();
        let mut latencies: Vec<Duration> = writes.iter().map(|write| write.latency).collect();
        drop(state);
        latencies.sort_unstable();
        WriteSummary {
            writes: latencies.len(),
            p99: latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default(),
            longest_gap: times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default(),
        }
    }

    /// Returns the acknowledged keys that a member lacks, or has with another value or revision.
    pub(super) async fn lost_writes(&self, member: &Client) -> Vec<String> {
        let entry = |write: &AcknowledgedWrite| (key_of(write.attempt).into_bytes(), write.revision);
        let mut missing: BTreeMap<Vec<u8>, i64> = self.state().writes.iter().map(entry).collect();
        let range_end = PREFIX_END.into();
        let limit = KEYS_PER_PAGE;
        let mut request = pb::RangeRequest { key: PREFIX.into(), range_end, limit, ..Default::default() };
        loop {
            let read = |mut member: Client| {
                let request = request.clone();
                async move { member.kv.range(request).await }
            };
            let page = accepted("a list of the ledger", std::slice::from_ref(member), read).await;
            for pair in page.kvs.iter().filter(|pair| pair.value == pair.key) {
                if missing.get(&pair.key[..]) == Some(&pair.mod_revision) {
                    missing.remove(&pair.key[..]);
                }
            }
            match page.kvs.last() {
                Some(last) if page.more => request.key = [&last.key[..], b"\0"].concat().into(),
                _ => return missing.keys().map(|key| String::from_utf8_lossy(key).into_owned()).collect(),
            }
        }
    }

    async fn keep_writing(self, writer: u32, members: Vec<Client>) {
        let mut member = writer as usize;
        let mut due = Instant::now() + WRITE_INTERVAL * writer / WRITERS;
        loop {
            // The timer wakes up to a millisecond late, and that is not the member's time.
            let mut since = due;
            if due > Instant::now() {
                sleep_until(due).await;
                since = Instant::now();
            }
            while self.write(&members[member % members.len()], since).await.is_none() {
                member += 1;
                sleep(POLL_INTERVAL).await;
            }
            due = if self.state().is_hurried { Instant::now() } else { due + WRITE_INTERVAL };
        }
    }

    /// Makes one attempt, and records it if the member acknowledges it.
    async fn write(&self, member: &Client, since: Instant) -> Option<()> {
        let attempt = {
            let mut state = self.state();
            state.attempts += 1;
            state.attempts
        };
        let key = key_of(attempt);
        let put = pb::PutRequest { key: key.clone().into(), value: key.into(), ..Default::default() };
        let response = timeout(ATTEMPT_TIMEOUT, member.kv.clone().put(put)).await.ok()?.ok()?;
        let revision = response.into_inner().header.expect("a header").revision;
        let mut state = self.state();
        state.writes.push(AcknowledgedWrite {
            attempt,
            revision,
            at: Instant::now(),
            latency: since.elapsed(),
        });
        Some(())
    }

    fn state(&self) -> MutexGuard<'_, LedgerState> {
        self.0.lock()
    }
}

fn key_of(attempt: u64) -> String {
    format!("{PREFIX}{attempt:010}")
}
