// SPDX-License-Identifier: Apache-2.0
//! What a member reports about itself, apart from its log output.
//!
//! Owns      metrics, traces and health checks.
//! Never     changes a member.

pub(crate) mod cert_expiry;
pub(crate) mod health;
pub mod metrics;
pub(crate) mod observer;
pub(crate) mod origin;
#[cfg(feature = "traces")]
pub(crate) mod traces;
