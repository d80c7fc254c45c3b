// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not public API, and may change in any release.

pub use crate::keys::explain_unusable_private_key;
pub use crate::pem::{PemError, parse_certificates, read_certificates};
