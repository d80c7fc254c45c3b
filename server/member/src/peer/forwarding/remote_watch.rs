// SPDX-License-Identifier: Apache-2.0
//! A Watch stream whose watchers are at a peer.
//!
//! Owns      both directions of that stream, and the moment at which it asks for the watchers back.
//! Holds     it reads a response only when its client wants one.
//! Never     guesses where the watchers stand after the connection has broken.

use crate::{
    peer::transport::{
        forwarding::{DetachedWatchers, ForwardedWatch, Upstream, WatchInput, WatchOutput},
        wire::{FrameReader, frame},
    },
    state::shared::SharedState,
};
use bytes::Bytes;
use cairn_host::net::dormant::Dormant;
use cairn_proto::serve::WatchResponse;
use futures_util::future::{BoxFuture, OptionFuture};
use hyper::body::Incoming;
use prost::Message as _;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::{OwnedSemaphorePermit, mpsc},
    time::timeout,
};

pub(super) enum RemoteEvent {
    Taken,
    Response(WatchResponse),
    Returned(DetachedWatchers),
    Broken,
}

pub(super) struct RemoteWatch {
    /// `None` once the watchers are wanted back.
    inputs: Option<mpsc::Sender<Bytes>>,
    outputs: FrameReader<Incoming>,
    route_change: Dormant<BoxFuture<'static, ()>>,
    return_timeout: Duration,
    /// Keeps the connection open.
    _upstream: Arc<Upstream>,
    _permit: OwnedSemaphorePermit,
}

impl RemoteWatch {
    /// Returns `None` if no peer takes the watchers now.
    pub(super) async fn open(shared: &SharedState, watch: &ForwardedWatch) -> Option<RemoteWatch> {
        let routing = &shared.cluster.routing;
        let timeouts = shared.options.peer_timeouts();
        let upstream = routing.upstream_after_search().await?;
        let permit = routing.watch_permits.clone().try_acquire_owned().ok()?;
        let (inputs, outputs) = timeout(timeouts.request(), upstream.watch(watch)).await.ok()??;
        Some(RemoteWatch {
            inputs: Some(inputs),
            outputs,
            route_change: Dormant::new(Box::pin(routing.wait_until_left(upstream.clone()))),
            return_timeout: timeouts.request(),
            _upstream: upstream,
            _permit: permit,
        })
    }

    /// The caller may drop this future. The peer then has not seen `input`.
    pub(super) async fn next(&mut self, input: Option<&WatchInput>) -> RemoteEvent {
        if let Some(inputs) = &self.inputs {
            let sending =
                input.map(|input| async { inputs.reserve().await.map(|slot| slot.send(frame(input))) });
            tokio::select! {
                output = self.outputs.next() => return decode(output.ok().flatten()),
                Some(Ok(())) = OptionFuture::from(sending) => return RemoteEvent::Taken,
                () = &mut self.route_change => {}
            }
        }
        self.inputs = None;
        decode(self.outputs.next_unless_silent(self.return_timeout, |_| {}).await.ok().flatten())
    }
}

fn decode(frame: Option<Bytes>) -> RemoteEvent {
    match frame.map(WatchOutput::decode) {
        Some(Ok(WatchOutput { response: Some(response), .. })) => RemoteEvent::Response(response),
        Some(Ok(WatchOutput { returned: Some(watchers), .. })) => RemoteEvent::Returned(watchers),
        _ => RemoteEvent::Broken,
    }
}
