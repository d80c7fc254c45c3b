// SPDX-License-Identifier: Apache-2.0
//! The entry to the HTTP paths that read or change something: the JSON gateway, plain values, the log level, and the
//! console.
//!
//! Owns      the checks that all of them share: host (S02), origin (S01), and a certificate with a name (S03).
//! Holds     a page of another site cannot make a browser call them, unless `--cors` allows that site.
//! Never     checks the permission for a key: the call behind the path does.

use super::{
    add_cors, check_host, console, error, gateway, is_own_origin,
    local_call::LocalClient,
    log_level, plain,
    routes::{self, RouteCaller},
    text,
    upload::{self, RequestBody},
    websocket,
};
use crate::net::transport::upload::IncomingBody;
use crate::{
    api::{ApiState, ListenerRole, RemoteClient},
    net::transport::{body::ResponseBody, connection::ConnectionState, slow_reader::waits_for_client},
};
use cairn_proto::policy::Route;
use http::{Method, Request, Response, StatusCode, header};
use std::sync::Arc;
use tonic::Status;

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
        if is_foreign(api, request) {
            return Some(error(StatusCode::FORBIDDEN, FOREIGN_ORIGIN_ERROR));
        }
        let is_named = remote.user.as_ref().is_some_and(|user| !user.is_empty());
        (self != HttpApi::Level && is_named && api.auth_enabled())
            .then(|| error(StatusCode::BAD_REQUEST, COMMON_NAME_ERROR))
    }
}

/// Programs send no `PageOrigin`, or the server's own address, as libraries for WebSocket do.
fn is_foreign<B>(api: &ApiState, request: &Request<B>) -> bool {
    let Some(origin) = request.headers().get(header::ORIGIN) else { return false };
    let origin = origin.to_str().unwrap_or_default();
    let is_allowed = api.options().cors_given && api.options().cors.allows(origin);
    !is_own_origin(origin, request) && !is_allowed
}
