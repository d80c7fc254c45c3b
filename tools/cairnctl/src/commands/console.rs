// SPDX-License-Identifier: Apache-2.0
//! `console`: serves the web console of a member on loopback, with this command's certificate or login.
//!
//! Owns      the listener, the secret in its address, and the choice of the member.
//! Holds     1. a request without the secret reaches no member, so other users of the machine get nothing;
//!           2. only pages of the console pass, and those change nothing.
//! Never     renders a page: the member does.

use super::{CommandAction, CommandSpec, Invocation, insight::check_usage};
use crate::{
    connect::Connector,
    failure::{Failure, Outcome, until_signal},
    flags::number,
    json::Object,
    report::{EventReporter, JSON},
};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::{BodyExt as _, Either, Full, Limited};
use hyper::{
    HeaderMap, Request, Response, StatusCode,
    body::Incoming,
    header::{self, HeaderValue},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::{TokioIo, TokioTimer};
use sha2::{Digest as _, Sha256};
use std::{
    cell::{Cell, RefCell},
    convert::Infallible,
    net::Ipv4Addr,
};
use tokio::net::{TcpListener, TcpStream};

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "console",
    arguments: "",
    about: "Serves the web console on localhost, and prints its private URL",
    flags: &[number("port", "0", "Port to listen on at 127.0.0.1 (default: any free port)"), JSON],
    run: CommandAction::Leaf(|call| Box::pin(run(call))),
};

const CONNECTIONS_MAX: usize = 64;
/// The only form is the login.
const BODY_BYTES_MAX: usize = 4 << 10;
const PASSED_HEADERS: [&str; 4] = ["content-type", "cookie", "sec-fetch-dest", "sec-fetch-site"];
const SWITCHED_OFF: &str = "this member serves no console: start it with --enable-console";

type Page = Response<Either<Incoming, Full<Bytes>>>;

struct ConsoleProxy {
    connector: Connector,
    secret: String,
    token: RefCell<Option<HeaderValue>>,
    /// The endpoint that has answered last.
    first: Cell<usize>,
}

async fn run(call: Invocation) -> Outcome {
    check_usage(&call, 0)?;
    let port = u16::try_from(call.values.number("port"))
        .map_err(|_| Failure::arguments("--port is from 0 to 65535"))?;
    let proxy = ConsoleProxy::new(Connector::new(&call.values)?)?;
    proxy.check_member().await?;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
    let listener =
        listener.map_err(|error| Failure::from(error).at(format_args!("listen on port {port}")))?;
    let port = listener.local_addr()?.port();
    let url = format!("http://127.0.0.1:{port}/{}/", proxy.secret);
    let text = format!(
        "The console is at this address, with your rights, until you press Ctrl-C:\n\n  {url}\n\n\
         From another machine, first run: ssh -L {port}:127.0.0.1:{port} THIS-MACHINE"
    );
    EventReporter::new(&call.values)?.event("listening", Object::new().optional("url", &url), &text)?;
    let sockets = stream::repeat(()).then(async |()| listener.accept().await);
    let serving = sockets.for_each_concurrent(CONNECTIONS_MAX, async |accepted| {
        if let Ok((socket, _)) = accepted {
            proxy.serve(socket).await;
        }
    });
    let stopped = until_signal(async {
        serving.await;
        Ok(())
    });
    stopped.await.or_else(|failure| if failure.is_signal() { Ok(()) } else { Err(failure) })
}

fn plain_page(status: StatusCode, text: &str) -> Page {
    let mut page = Response::new(Either::Right(Full::from(format!("{text}\n"))));
    *page.status_mut() = status;
    page.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    page
}

fn is_from_other_origin(headers: &HeaderMap) -> bool {
    let own = headers.get(header::HOST).map(|host| [b"http://", host.as_bytes()].concat());
    headers.get(header::ORIGIN).is_some_and(|origin| Some(origin.as_bytes()) != own.as_deref())
}

impl ConsoleProxy {
    fn new(connector: Connector) -> Outcome<ConsoleProxy> {
        let mut secret = [0; 16];
        getrandom::fill(&mut secret)
            .map_err(|error| Failure::error(format!("the system has no random bytes: {error}")))?;
        let secret = format!("{:032x}", u128::from_be_bytes(secret));
        Ok(ConsoleProxy { connector, secret, token: RefCell::default(), first: Cell::default() })
    }

    /// Fails early, and in the terminal, if no browser could get a page.
    async fn check_member(&self) -> Outcome {
        self.connector.connect().await?;
        self.log_in().await?;
        let style = Request::get("/console/style.css").body(Full::default()).expect("the path is valid");
        match self.send(&style).await?.status() {
            StatusCode::OK => Ok(()),
            StatusCode::NOT_FOUND => Err(Failure::error(SWITCHED_OFF)),
            status => Err(Failure::error(format!("the member refuses its console: {status}"))),
        }
    }

    async fn log_in(&self) -> Outcome {
        let token = self.connector.token().await?;
        self.token.replace(token.and_then(|token| HeaderValue::try_from(token).ok()));
        Ok(())
    }

    async fn serve(&self, socket: TcpStream) {
        let service = service_fn(async |request| Ok::<_, Infallible>(self.respond(request).await));
        // The timer ends a connection that sends no request. A browser that leaves is no failure.
        drop(
            http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(socket), service)
                .await,
        );
    }

    /// Returns the page that a path names behind the secret.
    fn page_in<'p>(&self, path: &'p str) -> Option<&'p str> {
        let (secret, page) = path.strip_prefix('/')?.split_once('/')?;
        // The time of a comparison of digests tells nothing about the secret.
        let has_secret = Sha256::digest(secret) == Sha256::digest(&self.secret);
        let is_name =
            !page.starts_with('.') && page.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'.');
        (has_secret && is_name).then_some(page)
    }

    async fn respond(&self, request: Request<Incoming>) -> Page {
        let (head, body) = request.into_parts();
        let page = if is_from_other_origin(&head.headers) { None } else { self.page_in(head.uri.path()) };
        let Some(page) = page else {
            return plain_page(
                StatusCode::NOT_FOUND,
                "Open the whole address that `cairnctl console` has printed.",
            );
        };
        let Ok(body) = Limited::new(body, BODY_BYTES_MAX).collect().await else {
            return plain_page(StatusCode::BAD_REQUEST, "The form is too large.");
        };
        let query = head.uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let request = Request::builder().method(&head.method).uri(format!("/console/{page}{query}"));
        let mut request =
            request.body(Full::new(body.to_bytes())).expect("its parts are from a valid request");
        for (name, value) in head.headers.iter().filter(|(name, _)| PASSED_HEADERS.contains(&name.as_str())) {
            request.headers_mut().append(name, value.clone());
        }
        match self.send_with_fresh_token(&request).await {
            Ok(response) => response.map(Either::Left),
            Err(failure) => plain_page(StatusCode::BAD_GATEWAY, &failure.text),
        }
    }

    async fn send_with_fresh_token(&self, request: &Request<Full<Bytes>>) -> Outcome<Response<Incoming>> {
        let response = self.send(request).await?;
        let has_expired = response.headers().get(header::LOCATION).is_some_and(|to| to == "login");
        if !has_expired || !self.connector.has_login() {
            return Ok(response);
        }
        self.log_in().await?;
        self.send(request).await
    }

    /// Tries each endpoint once.
    async fn send(&self, request: &Request<Full<Bytes>>) -> Outcome<Response<Incoming>> {
        let endpoints = self.connector.endpoints.iter().enumerate();
        let mut failure = Failure::error("no member answers");
        for (at, endpoint) in endpoints.cycle().skip(self.first.get()).take(self.connector.endpoints.len()) {
            let mut request = request.clone();
            if let Some(token) = self.token.borrow().clone() {
                request.headers_mut().insert(header::AUTHORIZATION, token);
            }
            match self.connector.send_http(endpoint, request).await {
                Ok(response) => {
                    self.first.set(at);
                    return Ok(response);
                }
                Err(error) => failure = failure.and_line(format_args!("{endpoint}: {error}")),
            }
        }
        Err(failure)
    }
}
