// SPDX-License-Identifier: Apache-2.0
//! Why a stream or a connection ends.
//!
//! Owns      the codes that this server sends (RFC 9113, section 7).
//! Holds     a reason is a fixed text, so no byte of a client reaches the log output through it.

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorCode {
    NoError = 0,
    Protocol = 1,
    Internal = 2,
    FlowControl = 3,
    StreamClosed = 5,
    FrameSize = 6,
    RefusedStream = 7,
    Cancel = 8,
    Compression = 9,
    EnhanceYourCalm = 11,
}

/// The end of a connection. The client gets both fields in a GOAWAY frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{reason}")]
pub struct ConnectionError {
    pub code: ErrorCode,
    pub reason: &'static str,
}

impl ErrorCode {
    pub(crate) const fn because(self, reason: &'static str) -> ConnectionError {
        ConnectionError { code: self, reason }
    }
}
