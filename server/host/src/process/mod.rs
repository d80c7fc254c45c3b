// SPDX-License-Identifier: Apache-2.0
//! The process as the operating system sees it.

pub mod exit;
pub mod failpoints;
pub mod protections;
#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
pub(crate) mod recovery_request;
pub mod rlimits;
pub mod signals;
pub mod systemd;

pub use recovery_request::{
    RecoveryDir, RecoveryReply, RecoveryRequest, StoreState, Successions, SurveyedMember,
};
