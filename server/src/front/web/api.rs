// SPDX-License-Identifier: Apache-2.0
//! The door of the HTTP paths that read or change something: the JSON gateway, plain values, the level of the log.
//!
//! Owns      the checks that all of them share: host (S02), origin (S01), and a certificate with a name (S03).
//! Holds     a page of another site cannot make a browser call them, unless `--cors` allows that site.
//! Never     checks a right: the call behind the path does.

use super::{
    add_cors, check_host, error, gateway, host_of,
    inner::Caller,
    level, plain, socket, text,
    upload::{self, RequestBody},
};
use crate::transport::upload::Upload;
use crate::{
    front::{Front, Remote},
    transport::{body::Body, connection::Connection, path::cleaned, taking::waits_for_client},
};
use http::{Method, Request, Response, StatusCode, header};
use std::sync::Arc;

const NAMED: &str =
    "CommonName of client sending a request against gateway will be ignored and not used as expected";
const FOREIGN: &str =
    "the request comes from a page of another origin: to allow that origin, name it in --cors";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Api {
    Gateway,
    Plain,
    Level,
}

impl Api {
    /// Returns the API that a request on a client listener is for.
    pub fn of<B>(front: &Front, request: &Request<B>) -> Option<Api> {
        match request.uri().path() {
            _ if request.method() == Method::OPTIONS => None,
            level::PATH => Some(Api::Level),
            path if front.config.gateway && cairn_json::routes::below_version(path).is_some() => {
                cleaned(path).is_none().then_some(Api::Gateway)
            }
            path => plain::key_in(front, path).map(|_| Api::Plain),
        }
    }

    pub async fn serve(
        self,
        front: Arc<Front>,
        remote: Remote,
        connection: Arc<Connection>,
        request: Request<Upload>,
    ) -> Response<Body> {
        // On HTTP/1 an earlier answer may have been dropped half read, as after a HEAD. Its wait is over.
        waits_for_client(false);
        if let Some(refused) = self.refusal(&front, &remote, &request) {
            upload::pass_over(request.into_body()).await;
            return refused;
        }
        let origin = request.headers().get(header::ORIGIN).cloned();
        let caller = Caller::new(front.clone(), remote.clone(), connection.clone(), request.headers());
        let account = caller.account().clone();
        let request = request.map(|upload| RequestBody::new(upload, account.clone()));
        let mut response = match self {
            Api::Gateway if socket::is_asked(&request) => socket::accept(caller, &connection, request),
            Api::Gateway => gateway::serve(&caller, request).await,
            Api::Plain => plain::serve(&caller, request).await,
            Api::Level => level::serve(&front, &remote, request).await,
        };
        add_cors(&front, origin.as_ref(), &mut response);
        text::counted(&account, response).await
    }

    fn refusal<B>(self, front: &Front, remote: &Remote, request: &Request<B>) -> Option<Response<Body>> {
        if !remote.secure
            && let Some(refused) = check_host(front, request)
        {
            return Some(refused);
        }
        if is_foreign(front, request) {
            return Some(error(StatusCode::FORBIDDEN, FOREIGN));
        }
        let is_named = remote.user.as_ref().is_some_and(|user| !user.is_empty());
        (self != Api::Level && is_named && front.member().is_some_and(|member| member.auth_enabled()))
            .then(|| error(StatusCode::BAD_REQUEST, NAMED))
    }
}

/// Programs send no `Origin`, or the server's own address, as libraries for WebSocket do.
fn is_foreign<B>(front: &Front, request: &Request<B>) -> bool {
    let Some(origin) = request.headers().get(header::ORIGIN) else { return false };
    let origin = origin.to_str().unwrap_or_default();
    let is_own =
        origin.split_once("://").is_some_and(|(_, host)| host.eq_ignore_ascii_case(host_of(request)));
    !(is_own || front.config.cors_given && front.config.cors.allows(origin))
}
