// SPDX-License-Identifier: Apache-2.0
//! The flags of authentication.

use super::{ConfigError, FlagReader, raw::ConfigWarning, refuse, warn};
use cairn_common::syntax::parse_duration_ns;
use cairn_host::security::jwt::{JwtConfig, SigningMethod};
use cairn_member::{AuthConfig, TokenKind};
use std::{collections::BTreeMap, path::PathBuf};

/// Reads the settings of authentication (AU-6, AU-25, AU-28, AU-29).
pub(super) fn auth_config(
    read: &FlagReader<'_>,
    warnings: &mut Vec<ConfigWarning>,
) -> Result<AuthConfig, ConfigError> {
    let defaults = AuthConfig::default();
    let text = read.text("auth-token");
    let mut parts = text.split(',');
    let tokens = match parts.next().unwrap_or_default() {
        "" if text.is_empty() => TokenKind::None,
        "simple" if parts.all(|option| option.contains('=')) => TokenKind::Simple,
        "jwt" => TokenKind::Jwt(jwt_config(text, parts, warnings)?),
        _ => return refuse(format!("--auth-token={text}: auth: invalid auth options")),
    };
    let cost = read.uint("bcrypt-cost");
    let bcrypt_cost = match u32::try_from(cost) {
        Ok(cost @ 4..=31) => cost,
        _ => {
            warnings.push(warn(
                "use default bcrypt cost instead of the invalid given cost",
                "given-cost",
                cost,
            ));
            defaults.bcrypt_cost
        }
    };
    let token_ttl_ms = match read.uint("auth-token-ttl") {
        0 => defaults.token_ttl_ms,
        seconds => seconds.saturating_mul(1000),
    };
    Ok(AuthConfig { tokens, token_ttl_ms, bcrypt_cost, revoke_watches: read.bool("auth-revoke-watches") })
}

/// Reads the options of signed tokens (AU-26, AU-28).
fn jwt_config<'a>(
    text: &str,
    options: impl Iterator<Item = &'a str>,
    warnings: &mut Vec<ConfigWarning>,
) -> Result<JwtConfig, ConfigError> {
    let refused = |reason: &str| ConfigError(format!("--auth-token={text}: {reason}"));
    let mut values = BTreeMap::new();
    for option in options {
        let (name, value) = option.split_once('=').ok_or_else(|| refused("auth: invalid auth options"))?;
        if values.insert(name, value).is_some() {
            return Err(refused("auth: invalid auth options"));
        }
    }
    let mut take = |name: &str| values.remove(name).filter(|value| !value.is_empty());
    let ttl = take("ttl").unwrap_or("5m");
    let converted = super::units::days_as_hours(ttl);
    warnings.extend(converted.iter().map(|text| ConfigWarning::etcd_form("ttl", text)));
    let ttl_s = parse_duration_ns(converted.as_deref().unwrap_or(ttl))
        .and_then(|ns| u64::try_from(ns).ok())
        .map(|ns| ns.div_ceil(1_000_000_000))
        .ok_or_else(|| refused("ttl must be a duration, and not negative"))?;
    let config = JwtConfig {
        public: take("pub-key").map(PathBuf::from),
        private: take("priv-key").map(PathBuf::from),
        method: take("sign-method")
            .and_then(|name| name.parse::<SigningMethod>().ok())
            .ok_or_else(|| refused("auth: invalid auth signature method"))?,
        ttl_s,
    };
    if !values.is_empty() {
        let names = values.into_keys().collect::<Vec<_>>().join(",");
        warnings.push(warn("unknown JWT options", "keys", names));
    }
    Ok(config)
}
