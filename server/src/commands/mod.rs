// SPDX-License-Identifier: Apache-2.0
//! The subcommands of `cairn` that run no member.

#[allow(clippy::disallowed_methods, reason = "a command serves nobody")]
pub mod cert;
pub mod proxy;
#[allow(clippy::disallowed_methods, reason = "a command serves nobody")]
pub mod setup;
pub mod takeover;
