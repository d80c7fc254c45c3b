// SPDX-License-Identifier: Apache-2.0
//! The plain HTTP paths of the gRPC proxy.
//!
//! Owns      `/health`, `/proxy/health`, `/proxy/metrics`, and `/metrics`, which is the page of a member.
//! Holds     the proxy is healthy if a member answers a read, even with "permission denied".
//! Never     passes on a path that a client chose.

use crate::{
    feeds::SharedWatches,
    upstream::{UPSTREAM_TIMEOUT, Upstream},
};
use bytes::Bytes;
use cairn_client::{Endpoint, race};
use cairn_common::syntax::MetricsText;
use cairn_host::net::one_shot::send_once;
use cairn_proto::{errors, etcdserverpb as pb};
use http::{HeaderValue, Request, Response, StatusCode, header};
use http_body_util::Full;
use serde_json::json;
use tokio::time::timeout;
use tonic::body::Body;
use tower::BoxError;
use tracing::debug;

pub(crate) async fn serve(upstream: &Upstream, feeds: &SharedWatches, path: &str) -> Response<Body> {
    match path {
        "/health" | "/proxy/health" => health(upstream).await,
        "/proxy/metrics" => own_metrics(feeds),
        "/metrics" => {
            let urls = upstream.urls();
            let attempts: Vec<_> = urls.iter().map(|url| metrics_in_time(upstream, url)).collect();
            let unreachable = |_| text(StatusCode::BAD_GATEWAY, "the proxy reaches no member\n".into());
            race::first_ok(attempts).await.unwrap_or_else(unreachable)
        }
        _ => text(StatusCode::NOT_FOUND, "404 page not found\n".into()),
    }
}

async fn health(upstream: &Upstream) -> Response<Body> {
    let read = pb::RangeRequest { key: "a".into(), count_only: true, ..Default::default() };
    match upstream.own_call::<pb::RangeResponse>("/etcdserverpb.KV/Range", read).await {
        Err(status)
            if ![errors::USER_EMPTY.text, errors::PERMISSION_DENIED.text].contains(&status.message()) =>
        {
            let reason = format!("GET ERROR:{}", status.message());
            text(StatusCode::SERVICE_UNAVAILABLE, json!({"health": "false", "reason": reason}).to_string())
        }
        _ => text(StatusCode::OK, json!({"health": "true", "reason": ""}).to_string()),
    }
}

fn own_metrics(feeds: &SharedWatches) -> Response<Body> {
    let (watchers, events) = feeds.saved();
    let mut page = MetricsText::default();
    page.gauge(
        "etcd_grpc_proxy_watchers_coalescing_total",
        "Watchers that use the watch of another.",
        watchers,
    );
    page.counter(
        "etcd_grpc_proxy_events_coalescing_total",
        "Events that no member had to send again.",
        events,
    );
    text(StatusCode::OK, page.into_string())
}

async fn metrics_in_time(upstream: &Upstream, url: &str) -> Result<Response<Body>, ()> {
    let fetched =
        timeout(UPSTREAM_TIMEOUT, fetch_metrics(upstream, url)).await.unwrap_or_else(|late| Err(late.into()));
    fetched.map_err(|error| debug!(endpoint = url, %error, "cannot fetch the metrics of a member"))
}

async fn fetch_metrics(upstream: &Upstream, url: &str) -> Result<Response<Body>, BoxError> {
    let endpoint = Endpoint::new(url);
    let stream = upstream.dialer.dial(&endpoint, None, "http/1.1").await?;
    let request = Request::get("/metrics").body(Full::default())?;
    Ok(send_once(stream, endpoint.authority(), request).await?.map(Body::new))
}

fn text(status: StatusCode, text: String) -> Response<Body> {
    let mut response = Response::new(Body::new(Full::new(Bytes::from(text))));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
