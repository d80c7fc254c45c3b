// SPDX-License-Identifier: Apache-2.0
//! The tokens of `cairn join`, and the records of them at the member that created them.
//!
//! Owns      the text of a token, and its single use.
//! Holds     1. a token serves only the first claim that comes with it. That claim may be retried, until the key that
//!              it has brought is revoked;
//!           2. no file and no error contains a token.
//! Never     leaves this member, so a token needs no quorum and no Raft log entry.

use super::{PkiDir, authority::CERTIFICATES_FILE};
use crate::security::tls::load::{TlsError, certificates};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use cairn_tls::x509::{DAY_S, unix_seconds};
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
/// A record stays this long after its token expires, so that a late caller learns why it is refused.
const RECORD_RETENTION_S: i64 = DAY_S as i64;
/// The id of a token is this much of the hash of its secret.
const ID_CHARS: usize = 8;
/// A token whose creation time is further in the future than this was created under clock skew.
const CLOCK_STEP_S_MAX: i64 = 60;

pub type Secret = [u8; SECRET_BYTES];

pub fn random_secret() -> Secret {
    let mut secret = Secret::default();
    getrandom::fill(&mut secret).expect("Linux has random numbers");
    secret
}

/// It has no `Debug` and no `Display`, so that it reaches no log by mistake.
pub struct JoinToken {
    /// The first bytes of the SHA-256 of the CA's certificate.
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

    /// Returns an identifier for the token that grants no access.
    pub fn id(&self) -> String {
        id_of(&record_name(&self.secret))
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

/// Why a member rejects a token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum JoinRefusal {
    #[error(
        "it did not make this token, or it was withdrawn: use the address that was printed with the token"
    )]
    Unknown,
    #[error("the token has expired: `cairn token` on a member prints a new one")]
    Expired,
    #[error("the token was used already: `cairn token` on a member prints a new one")]
    Used,
    #[error("this address has made too many attempts: try again in a minute")]
    TooManyAttempts,
    #[error("it cannot admit members now: read its log, and try again")]
    Unavailable,
    #[error("this machine has the authority of another cluster")]
    OtherCluster,
    /// The caller retries with new keys.
    #[error("the keys of this machine were revoked")]
    KeysRevoked,
    #[error("the clock of this machine is {} s {} its own: set the clocks, and try again", .0.abs(), if *.0 > 0 { "ahead of" } else { "behind" })]
    ClockOff(i64),
}

/// The information about a token that is not secret.
#[derive(Serialize)]
pub struct TokenStatus {
    pub id: String,
    /// `open`, `used` or `expired`.
    pub state: &'static str,
    /// Unix time.
    pub expires_s: i64,
}

#[derive(Serialize, Deserialize)]
pub struct TokenRecord {
    #[serde(default)]
    created_s: i64,
    expires_s: i64,
    /// The hash of the claim that has used the token.
    used_by: Option<String>,
    /// The id of the key that the claim has brought last.
    #[serde(default)]
    pub key_id: Option<String>,
}

impl TokenRecord {
    fn has_expired(&self, now_s: i64) -> bool {
        !(self.created_s - CLOCK_STEP_S_MAX..self.expires_s).contains(&now_s)
    }
}

fn hash(secret: &Secret) -> String {
    URL_SAFE_NO_PAD.encode(Sha256::digest(secret))
}

fn record_name(secret: &Secret) -> String {
    format!("{RECORD_PREFIX}{}", hash(secret))
}

/// The name of a record may begin with a hyphen, which a command line would take for a flag.
fn id_of(record_name: &str) -> String {
    format!("{:.ID_CHARS$x}", Sha256::digest(record_name))
}

impl PkiDir {
    pub fn is_pinned_by(&self, token: &JoinToken) -> bool {
        let authorities = certificates(&self.file(CERTIFICATES_FILE)).unwrap_or_default();
        authorities.iter().any(|authority| token.pins(authority))
    }

    pub fn create_token(&self, ttl: Duration) -> Result<JoinToken, TlsError> {
        let now_s = unix_seconds(SystemTime::now());
        // Without the lock, the member could drop the authority and its tokens before this record is there.
        let _lock = self.lock()?;
        // A record that cannot be removed does no harm, and the next call tries again.
        drop(self.remove_tokens(|token| token.expires_s < now_s - RECORD_RETENTION_S));
        let authority = self.authorities()?.remove(0);
        let pin = *Sha256::digest(authority.certificate).first_chunk().expect("a hash is longer");
        let token = JoinToken { pin, secret: random_secret() };
        let expires_s = now_s.saturating_add_unsigned(ttl.as_secs());
        let record = TokenRecord { created_s: now_s, expires_s, used_by: None, key_id: None };
        self.write_json(&record_name(&token.secret), &record)?;
        Ok(token)
    }

    /// Returns the tokens with the names of their records, in order of expiry.
    fn token_records(&self) -> Result<Vec<(String, TokenStatus)>, TlsError> {
        let now_s = unix_seconds(SystemTime::now());
        let files =
            fs::read_dir(&self.0).map_err(|source| TlsError::Read { file: self.0.clone(), source })?;
        let names = files.flatten().filter_map(|entry| entry.file_name().into_string().ok());
        let mut tokens = Vec::new();
        for name in names.filter(|name| name.starts_with(RECORD_PREFIX)) {
            // A record that cannot be read admits nobody.
            let Ok(record) = self.read_json::<TokenRecord>(&name) else { continue };
            let state = match record.used_by {
                Some(_) => "used",
                None if record.has_expired(now_s) => "expired",
                None => "open",
            };
            let status = TokenStatus { id: id_of(&name), state, expires_s: record.expires_s };
            tokens.push((name, status));
        }
        tokens.sort_by_key(|(_, status)| status.expires_s);
        Ok(tokens)
    }

    pub fn tokens(&self) -> Result<Vec<TokenStatus>, TlsError> {
        Ok(self.token_records()?.into_iter().map(|(_, status)| status).collect())
    }

    /// Returns the tokens that it has revoked.
    pub fn withdraw_tokens(
        &self,
        is_meant: impl Fn(&TokenStatus) -> bool,
    ) -> Result<Vec<TokenStatus>, TlsError> {
        let _lock = self.lock()?;
        self.remove_tokens(is_meant)
    }

    /// The caller holds the lock.
    pub(super) fn remove_tokens(
        &self,
        is_meant: impl Fn(&TokenStatus) -> bool,
    ) -> Result<Vec<TokenStatus>, TlsError> {
        let meant = self.token_records()?.into_iter().filter(|(_, status)| is_meant(status));
        meant.map(|(name, status)| self.remove(&name).map(|()| status)).collect()
    }

    /// Returns the record of a token that this claim may use now.
    pub fn check_token(
        &self,
        secret: &Secret,
        claim: &Secret,
        now: SystemTime,
    ) -> Result<Result<TokenRecord, JoinRefusal>, TlsError> {
        let name = record_name(secret);
        if !self.file(&name).exists() {
            return Ok(Err(JoinRefusal::Unknown));
        }
        let record: TokenRecord = self.read_json(&name)?;
        if record.used_by.as_ref().is_some_and(|first| *first != hash(claim)) {
            return Ok(Err(JoinRefusal::Used));
        }
        if record.has_expired(unix_seconds(now)) {
            return Ok(Err(JoinRefusal::Expired));
        }
        Ok(Ok(record))
    }

    /// Uses a token for the machine with this key.
    pub fn redeem(
        &self,
        secret: &Secret,
        claim: &Secret,
        key_id: Option<String>,
        now: SystemTime,
    ) -> Result<Result<(), JoinRefusal>, TlsError> {
        let _lock = self.lock()?;
        let record = match self.check_token(secret, claim, now)? {
            Ok(record) => TokenRecord { used_by: Some(hash(claim)), key_id, ..record },
            Err(refusal) => return Ok(Err(refusal)),
        };
        self.write_json(&record_name(secret), &record).map(Ok)
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::{authority::Authority, test_support::founded},
        *,
    };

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
    fn a_token_ends_with_the_authority_that_it_pins() {
        let (_home, pki) = founded();
        let old = pki.authorities().expect("one").remove(0);
        let new = Authority::generate().expect("made");
        pki.create_token(TTL).expect("a token");
        pki.keep_key(&new).expect("kept");
        pki.trust(&[&old.pem(), &new.pem()]).expect("trusted");
        assert_eq!(pki.tokens().expect("listed").len(), 1);

        pki.trust(&[&new.pem()]).expect("trusted");
        assert_eq!(pki.tokens().expect("listed").len(), 0);

        assert!(pki.create_token(TTL).expect("a token").pins(&new.certificate));
        pki.trust(&[&new.pem()]).expect("trusted");
        assert_eq!(pki.tokens().expect("listed").len(), 1);
    }

    #[test]
    fn a_token_serves_its_first_claim_until_it_expires() {
        let ((_home, pki), now) = (founded(), SystemTime::now());
        let token = pki.create_token(TTL).expect("a token");
        let redeem =
            |secret, claim, now| pki.redeem(secret, &[claim; SECRET_BYTES], None, now).expect("no fault");
        assert_eq!(redeem(&[0; SECRET_BYTES], 1, now), Err(JoinRefusal::Unknown));
        assert_eq!(redeem(&token.secret, 2, now + TTL * 2), Err(JoinRefusal::Expired));
        assert_eq!(redeem(&token.secret, 2, now - TTL), Err(JoinRefusal::Expired), "its clock was ahead");
        assert_eq!(
            [1, 2, 1].map(|claim| redeem(&token.secret, claim, now)),
            [Ok(()), Err(JoinRefusal::Used), Ok(())]
        );
        assert_eq!(pki.withdraw_tokens(|status| status.id == token.id()).expect("removed")[0].state, "used");
        assert_eq!(redeem(&token.secret, 1, now), Err(JoinRefusal::Unknown));
    }
}
