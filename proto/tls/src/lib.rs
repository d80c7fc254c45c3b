// SPDX-License-Identifier: Apache-2.0
//! Certificate verification that Cairn's server, client and tools share.
//!
//! Owns      which chains are trusted, which keys can be used, and the error messages, which match Go's.
//! Holds     a chain gets the verdict of Go's `crypto/x509`. The tests in `server/host/src/security/tls/table.rs` list the
//!           exceptions.
//! Never     opens a socket, knows a flag, or puts the content of a file into an error.

mod authorities;
mod chain;
mod keys;
mod pem;
mod reasons;
mod servers;
mod signatures;
pub mod x509;

pub use authorities::{TrustStore, check_host};
pub use chain::{ChainCertificate, ChainError, ConnectionSide};
pub use keys::{IdentityError, certified_key, explain_unusable_private_key};
pub use pem::{PemError, parse_certificates, read_certificates};
pub use reasons::describe_error;
pub use servers::AcceptAnyServer;
pub use signatures::{check_tls12, check_tls13};
