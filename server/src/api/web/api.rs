// SPDX-License-Identifier: Apache-2.0
//! The entry to the HTTP paths that read or change something: the JSON gateway, plain values, the log level, and the
//! console.
//!
//! Owns      the checks that all of them share: host (S02), origin (S01), and whether a certificate counts (S03).
//! Holds     1. a page of another site cannot make a browser call them, unless `--cors` allows that site;
//!           2. even then that page cannot use the browser's certificate.
//! Never     checks the permission for a key: the call behind the path does.

use super::{
    add_cors, check_host, console, error, gateway, has_known_host, header_text, is_from_browser,
    is_from_other_site, is_own_origin,
    local_call::LocalClient,
    log_level, plain,
    routes::{self, RouteCaller},
    text,
    upload::{self, RequestBody},
    websocket,
};
use crate::api::{ApiState, ListenerRole, RemoteClient};
use cairn_host::net::transport::{
    body::ResponseBody, connection::ConnectionState, slow_reader::waits_for_client, upload::IncomingBody,
};
use cairn_proto::policy::Route;
use http::{Method, Request, Response, StatusCode, header};
use std::sync::Arc;
use tonic::Status;

const COMMON_NAME_ERROR: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected";
const FOREIGN_ORIGIN_ERROR: &str =
    "the request comes from a page of another origin: to allow that origin, name it in --cors";
const UNKNOWN_HOST_ERROR: &str = "the request comes from a browser, and this member does not know the host name: \
    use the member's address, or add the name to --host-whitelist";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HttpApi {
    Gateway,
    Plain,
    Level,
    Console,
}

impl HttpApi {
    /// Returns the API that a request on a client listener is for.
    pub(crate) fn for_request<B>(api: &ApiState, request: &Request<B>) -> Option<HttpApi> {
        if request.method() == Method::OPTIONS {
            return None;
        }
        let route = routes::find(api, ListenerRole::Client, request.uri().path())?;
        [HttpApi::Gateway, HttpApi::Plain, HttpApi::Level, HttpApi::Console]
            .into_iter()
            .find(|api| api.route() == route)
    }

    fn route(self) -> Route {
        match self {
            HttpApi::Gateway => Route::Gateway,
            HttpApi::Plain => Route::Plain,
            HttpApi::Level => Route::LogLevel,
            HttpApi::Console => Route::Console,
        }
    }

    pub(crate) async fn serve(
        self,
        api: Arc<ApiState>,
        mut remote: RemoteClient,
        connection: Arc<ConnectionState>,
        request: Request<IncomingBody>,
    ) -> Response<ResponseBody> {
        // On HTTP/1 an earlier response may have been dropped half read, as after a HEAD. Its wait is over.
        waits_for_client(false);
        if let Some(rejection) = self.check_request(&api, &remote, &request) {
            upload::discard(request.into_body()).await;
            return rejection;
        }
        if !self.accepts_certificate(&api, &request) {
            remote.user = None;
        }
        let origin = request.headers().get(header::ORIGIN).cloned();
        let route_caller = match RouteCaller::authorize(&api, self.route(), &remote, request.headers()).await
        {
            Ok(route_caller) => route_caller,
            Err(status) => {
                upload::discard(request.into_body()).await;
                let status = Status::from(status);
                let mut response = error(gateway::http_status(&status), status.message());
                add_cors(&api, origin.as_ref(), &mut response);
                return response;
            }
        };
        let caller = LocalClient::new(api.clone(), remote.clone(), connection.clone(), request.headers());
        let account = caller.account().clone();
        let request = request.map(|upload| RequestBody::new(upload, account.clone()));
        let mut response = match self {
            HttpApi::Gateway if websocket::is_upgrade(&request) => {
                websocket::accept(caller, &connection, request)
            }
            HttpApi::Gateway => gateway::serve(&caller, request).await,
            HttpApi::Plain => plain::serve(&caller, request).await,
            HttpApi::Level => log_level::serve(&api, &route_caller, request).await,
            HttpApi::Console => console::serve(caller, &remote, request).await,
        };
        if self != HttpApi::Console {
            add_cors(&api, origin.as_ref(), &mut response);
        }
        text::counted(&account, response).await
    }

    fn check_request<B>(
        self,
        api: &ApiState,
        remote: &RemoteClient,
        request: &Request<B>,
    ) -> Option<Response<ResponseBody>> {
        if !remote.secure
            && let Some(rejection) = check_host(api, request)
        {
            return Some(rejection);
        }
        if self == HttpApi::Console {
            return console::check_request(api, remote, request);
        }
        if let Some(rejection) = self.check_page(api, remote, request) {
            return Some(rejection);
        }
        // The clusters of `cairn init` and of the chart give a name to every certificate, so they cannot refuse one.
        let flags = &api.options().flags;
        let follows_etcd = api.gate.is_none() && !flags.enable_auth && flags.members_statefulset.is_empty();
        let is_named = remote.user.as_ref().is_some_and(|user| !user.is_empty());
        (self != HttpApi::Level && follows_etcd && is_named && api.auth_enabled())
            .then(|| error(StatusCode::BAD_REQUEST, COMMON_NAME_ERROR))
    }

    /// Refuses what a foreign page has sent. Programs send no `Origin`, or the server's own address, as libraries for
    /// WebSocket do.
    fn check_page<B>(
        self,
        api: &ApiState,
        remote: &RemoteClient,
        request: &Request<B>,
    ) -> Option<Response<ResponseBody>> {
        let origin = header_text(request, "origin");
        let options = api.options();
        if options.cors_given && options.cors.allows(origin.unwrap_or_default()) {
            return None;
        }
        if origin.is_some_and(|origin| !is_own_origin(origin, request)) {
            return Some(error(StatusCode::FORBIDDEN, FOREIGN_ORIGIN_ERROR));
        }
        // Every call of the gateway has an `Origin` in a browser, but the GET of a plain value need not.
        let may_be_of_page = origin.is_some() || (self == HttpApi::Plain && is_from_browser(request));
        (may_be_of_page && !has_known_host(api, remote, request))
            .then(|| error(StatusCode::MISDIRECTED_REQUEST, UNKNOWN_HOST_ERROR))
    }

    /// Returns whether the client's certificate identifies the user of a request without a token.
    ///
    /// For keys it does so only in a cluster of `cairn init`. Another cluster may be behind a reverse proxy that was
    /// set up for etcd, and whose certificate would lend its permissions to every caller.
    fn accepts_certificate<B>(self, api: &ApiState, request: &Request<B>) -> bool {
        match self {
            HttpApi::Gateway | HttpApi::Plain => api.gate.is_some() && !is_cross_origin(request),
            HttpApi::Level => !is_cross_origin(request),
            // The console has refused all that another origin sends, except a link that the user follows.
            HttpApi::Console => api.gate.is_some(),
        }
    }
}

/// Returns whether a page of another origin has caused a request over TLS. That of an image or a link has no
/// `Origin`.
fn is_cross_origin<B>(request: &Request<B>) -> bool {
    let is_own = |origin: &str| origin.starts_with("https://") && is_own_origin(origin, request);
    is_from_other_site(request) || header_text(request, "origin").is_some_and(|origin| !is_own(origin))
}
