// SPDX-License-Identifier: Apache-2.0
//! A gRPC call that an HTTP request makes inside the process.
//!
//! Owns      the headers that reach the call, and the reading of its frames and its status.
//! Holds     1. the call takes the same path as one from the network: same permissions, limits and metrics;
//!           2. a token names its user, even an invalid one. Without a token, the user is that of the connection,
//!              which `api` has removed unless the certificate counts (AU-32, S03);
//!           3. the connection's account pays for the call, and each request comes with its reservation;
//!           4. a call without a timeout ends when its client stops sending, because that client may be gone.

use super::{call_limiter::CallPermit, requests::PaidRequest, text::CountedText, upload::reserve};
use crate::api::{
    ApiState, RemoteClient,
    grpc::{self, MessageCost, PrepaidMemory},
};
use bytes::Bytes;
use cairn_host::{
    memory::{Account, MemoryPool, Reservation},
    net::transport::{
        body::{ResponseBody, WhenUnread},
        buckets,
        connection::ConnectionState,
        response_memory::FREE_BYTES,
        upload::IncomingBody,
    },
};
use cairn_json::HEAD_BYTES;
use cairn_proto::{
    methods::MethodKind,
    policy::{Rpc, Wait},
};
use futures_util::{Stream, StreamExt as _, stream};
use http::{HeaderMap, HeaderValue, Method, Request, Uri, header};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message;
use std::{
    sync::Arc,
    task::{Poll, ready},
};
use tonic::{Code, Status};

/// The headers that a call reads, each with its name in HTTP first. Of two for one name the later one wins.
const METADATA: [(&str, &str); 8] = [
    ("grpc-metadata-authorization", "authorization"),
    ("authorization", "authorization"),
    ("grpc-metadata-token", "token"),
    ("grpc-metadata-hasleader", "hasleader"),
    ("grpc-metadata-client-api-version", "client-api-version"),
    ("grpc-timeout", "grpc-timeout"),
    ("grpc-metadata-traceparent", "traceparent"),
    ("traceparent", "traceparent"),
];

/// The client that makes calls.
pub(super) struct LocalClient {
    pub api: Arc<ApiState>,
    remote: RemoteClient,
    connection: Arc<ConnectionState>,
    metadata: HeaderMap,
    account: Account,
    /// Covers the requests of [`LocalClient::send`], and what the caller keeps of their responses.
    prepaid: Option<Reservation>,
}

/// The response of a call.
pub(super) struct LocalResponse {
    body: ResponseBody,
    account: Account,
    /// The rest of the last frames, and the beginning of the next message with its memory.
    unread: Bytes,
    partial: (Vec<u8>, Reservation),
    /// The memory of a stream's only request, because the stream may keep parts of it.
    _request_memory: Option<Reservation>,
    /// The client's connection, if the call is open-ended.
    watched: Option<Arc<ConnectionState>>,
    _permit: CallPermit,
}

impl LocalClient {
    pub(super) fn new(
        api: Arc<ApiState>,
        remote: RemoteClient,
        connection: Arc<ConnectionState>,
        headers: &HeaderMap,
    ) -> LocalClient {
        let mut metadata = HeaderMap::new();
        for (outer, inner) in METADATA {
            if let Some(value) = headers.get(outer) {
                metadata.insert(inner, value.clone());
            }
        }
        let account = api.account_of(&connection, &remote);
        let account = grpc::account_of_caller(&api, account, &metadata, &remote);
        LocalClient { api, remote, connection, metadata, account, prepaid: None }
    }

    /// Names the user, unless a header has done so.
    pub(crate) fn set_default_token(&mut self, token: HeaderValue) {
        if !self.metadata.contains_key(header::AUTHORIZATION) {
            self.set_token(token);
        }
    }

    /// Names the user, whatever `Authorization` says. A proxy may pass on that header from a login of its own.
    pub(crate) fn set_token(&mut self, token: HeaderValue) {
        self.metadata.insert(header::AUTHORIZATION, token);
        self.account = grpc::account_of_caller(&self.api, self.account.clone(), &self.metadata, &self.remote);
    }

    /// Waits for one reservation that covers all later calls of [`LocalClient::send`].
    pub(crate) async fn prepay(&mut self, bytes: usize) {
        assert!(self.prepaid.is_none(), "a second wait for the same pool could deadlock");
        self.prepaid = Some(self.account.reserve(MemoryPool::Requests, bytes).await);
    }

    pub(super) fn account(&self) -> &Account {
        &self.account
    }

    pub(crate) fn message_cost(&self, rpc: Rpc) -> MessageCost {
        grpc::message_cost(&self.api, rpc)
    }

    pub(crate) fn check_timeout(&self) -> Result<(), Status> {
        grpc::CallMetadata::from_headers(&self.metadata).timeout().map(drop).map_err(|_| {
            let value = String::from_utf8_lossy(self.metadata["grpc-timeout"].as_bytes());
            Status::invalid_argument(format!("invalid grpc-timeout: {value}"))
        })
    }

    /// Makes a call with one request.
    pub(super) async fn call(&self, rpc: Rpc, request: PaidRequest) -> Result<LocalResponse, Status> {
        let kind = rpc.method().kind;
        if kind == MethodKind::BidiStream {
            return self.stream(rpc, stream::iter([request])).await;
        }
        let (frame, reservation) = request.into_parts();
        let reply = self.begin(rpc, frame.into(), is_open_ended(rpc)).await?;
        Ok(LocalResponse { _request_memory: (kind != MethodKind::Unary).then_some(reservation), ..reply })
    }

    /// Makes a call with many requests. Each keeps its reservation until the call asks for the next one.
    pub(super) async fn stream(
        &self,
        rpc: Rpc,
        requests: impl Stream<Item = PaidRequest> + Send + 'static,
    ) -> Result<LocalResponse, Status> {
        let mut requests = requests.fuse().boxed();
        let mut last = None;
        let frames = stream::poll_fn(move |context| {
            drop(last.take());
            let (frame, reservation) =
                ready!(requests.poll_next_unpin(context)).map(PaidRequest::into_parts).unzip();
            last = reservation;
            Poll::Ready(frame.map(|frame| Ok::<_, Status>(Frame::data(frame))))
        });
        self.begin(rpc, tonic::body::Body::new(StreamBody::new(frames)).into(), true).await
    }

    async fn begin(&self, rpc: Rpc, frames: IncomingBody, is_endless: bool) -> Result<LocalResponse, Status> {
        let watched = is_open_ended(rpc).then(|| self.connection.clone());
        let permit = self.api.http_calls.acquire(buckets::address(&self.remote.address), is_endless);
        let permit = unless_half_closed(watched.as_deref(), permit).await??;
        let mut request = Request::new(frames);
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(rpc.method().path);
        *request.headers_mut() = self.metadata.clone();
        request.extensions_mut().insert(self.account.clone());
        request.extensions_mut().insert(PrepaidMemory);
        request.extensions_mut().insert(self.connection.clone());
        let response = grpc::serve(self.api.clone(), self.remote.clone(), request);
        let (head, body) = unless_half_closed(watched.as_deref(), response).await?.into_parts();
        status_in(&head.headers)?;
        Ok(LocalResponse {
            body,
            account: self.account.clone(),
            unread: Bytes::new(),
            partial: (Vec::new(), self.account.charge(MemoryPool::Responses, 0)),
            _request_memory: None,
            watched,
            _permit: permit,
        })
    }

    /// Makes a call with a message that was made from the head of a request. The caller must hold no reservation.
    pub(super) async fn send(&self, rpc: Rpc, message: impl Message) -> Result<LocalResponse, Status> {
        let cost = self.message_cost(rpc);
        let reservation = match self.prepaid {
            Some(_) => self.account.charge(MemoryPool::Requests, 0),
            None => reserve(&self.account, cost.for_len(message.encoded_len())).await,
        };
        self.call(rpc, PaidRequest::encode(message, cost, reservation)).await
    }

    /// Makes a call whose response is one message of a bounded size.
    pub(super) async fn unary<M: Message + Default>(
        &self,
        rpc: Rpc,
        message: impl Message,
    ) -> Result<M, Status> {
        self.send(rpc, message).await?.only().await
    }
}

impl LocalResponse {
    /// Returns what a response that is made from this answer does while its client does not read.
    pub(super) fn when_unread(&self) -> WhenUnread {
        self.body.policy_of_copy()
    }

    /// Returns the next bytes of frames, or `None` after a good end. The last ones must have been dropped or handed
    /// to the client. The future may be dropped without losing any.
    pub(super) async fn bytes(&mut self) -> Result<Option<Bytes>, Status> {
        let frame = unless_half_closed(self.watched.as_deref(), self.body.frame()).await?;
        match frame.transpose()?.map(Frame::into_data) {
            Some(Ok(bytes)) => Ok(Some(bytes)),
            Some(Err(frame)) => frame.trailers_ref().map_or(Ok(()), status_in).map(|()| None),
            None => Ok(None),
        }
    }

    /// Counts text that was made from this answer.
    pub(super) fn text(&self, text: impl Into<Bytes>) -> CountedText {
        CountedText::new(&self.account, text)
    }

    /// Returns the only message of a response.
    pub(super) async fn only<M: Message + Default>(mut self) -> Result<M, Status> {
        let message = self.message().await?;
        self.bytes().await?;
        message.ok_or_else(|| Status::internal("the call gave no answer"))
    }

    /// Returns a copy of the next message. The caller makes its text before it waits for anything else.
    pub(super) async fn message<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        loop {
            let (partial, memory) = &mut self.partial;
            let len = partial.first_chunk().map_or(0, |&[_, a, b, c, d]| u32::from_be_bytes([a, b, c, d]));
            let missing = HEAD_BYTES + len as usize - partial.len();
            if missing == 0 {
                memory.resize(0);
                let frame = Bytes::from(std::mem::take(partial));
                return M::decode(frame.slice(HEAD_BYTES..)).map(Some).map_err(internal);
            }
            if self.unread.is_empty() {
                let Some(bytes) = self.bytes().await? else { return Ok(None) };
                self.unread = bytes;
                continue;
            }
            partial.extend_from_slice(&self.unread.split_to(missing.min(self.unread.len())));
            if partial.len() > FREE_BYTES {
                memory.resize(partial.len());
            }
        }
    }
}

fn is_open_ended(rpc: Rpc) -> bool {
    rpc.policy().wait == Wait::ForClients
}

/// Gives up, as etcd does, if the work has to wait and the client of this connection has stopped sending.
async fn unless_half_closed<T>(
    connection: Option<&ConnectionState>,
    work: impl Future<Output = T>,
) -> Result<T, Status> {
    let Some(connection) = connection else { return Ok(work.await) };
    tokio::select! {
        biased;
        result = work => Ok(result),
        () = connection.until_half_closed() => Err(Status::cancelled("context canceled")),
    }
}

fn status_in(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}

pub(super) fn internal(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}
