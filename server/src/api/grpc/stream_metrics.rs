// SPDX-License-Identifier: Apache-2.0
//! Measures how streams get their responses to clients.
//!
//! Owns      the time from a response until the connection asks for the next one, and the count of broken streams.
//! Holds     a client that leaves between two responses is no failure.
//! Never     changes or delays a response.

use super::status::{INTERNAL, RESOURCE_EXHAUSTED, RpcStatus};
use crate::telemetry::metrics::{Metrics, StreamApi, WatchSent};
use cairn_proto::serve::WatchResponse;
use futures_util::{Stream, stream};
use std::{sync::Arc, task::Poll, time::Instant};

struct SendTimer {
    metrics: Arc<Metrics>,
    api: StreamApi,
    /// Set while the connection has a response and has not asked for the next.
    pending: Option<(Instant, Option<WatchSent>)>,
}

pub(crate) fn measure_sends<M, S: Stream<Item = Result<M, RpcStatus>>>(
    metrics: Arc<Metrics>,
    api: StreamApi,
    kind: fn(&M) -> Option<WatchSent>,
    responses: S,
) -> impl Stream<Item = Result<M, RpcStatus>> {
    let mut timer = SendTimer { metrics, api, pending: None };
    let mut responses = Box::pin(responses);
    stream::poll_fn(move |context| {
        timer.record_sent();
        let polled = responses.as_mut().poll_next(context);
        match &polled {
            Poll::Ready(Some(Ok(response))) => timer.pending = Some((Instant::now(), kind(response))),
            // These are the codes for a request that cannot be decoded, and for one that is too large.
            Poll::Ready(Some(Err(RpcStatus { code: INTERNAL | RESOURCE_EXHAUSTED, .. }))) => {
                timer.metrics.traffic.receive_failures[api as usize].add(1);
            }
            _ => {}
        }
        polled
    })
}

pub(crate) fn classify_watch_response(response: &WatchResponse) -> Option<WatchSent> {
    Some(match response.events.len() {
        0 if response.created || response.canceled => WatchSent::Control,
        0 => WatchSent::Progress,
        count => WatchSent::Events(count),
    })
}

impl SendTimer {
    fn record_sent(&mut self) {
        if let Some((since, Some(sent))) = self.pending.take() {
            self.metrics.traffic.watch_sent(sent, since.elapsed().as_secs_f64());
        }
    }
}

impl Drop for SendTimer {
    fn drop(&mut self) {
        self.metrics.traffic.send_failures[self.api as usize].add(self.pending.is_some().into());
    }
}

/// Records how long the stream of a snapshot stays open.
pub(crate) fn measure_snapshot<S: Stream>(metrics: Arc<Metrics>, chunks: S) -> impl Stream<Item = S::Item> {
    struct OpenTimer(Arc<Metrics>, Instant);
    impl Drop for OpenTimer {
        fn drop(&mut self) {
            self.0.traffic.image_seconds.observe(self.1.elapsed().as_secs_f64());
        }
    }
    let open = OpenTimer(metrics, Instant::now());
    let mut chunks = Box::pin(chunks);
    stream::poll_fn(move |context| {
        let _lives_with_the_stream = &open;
        chunks.as_mut().poll_next(context)
    })
}
