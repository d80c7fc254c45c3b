// SPDX-License-Identifier: Apache-2.0
//! Serves the clients of an unhealthy peer.
//!
//! Owns      the conditions on which this member does so, and the Watch streams that have moved here.
//! Holds     only the peer sees its clients' certificates. So it gets nothing from after a revocation that it lacks.
//! Never     executes a unary call: the daemon does, with the checks of any other.

use super::callers::{self, CallerKind};
use crate::{
    forwarding::{caller, monitor::may_forward, watch::WatchOwner},
    handle::Member,
    replication::greeting::frame_bytes_max,
    requests::watch::WatchStream,
    shared::SharedState,
    transport::{
        forwarding::{
            FORWARD_PROBE, FORWARD_TOKEN, FORWARD_WATCH, ForwardedCall, ForwardedCaller, ForwardedWatch,
            WatchInput, WatchOutput,
        },
        handshake::{PeerRejection, frame_response},
        headers::REVOCATIONS,
        wire::{FrameError, FrameReader, frame},
    },
    types::{Caller, ClientContext},
};
use bytes::Bytes;
use cairn_core::internal::Health;
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use cairn_proto::errors;
use http::{HeaderMap, Request, Response, StatusCode};
use prost::Message;
use std::sync::{Arc, atomic::Ordering};
use tokio::sync::mpsc;

pub(super) fn is_ours(path: &str) -> bool {
    [FORWARD_PROBE, FORWARD_TOKEN, FORWARD_WATCH].contains(&path)
}

/// Reads a call that a peer forwards. Its caller then has a token, a user, or neither.
///
/// # Errors
/// The response for the peer, if this member does not serve the call.
pub async fn accept_forwarded_call(
    member: &Member,
    is_certified: bool,
    request: Request<IncomingBody>,
) -> Result<ForwardedCall, Response<ResponseBody>> {
    let shared = member.shared();
    admit(shared, is_certified, request.headers())?;
    let (mut call, _) = read_first::<ForwardedCall>(shared, request).await?;
    match caller::resolve(&shared.auth, &call.caller) {
        Caller::Certificate(_) => call.caller.token = None,
        _ => call.caller.user = None,
    }
    Ok(call)
}

pub(super) async fn serve(
    shared: &Arc<SharedState>,
    is_certified: bool,
    request: Request<IncomingBody>,
) -> Result<Response<ResponseBody>, PeerRejection> {
    let revocations = admit(shared, is_certified, request.headers())?;
    if request.uri().path() == FORWARD_PROBE {
        let applied_index = shared.raft.applied_index.load(Ordering::Acquire);
        return Ok(Response::new(ResponseBody::plain(frame(&applied_index))));
    }
    if request.uri().path() == FORWARD_TOKEN {
        let (token, _) = read_first::<String>(shared, request).await?;
        let user = match shared.auth.user_after_catching_up(&token).await {
            Ok(user) => user.to_string(),
            Err(errors::INVALID_AUTH_TOKEN) => String::new(),
            Err(error) => return Err(unavailable(error.text)),
        };
        return Ok(Response::new(ResponseBody::plain(frame(&user))));
    }
    let (ForwardedWatch { caller, watchers }, inputs) = read_first(shared, request).await?;
    let owner = WatchOwner {
        shared: shared.clone(),
        client: ClientContext::default(),
        address: caller.address.as_str().into(),
    };
    let stream = owner.open_stream();
    if !stream.attach(&watchers).await {
        return Err(unavailable("this member is behind the watchers"));
    }
    let (outputs, frames) = mpsc::channel(1);
    tokio::spawn(HostedWatch { shared: shared.clone(), stream, caller, revocations, outputs }.run(inputs));
    Ok(frame_response(frames))
}

/// Returns the digest of the revocations that both members have applied.
fn admit(shared: &SharedState, is_certified: bool, headers: &HeaderMap) -> Result<u64, PeerRejection> {
    if callers::admit(shared, is_certified, headers)? != CallerKind::Member {
        return Err(PeerRejection(StatusCode::FORBIDDEN, "the caller does not name itself".to_owned()));
    }
    let is_serving =
        shared.life.is_published.load(Ordering::Acquire) && !shared.life.stopping.load(Ordering::Acquire);
    let is_sound = matches!(shared.raft.health(), Health::Healthy | Health::Recovering)
        && !shared.cluster.has_corrupt_alarm();
    if !(is_serving && is_sound && may_forward(shared)) {
        return Err(unavailable("this member is not healthy"));
    }
    let stated = headers.get(REVOCATIONS).and_then(|value| value.to_str().ok()?.parse().ok());
    stated
        .filter(|stated| *stated == shared.cluster.revocations.load(Ordering::Acquire))
        .ok_or_else(|| unavailable("the two members have applied different revocations"))
}

fn unavailable(reason: &str) -> PeerRejection {
    PeerRejection(StatusCode::MISDIRECTED_REQUEST, reason.to_owned())
}

async fn read_first<M: Message + Default>(
    shared: &SharedState,
    request: Request<IncomingBody>,
) -> Result<(M, FrameReader<IncomingBody>), PeerRejection> {
    let mut frames = FrameReader::new(request.into_body(), frame_bytes_max(&shared.options));
    let first = frames.next_unless_silent(shared.options.peer_timeouts().silence(), |_| {}).await?;
    let message = M::decode(first.ok_or(FrameError::Broken)?).map_err(FrameError::from)?;
    Ok((message, frames))
}

struct HostedWatch {
    shared: Arc<SharedState>,
    stream: WatchStream,
    caller: ForwardedCaller,
    revocations: u64,
    outputs: mpsc::Sender<Bytes>,
}

impl HostedWatch {
    /// Each step returns `None` if the stream must end without its watchers.
    async fn run(self, inputs: FrameReader<IncomingBody>) -> Option<()> {
        tokio::select! {
            finished = self.take_inputs(inputs) => finished?,
            _ = self.send_responses() => return None,
            () = self.outputs.closed() => return None,
        }
        let watchers = self.stream.detach()?;
        self.send_responses().await?;
        self.outputs.send(frame(&WatchOutput { response: None, returned: Some(watchers) })).await.ok()
    }

    async fn take_inputs(&self, mut inputs: FrameReader<IncomingBody>) -> Option<()> {
        while let Some(input) = inputs.next().await.ok()? {
            let caller = caller::resolve(&self.shared.auth, &self.caller);
            self.stream
                .take(&ClientContext { caller, ..ClientContext::default() }, &WatchInput::decode(input).ok()?)
                .await;
        }
        Some(())
    }

    /// Sends until the outbox is closed and empty. Dropping this future loses no response.
    async fn send_responses(&self) -> Option<()> {
        loop {
            let slot = self.outputs.reserve().await.ok()?;
            let Some(response) = self.stream.next().await else { return Some(()) };
            if self.shared.cluster.revocations.load(Ordering::Acquire) != self.revocations {
                return None;
            }
            slot.send(frame(&WatchOutput { response: Some(response), returned: None }));
        }
    }
}
