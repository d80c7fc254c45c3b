// SPDX-License-Identifier: Apache-2.0
//! Tests calls on one connection to a peer, as the renewals of leases make them.
//!
//! Owns      a peer that echoes each request.
//! Holds     that peer accepts one connection, so a call that opened another would never be answered.
//! Never     starts a member.

use super::{
    connection::PeerConnection,
    dialer::{ConnectError, PeerDialer},
    headers::PeerIdentity,
    timeouts::PeerTimeouts,
};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId};
use futures_util::future::join_all;
use http::{Method, Request, Response};
use http_body_util::{BodyExt as _, Full};
use hyper::{body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::{convert::Infallible, sync::Arc};
use tokio::{net::TcpListener, sync::Notify, task::JoinHandle};

const IDENTITY: PeerIdentity = PeerIdentity { cluster: ClusterId(1), from: MemberId(2), to: MemberId(3) };
/// The peer never answers a request with this body.
const UNANSWERED: &str = "unanswered";

/// A peer that accepts a single connection, and echoes each request.
struct EchoPeer {
    task: JoinHandle<()>,
    on_unanswered: Arc<Notify>,
}

impl EchoPeer {
    async fn connect() -> (EchoPeer, PeerConnection) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let url = format!("http://{}", listener.local_addr().expect("it is bound"));
        let on_unanswered = Arc::new(Notify::new());
        let task = tokio::spawn(serve(listener, on_unanswered.clone()));
        (EchoPeer { task, on_unanswered }, open(&url).await.expect("the peer listens"))
    }
}

async fn serve(listener: TcpListener, on_unanswered: Arc<Notify>) {
    let (stream, _) = listener.accept().await.expect("a connection");
    let echo = service_fn(|request| echo(request, on_unanswered.clone()));
    http2::Builder::new(TokioExecutor::new()).serve_connection(TokioIo::new(stream), echo).await.ok();
}

async fn echo(
    request: Request<Incoming>,
    on_unanswered: Arc<Notify>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let body = request.into_body().collect().await.expect("a body").to_bytes();
    if body == UNANSWERED {
        on_unanswered.notify_one();
        std::future::pending::<()>().await;
    }
    Ok(Response::new(Full::new(body)))
}

async fn open(url: &str) -> Result<PeerConnection, ConnectError> {
    PeerConnection::open(&PeerDialer::default(), url, PeerTimeouts::default()).await
}

async fn call(connection: &PeerConnection, body: impl ToString) -> Option<Bytes> {
    let response = connection.call(Method::POST, "/leases", IDENTITY, body.to_string().into()).await;
    response.ok().map(|response| response.body)
}

#[tokio::test]
async fn all_callers_share_one_connection_until_it_ends() {
    let (peer, connection) = EchoPeer::connect().await;
    let responses = join_all((0..200).map(|number| call(&connection, number))).await;
    for (number, response) in responses.into_iter().enumerate() {
        assert_eq!(response, Some(Bytes::from(number.to_string())));
    }

    peer.task.abort();
    peer.task.await.expect_err("it was aborted");
    assert_eq!(call(&connection, 0).await, None);
}

#[tokio::test]
async fn a_silent_connection_is_left_to_the_callers_that_still_wait_on_it() {
    let (peer, connection) = EchoPeer::connect().await;
    let mut waiting = Box::pin(call(&connection, UNANSWERED));
    tokio::select! {
        response = &mut waiting => panic!("the call has ended with {response:?}"),
        () = peer.on_unanswered.notified() => {}
    }
    tokio::select! {
        biased;
        response = &mut waiting => panic!("the call has ended with {response:?}"),
        response = call(&connection, 1) => assert_eq!(response, Some(Bytes::from("1"))),
    }

    drop(waiting);
    assert_eq!(call(&connection, 2).await, Some(Bytes::from("2")), "a caller that gives up closes nothing");
}

#[tokio::test]
async fn nobody_waits_for_a_member_that_is_not_there() {
    // A socket that is bound and does not listen refuses connections, and keeps other tests off its port.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let error = open(&format!("http://{}", socket.local_addr().expect("it is bound"))).await.err();
    let is_refused = matches!(&error, Some(ConnectError::Io(error)) if error.kind() == std::io::ErrorKind::ConnectionRefused);
    assert!(is_refused, "{error:?}");
}
