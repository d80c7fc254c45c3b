// SPDX-License-Identifier: Apache-2.0
//! The login of the console.
//!
//! Owns      the cookie, which holds the user's ordinary token.
//! Holds     no script can read the cookie, and no other site can make a browser send it.
//! Never     remembers a session: it expires with its token.

use super::{LocalClient, PageFrame, PageRequest, PageResult, Query, redirect, small_page};
use crate::{
    member::{Caller, printable},
    net::transport::body::ResponseBody,
};
use askama::Template;
use cairn_proto::{errors, etcdserverpb as pb, policy::Rpc};
use http::{HeaderMap, HeaderValue, Response, StatusCode, header};
use tonic::Status;

pub(super) const FORM_BYTES_MAX: usize = 4 << 10;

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

/// Gives the token of the cookie to the client. Returns its user, if the member knows one.
pub(super) fn resume(client: &mut LocalClient, headers: &HeaderMap) -> Option<String> {
    let name = cookie_name(client);
    let lines = headers.get_all(header::COOKIE);
    let mut cookies = lines.iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(';'));
    let token = cookies.find_map(|cookie| cookie.trim().strip_prefix(&name)?.strip_prefix('='))?;
    let member = client.api.member().filter(|member| member.auth_enabled())?;
    let user = member.called_by(Caller::with_token(token)).caller_name().filter(|user| !user.is_empty());
    client.set_token(HeaderValue::from_str(token).ok()?);
    user.map(|user| printable(&*user))
}

pub(super) fn login_page(page: &PageRequest, status: StatusCode, error: &str) -> Response<ResponseBody> {
    if !page.client.api.member().is_some_and(|member| member.auth_enabled()) {
        return redirect("./");
    }
    small_page(status, &LoginPage { frame: page.frame.clone(), error })
}

pub(super) async fn log_in(page: &PageRequest, form: Result<Query, Status>, is_secure: bool) -> PageResult {
    let form = form?;
    let request = pb::AuthenticateRequest { name: form.text("user"), password: form.text("password") };
    match page.client.unary::<pb::AuthenticateResponse>(Rpc::Authenticate, request).await {
        Ok(response) => Ok(with_cookie(page, "./", &response.token, if is_secure { "; Secure" } else { "" })),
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

pub(super) fn log_out(page: &PageRequest) -> Response<ResponseBody> {
    with_cookie(page, "login", "", "; Max-Age=0")
}

fn with_cookie(
    page: &PageRequest,
    to: &'static str,
    token: &str,
    attributes: &str,
) -> Response<ResponseBody> {
    // Without a `Path`, the browser takes the folder of the request. That includes the prefix of a proxy.
    let cookie = format!("{}={token}; HttpOnly; SameSite=Strict{attributes}", cookie_name(&page.client));
    let mut response = redirect(to);
    response
        .headers_mut()
        .insert(header::SET_COOKIE, HeaderValue::try_from(cookie).expect("a token is ASCII"));
    response
}
