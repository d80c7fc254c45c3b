// SPDX-License-Identifier: Apache-2.0
//! Forwards the calls of a client to a healthy peer. The daemon decides which methods are forwarded.

use crate::{
    handle::Member,
    peer::{
        forwarding::{
            caller,
            watch::{MovableWatch, WatchOwner},
        },
        transport::forwarding::{ForwardError, ForwardedCall, ForwardedCaller, WINDOW_BYTES_MIN},
    },
};
use http::Response;
use http_body_util::BodyExt as _;
use std::sync::{Arc, atomic::AtomicBool};
use tokio::time::{sleep, timeout};
use tonic::{Status, body::Body};

/// Forwards for the client of a handle.
pub struct Forwarder<'a>(pub &'a Member);

impl Forwarder<'_> {
    /// Returns whether a peer serves the member's clients, or is about to.
    #[inline]
    pub fn is_active(&self) -> bool {
        !self.0.shared.cluster.routing.is_local()
    }

    pub fn wait_until_active(&self) -> impl Future<Output = ()> + use<> {
        self.0.shared.cluster.routing.wait_for_upstream()
    }

    pub fn forwarded_watches(&self) -> usize {
        self.0.shared.cluster.routing.forwarded_watches()
    }

    /// Returns the caller's user, even if only the peer has applied the login.
    pub async fn user(&self) -> Option<Arc<str>> {
        Some(self.0.shared.auth.identity(&self.0.client).await.ok()??.user)
    }

    pub fn caller(&self, address: &str) -> ForwardedCaller {
        caller::describe(&self.0.shared.auth, &self.0.client.caller, address)
    }

    /// Returns the revision that this member has applied itself.
    pub fn own_revision(&self) -> i64 {
        self.0.shared.reads.header().revision
    }

    /// Returns the peer's gRPC response. A call that `is_repeatable` does not wait for a peer that has been given up, and
    /// any other for at most the request timeout.
    ///
    /// # Errors
    /// If there is no response.
    pub async fn call(
        &self,
        call: &ForwardedCall,
        is_repeatable: bool,
    ) -> Result<Response<Body>, ForwardError> {
        let routing = &self.0.shared.cluster.routing;
        let request_timeout = self.0.shared.options.request_timeout();
        let turn = timeout(request_timeout, routing.call_permits.acquire(self.0.client.id));
        let permit = turn.await.map_err(|_| ForwardError::Busy)?;
        let upstream = routing.upstream_after_search().await.ok_or(ForwardError::NotExecuted)?;
        let given_up = async {
            routing.wait_until_left(upstream.clone()).await;
            if !is_repeatable {
                sleep(request_timeout).await;
            }
        };
        let response = tokio::select! {
            response = upstream.call(call) => response?,
            () = given_up => return Err(ForwardError::ConnectionLost),
        };
        let on_error = move |_| {
            let _live_with_the_body = (&upstream, &permit);
            Status::unavailable(cairn_proto::errors::TIMEOUT_DUE_TO_CONNECTION_LOST.text)
        };
        Ok(response.map(|body| Body::new(body.map_err(on_error))))
    }

    /// Returns how much of a forwarded response may wait in this member for its client.
    pub fn window_bytes(&self) -> usize {
        let upstream = self.0.shared.cluster.routing.upstream();
        upstream.map_or(WINDOW_BYTES_MIN, |upstream| upstream.call_window_bytes) as usize
    }

    /// Opens a Watch stream. `is_forwarded` will say whether a peer has its watchers.
    pub fn watch(&self, address: Arc<str>, is_forwarded: Arc<AtomicBool>) -> MovableWatch {
        let owner = WatchOwner { shared: self.0.shared.clone(), client: self.0.client.clone(), address };
        MovableWatch::open(owner, is_forwarded)
    }
}
