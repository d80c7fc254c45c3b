// SPDX-License-Identifier: Apache-2.0
//! What a run of the matrix measures, and how it reports.
//!
//! Owns      the three sizes of a run.
//! Never     knows the numbers of a size: each workload has its own.

use std::path::PathBuf;
use std::time::Duration;

use super::catalog::{Workload, WorkloadGroup};
use crate::server::ServerSpec;

pub struct MatrixPlan {
    /// One or two servers. The last one is judged.
    pub sides: Vec<ServerSpec>,
    pub workloads: Vec<&'static Workload>,
    pub size: RunSize,
    pub rounds: usize,
    /// The length of a window.
    pub length: Duration,
    /// The number of keys in the large store.
    pub keys: u64,
    pub floods: FloodPlan,
    pub pinned: bool,
    pub dir: PathBuf,
    pub format: OutputFormat,
    pub html: Option<PathBuf>,
}

impl MatrixPlan {
    pub fn rounds_of(&self, group: WorkloadGroup) -> usize {
        match group {
            // Sizes on disk hardly vary, and take long to reach.
            WorkloadGroup::Disk => 1,
            _ if group.has_floods() => self.floods.rounds,
            _ => self.rounds,
        }
    }
}

/// The groups with floods need longer windows than the others, so they have fewer rounds.
pub struct FloodPlan {
    /// At most the rounds of the plan.
    pub rounds: usize,
    /// The length of a window.
    pub length: Duration,
    /// The size of all values in the store before the first flood.
    pub store_mib: u64,
}

#[derive(Clone, Copy)]
pub enum RunSize {
    Quick,
    Usual,
    Full,
}

impl RunSize {
    pub fn pick<T>(self, quick: T, usual: T, full: T) -> T {
        match self {
            RunSize::Quick => quick,
            RunSize::Usual => usual,
            RunSize::Full => full,
        }
    }
}

#[derive(Clone, Copy)]
pub enum OutputFormat {
    Text,
    Markdown,
    Json,
}
