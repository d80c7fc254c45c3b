// SPDX-License-Identifier: Apache-2.0
//! Keys and names as an operator sees them.
//!
//! Owns      the limit on their length.
//! Holds     hidden characters are escaped.

use cairn_common::syntax::escape_bytes;

/// Facts have this much of a key or a name.
const NAME_BYTES_MAX: usize = 128;

/// Returns a key or a name as facts have it.
pub fn printable(name: impl AsRef<[u8]>) -> String {
    match name.as_ref().split_at_checked(NAME_BYTES_MAX) {
        Some((start, [_, ..])) => escape_bytes(start) + "…",
        _ => escape_bytes(name.as_ref()),
    }
}
