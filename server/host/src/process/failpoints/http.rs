// SPDX-License-Identifier: Apache-2.0
//! The HTTP interface of gofail for failpoints.
//!
//! `GET /` lists `name=terms`. `GET /name` and `GET /name/count` report on one point. `PUT /name` sets the terms in
//! its body, `PUT /failpoints` sets several points at once, and `DELETE /name` clears a point.
//!
//! Owns      the listener and its own thread, so that it answers even if all other threads wait at a failpoint.
//! Holds     1. HTTP status codes and texts are those of gofail;
//!           2. if a term ends the process, the caller that set it gets its answer first.
//! Never     keeps a connection: each carries one request.

use super::{set, set_all};
use cairn_engine::failpoints::{self, FailpointError};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    Method, Request, Response, StatusCode,
    body::{Bytes, Incoming},
    header,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use std::{convert::Infallible, io, time::Duration};
use tokio::{net::TcpListener, runtime::Builder, time::timeout};

const TERMS_BYTES_MAX: usize = 64 << 10;
/// The time for one request and its answer. The next request waits that long, and so does a term that ends the
/// process.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

type TextResponse = Response<Full<Bytes>>;

/// Listens at `address` until the process ends.
///
/// # Errors
/// If the address cannot be bound.
#[allow(clippy::disallowed_methods, reason = "no member runs yet")]
pub(super) fn serve(address: &str) -> io::Result<()> {
    let listener = std::net::TcpListener::bind(address)?;
    listener.set_nonblocking(true)?;
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let listener = {
        let _guard = runtime.enter();
        TcpListener::from_std(listener)?
    };
    let serving = move || runtime.block_on(accept_loop(listener));
    std::thread::Builder::new().name("failpoints".to_owned()).spawn(serving).map(drop)
}

async fn accept_loop(listener: TcpListener) {
    loop {
        // The caller has already disconnected, which is no failure.
        let Ok((stream, _)) = listener.accept().await else { continue };
        let service = service_fn(async |request| Ok::<_, Infallible>(respond(request).await));
        let connection = http1::Builder::new()
            .keep_alive(false)
            .half_close(true)
            .serve_connection(TokioIo::new(stream), service);
        let held = failpoints::ends_wait();
        // A caller that is too slow or disconnects gets no answer.
        timeout(REQUEST_TIMEOUT, connection).await.ok();
        drop(held);
    }
}

async fn respond(request: Request<Incoming>) -> TextResponse {
    let path = request.uri().path_and_query().map_or("", |path| path.as_str());
    let Some(name) = path.strip_prefix('/').map(str::to_owned) else {
        return error(StatusCode::BAD_REQUEST, "malformed request URI");
    };
    match *request.method() {
        Method::PUT => match Limited::new(request.into_body(), TERMS_BYTES_MAX).collect().await {
            Ok(body) => put(&name, &String::from_utf8_lossy(&body.to_bytes())),
            Err(_) => error(StatusCode::BAD_REQUEST, "failed ReadAll in PUT"),
        },
        Method::GET if name.is_empty() => ok(list()),
        Method::GET => match name.strip_suffix("/count") {
            Some(name) => count(name),
            None => terms(&name),
        },
        Method::DELETE => match failpoints::clear(&name) {
            Ok(()) => no_content(),
            Err(missing) => error(StatusCode::BAD_REQUEST, &format!("failed to delete failpoint {missing}")),
        },
        _ => {
            let mut refused = error(StatusCode::METHOD_NOT_ALLOWED, "Method not allowed");
            let methods = header::HeaderValue::from_static("DELETE, GET, PUT");
            refused.headers_mut().insert(header::ALLOW, methods);
            refused
        }
    }
}

fn put(name: &str, body: &str) -> TextResponse {
    let done = if name.eq_ignore_ascii_case("failpoints") {
        set_all(body)
    } else {
        set(name, body).map_err(Into::into)
    };
    done.map_or_else(|cause| error(StatusCode::BAD_REQUEST, &cause.to_string()), |()| no_content())
}

fn list() -> String {
    let line = |name: &&str| format!("{name}={}\n", failpoints::terms(name).unwrap_or_default().0);
    failpoints::ALL.iter().map(line).collect()
}

fn terms(name: &str) -> TextResponse {
    match failpoints::terms(name) {
        Ok((terms, _)) => ok(format!("{terms}\n")),
        // gofail also reports the missing terms, on a line of their own.
        Err(missing) => error(StatusCode::NOT_FOUND, &format!("failed to GET: {missing}\n")),
    }
}

fn count(name: &str) -> TextResponse {
    match failpoints::terms(name) {
        Ok((_, count)) => ok(count.to_string()),
        Err(missing) => {
            let unknown = missing == FailpointError::Point;
            let status = if unknown { StatusCode::NOT_FOUND } else { StatusCode::INTERNAL_SERVER_ERROR };
            error(status, &format!("failed to GET: {missing}"))
        }
    }
}

fn ok(text: String) -> TextResponse {
    Response::new(Full::from(text))
}

fn no_content() -> TextResponse {
    let mut response = ok(String::new());
    *response.status_mut() = StatusCode::NO_CONTENT;
    response
}

fn error(status: StatusCode, text: &str) -> TextResponse {
    let mut response = ok(format!("{text}\n"));
    *response.status_mut() = status;
    let plain = header::HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(header::CONTENT_TYPE, plain);
    response
}
