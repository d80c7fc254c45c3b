// SPDX-License-Identifier: Apache-2.0
//! The rate limit of one user on one member: a token bucket for requests, and one for bytes.
//!
//! Owns      the buckets, the decision to pass, delay or refuse a request, and the counts of these decisions.
//! Holds     1. a bucket holds the tokens of one second;
//!           2. a message of any size passes once earlier bytes are paid for. It then leaves a debt;
//!           3. a refused request takes no tokens.
//! Never     waits or reads a clock: the caller does both.

use super::{Limit, LimitStatus};
use cairn_common::bucket::TokenBucket;
use parking_lot::{Mutex, MutexGuard};
use std::{sync::Arc, time::Duration};

/// The longest wait of a request. A request that would wait longer is refused at once.
pub const WAIT_MAX: Duration = Duration::from_secs(2);
/// The maximum number of requests and streams of one user that wait before a further request is refused.
pub const WAITING_MAX: u64 = 4096;
/// A stream that waits asks again after this time, because its limit may have changed.
const STREAM_WAIT_MAX: Duration = Duration::from_millis(250);

const SECOND_NS: u64 = 1_000_000_000;

/// A request that is refused, because its user is over a rate.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "cairn: user \"{user}\" is over its limit of {rate} {unit} a second: send less, or raise the limit with \
     `cairnctl limit set`"
)]
pub struct RateExceeded {
    user: String,
    rate: u64,
    unit: &'static str,
}

/// A wait that the caller must sit out. The user counts as waiting until the caller drops this.
#[derive(Debug)]
pub struct Delay {
    throttle: Arc<Throttle>,
    duration: Duration,
}

impl Delay {
    pub fn duration(&self) -> Duration {
        self.duration
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        self.throttle.inner().status.waiting -= 1;
    }
}

/// Limits the requests and the bytes of one user. Times are nanoseconds of one clock that never goes back.
#[derive(Debug, Default)]
pub struct Throttle(Mutex<ThrottleState>);

#[derive(Debug, Default)]
struct ThrottleState {
    /// The limit and the counts. Its usage is that of the second before `second`.
    status: LimitStatus,
    requests: UserRate,
    bytes: UserRate,
    /// The current second, and its requests and bytes so far.
    second: u64,
    used: RateUsage,
}

#[derive(Clone, Copy, Debug, Default)]
struct RateUsage {
    requests: u64,
    bytes: u64,
}

/// A limit on requests or bytes per second.
#[derive(Clone, Copy, Debug)]
struct UserRate {
    /// 0 means no bound.
    per_second: u64,
    /// Its tokens are nanoseconds. Each request or byte costs its share of a second, rounded down.
    time: TokenBucket<Duration>,
}

impl Default for UserRate {
    fn default() -> UserRate {
        UserRate::new(0)
    }
}

impl UserRate {
    fn new(per_second: u64) -> UserRate {
        UserRate { per_second, time: TokenBucket::full(SECOND_NS, SECOND_NS, Duration::ZERO) }
    }

    fn take(&mut self, now_ns: u64, count: u64) {
        if self.per_second == 0 {
            return;
        }
        let cost_ns = u128::from(count) * u128::from(SECOND_NS) / u128::from(self.per_second);
        self.time.take(Duration::from_nanos(now_ns), u64::try_from(cost_ns).unwrap_or(u64::MAX));
    }

    /// Returns the time until the bucket has no debt.
    fn debt(&self, now_ns: u64) -> Duration {
        self.time.debt(Duration::from_nanos(now_ns))
    }

    /// A new rate begins with a full bucket, so an operator can forgive a debt.
    fn set_rate(&mut self, per_second: u64) {
        if per_second != self.per_second {
            *self = UserRate::new(per_second);
        }
    }
}

impl Throttle {
    pub(crate) fn set_limit(&self, limit: &Limit) {
        let mut inner = self.inner();
        inner.requests.set_rate(limit.count_max);
        inner.bytes.set_rate(limit.bytes_max);
        inner.status.limit = limit.clone();
    }

    /// Takes the tokens for a request of `bytes`. Returns how long it must wait, if at all.
    ///
    /// # Errors
    /// If it would wait beyond `timeout` or [`WAIT_MAX`], or if [`WAITING_MAX`] others wait.
    pub fn admit(
        self: &Arc<Self>,
        now_ns: u64,
        bytes: u64,
        timeout: Duration,
    ) -> Result<Option<Delay>, RateExceeded> {
        let mut inner = self.inner();
        // The request pays from a copy, so that a refusal takes no tokens.
        let mut requests = inner.requests;
        requests.take(now_ns, 1);
        let request_wait = requests.debt(now_ns);
        let byte_wait = inner.bytes.debt(now_ns);
        let wait = request_wait.max(byte_wait);
        if !wait.is_zero() && inner.status.limit.only_reports {
            // Such a request takes no tokens. Otherwise the debt would grow without end.
            inner.status.reported += 1;
            inner.add_usage(now_ns, 1, bytes);
            return Ok(None);
        }
        let is_too_long = wait > timeout.min(WAIT_MAX);
        let is_crowded = !wait.is_zero() && inner.status.waiting >= WAITING_MAX;
        if is_too_long || is_crowded {
            return Err(inner.refuse(request_wait >= byte_wait));
        }
        inner.requests = requests;
        inner.bytes.take(now_ns, bytes);
        inner.add_usage(now_ns, 1, bytes);
        Ok(self.delay(&mut inner, wait))
    }

    /// Takes the tokens for `bytes` of a response.
    pub fn charge(&self, now_ns: u64, bytes: u64) {
        let mut inner = self.inner();
        if !inner.status.limit.only_reports || inner.bytes.debt(now_ns).is_zero() {
            inner.bytes.take(now_ns, bytes);
        }
        inner.add_usage(now_ns, 0, bytes);
    }

    /// Returns how long a stream must wait before it asks again, or `None` if it may make its next message.
    pub fn stream_delay(self: &Arc<Self>, now_ns: u64) -> Option<Delay> {
        let mut inner = self.inner();
        let wait = inner.bytes.debt(now_ns).min(STREAM_WAIT_MAX);
        if inner.status.limit.only_reports {
            inner.status.reported += u64::from(!wait.is_zero());
            return None;
        }
        self.delay(&mut inner, wait)
    }

    pub fn status(&self, now_ns: u64) -> LimitStatus {
        let mut inner = self.inner();
        inner.add_usage(now_ns, 0, 0);
        inner.status.clone()
    }

    fn delay(self: &Arc<Self>, inner: &mut ThrottleState, duration: Duration) -> Option<Delay> {
        if duration.is_zero() {
            return None;
        }
        inner.status.delayed += 1;
        inner.status.waiting += 1;
        inner.status.waited_ns = inner.status.waited_ns.saturating_add(duration.as_nanos() as u64);
        Some(Delay { throttle: self.clone(), duration })
    }

    fn inner(&self) -> MutexGuard<'_, ThrottleState> {
        self.0.lock()
    }
}

impl ThrottleState {
    fn add_usage(&mut self, now_ns: u64, requests: u64, bytes: u64) {
        let second = now_ns / SECOND_NS;
        if second > self.second {
            let last_second = if second == self.second + 1 { self.used } else { RateUsage::default() };
            self.status.count = last_second.requests;
            self.status.bytes = last_second.bytes;
            self.used = RateUsage::default();
            self.second = second;
        }
        self.used.requests += requests;
        self.used.bytes += bytes;
    }

    fn refuse(&mut self, is_of_requests: bool) -> RateExceeded {
        self.status.refused += 1;
        let Limit { subject, count_max, bytes_max, .. } = &self.status.limit;
        let (rate, unit) = if is_of_requests { (*count_max, "requests") } else { (*bytes_max, "bytes") };
        RateExceeded { user: String::from_utf8_lossy(&subject.name).into_owned(), rate, unit }
    }
}
