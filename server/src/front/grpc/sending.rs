// SPDX-License-Identifier: Apache-2.0
//! Measures how streams get their responses to clients.
//!
//! Owns      the time from a response until the connection asks for the next one, and the count of broken streams.
//! Holds     a client that leaves between two responses is no failure.
//! Never     changes or delays a response.

use super::status::{INTERNAL, RESOURCE_EXHAUSTED, Status};
use crate::metrics::{Metrics, StreamApi, WatchSent};
use cairn_proto::serve::WatchResponse;
use futures_util::{Stream, stream};
use std::{sync::Arc, task::Poll, time::Instant};

struct Sending {
    metrics: Arc<Metrics>,
    api: StreamApi,
    /// Set while the connection has a response and has not asked for the next.
    handed: Option<(Instant, Option<WatchSent>)>,
}

pub fn measured<M, S: Stream<Item = Result<M, Status>>>(
    metrics: Arc<Metrics>,
    api: StreamApi,
    kind: fn(&M) -> Option<WatchSent>,
    responses: S,
) -> impl Stream<Item = Result<M, Status>> {
    let (mut sending, mut responses) = (Sending { metrics, api, handed: None }, Box::pin(responses));
    stream::poll_fn(move |context| {
        sending.taken();
        let polled = responses.as_mut().poll_next(context);
        match &polled {
            Poll::Ready(Some(Ok(response))) => sending.handed = Some((Instant::now(), kind(response))),
            // These are the codes for a request that cannot be decoded, and for one that is too large.
            Poll::Ready(Some(Err(Status { code: INTERNAL | RESOURCE_EXHAUSTED, .. }))) => {
                sending.metrics.traffic.receive_failures[api as usize].add(1);
            }
            _ => {}
        }
        polled
    })
}

pub fn of_watch(response: &WatchResponse) -> Option<WatchSent> {
    Some(match response.events.len() {
        0 if response.created || response.canceled => WatchSent::Control,
        0 => WatchSent::Progress,
        count => WatchSent::Events(count),
    })
}

impl Sending {
    fn taken(&mut self) {
        if let Some((since, Some(sent))) = self.handed.take() {
            self.metrics.traffic.watch_sent(sent, since.elapsed().as_secs_f64());
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.metrics.traffic.send_failures[self.api as usize].add(self.handed.is_some().into());
    }
}

/// Records how long the stream of a snapshot stays open.
pub fn of_snapshot<S: Stream>(metrics: Arc<Metrics>, chunks: S) -> impl Stream<Item = S::Item> {
    struct Open(Arc<Metrics>, Instant);
    impl Drop for Open {
        fn drop(&mut self) {
            self.0.traffic.image_seconds.observe(self.1.elapsed().as_secs_f64());
        }
    }
    let (open, mut chunks) = (Open(metrics, Instant::now()), Box::pin(chunks));
    stream::poll_fn(move |context| {
        let _lives_with_the_stream = &open;
        chunks.as_mut().poll_next(context)
    })
}
