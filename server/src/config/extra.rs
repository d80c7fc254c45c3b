// SPDX-License-Identifier: Apache-2.0
//! The flags that have no field in [`Config`](super::Config), because a released struct cannot get one.
//!
//! Owns      [`ExtraConfig`].
//! Holds     it can get new fields in any release.
//! Never     refuses a value: `given` has checked its type.

use super::{Reader, given::Given};

/// The settings of the daemon beside [`Config`](super::Config).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ExtraConfig {
    /// `--watch-gather-revisions`: a busy Watch stream may send several revisions in one response.
    pub gather_revisions: bool,
}

impl ExtraConfig {
    pub fn new(given: &Given) -> ExtraConfig {
        ExtraConfig { gather_revisions: Reader { given }.bool("watch-gather-revisions") }
    }
}

impl Default for ExtraConfig {
    fn default() -> ExtraConfig {
        ExtraConfig { gather_revisions: true }
    }
}
