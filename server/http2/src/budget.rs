// SPDX-License-Identifier: Apache-2.0
//! The budget of a connection: limits the work that a client causes without getting responses for it.
//!
//! Each frame from a client adds to its connection's debt, and each response pays some of it. A connection with much
//! debt is read more slowly.
//!
//! Owns      the debt of one connection, in units of about ten microseconds of a CPU, the sum of the debts at a
//!           listener, and the pauses that follow from both.
//! Holds     1. a connection whose requests are answered with messages is never slowed down;
//!           2. any other connection costs at most a fixed share of one CPU, however much it sends, and other
//!              connections on the same thread regularly get their turn.
//! Never     ends a connection, or knows what a frame means to a request.

use parking_lot::Mutex;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// A connection with at most `UNNOTICED` units of debt is left alone. `FrameBudget::noticed` drops by `FORGOTTEN` per
/// second.
const UNNOTICED: f64 = 64.0;
const FORGOTTEN: f64 = 8.0;
/// With more debt than this, the connection is not read.
const BURST: f64 = 512.0;
/// `FrameBudget::debt` drops by this per second.
const FORGIVEN: f64 = 4_000.0;
/// `FORGIVEN` and `BURST` for the summed debt of all connections of a listener.
const FORGIVEN_ALL: f64 = 8_000.0;
const BURST_ALL: f64 = 512.0;
/// Responses can pay at most this much in advance.
const CREDIT_MAX: f64 = 4_096.0;
/// One frame of a response pays this much, and one unit more for each `RESPONSE_BYTES_PER_CREDIT` of it. A client sends
/// a few frames for each frame that it gets, and one frame can hold the responses to many messages.
const RESPONSE_FRAME_CREDIT: f64 = 32.0;
const RESPONSE_BYTES_PER_CREDIT: f64 = 16.0;
/// A frame of headers costs one unit, and one more for each this many bytes.
const HEADER_BYTES: f64 = 512.0;
/// DATA frames of at least this length are free, because flow-control windows limit them.
const DATA_BYTES_CHARGED: usize = 256;
/// A shorter pause is extended to this.
const PAUSE_MIN: Duration = Duration::from_millis(1);

/// A frame that came, as far as its cost depends on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrameCost {
    /// Headers of this many bytes.
    Headers(usize),
    /// Data of this many bytes, and whether they end the request.
    Data(usize, bool),
    Other,
}

impl FrameCost {
    pub(crate) fn units(self) -> f64 {
        match self {
            FrameCost::Headers(len) => 1.0 + len as f64 / HEADER_BYTES,
            FrameCost::Data(len, last) if last || len >= DATA_BYTES_CHARGED => 0.0,
            FrameCost::Data(..) | FrameCost::Other => 1.0,
        }
    }
}

/// How much of a connection's input may be handled now.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadAllowance {
    Plenty,
    Little,
    NothingUntil(Instant),
}

/// The summed debt of a listener's connections. It limits many connections that each have only a little debt.
#[derive(Default)]
pub struct ListenerDebt(Mutex<DebtSum>);

#[derive(Default)]
struct DebtSum {
    debt: f64,
    since: Option<Instant>,
}

impl ListenerDebt {
    /// Adds to the sum. Returns how far it is above `BURST_ALL`.
    fn add(&self, units: f64, now: Instant) -> f64 {
        let mut sum = self.0.lock();
        let since = sum.since.unwrap_or(now);
        sum.debt = (sum.debt - now.duration_since(since).as_secs_f64() * FORGIVEN_ALL).max(0.0) + units;
        sum.since = Some(since.max(now));
        sum.debt - BURST_ALL
    }
}

/// The budget of one connection.
pub struct FrameBudget {
    shared: Arc<ListenerDebt>,
    /// The current debt. Negative if responses have paid in advance.
    debt: f64,
    /// The same debt, but dropped much more slowly. A connection that owes again and again is noticed by it, and
    /// counts in the shared sum.
    noticed: f64,
    /// New debt that is not in the shared sum yet.
    unshared: f64,
    /// When time last reduced the debt.
    since: Instant,
    /// True once any request was answered with a message.
    has_responded: bool,
    paused_until: Option<Instant>,
}

impl FrameBudget {
    pub fn new(shared: Arc<ListenerDebt>, now: Instant) -> FrameBudget {
        FrameBudget {
            shared,
            debt: 0.0,
            noticed: 0.0,
            unshared: 0.0,
            since: now,
            has_responded: false,
            paused_until: None,
        }
    }

    /// Adds the cost of one frame.
    pub fn charge(&mut self, cost: FrameCost) {
        let units = cost.units();
        self.debt += units;
        self.noticed += units;
        self.unshared += units;
    }

    /// Records that a part of a response's message was sent, which pays some of the debt and may end a pause.
    pub fn pay(&mut self, len: usize) {
        self.has_responded = true;
        let paid = RESPONSE_FRAME_CREDIT + len as f64 / RESPONSE_BYTES_PER_CREDIT;
        self.debt = (self.debt - paid).max(-CREDIT_MAX);
        self.noticed = (self.noticed - paid).max(0.0);
        if self.debt < BURST {
            self.paused_until = None;
        }
    }

    pub fn allowance(&mut self, now: Instant) -> ReadAllowance {
        if self.has_responded && self.debt <= UNNOTICED {
            self.unshared = 0.0;
            return ReadAllowance::Plenty;
        }
        if self.paused_until.is_none_or(|until| until <= now) {
            let over_s = self.over_s(now);
            self.paused_until = (over_s > 0.0).then(|| now + Duration::from_secs_f64(over_s).max(PAUSE_MIN));
        }
        self.paused_until.map_or(ReadAllowance::Little, ReadAllowance::NothingUntil)
    }

    /// Returns for how many seconds the connection must not be read.
    fn over_s(&mut self, now: Instant) -> f64 {
        self.forgive(now);
        let new = std::mem::take(&mut self.unshared);
        if self.noticed <= UNNOTICED {
            return 0.0;
        }
        let over_all = self.shared.add(new, now);
        ((self.debt - BURST) / FORGIVEN).max(over_all / FORGIVEN_ALL)
    }

    fn forgive(&mut self, now: Instant) {
        let seconds = now.duration_since(self.since).as_secs_f64();
        if self.debt > 0.0 {
            self.debt = (self.debt - seconds * FORGIVEN).max(0.0);
        }
        self.noticed = (self.noticed - seconds * FORGOTTEN).max(0.0);
        self.since = now;
    }
}
