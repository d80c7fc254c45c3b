// SPDX-License-Identifier: Apache-2.0
//! Certificates and signed tokens.
//!
//! Owns      the keys of this process, and their reloading when the files change.
//! Never     decides what a user may do: `cairn-core` does.

#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
mod file_stamps;
pub mod jwt;
#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
pub mod pki;
pub mod tls;
