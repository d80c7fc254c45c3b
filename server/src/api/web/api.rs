// SPDX-License-Identifier: Apache-2.0
//! The entry to the HTTP paths that read or change something: the JSON gateway, plain values, the level of the log,
//! and the console.
//!
//! Owns      the checks that all of them share: host (S02), origin (S01), and a certificate with a name (S03).
//! Holds     a page of another site cannot make a browser call them, unless `--cors` allows that site.
//! Never     checks a right: the call behind the path does.

use super::{
    add_cors, check_host, console, error, gateway, is_own_origin,
    local_call::LocalClient,
    log_level, plain, text,
    upload::{self, RequestBody},
    websocket,
};
use crate::net::transport::upload::IncomingBody;
use crate::{
    api::{ApiState, RemoteClient},
    net::transport::{
        body::ResponseBody, connection::ConnectionState, path::cleaned, slow_reader::waits_for_client,
    },
};
use http::{Method, Request, Response, StatusCode, header};
use std::sync::Arc;

const COMMON_NAME_ERROR: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected";
const FOREIGN_ORIGIN_ERROR: &str =
    "the request comes from a page of another origin: to allow that origin, name it in --cors";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HttpApi {
    Gateway,
    Plain,
    Level,
    Console,
}

impl HttpApi {
    /// Returns the API that a request on a client listener is for.
    pub fn for_request<B>(api: &ApiState, request: &Request<B>) -> Option<HttpApi> {
        match request.uri().path() {
            _ if request.method() == Method::OPTIONS => None,
            path if api.console.is_some() && console::is_ours(path) => Some(HttpApi::Console),
            log_level::PATH => Some(HttpApi::Level),
            path if api.config.gateway && cairn_json::routes::below_version(path).is_some() => {
                cleaned(path).is_none().then_some(HttpApi::Gateway)
            }
            path => plain::key_in(api, path).map(|_| HttpApi::Plain),
        }
    }

    pub async fn serve(
        self,
        api: Arc<ApiState>,
        remote: RemoteClient,
        connection: Arc<ConnectionState>,
        request: Request<IncomingBody>,
    ) -> Response<ResponseBody> {
        // On HTTP/1 an earlier response may have been dropped half read, as after a HEAD. Its wait is over.
        waits_for_client(false);
        if let Some(rejection) = self.check_request(&api, &remote, &request) {
            upload::discard(request.into_body()).await;
            return rejection;
        }
        let origin = request.headers().get(header::ORIGIN).cloned();
        let caller = LocalClient::new(api.clone(), remote.clone(), connection.clone(), request.headers());
        let account = caller.account().clone();
        let request = request.map(|upload| RequestBody::new(upload, account.clone()));
        let mut response = match self {
            HttpApi::Gateway if websocket::is_upgrade(&request) => {
                websocket::accept(caller, &connection, request)
            }
            HttpApi::Gateway => gateway::serve(&caller, request).await,
            HttpApi::Plain => plain::serve(&caller, request).await,
            HttpApi::Level => log_level::serve(&api, &remote, request).await,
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
        if is_foreign(api, request) {
            return Some(error(StatusCode::FORBIDDEN, FOREIGN_ORIGIN_ERROR));
        }
        let is_named = remote.user.as_ref().is_some_and(|user| !user.is_empty());
        (self != HttpApi::Level && is_named && api.member().is_some_and(|member| member.auth_enabled()))
            .then(|| error(StatusCode::BAD_REQUEST, COMMON_NAME_ERROR))
    }
}

/// Programs send no `PageOrigin`, or the server's own address, as libraries for WebSocket do.
fn is_foreign<B>(api: &ApiState, request: &Request<B>) -> bool {
    let Some(origin) = request.headers().get(header::ORIGIN) else { return false };
    let origin = origin.to_str().unwrap_or_default();
    !(is_own_origin(origin, request) || api.config.cors_given && api.config.cors.allows(origin))
}
