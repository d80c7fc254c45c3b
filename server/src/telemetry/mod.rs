// SPDX-License-Identifier: Apache-2.0
//! What a member reports about itself: metrics, traces and health checks.

pub(crate) mod cert_expiry;
pub(crate) mod health;
pub mod metrics;
pub(crate) mod observer;
pub(crate) mod origin;
#[cfg(feature = "traces")]
pub(crate) mod traces;
