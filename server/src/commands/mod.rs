// SPDX-License-Identifier: Apache-2.0
//! The subcommands of `cairn` that run no member.
//!
//! Owns      `cairn cert`, `cairn gateway` and `cairn grpc-proxy`.
//! Never     opens a data directory.

pub mod cert;
pub mod proxy;
