// SPDX-License-Identifier: Apache-2.0
//! The web console at `/console`: pages that the member renders, without any script.
//!
//! Owns      its paths, the headers of its responses, and the frame around each page.
//! Holds     1. every page comes from ordinary calls with the token of the user who has logged in. In a cluster of
//!              `cairn init` the client's certificate does too, because that is all that its users have;
//!           2. no page of another origin can read a response or embed it, whatever `--cors` allows;
//!           3. a page loads nothing from another host. Its links are relative, so a proxy may serve it below a path.
//! Never     changes the store.

mod access;
mod cluster;
mod keys;
mod kubernetes;
mod memory;
mod plot;
mod query;
mod session;
mod value;

pub(in crate::api) use session::ConsoleSessions;

use super::{
    error, gateway::http_status, has_known_host, header_text, is_from_other_site, is_own_origin,
    local_call::LocalClient, text_response, upload::RequestBody, wrong_method,
};
use crate::api::{ApiState, RemoteClient};
use askama::Template;
use cairn_host::net::transport::body::ResponseBody;
use cairn_member::printable;
use cairn_proto::{errors, policy::Route};
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use memory::RenderMemory;
use query::Query;
use tonic::{Code, Status};

const ROOT: &str = Route::Console.path();
const STYLE: &str = include_str!("../../../../templates/console/style.css");
const ICON: &str = include_str!("../../../../templates/console/icon.svg");
const HEADERS: [(&str, &str); 7] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'self'; img-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("x-frame-options", "DENY"),
    ("cache-control", "no-store"),
];
const UNKNOWN_HOST_ERROR: &str =
    "the console does not know this host name: use the member's address, or add the name to --host-whitelist";

type PageResult = Result<Response<ResponseBody>, Status>;

pub(super) fn is_ours(path: &str) -> bool {
    path.strip_prefix(ROOT).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Refuses a request that a page of another origin has made, unless it only follows a link.
pub(super) fn check_request<B>(
    api: &ApiState,
    remote: &RemoteClient,
    request: &Request<B>,
) -> Option<Response<ResponseBody>> {
    if !has_known_host(api, remote, request) {
        return Some(with_headers(error(StatusCode::MISDIRECTED_REQUEST, UNKNOWN_HOST_ERROR)));
    }
    let header = |name| header_text(request, name);
    let follows_link = request.method() == Method::GET && header("sec-fetch-dest") == Some("document");
    let has_other_origin = header("origin").is_some_and(|origin| !is_own_origin(origin, request));
    let is_foreign = has_other_origin || (is_from_other_site(request) && !follows_link);
    is_foreign.then(|| with_headers(error(StatusCode::FORBIDDEN, "the console serves only its own pages")))
}

/// What every page shows around its content.
#[derive(Clone)]
struct PageFrame {
    member: String,
    /// The user who has logged in.
    user: Option<String>,
    /// The path of the page below the root.
    section: &'static str,
    /// The browser loads the page again every few seconds.
    is_live: bool,
}

/// One request for a page.
struct PageRequest {
    client: LocalClient,
    /// The value of the session's cookie.
    cookie: Option<String>,
    query: Query,
    frame: PageFrame,
}

#[derive(Template)]
#[template(path = "console/message.html")]
struct MessagePage<'a> {
    frame: PageFrame,
    title: &'a str,
    text: &'a str,
}

pub(super) async fn serve(
    mut client: LocalClient,
    remote: &RemoteClient,
    request: Request<RequestBody>,
) -> Response<ResponseBody> {
    let (head, body) = request.into_parts();
    let form = body.read(session::FORM_BYTES_MAX, |len| len).await.map(|body| Query::parse(&body.bytes));
    let path = &head.uri.path()[ROOT.len()..];
    let query = Query::parse(head.uri.query().unwrap_or_default().as_bytes());
    let cookie = session::cookie_in(&client, &head.headers);
    let user = cookie.as_deref().and_then(|cookie| session::resume(&mut client, cookie));
    let section = ["/members", "/access", "/load", "/key", "/log"]
        .into_iter()
        .find(|section| path.starts_with(section))
        .unwrap_or("/");
    let frame = PageFrame {
        member: printable(&client.api.options().name),
        user,
        section,
        is_live: query.has("live"),
    };
    let mut page = PageRequest { client, cookie, query, frame };
    let served = match (head.method, path) {
        (Method::POST, "/login") => session::log_in(&page, form, remote.secure).await,
        (Method::POST, "/logout") => session::log_out(&page),
        (Method::GET | Method::HEAD, path) => route(&mut page, path).await,
        _ => Ok(wrong_method("GET, HEAD")),
    };
    with_headers(served.unwrap_or_else(|status| failure(page.frame, &status)))
}

fn with_headers(mut response: Response<ResponseBody>) -> Response<ResponseBody> {
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

async fn route(page: &mut PageRequest, path: &str) -> PageResult {
    let file =
        |content_type, text| Ok(text_response(StatusCode::OK, HeaderValue::from_static(content_type), text));
    match path {
        "" => Ok(redirect("console/")),
        "/style.css" => file("text/css; charset=utf-8", STYLE),
        "/icon.svg" => file("image/svg+xml", ICON),
        "/login" => Ok(session::login_page(page, StatusCode::OK, "")),
        _ => route_to_data(page, path).await,
    }
}

/// Serves the pages that show what they fetch.
async fn route_to_data(page: &mut PageRequest, path: &str) -> PageResult {
    memory::reserve_fetched(&mut page.client).await;
    match path {
        "/" => cluster::overview(page).await,
        "/members" => cluster::members(page).await,
        "/load" => cluster::load(page).await,
        "/access" => access::page(page).await,
        "/keys" => keys::tree(page).await,
        "/key" => keys::key(page).await,
        _ => Err(Status::not_found("The console has no such page.")),
    }
}

fn failure(frame: PageFrame, status: &Status) -> Response<ResponseBody> {
    let needs_login = [errors::USER_EMPTY, errors::INVALID_AUTH_TOKEN, errors::AUTH_OLD_REVISION];
    if needs_login.iter().any(|error| error.text == status.message()) {
        return redirect("login");
    }
    let (title, text) = match status.code() {
        Code::PermissionDenied if frame.section == "/key" => {
            ("Permission denied", "None of your roles has permission to read this key.")
        }
        Code::PermissionDenied => {
            ("Permission denied", "This page requires the root role. You can still browse your keys.")
        }
        Code::NotFound => ("Not found", status.message()),
        _ => ("Request failed", status.message()),
    };
    small_page(http_status(status), &MessagePage { frame, title, text })
}

/// Renders a page that shows stored data.
fn data_page(_memory: RenderMemory, page: &impl Template) -> Response<ResponseBody> {
    small_page(StatusCode::OK, page)
}

/// Renders a page whose size does not depend on the store.
fn small_page(status: StatusCode, page: &impl Template) -> Response<ResponseBody> {
    let mut text = page.render().expect("no value of a page fails to format");
    // The budget counts the length of a page.
    text.shrink_to_fit();
    text_response(status, HeaderValue::from_static("text/html; charset=utf-8"), text)
}

fn redirect(to: &'static str) -> Response<ResponseBody> {
    let mut response = Response::new(ResponseBody::empty());
    *response.status_mut() = StatusCode::SEE_OTHER;
    response.headers_mut().insert(header::LOCATION, HeaderValue::from_static(to));
    response
}
