// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not offered to other programs, and may change in any release.
//!
//! Owns      the list of those items.
//! Never     has a function.

pub use crate::memory::limit::request_memory_bytes_max;
pub use crate::net::transport::http2::acceptor::Http2Acceptor;
pub use crate::security::pki::ca_files::{CaFiles, is_ca_key_missing};

/// Turns on the assertions that are too costly for a release, in crates that are built without debug assertions.
pub const IS_TEST_BUILD: bool = cfg!(feature = "test-support");
