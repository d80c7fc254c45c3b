// SPDX-License-Identifier: Apache-2.0
//! The plain HTTP paths of the client, metrics and peer listeners.
//!
//! Owns      the paths of each listener (`tests/rules/http.md`), the host check, CORS, and the form of errors.
//! Holds     1. paths must match exactly once they are decoded, and the checks before the client's paths cover
//!              all of them;
//!           2. a short body is read to its end before the response, because a client that is still sending may lose
//!              the response.

pub(super) mod api;
mod call_limiter;
mod console;
mod frames;
mod gateway;
pub mod health;
mod local_call;
mod log_level;
mod plain;
mod requests;
mod routes;
mod text;
mod upload;
mod websocket;

pub(super) use call_limiter::HttpCallLimiter;
pub(super) use console::ConsoleSessions;

use super::{ApiState, ListenerRole, RemoteClient};
use crate::{
    ETCD_VERSION,
    config::AllowList,
    telemetry::metrics::{render_clients, render_limits},
};
use cairn_core::Version;
use cairn_host::{
    log,
    memory::Account,
    net::transport::{body::ResponseBody, path},
};
use cairn_member::peer::client::members::{CLUSTER_ID, records};
use cairn_proto::{
    errors,
    etcdserverpb::MemberListRequest,
    methods::Permission,
    policy::{Memory, Route},
};
use health::STARTING;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use serde_json::json;
use std::{net::IpAddr, time::Duration};
use tokio::time::timeout;
use tracing::{debug, warn};

const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");
const JSON: HeaderValue = HeaderValue::from_static("application/json");
const JSON_UTF8: HeaderValue = HeaderValue::from_static("application/json; charset=utf-8");
const METRICS: HeaderValue =
    HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8; escaping=underscores");
const NOSNIFF: HeaderValue = HeaderValue::from_static("nosniff");
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves one request of a connection, with or without TLS, after reading its body.
pub async fn serve_connection<B: http_body::Body + Unpin>(
    api: &ApiState,
    role: ListenerRole,
    secure: bool,
    request: Request<B>,
) -> Response<ResponseBody> {
    let (head, body) = request.into_parts();
    upload::discard(body).await;
    serve_counted(api, role, secure, Request::from_parts(head, ())).await
}

/// Serves one request without TLS, and ignores its body.
pub async fn serve<B>(api: &ApiState, role: ListenerRole, request: Request<B>) -> Response<ResponseBody> {
    serve_counted(api, role, false, request).await
}

/// Decodes the path of a request, unless it names a plain value. Those decode their keys themselves.
pub(super) fn decode_path<B>(api: &ApiState, request: &mut Request<B>) {
    if let Some(uri) = path::decoded(request.uri()).filter(|uri| plain::key_in(api, uri.path()).is_none()) {
        *request.uri_mut() = uri;
    }
}

/// Serves within the account in the request's extensions. The requests of members have none.
async fn serve_counted<B>(
    api: &ApiState,
    role: ListenerRole,
    secure: bool,
    mut request: Request<B>,
) -> Response<ResponseBody> {
    let Some(account) = request.extensions_mut().remove::<Account>() else {
        return page(api, role, secure, request).await;
    };
    let route = routes::find(api, role, request.uri().path());
    if route.is_none_or(|route| route.policy().memory == Memory::Reserved) {
        text::wait_for_page(&account).await;
    }
    text::counted(&account, page(api, role, secure, request).await).await
}

async fn page<B>(
    api: &ApiState,
    role: ListenerRole,
    secure: bool,
    request: Request<B>,
) -> Response<ResponseBody> {
    if !role.serves_client_http() {
        return route(api, role, &request).await;
    }
    if !secure && let Some(rejection) = check_host(api, &request) {
        return rejection;
    }
    let is_preflight = request.method() == Method::OPTIONS;
    let mut response =
        if is_preflight { Response::new(ResponseBody::empty()) } else { route(api, role, &request).await };
    // A granted preflight lets a page send any request, also a gRPC call over HTTP/2.
    if !is_preflight || api.options().cors_given {
        add_cors(api, request.headers().get(header::ORIGIN), &mut response);
    }
    response
}

async fn route<B>(api: &ApiState, role: ListenerRole, request: &Request<B>) -> Response<ResponseBody> {
    let path = request.uri().path();
    // The clean path of a plain value could name another key.
    if let Some(clean) = path::cleaned(path).filter(|clean| plain::key_in(api, clean).is_none()) {
        return path::redirect(request.uri(), &clean);
    }
    // This function knows no caller, so it serves only the routes that are open to everybody.
    let route = routes::find(api, role, path).filter(|route| route.policy().permission == Permission::None);
    let Some(route) = route else { return not_found() };
    if route != Route::Metrics
        && let Some(rejection) = only_get(request)
    {
        return rejection;
    }
    match route {
        Route::Health => health::health(api, request.uri().query()).await,
        Route::Liveness | Route::Readiness => health::checks(api, path, request.uri().query()).await,
        Route::Metrics => metrics(api),
        // A leader of etcd must not count a standby when it decides the cluster's version.
        Route::Version
            if role == ListenerRole::Peer && api.forwarding().is_some() && api.running().is_none() =>
        {
            starting()
        }
        Route::Version => version_of(api),
        Route::Variables => variables(api).await,
        Route::Members => members(api).await,
        Route::DowngradeEnabled => downgrade_enabled(api).await,
        _ => not_found(),
    }
}

fn metrics(api: &ApiState) -> Response<ResponseBody> {
    let status = api.member().map(|member| member.status());
    let clients = render_clients(api.budget(), api.member().map(|member| member.admission_metrics()));
    let limits = render_limits(&api.member().map(|member| member.limit_statuses()).unwrap_or_default());
    let audit = api.insight.audit().map(|audit| audit.render_metrics()).unwrap_or_default();
    let health = api.member().map(|member| api.metrics.render_health(member)).unwrap_or_default();
    let text = api.metrics.scrape(api.options(), status.as_ref()) + &clients + &limits + &audit + &health;
    text_response(StatusCode::OK, METRICS, text)
}

/// Returns the error for a wrong method, or `None` for a GET.
fn only_get<B>(request: &Request<B>) -> Option<Response<ResponseBody>> {
    (request.method() != Method::GET).then(|| wrong_method("GET"))
}

fn wrong_method(allowed: &'static str) -> Response<ResponseBody> {
    let mut response = error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}

/// Serves `/version` (VE-1, HT-7).
fn version_of(api: &ApiState) -> Response<ResponseBody> {
    let takeover = api.forwarding();
    if let Some(json) = takeover.and_then(|takeover| takeover.etcd_version()) {
        return text_response(StatusCode::OK, JSON, json);
    }
    let status = api.running().map(|member| member.status());
    let cluster_version = status.as_ref().and_then(|status| status.cluster_version);
    let format_version =
        |version: Option<Version>, none: &str| version.map_or(none.to_owned(), |v| v.to_string());
    let body = format!(
        "{{\"etcdserver\":\"{ETCD_VERSION}\",\"etcdcluster\":\"{}\",\"storage\":\"{}\"}}",
        format_version(cluster_version.or_else(|| takeover?.cluster_version()), "not_decided"),
        format_version(status.as_ref().and_then(|status| status.storage_version), "unknown"),
    );
    text_response(StatusCode::OK, JSON, body)
}

/// Returns those of etcd's variables that Cairn has too.
async fn variables(api: &ApiState) -> Response<ResponseBody> {
    let mut variables = json!({
        "cmdline": [std::env::args().next().unwrap_or_default()],
        "file_descriptor_limit": crate::telemetry::metrics::descriptor_limit(),
    });
    if let Some(member) = api.member() {
        // The replica responds in its next turn. If it stops or hangs, the page shows `null`.
        let matched = timeout(PROGRESS_TIMEOUT, member.progress()).await.unwrap_or(Err(errors::TIMEOUT));
        let matched =
            matched.inspect_err(|error| debug!(%error, "/debug/vars lacks the progress of peers")).ok();
        let entry = |(id, index): (u64, u64)| (format!("{id:x}"), json!({ "match": index }));
        let progress = matched.map(|all| all.into_iter().map(entry).collect::<serde_json::Map<_, _>>());
        let status = member.status();
        variables["raft.status"] = json!({
            "id": status.member_id.to_string(),
            "term": status.raft_term,
            "vote": status.member_id.to_string(),
            "commit": status.committed_index,
            "lead": format!("{:x}", status.leader),
            "raftState": if status.is_leader { "StateLeader" } else { "StateFollower" },
            "applied": status.applied_index,
            "progress": progress,
            "leadtransferee": "0",
        });
    }
    text_response(StatusCode::OK, JSON_UTF8, format!("{variables:#}\n"))
}

/// Serves peers while the member does not run yet.
pub fn starting() -> Response<ResponseBody> {
    error(StatusCode::SERVICE_UNAVAILABLE, STARTING)
}

/// Responds with the members of the cluster, in the order of their ids (CL-15).
async fn members(api: &ApiState) -> Response<ResponseBody> {
    let Some(member) = api.running() else { return starting() };
    let list = match member.member_list(MemberListRequest { linearizable: false }).await {
        Ok(list) => list.members,
        Err(failure) => return error(StatusCode::INTERNAL_SERVER_ERROR, failure.text),
    };
    let mut response = text_response(StatusCode::OK, JSON, format!("{}\n", records(list)));
    add_cluster_id(&mut response, member.cluster_id());
    response
}

async fn downgrade_enabled(api: &ApiState) -> Response<ResponseBody> {
    let Some(member) = api.running() else { return starting() };
    let mut response = match member.linearize().await {
        Ok(()) => {
            let enabled = if member.is_downgraded() { "true" } else { "false" };
            text_response(StatusCode::OK, HeaderValue::from_static("text/plain"), enabled)
        }
        Err(failure) => {
            error(StatusCode::INTERNAL_SERVER_ERROR, &format!("failed linearized read: {failure}"))
        }
    };
    add_cluster_id(&mut response, member.cluster_id());
    response
}

fn add_cluster_id(response: &mut Response<ResponseBody>, id: cairn_core::ClusterId) {
    let value = HeaderValue::from_str(&id.to_string()).expect("hex digits");
    response.headers_mut().insert(CLUSTER_ID, value);
}

/// Refuses a request without TLS if its `Host`, without the port, is not in the list (HT-6).
fn check_host<B>(api: &ApiState, request: &Request<B>) -> Option<Response<ResponseBody>> {
    let host = host_of(request);
    let bare = without_port(host);
    (!api.options().hosts.allows(bare)).then(|| {
        warn!(host = &*log::sent(host), "rejecting HTTP request from untrusted host");
        let text = format!(
            "\netcd received your request, but the Host header was unrecognized.\n\nTo fix this, choose one of \
             the following options:\n- Enable TLS, then any HTTPS request will be allowed.\n- Add the hostname \
             you want to use to the whitelist in settings.\n  - e.g. etcd --host-whitelist {bare:?}\n"
        );
        error(StatusCode::MISDIRECTED_REQUEST, &text)
    })
}

/// Without TLS, a stranger's name may resolve to this member (DNS rebinding). The stranger's page would then have the
/// member's origin.
fn has_known_host<B>(api: &ApiState, remote: &RemoteClient, request: &Request<B>) -> bool {
    let host = without_port(host_of(request));
    let is_advertised = |url: &String| {
        url.split_once("://").is_some_and(|(_, known)| without_port(known).eq_ignore_ascii_case(host))
    };
    remote.secure
        || host.parse::<IpAddr>().is_ok()
        || host.eq_ignore_ascii_case("localhost")
        || api.options().advertise_client.iter().any(is_advertised)
        || matches!(&api.options().hosts, AllowList::Only(hosts) if hosts.contains(host))
}

/// Recognizes a browser also in a GET for the page's own host, which has no `Origin`, and without TLS no
/// `Sec-Fetch-Site`.
///
/// A page can change `Accept-Language`, but cannot remove it. The `fetch` of Node.js sends that header too, together
/// with a `Sec-Fetch-Mode` that no page can set, and that no browser sends without `Sec-Fetch-Site`.
pub(super) fn is_from_browser<B>(request: &Request<B>) -> bool {
    let has = |name: &str| request.headers().contains_key(name);
    has("origin") || has("sec-fetch-site") || (has("accept-language") && !has("sec-fetch-mode"))
}

/// Returns whether the browser says that a page of another origin has caused the request.
fn is_from_other_site<B>(request: &Request<B>) -> bool {
    !matches!(header_text(request, "sec-fetch-site"), None | Some("none" | "same-origin"))
}

/// Returns a header, which is empty if it is not text.
fn header_text<'r, B>(request: &'r Request<B>, name: &str) -> Option<&'r str> {
    request.headers().get(name).map(|value| value.to_str().unwrap_or_default())
}

fn without_port(host: &str) -> &str {
    match host.strip_prefix('[') {
        Some(v6) => v6.split(']').next().unwrap_or(""),
        None => host.rsplit_once(':').map_or(host, |(bare, _)| bare),
    }
}

fn is_own_origin<B>(origin: &str, request: &Request<B>) -> bool {
    origin.split_once("://").is_some_and(|(_, host)| host.eq_ignore_ascii_case(host_of(request)))
}

fn host_of<B>(request: &Request<B>) -> &str {
    match request.headers().get(header::HOST) {
        Some(host) => host.to_str().unwrap_or(""),
        None => request.uri().authority().map_or("", |authority| authority.as_str()),
    }
}

fn add_cors(api: &ApiState, origin: Option<&HeaderValue>, response: &mut Response<ResponseBody>) {
    let origin = match &api.options().cors {
        AllowList::Any => HeaderValue::from_static("*"),
        list => match origin {
            Some(origin) if origin.to_str().is_ok_and(|origin| list.allows(origin)) => origin.clone(),
            _ => return,
        },
    };
    let headers = response.headers_mut();
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_METHODS,
        HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE"),
    );
    headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
    headers.insert(
        header::ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("accept, content-type, authorization"),
    );
}

fn text_response(
    status: StatusCode,
    content_type: HeaderValue,
    body: impl Into<bytes::Bytes>,
) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::plain(body));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, content_type);
    response
}

/// Makes an error as Go's `http.Error` does: the text and a newline.
fn error(status: StatusCode, text: &str) -> Response<ResponseBody> {
    let mut response = text_response(status, TEXT, format!("{text}\n"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, NOSNIFF);
    response
}

fn not_found() -> Response<ResponseBody> {
    error(StatusCode::NOT_FOUND, "404 page not found")
}
