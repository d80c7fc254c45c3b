// SPDX-License-Identifier: Apache-2.0
//! Certificates and signed tokens.

#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
mod file_stamps;
pub mod jwt;
#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
pub mod pki;
pub mod tls;
