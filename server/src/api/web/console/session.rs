// SPDX-License-Identifier: Apache-2.0
//! The login of the console.
//!
//! Owns      the sessions of this member, and the cookie that names one.
//! Holds     1. the token of a session never leaves the member, so the cookie is of no use outside the console;
//!           2. only one member knows a session, so "Log out" ends it there, and fails at any other member;
//!           3. no script can read the cookie, and no other site can make a browser send it.
//! Never     writes a session to disk, or lets it outlive its token.

use super::{LocalClient, PageFrame, PageRequest, PageResult, Query, redirect, small_page};
use crate::api::web::local_call::internal;
use askama::Template;
use aws_lc_rs::constant_time::verify_slices_are_equal;
use cairn_host::net::transport::body::ResponseBody;
use cairn_member::{Caller, printable};
use cairn_proto::{errors, etcdserverpb as pb, policy::Rpc};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use parking_lot::Mutex;
use std::collections::HashMap;
use tonic::Status;

pub(super) const FORM_BYTES_MAX: usize = 4 << 10;
const SESSIONS_MAX: usize = 1024;
const OTHER_MEMBER_ERROR: &str = "Your session belongs to another member, and only that member can end it. \
    A load balancer must send all requests of a browser to one member.";

/// The sessions of this member, the oldest first.
#[derive(Default)]
pub(in crate::api) struct ConsoleSessions(Mutex<Vec<Session>>);

struct Session {
    cookie: String,
    user: String,
    token: String,
}

impl Session {
    fn has_cookie(&self, cookie: &str) -> bool {
        verify_slices_are_equal(self.cookie.as_bytes(), cookie.as_bytes()).is_ok()
    }
}

impl ConsoleSessions {
    /// At the bound, the user with the most sessions loses the oldest. So one user cannot log the others out.
    fn begin(&self, session: Session) {
        let mut sessions = self.0.lock();
        if sessions.len() >= SESSIONS_MAX {
            let mut counts = HashMap::<&str, usize>::new();
            for session in sessions.iter() {
                *counts.entry(&session.user).or_default() += 1;
            }
            let most = counts.values().max();
            let oldest = sessions.iter().position(|session| counts.get(&*session.user) == most);
            sessions.remove(oldest.expect("some user has the most sessions"));
        }
        sessions.push(session);
    }

    fn token_of(&self, cookie: &str) -> Option<String> {
        self.0.lock().iter().find(|session| session.has_cookie(cookie)).map(|session| session.token.clone())
    }

    fn end(&self, cookie: &str) {
        self.0.lock().retain(|session| !session.has_cookie(cookie));
    }
}

#[derive(Template)]
#[template(path = "console/login.html")]
struct LoginPage<'a> {
    frame: PageFrame,
    error: &'a str,
}

/// Browsers share cookies among the ports of a host, so each cluster has its own name.
fn cookie_name(client: &LocalClient) -> String {
    format!("cairn-{}", client.api.member().map(|member| member.cluster_id().to_string()).unwrap_or_default())
}

/// The value of a cookie begins with the member that has its session.
fn cookie_prefix(client: &LocalClient) -> String {
    format!("{}-", client.api.member().map(|member| member.member_id().to_string()).unwrap_or_default())
}

fn is_of_other_member(page: &PageRequest) -> bool {
    page.cookie.as_ref().is_some_and(|cookie| !cookie.starts_with(&cookie_prefix(&page.client)))
}

pub(super) fn cookie_in(client: &LocalClient, headers: &HeaderMap) -> Option<String> {
    let name = cookie_name(client);
    let mut lines =
        headers.get_all(header::COOKIE).iter().map(|line| String::from_utf8_lossy(line.as_bytes()));
    lines.find_map(|line| {
        let value = line.split(';').find_map(|cookie| cookie.trim().strip_prefix(&name)?.strip_prefix('='));
        value.map(str::to_owned)
    })
}

/// Gives the token of the cookie's session to the client. Returns its user, if the member knows one.
pub(super) fn resume(client: &mut LocalClient, cookie: &str) -> Option<String> {
    let member = client.api.member().filter(|member| member.auth_enabled())?;
    // The empty token is invalid, so a certificate does not take the place of a session that has ended.
    let token = client.api.console_sessions.token_of(cookie).unwrap_or_default();
    let user = member.called_by(Caller::with_token(&token)).caller_name().filter(|user| !user.is_empty());
    client.set_token(HeaderValue::try_from(token).expect("a token is ASCII"));
    user.map(|user| printable(&*user))
}

pub(super) fn login_page(page: &PageRequest, status: StatusCode, error: &str) -> Response<ResponseBody> {
    if !page.client.api.member().is_some_and(|member| member.auth_enabled()) {
        return redirect("./");
    }
    let error = if error.is_empty() && is_of_other_member(page) { OTHER_MEMBER_ERROR } else { error };
    small_page(status, &LoginPage { frame: page.frame.clone(), error })
}

pub(super) async fn log_in(page: &PageRequest, form: Result<Query, Status>, is_secure: bool) -> PageResult {
    let form = form?;
    let request = pb::AuthenticateRequest { name: form.text("user"), password: form.text("password") };
    match page.client.unary::<pb::AuthenticateResponse>(Rpc::Authenticate, request).await {
        Ok(response) => {
            let cookie = begin_session(page, form.text("user"), response.token)?;
            Ok(with_cookie(page, "./", &cookie, if is_secure { "; Secure" } else { "" }))
        }
        Err(status)
            if [errors::AUTH_FAILED.text, errors::NO_PASSWORD_USER.text].contains(&status.message()) =>
        {
            Ok(login_page(page, StatusCode::FORBIDDEN, "Invalid user name or password."))
        }
        Err(_) => {
            let error = "The cluster cannot authenticate users right now. Run cairnctl status to see why.";
            Ok(login_page(page, StatusCode::SERVICE_UNAVAILABLE, error))
        }
    }
}

/// Returns the cookie of a new session. It replaces the browser's session, which nobody could end afterwards.
fn begin_session(page: &PageRequest, user: String, token: String) -> Result<String, Status> {
    let mut secret = [0; 16];
    getrandom::fill(&mut secret).map_err(internal)?;
    let cookie = format!("{}{:032x}", cookie_prefix(&page.client), u128::from_be_bytes(secret));
    end_session(page);
    page.client.api.console_sessions.begin(Session { cookie: cookie.clone(), user, token });
    Ok(cookie)
}

fn end_session(page: &PageRequest) {
    if let Some(cookie) = &page.cookie {
        page.client.api.console_sessions.end(cookie);
    }
}

pub(super) fn log_out(page: &PageRequest) -> PageResult {
    if is_of_other_member(page) {
        return Err(Status::failed_precondition(format!("You are not logged out. {OTHER_MEMBER_ERROR}")));
    }
    end_session(page);
    Ok(with_cookie(page, "login", "", "; Max-Age=0"))
}

fn with_cookie(
    page: &PageRequest,
    to: &'static str,
    value: &str,
    attributes: &str,
) -> Response<ResponseBody> {
    // Without a `Path`, the browser takes the folder of the request. That includes the prefix of a proxy.
    let cookie = format!("{}={value}; HttpOnly; SameSite=Strict{attributes}", cookie_name(&page.client));
    let mut response = redirect(to);
    response
        .headers_mut()
        .insert(header::SET_COOKIE, HeaderValue::try_from(cookie).expect("a cookie is ASCII"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sessions_of_one_user_push_out_only_that_users_own() {
        let sessions = ConsoleSessions::default();
        let begin = |user: &str, number: usize| {
            sessions.begin(Session {
                cookie: format!("{user}{number}"),
                user: user.into(),
                token: "t".into(),
            });
        };
        begin("quiet", 0);
        for number in 0..SESSIONS_MAX {
            begin("busy", number);
        }
        assert_eq!(sessions.0.lock().len(), SESSIONS_MAX);
        assert_eq!(
            ["quiet0", "busy0", "busy1"].map(|cookie| sessions.token_of(cookie).is_some()),
            [true, false, true]
        );
    }
}
