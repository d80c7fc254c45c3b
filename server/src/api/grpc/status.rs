// SPDX-License-Identifier: Apache-2.0
//! The result of a call: a code and a text.
//!
//! It never defines an error message: `cairn_proto::errors` has those that clients compare.

pub use crate::telemetry::metrics::CODES;
use cairn_core::limits::rate::RateExceeded;
use cairn_host::net::transport::body::ResponseBody;
use cairn_proto::errors::{self, WireError};
use http::Response;
use std::borrow::Cow;

pub const CANCELED: u32 = 1;
pub const UNKNOWN: u32 = 2;
pub const DEADLINE_EXCEEDED: u32 = 4;
pub const RESOURCE_EXHAUSTED: u32 = 8;
pub const UNIMPLEMENTED: u32 = 12;
pub const INTERNAL: u32 = 13;

/// The result of a call.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RpcStatus {
    pub code: u32,
    pub message: Cow<'static, str>,
}

impl From<WireError> for RpcStatus {
    fn from(error: WireError) -> RpcStatus {
        RpcStatus { code: error.code, message: Cow::Borrowed(error.text) }
    }
}

impl From<RateExceeded> for RpcStatus {
    fn from(error: RateExceeded) -> RpcStatus {
        RpcStatus::new(RESOURCE_EXHAUSTED, error.to_string())
    }
}

impl From<RpcStatus> for tonic::Status {
    fn from(status: RpcStatus) -> tonic::Status {
        tonic::Status::new(tonic::Code::from(status.code as i32), status.message)
    }
}

impl RpcStatus {
    pub fn new(code: u32, message: impl Into<Cow<'static, str>>) -> RpcStatus {
        RpcStatus { code, message: message.into() }
    }

    pub(super) fn from_tonic(status: &tonic::Status) -> RpcStatus {
        RpcStatus::new(status.code() as u32, status.message().to_owned())
    }

    /// Removes the code and keeps the text, as lock and election do (LOCK-11). A stop stays Unavailable, and so does
    /// a timeout, after which the key may still be created.
    pub(crate) fn without_code(self) -> RpcStatus {
        match self.code {
            CANCELED | DEADLINE_EXCEEDED => self,
            _ if self.is_caused_by_stop() || self.message.starts_with(errors::TIMEOUT.text) => self,
            _ => RpcStatus { code: UNKNOWN, message: self.message },
        }
    }

    /// Makes a response that has only headers.
    pub fn response(self) -> Response<ResponseBody> {
        tonic::Status::from(self).into_http::<tonic::body::Body>().map(ResponseBody::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_and_codes_reach_the_headers() {
        let headers = |status: RpcStatus| status.response().headers().clone();
        let rejection = headers(errors::COMPACTED.into());
        assert_eq!(
            (&rejection["content-type"], &rejection["grpc-status"]),
            (&"application/grpc".parse().expect("a value"), &11.into())
        );
        let awkward = headers(RpcStatus::new(UNKNOWN, "50% done\nü"));
        let decoded = tonic::Status::from_header_map(&awkward).expect("a status");
        assert_eq!(decoded.message(), "50% done\nü");
    }

    // rule: LOCK-11
    #[test]
    fn only_a_timeout_keeps_its_code() {
        assert_eq!(
            RpcStatus::from(errors::LEASE_NOT_FOUND).without_code(),
            RpcStatus::from(errors::LOCK_LEASE_NOT_FOUND)
        );
        for late in [errors::CONTEXT_DEADLINE_EXCEEDED, errors::TIMEOUT].map(RpcStatus::from) {
            assert_eq!(late.clone().without_code(), late);
        }
    }
}
