// SPDX-License-Identifier: Apache-2.0
//! The flags that have no field in [`Config`](super::Config), because a released struct cannot get one.
//!
//! Owns      [`ExtraConfig`].
//! Holds     it can get new fields in any release.
//! Never     refuses a value: `raw` has checked its type.

use super::{FlagReader, raw::RawConfig};

/// The settings of the daemon beside [`Config`](super::Config).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ExtraConfig {
    /// `--watch-gather-revisions`: a busy Watch stream may send several revisions in one response.
    pub gather_revisions: bool,
    /// `--gather-writes`: under a steady load a write may wait up to 2 ms, to share a sync with the next ones.
    pub gather_writes: bool,
    /// `--memory-budget-bytes`: the memory for all clients together. 0 follows the memory limit.
    pub memory_budget_bytes: u64,
}

impl ExtraConfig {
    pub fn new(raw: &RawConfig) -> ExtraConfig {
        let read = FlagReader { raw };
        ExtraConfig {
            gather_revisions: read.bool("watch-gather-revisions"),
            gather_writes: read.bool("gather-writes"),
            memory_budget_bytes: read.uint("memory-budget-bytes"),
        }
    }
}

impl Default for ExtraConfig {
    fn default() -> ExtraConfig {
        ExtraConfig { gather_revisions: true, gather_writes: true, memory_budget_bytes: 0 }
    }
}
