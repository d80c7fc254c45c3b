// SPDX-License-Identifier: Apache-2.0
//! The client of a request, and how clients are authenticated.

use crate::settings::flags::default_of;
use cairn_core::admission::ClientId;
use cairn_host::security::jwt::JwtConfig;
use std::sync::Arc;

/// How the sender of a request identifies itself.
#[derive(Clone, Debug, Default)]
pub enum Caller {
    /// The sender does not identify itself.
    #[default]
    Nobody,
    /// The member itself reads its own data.
    Itself,
    /// By a token in the metadata of the request.
    Token(Token),
    /// By the common name of a verified certificate (AU-31).
    Certificate(Arc<str>),
}

/// A token as the client sent it. It is never written to a log or a file.
#[derive(Clone)]
pub struct Token(pub(crate) Arc<str>);

impl std::fmt::Debug for Token {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a token")
    }
}

impl Token {
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Caller {
    pub fn with_token(token: &str) -> Caller {
        Caller::Token(Token(token.into()))
    }
}

/// The client that a handle of the member works for.
#[derive(Clone, Default)]
pub(crate) struct ClientContext {
    pub caller: Caller,
    /// Names the queues in which its writes and long reads wait.
    pub id: ClientId,
}

/// How the member makes tokens.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TokenKind {
    /// Random letters, which the members remember (AU-25).
    Simple,
    /// Signed tokens, which no member has to remember (AU-26).
    Jwt(JwtConfig),
    /// The member makes no tokens (AU-29).
    None,
}

/// The settings of authentication.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuthConfig {
    pub tokens: TokenKind,
    pub token_ttl_ms: u64,
    pub bcrypt_cost: u32,
    /// Watchers and keep-alives end when their user loses the right that they began with (WATCH-13).
    pub revoke_watches: bool,
}

impl Default for AuthConfig {
    /// Returns etcd's defaults, except for `revoke_watches`.
    fn default() -> AuthConfig {
        AuthConfig {
            tokens: TokenKind::Simple,
            token_ttl_ms: default_of::<u64>("auth-token-ttl") * 1000,
            bcrypt_cost: default_of("bcrypt-cost"),
            revoke_watches: default_of("auth-revoke-watches"),
        }
    }
}
