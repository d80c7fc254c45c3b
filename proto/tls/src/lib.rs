// SPDX-License-Identifier: Apache-2.0
//! The checks of certificates that the daemon and the tools share.
//!
//! Owns      which chains are trusted, which keys can be used, and the reasons in Go's words.
//! Holds     a chain gets the verdict of Go's `crypto/x509`. The tests in `server/src/tls/table.rs` list the
//!           exceptions.
//! Never     reads a file, opens a socket, or knows a flag.

mod authorities;
mod chain;
mod keys;
mod reasons;
mod servers;
pub mod x509;

pub use authorities::{Authorities, check_host};
pub use chain::{End, Invalid, Link};
pub use keys::why_not_private;
pub use reasons::reason;
pub use servers::Anyone;
