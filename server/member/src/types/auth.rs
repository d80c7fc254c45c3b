// SPDX-License-Identifier: Apache-2.0
//! The settings of authentication.
//!
//! Owns      the kinds of tokens, and the defaults.
//! Never     creates or verifies a token.

use crate::settings::flags::default_of;
use cairn_host::security::jwt::JwtConfig;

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
