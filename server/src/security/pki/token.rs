// SPDX-License-Identifier: Apache-2.0
//! The tokens of `cairn join`, and the records of them at the member that made them.
//!
//! Owns      the text of a token, and its one use.
//! Holds     1. a token serves only the first claim that comes with it. That claim may repeat it;
//!           2. no file and no error has a token.
//! Never     leaves this member, so a token needs no quorum and no kind of log entry.

use super::PkiDir;
use crate::security::tls::{
    load::TlsError,
    x509::{DAY_S, unix_seconds},
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{
    fs,
    str::FromStr,
    time::{Duration, SystemTime},
};

const PREFIX: &str = "cairn1-";
const RECORD_PREFIX: &str = "token-";
const PIN_BYTES: usize = 16;
const SECRET_BYTES: usize = 16;
/// A record stays this long after its end, so that a late caller hears why it is refused.
const RECORD_KEPT_S: i64 = DAY_S as i64;

pub type Secret = [u8; SECRET_BYTES];

pub fn random_secret() -> Secret {
    let mut secret = Secret::default();
    getrandom::fill(&mut secret).expect("Linux has random numbers");
    secret
}

/// It has no `Debug` and no `Display`, so that it reaches no log by mistake.
pub struct JoinToken {
    /// The first bytes of the SHA-256 of the authority's certificate.
    pin: [u8; PIN_BYTES],
    pub secret: Secret,
}

#[derive(Debug, PartialEq, thiserror::Error)]
#[error("the token is mistyped or cut short: copy it again")]
pub struct MistypedToken;

impl JoinToken {
    pub fn pins(&self, authority: &[u8]) -> bool {
        Sha256::digest(authority).starts_with(&self.pin)
    }

    pub fn reveal(&self) -> String {
        let body = [self.pin, self.secret].concat();
        format!(
            "{PREFIX}{}",
            URL_SAFE_NO_PAD.encode([&body[..], &crc32fast::hash(&body).to_le_bytes()].concat())
        )
    }
}

impl FromStr for JoinToken {
    type Err = MistypedToken;

    fn from_str(text: &str) -> Result<JoinToken, MistypedToken> {
        let parse = || {
            let bytes = URL_SAFE_NO_PAD.decode(text.trim().strip_prefix(PREFIX)?).ok()?;
            let (pin, rest) = bytes.split_first_chunk()?;
            Some(JoinToken { pin: *pin, secret: *rest.first_chunk()? })
        };
        parse().filter(|token| token.reveal() == text.trim()).ok_or(MistypedToken)
    }
}

/// Why a member admits nobody with a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinRefusal {
    #[error("it did not make this token: use the address that was printed with the token")]
    Unknown,
    #[error("the token has expired: `cairn token` on a member prints a new one")]
    Expired,
    #[error("the token was used already: `cairn token` on a member prints a new one")]
    Used,
    #[error("this address has made too many attempts: try again in a minute")]
    TooManyAttempts,
    #[error("it cannot admit members now: read its log, and try again")]
    Unavailable,
}

#[derive(Serialize, Deserialize)]
struct TokenRecord {
    expires_s: i64,
    /// The hash of the claim that has used the token.
    used_by: Option<String>,
}

fn hash(secret: &Secret) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(secret))
}

impl PkiDir {
    pub fn is_pinned_by(&self, token: &JoinToken) -> bool {
        self.certificate("ca").is_ok_and(|authority| token.pins(&authority))
    }

    pub fn create_token(&self, ttl: Duration) -> Result<JoinToken, TlsError> {
        let now_s = unix_seconds(SystemTime::now());
        self.remove_tokens_before(now_s - RECORD_KEPT_S);
        let pin = *Sha256::digest(self.certificate("ca")?).first_chunk().expect("a hash is longer");
        let token = JoinToken { pin, secret: random_secret() };
        let record = TokenRecord { expires_s: now_s.saturating_add_unsigned(ttl.as_secs()), used_by: None };
        self.write_json(&format!("{RECORD_PREFIX}{}", hash(&token.secret)), &record)?;
        Ok(token)
    }

    /// A record that cannot be removed does no harm, and the next call tries again.
    fn remove_tokens_before(&self, end_s: i64) {
        let names = fs::read_dir(&self.0)
            .into_iter()
            .flatten()
            .flatten()
            .filter_map(|entry| entry.file_name().into_string().ok());
        for name in names.filter(|name| name.starts_with(RECORD_PREFIX)) {
            if self.read_json(&name).is_ok_and(|record: TokenRecord| record.expires_s < end_s) {
                drop(fs::remove_file(self.file(&name)));
            }
        }
    }

    /// Uses a token. The caller must make only one such call at a time.
    pub(super) fn redeem(
        &self,
        secret: &Secret,
        claim: &Secret,
        now: SystemTime,
    ) -> Result<Result<(), JoinRefusal>, TlsError> {
        let name = format!("{RECORD_PREFIX}{}", hash(secret));
        if !self.file(&name).exists() {
            return Ok(Err(JoinRefusal::Unknown));
        }
        let (record, claim): (TokenRecord, _) = (self.read_json(&name)?, hash(claim));
        if record.used_by.as_ref().is_some_and(|first| *first != claim) {
            return Ok(Err(JoinRefusal::Used));
        }
        if unix_seconds(now) >= record.expires_s {
            return Ok(Err(JoinRefusal::Expired));
        }
        self.write_json(&name, &TokenRecord { used_by: Some(claim), ..record }).map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::tests::founded, *};

    const TTL: Duration = Duration::from_secs(900);

    #[test]
    fn each_wrong_or_missing_character_is_noticed() {
        let text = founded().1.create_token(TTL).expect("a token").reveal();
        assert!(format!(" {text}\r\n").parse::<JoinToken>().is_ok());
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            for middle in [other, ""] {
                assert!(
                    [&text[..at], middle, &text[at + 1..]].concat().parse::<JoinToken>().is_err(),
                    "{at}"
                );
            }
        }
    }

    #[test]
    fn a_token_serves_its_first_claim_until_it_expires() {
        let ((_home, pki), now) = (founded(), SystemTime::now());
        let token = pki.create_token(TTL).expect("a token");
        let redeem = |secret, claim, now| pki.redeem(secret, &[claim; SECRET_BYTES], now).expect("no fault");
        assert_eq!(redeem(&[0; SECRET_BYTES], 1, now), Err(JoinRefusal::Unknown));
        assert_eq!(redeem(&token.secret, 2, now + TTL * 2), Err(JoinRefusal::Expired));
        assert_eq!(
            [1, 2, 1].map(|claim| redeem(&token.secret, claim, now)),
            [Ok(()), Err(JoinRefusal::Used), Ok(())]
        );
        pki.remove_tokens_before(i64::MAX);
        assert_eq!(redeem(&token.secret, 1, now), Err(JoinRefusal::Unknown));
    }
}
