// SPDX-License-Identifier: Apache-2.0
//! Finds the caller of a request in its metadata, and handles logins.
//!
//! Owns      where to look for a token (AU-23), its precedence over a certificate (AU-31), and the audit line for a
//!           failed login.
//! Holds     no password and no token is logged.

use super::status::RpcStatus;
use super::{CallMetadata, GrpcCall};
use cairn_core::RETRY_ELSEWHERE;
use cairn_member::Caller;
use cairn_proto::{errors, etcdserverpb as pb};
use http::HeaderMap;
use std::sync::Arc;
use tracing::warn;
use zeroize::Zeroizing;

/// This many wrong passwords from one address are compared without delay.
pub(crate) const FAILURES_BURST: u32 = 50;

/// Returns the caller. The token is in `token`, or in `authorization` as gateways send it, and may follow `Bearer `.
/// Without a token, the caller is the user that the connection's certificate names.
pub fn caller(headers: &HeaderMap, by_certificate: Option<&Arc<str>>) -> Caller {
    caller_from_metadata(&CallMetadata::from_headers(headers), by_certificate)
}

pub(super) fn caller_from_metadata(metadata: &CallMetadata<'_>, by_certificate: Option<&Arc<str>>) -> Caller {
    let Some(value) = metadata.token.or(metadata.authorization) else {
        // The certificate of a call that a member has passed on is that member's, and not the client's.
        if metadata.forwarded.is_some() {
            return Caller::Nobody;
        }
        return by_certificate.map_or(Caller::Nobody, |user| Caller::Certificate(user.clone()));
    };
    // Every token is text, so other bytes become an empty token, which is not valid.
    let text = std::str::from_utf8(value).unwrap_or_default();
    Caller::with_token(text.strip_prefix("Bearer ").unwrap_or(text))
}

pub async fn authenticate(
    call: &GrpcCall,
    mut request: pb::AuthenticateRequest,
) -> Result<pb::AuthenticateResponse, RpcStatus> {
    let password = Zeroizing::new(std::mem::take(&mut request.password));
    let login = call.api.logins.begin(&call.remote.address).ok_or(RETRY_ELSEWHERE)?;
    login.wait_for_turn(&request.name).await?;
    let result = call.member.authenticate(request.name.clone(), password).await;
    if let Err(error @ (errors::AUTH_FAILED | errors::NO_PASSWORD_USER)) = &result {
        call.audit(|audit| audit.note_failed_login());
        let name: String = request.name.chars().take(NAME_CHARS_MAX).collect();
        let remote = &*call.remote.address;
        let method = call.route.method.path;
        warn!(user = name, remote, method, error = error.text, "invalid authentication was requested");
    } else {
        login.refund();
    }
    match result {
        // The member forgets a simple token when it restarts. A watcher that brings that token back ends for good.
        Ok(_) if call.is_stopping() => Err(RETRY_ELSEWHERE.into()),
        result => result.map_err(login_error),
    }
}

/// etcd's Go client strips the code from an error whose text it knows. A watcher that logs in again then ends
/// permanently. A second login does no harm, so the client may retry one that failed because the member was unavailable
/// or had too many. After a restart, all its clients log in at once.
fn login_error(error: errors::WireError) -> RpcStatus {
    let is_transient = error.code == RETRY_ELSEWHERE.code || error == errors::REQUEST_TOO_MANY_REQUESTS;
    if is_transient { RETRY_ELSEWHERE.into() } else { error.into() }
}

/// An audit line shows this many characters of a name.
const NAME_CHARS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;

    // rule: AU-23
    #[test]
    fn a_token_comes_in_either_field_with_or_without_bearer() {
        let caller_of = |fields: &[(&'static str, &'static str)]| {
            let field = |(name, value): &(&'static str, &'static str)| {
                (http::HeaderName::from_static(name), http::HeaderValue::from_static(value))
            };
            caller(&HeaderMap::from_iter(fields.iter().map(field)), None)
        };
        let token = |caller: Caller| match caller {
            Caller::Token(token) => Some(token.as_str().to_owned()),
            _ => None,
        };
        for (fields, expected) in [
            (&[][..], None),
            (&[("token", "a.1")], Some("a.1")),
            (&[("token", "Bearer a.1")], Some("a.1")),
            (&[("authorization", "a.1")], Some("a.1")),
            (&[("authorization", "Bearer a.1")], Some("a.1")),
            (&[("authorization", "b.2"), ("token", "a.1")], Some("a.1")),
            (&[("token", ""), ("authorization", "b.2")], Some("")),
            (&[("authorization", "bearer a.1")], Some("bearer a.1")),
        ] {
            assert_eq!(token(caller_of(fields)).as_deref(), expected, "{fields:?}");
        }
        assert_eq!(format!("{:?}", caller_of(&[("token", "secret")])), "Token(a token)");
    }

    #[test]
    fn a_login_that_the_cluster_is_unavailable_for_may_be_repeated() {
        for error in
            [errors::STOPPED, errors::LEADER_CHANGED, errors::TIMEOUT, errors::TIMEOUT_DUE_TO_LEADER_FAIL]
        {
            assert_eq!(login_error(error), RpcStatus::new(14, "there is no connection available"));
        }
        assert_eq!(login_error(errors::AUTH_FAILED), errors::AUTH_FAILED.into());
    }

    // rule: AU-31
    #[test]
    fn a_certificate_names_the_user_of_a_request_without_a_token() {
        let user: Arc<str> = "alice".into();
        let token = HeaderMap::from_iter([(
            http::HeaderName::from_static("token"),
            http::HeaderValue::from_static("a.1"),
        )]);
        assert!(matches!(caller(&HeaderMap::new(), Some(&user)), Caller::Certificate(by) if by == user));
        assert!(matches!(caller(&token, Some(&user)), Caller::Token(_)), "a token wins");
        assert!(matches!(caller(&HeaderMap::new(), None), Caller::Nobody));
    }
}
