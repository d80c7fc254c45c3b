// SPDX-License-Identifier: Apache-2.0
//! Serves the clients of an unhealthy peer.
//!
//! Owns      the conditions on which this member does so, and the Watch streams that have moved here.
//! Holds     1. only the peer sees its clients' certificates. So it gets nothing from after a revocation that it lacks;
//!           2. anybody can pose as a peer that shows no certificate. So its word for a user's name counts for nothing.
//! Never     executes a unary call: the daemon does, with the checks of any other.

use super::callers::{self, CallerKind};
use crate::{
    handle::Member,
    peer::{
        forwarding::{caller, monitor::may_forward, watch::WatchOwner},
        replication::greeting::frame_bytes_max,
        transport::{
            forwarding::{
                DetachedWatchers, FORWARD_PROBE, FORWARD_TOKEN, FORWARD_WATCH, ForwardedCall,
                ForwardedCaller, ForwardedWatch, WatchInput, WatchOutput,
            },
            handshake::{PeerRejection, frame_response},
            headers::REVOCATIONS,
            wire::{FrameError, FrameReader, frame},
        },
    },
    service::watch::WatchStream,
    state::shared::SharedState,
    types::{Caller, ClientContext},
};
use bytes::Bytes;
use cairn_core::replica::Health;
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
    let shared = &member.shared;
    admit(shared, is_certified, request.headers())?;
    let (mut call, _) = read_first::<ForwardedCall>(shared, request).await?;
    if !is_certified {
        let needs_name = shared.auth.users.enabled() || call.is_audited;
        drop_user_name(&mut call.caller, needs_name)?;
    }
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
    let (ForwardedWatch { mut caller, watchers }, inputs) = read_first(shared, request).await?;
    if !is_certified {
        drop_user_name(&mut caller, shared.auth.users.enabled())?;
        check_watchers(shared, &caller, &watchers).await?;
    }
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

/// Leaves a caller only its token. One that has just a name is refused if that name matters, and so stays with its member.
fn drop_user_name(caller: &mut ForwardedCaller, needs_name: bool) -> Result<(), PeerRejection> {
    let has_only_name = caller.user.take().is_some() && caller.token.is_none();
    if has_only_name && needs_name {
        return Err(unavailable("only a peer with a certificate may name a user"));
    }
    Ok(())
}

/// Watchers name their owners too. Each must belong to the user of the token, and that user must be able to read its keys.
async fn check_watchers(
    shared: &SharedState,
    caller: &ForwardedCaller,
    watchers: &DetachedWatchers,
) -> Result<(), PeerRejection> {
    let client = ClientContext { caller: caller::resolve(&shared.auth, caller), ..ClientContext::default() };
    let identity = shared.auth.identity(&client).await.map_err(|error| unavailable(error.text))?;
    let user = identity.map(|identity| identity.user);
    let auth = shared.auth.users.auth();
    let may = |owner: Option<&str>, key: &[u8], end: &[u8]| {
        if owner != user.as_deref() {
            return Err("another user owns the watcher");
        }
        auth.grants_now(owner).read(key, end).map_err(|error| error.text)
    };
    if watchers.stream.is_permitted(&may) {
        Ok(())
    } else {
        Err(unavailable("the caller's token does not cover its watchers"))
    }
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
