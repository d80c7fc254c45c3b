// SPDX-License-Identifier: Apache-2.0
//! The subcommands of `cairn` that run no member.
//!
//! Owns      `cairn init`, `join`, `token`, `dev`, `cert`, `gateway` and `grpc-proxy`.
//! Never     opens a data directory.

#[allow(clippy::disallowed_methods, reason = "a command serves nobody")]
pub mod cert;
pub mod proxy;
#[allow(clippy::disallowed_methods, reason = "a command serves nobody")]
pub mod setup;
