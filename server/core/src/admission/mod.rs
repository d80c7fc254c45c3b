// SPDX-License-Identifier: Apache-2.0
//! Decides when the write of a client enters the Raft log.
//!
//! A write that has entered the Raft log waits behind all earlier ones, whoever sent them. So only a few milliseconds
//! of work may be on the way, and the rest waits here, where clients take turns. There are two lanes:
//!
//! - The **main lane** has a [`FairQueue`]. A window bounds its backlog in time, and it slows down while checkpoints
//!   are behind.
//! - The **express lane** has no queue. It takes the small write of a client that has little on its way, if the main
//!   lane would make it wait. Its own bounds keep many such clients from overrunning the main lane.
//!
//! The large writes of a connection count as those of another client, so its small ones do not wait behind them.
//!
//! Owns      the cost of a write, the lanes, and what each client has in them.
//! Holds     1. no write is refused;
//!           2. the time that a modest client waits does not depend on how much another one has queued;
//!           3. the main lane never idles while a write waits, unless checkpoints are behind.
//! Never     reads a clock: callers pass microseconds.

mod fair;
mod window;

pub use fair::{ClientId, FairQueue, Ticket};

use cairn_common::bucket::TokenBucket;
use std::{collections::BTreeMap, time::Duration};
use window::{AdmissionSample, BacklogWindow};

/// A write costs its bytes and this many more, for the work that every entry takes.
const ENTRY_COST: u64 = 1 << 10;
/// The bounds of the express lane: for one write, for all that its client has on the way, and for the whole lane.
const EXPRESS_WRITE_MAX: u64 = 64 << 10;
const EXPRESS_CLIENT_MAX: u64 = 256 << 10;
const EXPRESS_LANE_MAX: u64 = 512 << 10;
/// While checkpoints are behind, the express lane takes this much per second. The load of 10,000 Kubernetes nodes costs
/// three quarters of it.
const EXPRESS_RATE: u64 = 4 << 20;
/// A paced lane saves up this much, or the cost of the write that waits for it.
const PACE_BURST_BYTES: u64 = 512 << 10;
/// The main lane then has the rate that would fill the overlay's headroom in this time, and at least the least rate.
const HEADROOM_LASTS_MS: u64 = 500;
const MAIN_RATE_MIN: u64 = 1 << 20;
/// A client is alone once no other has written for this long, through any member.
const ALONE_AFTER_US: u64 = 2_000_000;
/// While checkpoints are behind, the owner calls [`WriteScheduler::set_headroom`] this often.
pub const PACE_INTERVAL_MS: u64 = 2;

/// The place of a write between its admission and its result. The owner must give it back.
#[derive(Debug)]
#[must_use]
pub struct Permit {
    client: ClientId,
    cost: u64,
    is_express: bool,
    sample: AdmissionSample,
}

/// What one client has in the scheduler.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct ClientLoad {
    admitted: u64,
    queued: u64,
}

/// The statistics of a scheduler. Sizes are costs.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AdmissionStats {
    pub admitted_bytes: u64,
    pub queued_bytes: u64,
    pub queued_writes: usize,
    pub window_bytes: u64,
    /// Checkpoints are behind, and slow the main lane down.
    pub is_paced: bool,
}

/// Admits the writes of clients to the Raft log. `T` stands for the caller of a write that waits.
pub struct WriteScheduler<T> {
    queue: FairQueue<T>,
    loads: BTreeMap<ClientId, ClientLoad>,
    window: BacklogWindow,
    main_bytes: u64,
    express_bytes: u64,
    queued_bytes: u64,
    pace: Option<WritePace>,
    /// The client whose write was applied last, and until when that client is not alone.
    last_client: ClientId,
    shared_until_us: u64,
}

struct WritePace {
    main: TokenBucket<Duration>,
    express: TokenBucket<Duration>,
}

impl<T> Default for WriteScheduler<T> {
    fn default() -> WriteScheduler<T> {
        let (queue, loads, window, last_client) = Default::default();
        WriteScheduler {
            queue,
            loads,
            window,
            last_client,
            shared_until_us: 0,
            main_bytes: 0,
            express_bytes: 0,
            queued_bytes: 0,
            pace: None,
        }
    }
}

impl<T> WriteScheduler<T> {
    /// Admits a write that need not wait.
    pub fn try_admit(&mut self, now_us: u64, client: ClientId, bytes: u64) -> Option<Permit> {
        let cost = bytes + ENTRY_COST;
        let client = client_by_size(client, cost);
        if self.queue.is_empty() && self.enter_main(now_us, cost) {
            return Some(self.admit(now_us, client, cost, false));
        }
        self.enter_express(now_us, client, cost).then(|| self.admit(now_us, client, cost, true))
    }

    /// Lets a write wait for its turn. It may have that at once, so the owner calls [`WriteScheduler::admit_next`].
    pub fn enqueue(&mut self, client: ClientId, bytes: u64, caller: T) -> Ticket {
        let cost = bytes + ENTRY_COST;
        let client = client_by_size(client, cost);
        self.queued_bytes += cost;
        self.change_load(client, |load| load.queued += cost);
        self.queue.push(client, cost, caller)
    }

    /// Removes a write whose caller has gone. Does nothing if it was admitted.
    pub fn cancel(&mut self, ticket: Ticket) {
        if let Some((cost, _)) = self.queue.remove(ticket) {
            self.unqueue(ticket.client(), cost);
        }
    }

    /// Removes all writes that wait.
    pub fn cancel_all(&mut self) {
        while let Some((client, cost, _)) = self.queue.pop() {
            self.unqueue(client, cost);
        }
    }

    /// Admits the write whose turn it is, if the main lane takes it now.
    pub fn admit_next(&mut self, now_us: u64) -> Option<(Permit, T)> {
        if !self.enter_main(now_us, self.queue.next_cost()?) {
            return None;
        }
        let (client, cost, caller) = self.queue.pop()?;
        let permit = self.admit(now_us, client, cost, false);
        self.unqueue(client, cost);
        Some((permit, caller))
    }

    /// Notes a batch of applied entries, with those of other members. `permits` are those of this member's writes.
    pub fn applied(
        &mut self,
        now_us: u64,
        entries: usize,
        bytes: u64,
        permits: impl IntoIterator<Item = Permit>,
    ) {
        self.window.count_applied(bytes + entries as u64 * ENTRY_COST);
        let mut of_last_client = 0;
        for permit in permits {
            if permit.client == self.last_client {
                of_last_client += 1;
            }
            self.last_client = permit.client;
            self.window.measure(now_us, permit.sample, permit.cost);
            self.release(permit);
        }
        if of_last_client < entries {
            self.shared_until_us = now_us + ALONE_AFTER_US;
        }
        self.window.adjust(now_us, now_us < self.shared_until_us);
    }

    /// Takes back the permit of a write that was not applied.
    #[expect(clippy::needless_pass_by_value, reason = "a permit is given back once")]
    pub fn release(&mut self, permit: Permit) {
        *self.lane(permit.is_express) -= permit.cost;
        self.change_load(permit.client, |load| load.admitted -= permit.cost);
    }

    /// Sets how much the overlay can still take, or `None` while checkpoints keep up.
    pub fn set_headroom(&mut self, now_us: u64, bytes: Option<u64>) {
        let Some(bytes) = bytes else {
            self.pace = None;
            return;
        };
        let rate = (bytes * 1000 / HEADROOM_LASTS_MS).max(MAIN_RATE_MIN);
        let now = Duration::from_micros(now_us);
        let new = || WritePace {
            main: TokenBucket::full(rate, PACE_BURST_BYTES, now),
            express: TokenBucket::full(EXPRESS_RATE, PACE_BURST_BYTES, now),
        };
        self.pace.get_or_insert_with(new).main.set_rate(rate);
    }

    pub fn stats(&self) -> AdmissionStats {
        AdmissionStats {
            admitted_bytes: self.main_bytes + self.express_bytes,
            queued_bytes: self.queued_bytes,
            queued_writes: self.queue.len(),
            window_bytes: self.window.bytes(),
            is_paced: self.pace.is_some(),
        }
    }

    fn enter_main(&mut self, now_us: u64, cost: u64) -> bool {
        if !self.window.admits(self.main_bytes) {
            return false;
        }
        let Some(pace) = &mut self.pace else { return true };
        // A write pays before it passes, so a large one leaves no debt for the small ones after it.
        pace.main.try_take(Duration::from_micros(now_us), cost).is_ok()
    }

    fn enter_express(&mut self, now_us: u64, client: ClientId, cost: u64) -> bool {
        let load = self.loads.get(&client).copied().unwrap_or_default();
        let fits = cost <= EXPRESS_WRITE_MAX
            && load.queued == 0
            && load.admitted + cost <= EXPRESS_CLIENT_MAX
            && self.express_bytes + cost <= EXPRESS_LANE_MAX;
        if !fits {
            return false;
        }
        let Some(pace) = &mut self.pace else { return true };
        pace.express.try_take(Duration::from_micros(now_us), cost).is_ok()
    }

    fn admit(&mut self, now_us: u64, client: ClientId, cost: u64, is_express: bool) -> Permit {
        *self.lane(is_express) += cost;
        self.change_load(client, |load| load.admitted += cost);
        Permit { client, cost, is_express, sample: self.window.begin(now_us) }
    }

    fn lane(&mut self, is_express: bool) -> &mut u64 {
        if is_express { &mut self.express_bytes } else { &mut self.main_bytes }
    }

    fn unqueue(&mut self, client: ClientId, cost: u64) {
        self.queued_bytes -= cost;
        self.change_load(client, |load| load.queued -= cost);
    }

    fn change_load(&mut self, client: ClientId, change: impl FnOnce(&mut ClientLoad)) {
        let load = self.loads.entry(client).or_default();
        change(load);
        if *load == ClientLoad::default() {
            self.loads.remove(&client);
        }
    }
}

fn client_by_size(client: ClientId, cost: u64) -> ClientId {
    if cost > EXPRESS_WRITE_MAX { client.twin() } else { client }
}
