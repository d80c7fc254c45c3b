// SPDX-License-Identifier: Apache-2.0
//! The Watch stream: passes requests to the member, and its responses to the client.
//!
//! Owns      the alternation between the two directions.
//! Holds     if the client closes its direction, its watchers continue (WATCH-6).
//! Never     orders, joins or drops a response.

use super::{
    GrpcCall,
    forwarded_revision::{ForwardedRevision, MEMBER_IS_BEHIND},
    message::RequestStream,
    observed::{StreamLoad, WatchAudit},
    status::RpcStatus,
    watcher_memory::{NO_MEMORY, WatcherMemory},
};
use cairn_client::outdated_stream_token;
use cairn_host::process::failpoints::pass;
use cairn_member::{MovableWatch, WatchEvent, WatchInput};
use cairn_proto::{
    etcdserverpb::{WatchRequest, watch_request::RequestUnion},
    serve::WatchResponse,
};
use futures_util::{Stream, stream};
use std::sync::Arc;

/// After this many responses in a row, a request of the client is read.
const RESPONSES_PER_TURN: u32 = 32;
/// After this many requests, the thread serves its other connections. Thousands of requests may have arrived at once.
const REQUESTS_PER_TURN: u64 = 16;

struct WatchSession {
    watchers: MovableWatch,
    memory: WatcherMemory,
    load: Arc<StreamLoad>,
    audit: Option<WatchAudit>,
    /// Responses sent since the last request was read.
    sent: u32,
    /// Requests that the watchers have accepted.
    taken: u64,
    /// `None` after the client has closed its direction.
    messages: Option<RequestStream<WatchRequest>>,
    /// A request that the watchers have not accepted yet. They wait while the client does not read responses.
    request: Option<WatchInput>,
    forwarded_revision: ForwardedRevision,
    /// A watcher that starts at the current revision must not start before this one, which its client has seen.
    start_revision_min: i64,
    is_go_client: bool,
}

enum SessionEvent {
    Received(Result<Option<WatchRequest>, RpcStatus>),
    Watchers(WatchEvent),
}

pub(super) fn stream(
    call: &GrpcCall,
    load: Arc<StreamLoad>,
    messages: RequestStream<WatchRequest>,
) -> impl Stream<Item = Result<WatchResponse, RpcStatus>> + use<> {
    let watchers = call.forwarder().watch(call.remote.address.clone(), load.is_forwarded.clone());
    let memory = WatcherMemory::new(&call.account);
    let audit = WatchAudit::new(call);
    let session = WatchSession {
        watchers,
        memory,
        load,
        audit,
        sent: 0,
        taken: 0,
        messages: Some(messages),
        request: None,
        forwarded_revision: call.remote.forwarded_revision.clone(),
        start_revision_min: 0,
        is_go_client: call.names_version,
    };
    stream::unfold(Some(session), |session| async move {
        let mut session = session?;
        match session.next().await {
            Ok(response) => Some((Ok(response), Some(session))),
            Err(status) => Some((Err(status), None)),
        }
    })
}

impl WatchSession {
    async fn next(&mut self) -> Result<WatchResponse, RpcStatus> {
        let ready = if self.sent < RESPONSES_PER_TURN { self.watchers.ready() } else { None };
        self.sent = if ready.is_some() { self.sent + 1 } else { 0 };
        let response = match ready {
            Some(response) => response,
            None => self.wait().await?,
        };
        let revision = response.header.map_or(0, |header| header.revision);
        if response.created && !response.canceled && revision < self.start_revision_min {
            return Err(MEMBER_IS_BEHIND.into());
        }
        // The next stream has no watchers yet, so a token that is simply wrong is refused there.
        if response.canceled
            && self.is_go_client
            && self.memory.has_watchers()
            && let Some(status) = outdated_stream_token(&response.cancel_reason)
        {
            return Err(RpcStatus::from_tonic(&status));
        }
        self.memory.observe(&response);
        if let Some(audit) = &mut self.audit {
            audit.on_response(&response);
        }
        pass!("beforeSendWatchResponse");
        Ok(response)
    }

    /// Serves requests until a response is ready to send.
    async fn wait(&mut self) -> Result<WatchResponse, RpcStatus> {
        loop {
            match self.next_event().await {
                SessionEvent::Received(request) => {
                    assert!(
                        self.request.is_none(),
                        "a request is read only after the watchers have taken the last"
                    );
                    match request? {
                        Some(request) => self.request = Some(self.admit(request)),
                        None => self.messages = None,
                    }
                }
                SessionEvent::Watchers(WatchEvent::Taken) => {
                    self.request = None;
                    self.taken += 1;
                    if self.taken.is_multiple_of(REQUESTS_PER_TURN) {
                        tokio::task::yield_now().await;
                    }
                }
                SessionEvent::Watchers(WatchEvent::Response(response)) => return Ok(response),
                SessionEvent::Watchers(WatchEvent::Ended(error)) => return Err(error.into()),
            }
        }
    }

    fn admit(&mut self, request: WatchRequest) -> WatchInput {
        self.load.count(1, 0);
        if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
            if let Some(audit) = &mut self.audit {
                audit.on_request(create);
            }
            if create.start_revision == 0 {
                self.start_revision_min = self.forwarded_revision.get();
            }
            let has_memory = self.memory.reserve(create);
            if !has_memory {
                return WatchInput { refusal: Some(NO_MEMORY.to_owned()), ..WatchInput::default() };
            }
        }
        WatchInput { request, refusal: None }
    }

    async fn next_event(&mut self) -> SessionEvent {
        let received = async {
            let (None, Some(messages)) = (&self.request, &mut self.messages) else {
                return std::future::pending().await;
            };
            if let Some(audit) = &self.audit {
                Box::pin(audit.wait_for_capacity()).await;
            }
            messages.next().await
        };
        tokio::select! {
            event = self.watchers.next(self.request.as_ref()) => SessionEvent::Watchers(event),
            request = received => SessionEvent::Received(request),
        }
    }
}
