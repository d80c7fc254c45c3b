// SPDX-License-Identifier: Apache-2.0
//! Makes the calls of a user keep to that user's rate.
//!
//! Owns      the waits of requests and streams.
//! Holds     1. a cluster without limits for users costs a unary call one load;
//!           2. a request waits or is refused before it begins. A unary response is never held back: later requests
//!              wait for its bytes;
//!           3. a stream waits before it makes its next message, so it holds none meanwhile.
//! Never     refuses a caller without a valid identity: the check of its permissions does.

use super::LimitHandler;
use crate::member::ClientContext;
use cairn_core::limits::rate::{Delay, RateExceeded, Throttle};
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

/// The user who pays for the responses of a call.
pub(crate) struct RateAccount {
    handler: Arc<LimitHandler>,
    user: Arc<str>,
}

impl RateAccount {
    /// Takes the bytes of a response from the user's rate.
    pub(crate) fn charge(&self, bytes: usize) {
        if let Some(throttle) = self.throttle() {
            throttle.charge(self.handler.clock.now_ns(), bytes as u64);
        }
    }

    /// Looks the limit up each time, because a stream may be older than it.
    fn throttle(&self) -> Option<Arc<Throttle>> {
        self.handler.limits.throttle_of(&self.user)
    }

    fn poll_paid(&self, wait: &mut Option<(Pin<Box<Sleep>>, Delay)>, context: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some((sleep, _)) = wait {
                ready!(sleep.as_mut().poll(context));
            }
            let delay =
                self.throttle().and_then(|throttle| throttle.stream_delay(self.handler.clock.now_ns()));
            *wait = delay.map(|delay| (Box::pin(sleep(delay.duration())), delay));
            if wait.is_none() {
                return Poll::Ready(());
            }
        }
    }
}

impl LimitHandler {
    /// Waits until the caller's rate allows a request of `bytes`. Returns the account for its responses, if they may
    /// count.
    ///
    /// # Errors
    /// If the wait would be too long, or would pass the deadline.
    pub async fn wait_for_rate(
        self: &Arc<Self>,
        client: &ClientContext,
        rpc: Rpc,
        bytes: usize,
        deadline: Option<Instant>,
    ) -> Result<Option<RateAccount>, RateExceeded> {
        if rpc.method().kind == MethodKind::Unary && !self.limits.has_users() {
            return Ok(None);
        }
        Box::pin(self.wait_as_user(client, rpc, bytes, deadline)).await
    }

    async fn wait_as_user(
        self: &Arc<Self>,
        client: &ClientContext,
        rpc: Rpc,
        bytes: usize,
        deadline: Option<Instant>,
    ) -> Result<Option<RateAccount>, RateExceeded> {
        if rpc.policy().rate == Rate::Free {
            return Ok(None);
        }
        let Ok(Some(identity)) = self.auth.identity(client).await else { return Ok(None) };
        let account = RateAccount { handler: self.clone(), user: identity.user };
        if let Some(throttle) = account.throttle() {
            let timeout = deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(Instant::now()));
            if let Some(delay) = throttle.admit(self.clock.now_ns(), bytes as u64, timeout)? {
                sleep(delay.duration()).await;
            }
        }
        Ok(Some(account))
    }
}

/// Passes on the responses of a stream at the rate of its user.
pub(crate) fn paced<M: Message, E>(
    account: Option<RateAccount>,
    responses: impl Stream<Item = Result<M, E>>,
) -> impl Stream<Item = Result<M, E>> {
    let Some(account) = account else { return responses.left_stream() };
    let (mut responses, mut wait, mut has_paid) = (Box::pin(responses), None, false);
    let paced = stream::poll_fn(move |context| {
        if !has_paid {
            ready!(account.poll_paid(&mut wait, context));
            has_paid = true;
        }
        let next = ready!(responses.poll_next_unpin(context));
        if let Some(Ok(message)) = &next
            && account.handler.limits.has_users()
        {
            account.charge(message.encoded_len());
            has_paid = false;
        }
        Poll::Ready(next)
    });
    paced.right_stream()
}
