// SPDX-License-Identifier: Apache-2.0
//! What a run of the matrix measures, and how it reports.
//!
//! Owns      the three sizes of a run.
//! Never     knows the numbers of a size: each workload has its own.

use std::path::PathBuf;
use std::time::Duration;

use super::catalog::{Group, Workload};
use crate::server::Spec;

pub struct Plan {
    /// One or two servers. The last one is judged.
    pub sides: Vec<Spec>,
    pub workloads: Vec<&'static Workload>,
    pub size: Size,
    pub rounds: usize,
    /// The length of a window.
    pub length: Duration,
    /// The number of keys in the large store.
    pub keys: u64,
    pub floods: FloodPlan,
    pub pinned: bool,
    pub dir: PathBuf,
    pub form: Form,
    pub html: Option<PathBuf>,
}

impl Plan {
    pub fn rounds_of(&self, group: Group) -> usize {
        match group {
            // Sizes on disk hardly vary, and take long to reach.
            Group::Disk => 1,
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
pub enum Size {
    Quick,
    Usual,
    Full,
}

impl Size {
    pub fn pick<T>(self, quick: T, usual: T, full: T) -> T {
        match self {
            Size::Quick => quick,
            Size::Usual => usual,
            Size::Full => full,
        }
    }
}

#[derive(Clone, Copy)]
pub enum Form {
    Text,
    Markdown,
    Json,
}
