// SPDX-License-Identifier: Apache-2.0
//! The stream of lease renewals.
//!
//! A renewal waits for a quorum, and a client renews all its leases on one stream. One after the other, twenty renewals
//! over round trips of 500 ms would outlast a lease of 10 s. So they run concurrently.
//!
//! Owns      the renewals of a stream that are under way.
//! Holds     1. responses have the order of their requests (LEASE-11), and the first error ends the stream;
//!           2. each stream may always have one renewal. The others are bounded for the stream and for the process.

use super::{GrpcCall, message::RequestStream, observed::StreamLoad, status::RpcStatus};
use cairn_proto::{
    etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse},
    policy::Rpc,
};
use futures_util::{
    Stream, StreamExt as _,
    stream::{self, FuturesOrdered},
};
use std::{
    sync::Arc,
    task::{Context, Poll},
};
use tokio::sync::{Semaphore, SemaphorePermit};

/// The maximum number of in-flight renewals of one stream.
const STREAM_RENEWALS_MAX: usize = 1024;
/// The renewals of all streams beyond the first of each. Each takes a few kilobytes until its client reads the response.
static EXTRA_RENEWALS: Semaphore = Semaphore::const_new(4096);

type RenewalResult = Result<LeaseKeepAliveResponse, RpcStatus>;

/// Serves each renewal. The stream succeeds after the client's last one (LEASE-14).
pub(super) fn keep_alive(
    call: Arc<GrpcCall>,
    load: Arc<StreamLoad>,
    messages: RequestStream<LeaseKeepAliveRequest>,
) -> impl Stream<Item = RenewalResult> {
    let requests = stream::unfold(Some(messages), |messages| async move {
        let mut messages = messages?;
        let request = messages.next().await.transpose()?;
        let rest = request.is_ok().then_some(messages);
        Some((request, rest))
    });
    let mut renewals =
        Box::pin(requests.fuse()).map(move |request| renew(call.clone(), load.clone(), request));
    let mut running = FuturesOrdered::new();
    let mut has_failed = false;
    stream::poll_fn(move |context: &mut Context<'_>| {
        if has_failed {
            return Poll::Ready(None);
        }
        let mut has_ended = false;
        while running.len() < STREAM_RENEWALS_MAX {
            let permit = EXTRA_RENEWALS.try_acquire().ok();
            if permit.is_none() && !running.is_empty() {
                // The next response wakes the stream.
                break;
            }
            let Poll::Ready(renewal) = renewals.poll_next_unpin(context) else { break };
            let Some(renewal) = renewal else {
                has_ended = true;
                break;
            };
            running.push_back(holding(permit, renewal));
        }
        match running.poll_next_unpin(context) {
            Poll::Ready(Some((result, _permit))) => {
                has_failed = result.is_err();
                Poll::Ready(Some(result))
            }
            Poll::Ready(None) if has_ended => Poll::Ready(None),
            Poll::Ready(None) | Poll::Pending => Poll::Pending,
        }
    })
}

async fn renew(
    call: Arc<GrpcCall>,
    load: Arc<StreamLoad>,
    request: Result<LeaseKeepAliveRequest, RpcStatus>,
) -> RenewalResult {
    let request = request?;
    load.count(1, 0);
    let renew_here = async |request: LeaseKeepAliveRequest| {
        if call.is_keep_alive_loop() {
            call.member.renew_or_redirect(request.id).await
        } else {
            call.member.lease_keep_alive(request.id).await
        }
    };
    call.step(Rpc::LeaseKeepAlive, request, renew_here).await
}

/// Keeps a permit with the result, which may wait for earlier ones.
async fn holding(
    permit: Option<SemaphorePermit<'static>>,
    renewal: impl Future<Output = RenewalResult>,
) -> (RenewalResult, Option<SemaphorePermit<'static>>) {
    (renewal.await, permit)
}
