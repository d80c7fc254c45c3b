// SPDX-License-Identifier: Apache-2.0
//! Makes the calls of a user keep to that user's rate.
//!
//! Owns      the waits of requests and streams.
//! Holds     1. a cluster without limits for users costs a unary call one load;
//!           2. a request waits or is refused before it begins. A unary response is never held back: later requests
//!              wait for its bytes;
//!           3. a stream waits before it makes or receives its next message, so it holds none meanwhile.
//! Never     refuses a caller without a valid identity: the check of its permissions does.

use crate::{handle::Member, types::MemberClock};
use cairn_core::limits::{
    cell::LimitsCell,
    rate::{Delay, RateExceeded, Throttle},
};
use cairn_proto::{
    methods::MethodKind,
    policy::{Rate, Rpc},
};
use futures_util::{Stream, StreamExt as _, stream};
use prost::Message;
use std::{
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep};

/// The user who pays for the bytes of a call.
#[derive(Clone)]
pub struct RateAccount {
    clock: MemberClock,
    limits: Arc<LimitsCell>,
    user: Arc<str>,
}

impl RateAccount {
    /// Takes the bytes of a message from the user's rate.
    pub fn charge(&self, bytes: usize) {
        if let Some(throttle) = self.throttle() {
            throttle.charge(self.clock.now_ns(), bytes as u64);
        }
    }

    /// Looks the limit up each time, because a stream may be older than it.
    fn throttle(&self) -> Option<Arc<Throttle>> {
        self.limits.throttle_of(&self.user)
    }
}

/// Throttles one direction of a stream to its user's rate limit.
pub struct StreamPacer {
    account: RateAccount,
    wait: Option<(Pin<Box<Sleep>>, Delay)>,
    /// The next message may pass.
    has_paid: bool,
}

impl StreamPacer {
    pub fn new(account: RateAccount) -> StreamPacer {
        StreamPacer { account, wait: None, has_paid: false }
    }

    /// Waits until the user has paid for the bytes so far.
    pub fn poll_paid(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.has_paid {
            if let Some((sleep, _)) = &mut self.wait {
                ready!(sleep.as_mut().poll(context));
            }
            let now_ns = self.account.clock.now_ns();
            let delay = self.account.throttle().and_then(|throttle| throttle.stream_delay(now_ns));
            self.wait = delay.map(|delay| (Box::pin(sleep(delay.duration())), delay));
            self.has_paid = self.wait.is_none();
        }
        Poll::Ready(())
    }

    /// Counts a message. Its size is computed only if some user has a limit.
    pub fn charge(&mut self, bytes: impl FnOnce() -> usize) {
        if self.account.limits.has_users() {
            self.account.charge(bytes());
            self.has_paid = false;
        }
    }
}

impl Member {
    /// Waits until the caller's rate allows a request of `bytes`. Returns the account for its responses, if they may
    /// count.
    ///
    /// # Errors
    /// If the wait would be too long, or would pass the deadline.
    pub async fn wait_for_rate(
        &self,
        rpc: Rpc,
        bytes: usize,
        deadline: Option<Instant>,
    ) -> Result<Option<RateAccount>, RateExceeded> {
        if rpc.method().kind == MethodKind::Unary && !self.shared.limits.has_users() {
            return Ok(None);
        }
        Box::pin(self.wait_as_user(rpc, bytes, deadline)).await
    }

    async fn wait_as_user(
        &self,
        rpc: Rpc,
        bytes: usize,
        deadline: Option<Instant>,
    ) -> Result<Option<RateAccount>, RateExceeded> {
        if rpc.policy().rate == Rate::Free {
            return Ok(None);
        }
        let Ok(Some(identity)) = self.shared.auth.identity(&self.client).await else { return Ok(None) };
        let account =
            RateAccount { clock: self.shared.clock, limits: self.shared.limits.clone(), user: identity.user };
        if let Some(throttle) = account.throttle() {
            let timeout = deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
            if let Some(delay) = throttle.admit(self.shared.clock.now_ns(), bytes as u64, timeout)? {
                sleep(delay.duration()).await;
            }
        }
        Ok(Some(account))
    }
}

/// Passes on the responses of a stream within its user's rate limit.
pub fn paced<M: Message, E>(
    account: Option<RateAccount>,
    responses: impl Stream<Item = Result<M, E>>,
) -> impl Stream<Item = Result<M, E>> {
    let Some(account) = account else { return responses.left_stream() };
    let mut responses = Box::pin(responses);
    let mut pacer = StreamPacer::new(account);
    let paced = stream::poll_fn(move |context| {
        ready!(pacer.poll_paid(context));
        let next = ready!(responses.poll_next_unpin(context));
        if let Some(Ok(message)) = &next {
            pacer.charge(|| message.encoded_len());
        }
        Poll::Ready(next)
    });
    paced.right_stream()
}
