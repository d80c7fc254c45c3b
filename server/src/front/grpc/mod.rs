// SPDX-License-Identifier: Apache-2.0
//! gRPC calls, served by tonic: their metadata and their deadlines.
//!
//! Owns      what all calls share: routing, `grpc-timeout`, `hasleader`, `client-api-version`, the settings for
//!           tonic, and the log line for a slow call. The routes are written by hand instead of using tonic's
//!           generated servers, because etcd's clients compare the texts for unknown paths, versions and deadlines.
//! Holds     1. a refused call never reaches the member;
//!           2. a stream ends when the process stops or its deadline passes. If it requires a leader, it also ends
//!              after three election timeouts without one.
//! Never     holds a lock across an await, or more of a response than the client reads.

pub mod auth;
mod dispatch;
mod election;
pub mod ended;
mod health;
mod kv;
#[cfg(test)]
mod leader;
mod lease;
mod lock;
pub mod logins;
mod maintenance;
mod outgoing;
#[expect(deprecated, reason = "released")]
pub use maintenance::effective_quota;
pub mod message;
pub(super) mod pieces;
mod routes;
mod sending;
mod session;
mod slow;
pub mod status;
mod watch;

use super::{Front, Remote, until_true};
use crate::{
    config::MESSAGE_OVERHEAD_BYTES,
    member::Member,
    stages::{self, Stage, Stopwatch},
    transport::{
        body::Body,
        room::{FREE_BYTES, Room, Share},
    },
};
use cairn_proto::{
    errors,
    methods::{Kind, Route as AnswerRoute},
};
use ended::Ended;
use futures_util::{Stream, StreamExt as _, future::BoxFuture, stream};
use http::{HeaderMap, Method, Request, Response, StatusCode, header};
use http_body::Body as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use message::{Encoding, Messages, Wire};
use outgoing::Outgoing;
use pieces::Pieces;
use prost::Message;
use routes::{Route, Rpc};
use status::{INTERNAL, Status, UNIMPLEMENTED};
use std::{
    future::{Future, ready},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    sync::watch as channel,
    time::{Instant, sleep_until, timeout, timeout_at},
};
use tonic::{
    Streaming,
    codec::CompressionEncoding,
    server::{Grpc, StreamingService},
};

/// A refused call may take this long to send its first frame.
const FIRST_FRAME: Duration = Duration::from_millis(50);

/// The message that answers a call.
pub enum Answer<M> {
    Whole(M),
    /// A whole message with its share of the room for responses.
    Sharing(M, Share),
    /// A large message, made in pieces as the client reads it.
    Pieces(Outgoing),
}

impl<M: Message> Answer<M> {
    fn with(message: M, share: Option<Share>) -> Answer<M> {
        match share {
            Some(share) => Answer::Sharing(message, share),
            None => Answer::Whole(message),
        }
    }

    /// Waits for room if the message is large.
    async fn in_room(self, room: &Room) -> Answer<M> {
        match self {
            Answer::Whole(message) if message.encoded_len() > FREE_BYTES => {
                let share = room.take(message.encoded_len()).await;
                Answer::Sharing(message, share)
            }
            answer => answer,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Answer::Whole(message) | Answer::Sharing(message, _) => message.encoded_len(),
            Answer::Pieces(outgoing) => outgoing.len(),
        }
    }
}

/// An active call.
pub struct Call {
    front: Arc<Front>,
    member: Member,
    route: &'static Route,
    encoding: Encoding,
    deadline: Option<Instant>,
    requires_leader: bool,
    remote: Remote,
    #[cfg(feature = "traces")]
    span: Option<Box<crate::traces::Span>>,
}

/// The frames of a request: from the network, or from a path of plain HTTP.
pub(super) type Input = http_body_util::Either<Incoming, tonic::body::Body>;

/// Serves one call from the network.
pub fn serve(
    front: Arc<Front>,
    remote: Remote,
    request: Request<Incoming>,
) -> BoxFuture<'static, Response<Body>> {
    serve_input(front, remote, request.map(Input::Left))
}

pub(super) fn serve_input(
    front: Arc<Front>,
    remote: Remote,
    request: Request<Input>,
) -> BoxFuture<'static, Response<Body>> {
    if request.method() != Method::POST {
        return Box::pin(ready(not_post(request.method())));
    }
    let path = request.uri().path();
    let route = routes::find(path).ok_or_else(|| unknown(path));
    match route.and_then(|route| Call::begin(front, remote, route, request.headers())) {
        Ok(call) => Box::pin(async move { call.answer(request).await }),
        Err(status) => Box::pin(refuse(request, status)),
    }
}

/// Refuses a call before its body is read. First it reads the frame that follows the headers. Otherwise that frame
/// would arrive for a closed stream, and a connection with too many such frames is ended (CVE-2025-8671).
async fn refuse(request: Request<Input>, status: Status) -> Response<Body> {
    let mut body = request.into_body();
    if !body.is_end_stream() {
        // The client may send no frame. Then this gives up after the time limit.
        drop(timeout(FIRST_FRAME, body.frame()).await);
    }
    status.response()
}

fn not_post(method: &Method) -> Response<Body> {
    let text = format!("Received a HEADERS frame with :method {:?} which should be POST", method.as_str());
    let mut response = Status::new(INTERNAL, text).response();
    *response.status_mut() = StatusCode::METHOD_NOT_ALLOWED;
    response
}

/// Refuses a request that is not gRPC, on a listener that only serves gRPC.
pub fn not_grpc(request: &Request<Incoming>) -> Response<Body> {
    let given = request.headers().get(header::CONTENT_TYPE).map_or("", |value| value.to_str().unwrap_or("?"));
    let mut response =
        Status::new(INTERNAL, format!("invalid gRPC request content-type {given:?}")).response();
    *response.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    response
}

/// Refuses a path without a method, in the words of grpc-go.
fn unknown(path: &str) -> Status {
    let parts = path.strip_prefix('/').and_then(|path| path.rsplit_once('/'));
    let text = match parts {
        None => format!("malformed method name: {path:?}"),
        Some((service, method)) if routes::service_exists(service) => errors::unknown_method(method, service),
        Some((service, _)) => errors::unknown_service(service),
    };
    Status::new(UNIMPLEMENTED, text)
}

impl Call {
    fn begin(
        front: Arc<Front>,
        remote: Remote,
        route: &'static Route,
        headers: &HeaderMap,
    ) -> Result<Call, Status> {
        let client_version = match headers.get("client-api-version") {
            None => None,
            Some(value) => Some(
                std::str::from_utf8(value.as_bytes())
                    .map_err(|_| Status::from(errors::INVALID_CLIENT_API_VERSION))?,
            ),
        };
        front.metrics.grpc.client_request(route.method.kind == Kind::Unary, client_version);
        let encoding = Encoding::of_request(headers)?;
        let deadline = timeout_of(headers)?.map(|timeout| Instant::now() + timeout);
        let member =
            front.member().ok_or(errors::STOPPED)?.called_by(auth::caller(headers, remote.user.as_ref()));
        // A learner serves only these calls, and only ranges that need no quorum (LR-2).
        if member.is_learner() && !matches!(route.rpc, Rpc::Status | Rpc::Range | Rpc::Snapshot) {
            return Err(errors::NOT_SUPPORTED_FOR_LEARNER.into());
        }
        let requires_leader = headers.get("hasleader").is_some_and(|value| value.as_bytes() == b"true");
        if requires_leader && !member.has_leader() {
            return Err(errors::NO_LEADER.into());
        }
        Ok(Call {
            #[cfg(feature = "traces")]
            span: front
                .tracer
                .as_ref()
                .and_then(|tracer| tracer.begin(route.method, headers, &remote.address)),
            front,
            member,
            route,
            encoding,
            deadline,
            requires_leader,
            remote,
        })
    }

    /// Counts the beginning of the call.
    fn count(&self) -> Ended {
        let ended = Ended::begin(self.front.metrics.clone(), self.route.index);
        #[cfg(feature = "traces")]
        let ended = ended.traced(self.span.clone());
        ended
    }

    /// Checks the permission that the table of methods requires for every request. Only needed if authentication is
    /// on.
    async fn admit(&self) -> Result<(), Status> {
        if !self.member.auth_enabled() {
            return Ok(());
        }
        Ok(Box::pin(self.member.check_method(self.route.method.permission)).await?)
    }

    /// Lets tonic serve the call. `handler` gets the messages of the request and returns those of the response.
    async fn serve<Q, M, S, F>(
        &self,
        request: Request<Input>,
        handler: impl FnOnce(Messages<Q>) -> F + Send,
    ) -> Response<Body>
    where
        Q: Message + Default + 'static,
        M: Message + 'static,
        S: Stream<Item = Result<M, tonic::Status>> + Send + 'static,
        F: Future<Output = Result<S, Status>>,
    {
        let bytes_max = self.front.config.max_request_bytes + MESSAGE_OVERHEAD_BYTES;
        let mut grpc = Grpc::new(Wire::<Q, M>::new(self.front.metrics.clone(), self.route.index))
            .accept_compressed(CompressionEncoding::Gzip)
            .max_decoding_message_size(bytes_max)
            .max_encoding_message_size(usize::MAX);
        if self.encoding == Encoding::Gzip {
            grpc = grpc.send_compressed(CompressionEncoding::Gzip);
        }
        let handler = async |messages| match handler(Messages::new(messages, bytes_max)).await {
            Ok(stream) => Ok(tonic::Response::new(stream)),
            Err(status) => Err(status.into()),
        };
        grpc.streaming(Handler(Some(handler)), request).await.map(Body::from)
    }

    /// Serves a call with one request and one response, within the caller's deadline.
    fn unary<'a, Q, M, F>(
        &'a self,
        request: Request<Input>,
        handler: impl FnOnce(Q) -> F + Send + 'a,
    ) -> BoxFuture<'a, Response<Body>>
    where
        Q: Message + Default + slow::Describe + 'static,
        M: Message + 'static,
        F: Future<Output = Result<Answer<M>, Status>> + Send + 'a,
    {
        Box::pin(async move {
            let (mut pieces, mut share) = (None, None);
            let response = self
                .serve(request, async |messages| {
                    let mut ended = self.count();
                    match self.only(messages, handler, &mut ended).await {
                        Ok(Answer::Whole(message)) => Ok(Once { message: Some(message), ended: Some(ended) }),
                        Ok(Answer::Sharing(message, its)) => {
                            share = Some(its);
                            Ok(Once { message: Some(message), ended: Some(ended) })
                        }
                        Ok(Answer::Pieces(outgoing)) => {
                            self.front.metrics.grpc.sent(self.route.index);
                            self.front.metrics.client_sent_bytes.add(outgoing.len() as u64);
                            pieces = Some(Pieces::new(outgoing.into_pieces(), ended));
                            Ok(Once { message: None, ended: None })
                        }
                        Err(status) => {
                            ended.with(status.code);
                            Err(status)
                        }
                    }
                })
                .await;
            match pieces {
                None => response.map(|body| body.sharing(share).impatient()),
                Some(pieces) => response.map(|_| Body::from(tonic::body::Body::new(pieces)).impatient()),
            }
        })
    }

    /// Returns the response to the only message of a request, or an error once the deadline has passed.
    async fn only<Q, M, F>(
        &self,
        mut messages: Messages<Q>,
        handler: impl FnOnce(Q) -> F,
        ended: &mut Ended,
    ) -> Result<Answer<M>, Status>
    where
        Q: slow::Describe,
        M: Message,
        F: Future<Output = Result<Answer<M>, Status>>,
    {
        let since = Instant::now();
        let mut heard = None;
        let work = async {
            let request = messages.only().await?;
            // The time begins now, because the server is not responsible for a client that sends slowly.
            let stopwatch = Stopwatch::start(Instant::now().into_std());
            heard = Some((
                stopwatch.clone(),
                slow::Subject { request_bytes: request.encoded_len(), ..request.subject() },
            ));
            self.admit().await?;
            let answer = stages::CURRENT.scope(stopwatch.clone(), handler(request)).await?;
            stopwatch.enter(Stage::Send, Instant::now().into_std());
            Ok(answer.in_room(&self.front.room).await)
        };
        let result = match self.deadline {
            None => work.await,
            Some(deadline) => match timeout_at(deadline, work).await {
                Ok(result) => result,
                Err(_) => Err(self.late(since)),
            },
        };
        if let Some((stopwatch, subject)) = heard {
            let spent = stopwatch.stop(Instant::now().into_std());
            ended.spent(spent, self.route.rpc);
            let bytes = || result.as_ref().map_or(0, Answer::bytes);
            slow::record(self, spent, &subject, result.as_ref().err(), bytes);
        }
        result
    }

    /// Serves a call like [`Call::unary`] that may wait without a limit. It gives up when the process stops.
    fn waiting<'a, Q, M, F>(
        &'a self,
        request: Request<Input>,
        handler: impl FnOnce(Q) -> F + Send + 'a,
    ) -> BoxFuture<'a, Response<Body>>
    where
        Q: Message + Default + slow::Describe + 'static,
        M: Message + 'static,
        F: Future<Output = Result<Answer<M>, Status>> + Send + 'a,
    {
        Box::pin(async move {
            let mut stopping = self.front.stopping();
            self.unary(request, async |request| {
                tokio::select! {
                    answer = handler(request) => answer,
                    () = until_true(&mut stopping) => Err(errors::STOPPED.into()),
                }
            })
            .await
        })
    }

    /// Serves a call whose response has many messages.
    fn stream<'a, Q, M, S, F>(
        &'a self,
        request: Request<Input>,
        open: impl FnOnce(Messages<Q>) -> F + Send + 'a,
    ) -> BoxFuture<'a, Response<Body>>
    where
        Q: Message + Default + 'static,
        M: Message + 'static,
        S: Stream<Item = Result<M, Status>> + Send + 'static,
        F: Future<Output = Result<S, Status>> + Send + 'a,
    {
        Box::pin(async move {
            self.serve(request, async |messages| {
                let ended = self.count();
                let mut end = StreamEnd {
                    stopping: self.front.stopping(),
                    leaderless: self.requires_leader.then(|| self.front.leaderless()),
                    deadline: self.deadline,
                };
                let opened = async {
                    self.admit().await?;
                    open(messages).await
                };
                // The request may never be complete.
                let opened = tokio::select! {
                    opened = opened => opened,
                    status = end.reached() => Err(status),
                };
                match opened {
                    Ok(inner) => Ok(bounded(inner, end, ended)),
                    Err(status) => {
                        ended.with(status.code);
                        Err(status)
                    }
                }
            })
            .await
        })
    }

    /// Returns the error for a missed deadline. A proposal may still take effect later, so its error has other words
    /// (RT-9).
    fn late(&self, since: Instant) -> Status {
        match self.route.method.route {
            AnswerRoute::Raft | AnswerRoute::ConfChange => self.member.why_late(since.into_std()).into(),
            _ => errors::CONTEXT_DEADLINE_EXCEEDED.into(),
        }
    }
}

/// Wraps a response that is one whole message.
fn whole<M, E: Into<Status>>(result: Result<M, E>) -> Result<Answer<M>, Status> {
    result.map(Answer::Whole).map_err(Into::into)
}

/// Adapts a function to the trait that tonic calls once, with the messages of a request.
struct Handler<H>(Option<H>);

impl<H, F, S, Q, M> StreamingService<Q> for Handler<H>
where
    H: FnOnce(Streaming<Q>) -> F,
    F: Future<Output = Result<tonic::Response<S>, tonic::Status>>,
    S: Stream<Item = Result<M, tonic::Status>>,
{
    type Response = M;
    type ResponseStream = S;
    type Future = F;

    fn call(&mut self, request: tonic::Request<Streaming<Q>>) -> F {
        (self.0.take().expect("tonic calls a handler once"))(request.into_inner())
    }
}

/// The response of a unary call as a stream for tonic. At its end it counts the call.
struct Once<M> {
    message: Option<M>,
    ended: Option<Ended>,
}

/// No field is pinned.
impl<M> Unpin for Once<M> {}

impl<M> Stream for Once<M> {
    type Item = Result<M, tonic::Status>;

    fn poll_next(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let message = self.message.take();
        if message.is_none()
            && let Some(ended) = self.ended.take()
        {
            ended.with(0);
        }
        Poll::Ready(message.map(Ok))
    }
}

/// Passes on the stream until it or `end` ends it, and then counts the call.
fn bounded<M>(
    inner: impl Stream<Item = Result<M, Status>>,
    end: StreamEnd,
    ended: Ended,
) -> impl Stream<Item = Result<M, tonic::Status>> {
    stream::unfold(Some((Box::pin(inner), end, ended)), |state| async move {
        let (mut inner, mut end, ended) = state?;
        let item = tokio::select! {
            biased;
            status = end.reached() => Some(Err(status)),
            item = inner.next() => item,
        };
        match item {
            Some(Ok(message)) => Some((Ok(message), Some((inner, end, ended)))),
            Some(Err(status)) => {
                ended.with(status.code);
                Some((Err(status.into()), None))
            }
            None => {
                ended.with(0);
                None
            }
        }
    })
}

/// The events that end a stream from outside.
struct StreamEnd {
    stopping: channel::Receiver<bool>,
    leaderless: Option<channel::Receiver<bool>>,
    deadline: Option<Instant>,
}

impl StreamEnd {
    async fn reached(&mut self) -> Status {
        let leaderless = async {
            match &mut self.leaderless {
                Some(leaderless) => until_true(leaderless).await,
                None => std::future::pending().await,
            }
        };
        let deadline = async {
            match self.deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = until_true(&mut self.stopping) => errors::STOPPED.into(),
            () = leaderless => errors::NO_LEADER.into(),
            () = deadline => errors::CONTEXT_DEADLINE_EXCEEDED.into(),
        }
    }
}

/// Parses `grpc-timeout`: at most eight digits and a unit.
pub(super) fn timeout_of(headers: &HeaderMap) -> Result<Option<Duration>, Status> {
    let Some(value) = headers.get("grpc-timeout") else {
        return Ok(None);
    };
    let malformed = || Status::new(INTERNAL, "malformed grpc-timeout");
    let (unit, digits) = value.as_bytes().split_last().ok_or_else(malformed)?;
    if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
        return Err(malformed());
    }
    let number = digits.iter().fold(0u64, |number, digit| number * 10 + u64::from(digit - b'0'));
    Ok(Some(match unit {
        b'H' => Duration::from_secs(number * 3600),
        b'M' => Duration::from_secs(number * 60),
        b'S' => Duration::from_secs(number),
        b'm' => Duration::from_millis(number),
        b'u' => Duration::from_micros(number),
        b'n' => Duration::from_nanos(number),
        _ => return Err(malformed()),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        let timeout = |text: &str| {
            let headers = HeaderMap::from_iter([(
                http::HeaderName::from_static("grpc-timeout"),
                http::HeaderValue::from_str(text).expect("a value"),
            )]);
            timeout_of(&headers)
        };
        assert_eq!(timeout_of(&HeaderMap::new()), Ok(None));
        assert_eq!(timeout("7S"), Ok(Some(Duration::from_secs(7))));
        assert_eq!(timeout("99999999m"), Ok(Some(Duration::from_millis(99_999_999))));
        for text in ["", "S", "1", "1x", "-1S", "123456789n"] {
            assert!(timeout(text).is_err(), "{text}");
        }
    }

    #[test]
    fn unknown_paths_are_told_as_grpc_go_tells_them() {
        for (path, text) in [
            ("/x.Y/Z", "unknown service x.Y"),
            ("/etcdserverpb.KV/Frob", "unknown method Frob for service etcdserverpb.KV"),
            ("//etcdserverpb.KV/Range", "unknown service /etcdserverpb.KV"),
            ("/Range", "malformed method name: \"/Range\""),
        ] {
            assert_eq!(unknown(path), Status::new(UNIMPLEMENTED, text), "{path}");
        }
    }
}
