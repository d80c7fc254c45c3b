// SPDX-License-Identifier: Apache-2.0
//! A gRPC call that an HTTP request makes inside the process.
//!
//! Owns      the headers that reach the call, and the reading of its frames and its status.
//! Holds     1. the call takes the same way as one from the network: same rights, limits and metrics;
//!           2. only a token names its user, never a certificate (AU-32, S03);
//!           3. text that is made from an answer keeps that answer's share of the room until it is sent;
//!           4. a call without a time limit ends when its client stops sending, because that client may be gone.
//! Never     opens a connection.

use crate::{
    front::{Front, Remote, grpc},
    transport::{
        body::{Body, WhenUnread},
        connection::Connection,
    },
};
use bytes::{Buf as _, Bytes, BytesMut};
use cairn_json::HEAD_BYTES;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, Method, Request, Uri};
use http_body::Frame;
use http_body_util::{BodyExt as _, StreamBody};
use prost::Message;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;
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

/// The calls that wait for other clients, without a time limit.
const OPEN_ENDED: [&str; 4] = [
    "/etcdserverpb.Watch/Watch",
    "/v3electionpb.Election/Campaign",
    "/v3electionpb.Election/Observe",
    "/v3lockpb.Lock/Lock",
];

/// The client that makes calls.
pub struct Caller {
    pub front: Arc<Front>,
    remote: Remote,
    connection: Arc<Connection>,
    pub metadata: HeaderMap,
}

/// The answer of a call.
pub struct Reply {
    body: Body,
    /// The beginning of the next message.
    unread: BytesMut,
    /// The client's connection, if the call is open-ended.
    watched: Option<Arc<Connection>>,
    _place: OwnedSemaphorePermit,
}

impl Caller {
    pub fn new(
        front: Arc<Front>,
        remote: Remote,
        connection: Arc<Connection>,
        headers: &HeaderMap,
    ) -> Caller {
        let mut metadata = HeaderMap::new();
        for (outer, inner) in METADATA {
            if let Some(value) = headers.get(outer) {
                metadata.insert(inner, value.clone());
            }
        }
        Caller { front, remote: Remote { user: None, ..remote }, connection, metadata }
    }

    pub fn check_timeout(&self) -> Result<(), Status> {
        grpc::Metadata::of(&self.metadata).timeout().map(drop).map_err(|_| {
            let given = String::from_utf8_lossy(self.metadata["grpc-timeout"].as_bytes());
            Status::invalid_argument(format!("invalid grpc-timeout: {given}"))
        })
    }

    pub async fn call(&self, method: &'static str, frames: Body) -> Result<Reply, Status> {
        let watched = OPEN_ENDED.contains(&method).then(|| self.connection.clone());
        let place = self.front.http_calls.clone().acquire_owned();
        let place = unless_half_closed(watched.as_deref(), place).await?.expect("it is never closed");
        let mut request = Request::new(tonic::body::Body::new(frames));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(method);
        *request.headers_mut() = self.metadata.clone();
        let response = grpc::serve(self.front.clone(), self.remote.clone(), request);
        let (head, body) = unless_half_closed(watched.as_deref(), response).await?.into_parts();
        status_in(&head.headers)?;
        Ok(Reply { body, unread: BytesMut::new(), watched, _place: place })
    }

    /// Makes a call with one message.
    pub async fn send(&self, method: &'static str, message: impl Message) -> Result<Reply, Status> {
        let len = u32::try_from(message.encoded_len()).unwrap_or(u32::MAX).to_be_bytes();
        self.call(method, Body::plain([&[0][..], &len, &message.encode_to_vec()].concat())).await
    }

    /// Makes a call whose answer is one message of a bounded size.
    pub async fn ask<M: Message + Default>(
        &self,
        method: &'static str,
        message: impl Message,
    ) -> Result<M, Status> {
        let mut reply = self.send(method, message).await?;
        let answer = reply.message().await?;
        reply.bytes().await?;
        answer.ok_or_else(|| Status::internal("the call gave no answer"))
    }
}

impl Reply {
    /// Returns what a response that is made from this answer does while its client does not read.
    pub fn when_unread(&self) -> WhenUnread {
        self.body.policy_of_copy()
    }

    /// Returns the next bytes of frames, or `None` after a good end. The last ones must have been dropped or handed
    /// to the client. The future may be dropped without losing any.
    pub async fn bytes(&mut self) -> Result<Option<Bytes>, Status> {
        let frame = unless_half_closed(self.watched.as_deref(), self.body.frame()).await?;
        match frame.transpose()?.map(Frame::into_data) {
            Some(Ok(bytes)) => Ok(Some(bytes)),
            Some(Err(frame)) => frame.trailers_ref().map_or(Ok(()), status_in).map(|()| None),
            None => Ok(None),
        }
    }

    pub async fn message<M: Message + Default>(&mut self) -> Result<Option<M>, Status> {
        loop {
            if let Some([_, len @ ..]) = self.unread.first_chunk::<HEAD_BYTES>().copied()
                && let len = u32::from_be_bytes(len) as usize
                && self.unread.len() >= HEAD_BYTES + len
            {
                self.unread.advance(HEAD_BYTES);
                return M::decode(self.unread.split_to(len).freeze()).map(Some).map_err(internal);
            }
            let Some(bytes) = self.bytes().await? else { return Ok(None) };
            self.unread.extend_from_slice(&bytes);
        }
    }
}

/// Gives up, as etcd does, if the work has to wait and the client of this connection has stopped sending.
async fn unless_half_closed<T>(
    connection: Option<&Connection>,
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

pub fn internal(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}

/// Returns the text as bytes that keep `source` alive.
pub fn made_from(source: Bytes, text: String) -> Bytes {
    struct Made {
        text: String,
        _source: Bytes,
    }
    impl AsRef<[u8]> for Made {
        fn as_ref(&self) -> &[u8] {
            self.text.as_bytes()
        }
    }
    Bytes::from_owner(Made { text, _source: source })
}

pub fn body_of(parts: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Body {
    tonic::body::Body::new(StreamBody::new(parts.map_ok(Frame::data))).into()
}

/// Returns a body whose first part is already there.
pub fn body_after(
    first: Bytes,
    rest: impl Stream<Item = Result<Bytes, Status>> + Send + 'static,
    when_unread: WhenUnread,
) -> Body {
    body_of(stream::iter([Ok(first)]).chain(rest)).when_unread(when_unread)
}
