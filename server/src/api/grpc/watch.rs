// SPDX-License-Identifier: Apache-2.0
//! The Watch stream: passes requests to the member, and its responses to the client.
//!
//! Owns      the alternation between the two directions.
//! Holds     if the client closes its direction, its watchers continue (WATCH-6).
//! Never     orders, joins or drops a response.

use super::{
    GrpcCall,
    message::RequestStream,
    observed::{StreamLoad, WatchAudit},
    status::RpcStatus,
    watcher_memory::{NO_MEMORY, WatcherMemory},
};
use crate::{member::WatchStream, process::failpoints::pass};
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
    watchers: WatchStream,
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
    request: Option<PendingRequest>,
}

enum PendingRequest {
    Admitted(WatchRequest),
    /// A request for a watcher that has no memory.
    Refused,
}

enum SessionEvent {
    Received(Result<Option<WatchRequest>, RpcStatus>),
    Taken,
    Response(Option<WatchResponse>),
}

pub fn stream(
    call: &GrpcCall,
    load: Arc<StreamLoad>,
    messages: RequestStream<WatchRequest>,
) -> impl Stream<Item = Result<WatchResponse, RpcStatus>> + use<> {
    let watchers = call.member.watch_stream();
    let memory = WatcherMemory::new(&call.account);
    let audit = WatchAudit::new(call);
    watchers.set_address(call.remote.address.clone());
    let session = WatchSession {
        watchers,
        memory,
        load,
        audit,
        sent: 0,
        taken: 0,
        messages: Some(messages),
        request: None,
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
                SessionEvent::Taken => {
                    self.request = None;
                    self.taken += 1;
                    if self.taken.is_multiple_of(REQUESTS_PER_TURN) {
                        tokio::task::yield_now().await;
                    }
                }
                SessionEvent::Response(response) => {
                    return Ok(response.ok_or_else(|| self.watchers.end_reason())?);
                }
            }
        }
    }

    fn admit(&mut self, request: WatchRequest) -> PendingRequest {
        self.load.count(1, 0);
        if let Some(RequestUnion::CreateRequest(create)) = &request.request_union {
            if let Some(audit) = &mut self.audit {
                audit.on_request(create);
            }
            let has_memory = self.memory.reserve(create);
            if !has_memory {
                return PendingRequest::Refused;
            }
        }
        PendingRequest::Admitted(request)
    }

    async fn next_event(&mut self) -> SessionEvent {
        let request = async {
            match (&self.request, &mut self.messages) {
                // This future may be dropped while it waits. Then the watchers have not seen the request, and it is
                // sent again.
                (Some(PendingRequest::Refused), _) => {
                    self.watchers.refuse(NO_MEMORY).await;
                    SessionEvent::Taken
                }
                (Some(PendingRequest::Admitted(request)), _) => {
                    self.watchers.request(request.clone()).await;
                    SessionEvent::Taken
                }
                (None, Some(messages)) => {
                    if let Some(audit) = &self.audit {
                        Box::pin(audit.wait_for_capacity()).await;
                    }
                    SessionEvent::Received(messages.next().await)
                }
                (None, None) => std::future::pending().await,
            }
        };
        tokio::select! {
            response = self.watchers.next() => SessionEvent::Response(response),
            event = request => event,
        }
    }
}
