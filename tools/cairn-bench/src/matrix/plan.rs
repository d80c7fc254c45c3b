// SPDX-License-Identifier: Apache-2.0
//! What a run of the matrix measures, and how it reports.
//!
//! Owns      the three sizes of a run.
//! Never     knows the numbers of a size: each workload has its own.

use std::path::PathBuf;
use std::time::Duration;

use super::catalog::Workload;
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
    pub pinned: bool,
    pub dir: PathBuf,
    pub form: Form,
    pub html: Option<PathBuf>,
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
