// SPDX-License-Identifier: Apache-2.0
//! The headers that a call reads.
//!
//! Owns      their names, and the form of `grpc-timeout`.
//! Holds     of two fields with one name, the first counts.

use super::status::{INTERNAL, RpcStatus};
use http::HeaderMap;
use std::time::Duration;

#[derive(Default)]
pub(crate) struct CallMetadata<'h> {
    pub token: Option<&'h [u8]>,
    pub authorization: Option<&'h [u8]>,
    pub client_version: Option<&'h [u8]>,
    pub has_leader: Option<&'h [u8]>,
    pub traceparent: Option<&'h [u8]>,
    pub encoding: Option<&'h [u8]>,
    /// A member has passed the call on, so the certificate of the connection is not the caller's.
    pub forwarded: Option<&'h [u8]>,
    /// A web page has made the call, so the certificate of the connection is the browser's.
    pub(super) origin: Option<&'h [u8]>,
    accepted_encodings: Option<&'h [u8]>,
    user_agent: Option<&'h [u8]>,
    timeout: Option<&'h [u8]>,
}

impl<'h> FromIterator<(&'h [u8], &'h [u8])> for CallMetadata<'h> {
    fn from_iter<I: IntoIterator<Item = (&'h [u8], &'h [u8])>>(fields: I) -> CallMetadata<'h> {
        let mut metadata = CallMetadata::default();
        for (name, value) in fields {
            let slot = match name {
                b"token" => &mut metadata.token,
                b"authorization" => &mut metadata.authorization,
                b"client-api-version" => &mut metadata.client_version,
                b"hasleader" => &mut metadata.has_leader,
                b"traceparent" => &mut metadata.traceparent,
                b"grpc-encoding" => &mut metadata.encoding,
                b"grpc-accept-encoding" => &mut metadata.accepted_encodings,
                b"cairn-forwarded" => &mut metadata.forwarded,
                b"origin" => &mut metadata.origin,
                b"grpc-timeout" => &mut metadata.timeout,
                b"user-agent" => &mut metadata.user_agent,
                _ => continue,
            };
            slot.get_or_insert(value);
        }
        metadata
    }
}

impl CallMetadata<'_> {
    pub(crate) fn from_headers(headers: &HeaderMap) -> CallMetadata<'_> {
        headers.iter().map(|(name, value)| (name.as_str().as_bytes(), value.as_bytes())).collect()
    }

    /// Returns whether the caller is etcd's Go client, which retries any call after [`cairn_core::RETRY_ELSEWHERE`].
    pub(super) fn is_go_client(&self) -> bool {
        // A program may put its own name before that of the library.
        let library = || self.user_agent?.rsplit(|byte| *byte == b' ').next();
        self.client_version.is_some() && library().is_some_and(|library| library.starts_with(b"grpc-go/"))
    }

    pub(super) fn requires_leader(&self) -> bool {
        self.has_leader == Some(b"true")
    }

    pub(crate) fn accepts_gzip(&self) -> bool {
        self.accepted_encodings
            .is_some_and(|list| list.split(|&byte| byte == b',').any(|name| name.trim_ascii() == b"gzip"))
    }

    /// Parses `grpc-timeout`: at most eight digits and a unit. An empty one is absent, as in etcd under TLS.
    pub(crate) fn timeout(&self) -> Result<Option<Duration>, RpcStatus> {
        let Some((unit, digits)) = self.timeout.and_then(<[u8]>::split_last) else {
            return Ok(None);
        };
        let malformed = || RpcStatus::new(INTERNAL, "malformed grpc-timeout");
        if digits.is_empty() || digits.len() > 8 || !digits.iter().all(u8::is_ascii_digit) {
            return Err(malformed());
        }
        let number = digits.iter().fold(0u64, |number, digit| number * 10 + u64::from(digit - b'0'));
        Ok(Some(match unit {
            b'H' => Duration::from_secs(number * 3600),
            b'M' => Duration::from_secs(number * 60),
            b'S' => Duration::from_secs(number),
            b'm' => Duration::from_millis(number),
            b'u' => Duration::from_micros(number),
            b'n' => Duration::from_nanos(number),
            _ => return Err(malformed()),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_read_as_grpc_writes_them() {
        let timeout =
            |text: &str| CallMetadata::from_iter([(&b"grpc-timeout"[..], text.as_bytes())]).timeout();
        assert_eq!(CallMetadata::default().timeout(), Ok(None));
        assert_eq!(timeout("7S"), Ok(Some(Duration::from_secs(7))));
        assert_eq!(timeout("99999999m"), Ok(Some(Duration::from_millis(99_999_999))));
        assert_eq!(timeout(""), Ok(None));
        for text in ["S", "1", "1x", "-1S", "123456789n"] {
            assert!(timeout(text).is_err(), "{text}");
        }
    }
}
