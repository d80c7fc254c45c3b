// SPDX-License-Identifier: Apache-2.0
//! The sizes and times of a demonstration.
//!
//! Owns      the variables `CAIRN_LARGE_*`. Only a full run reads them.
//! Never     chooses a default: each demonstration has its own.

use std::time::Duration;

use cairn_tests::scale;

pub(super) const MB: u64 = 1_000_000;

#[derive(Clone, Debug)]
pub(super) struct Settings {
    /// `CAIRN_LARGE_STORE_MB`: the size of each member's store after the fill.
    pub store_bytes: u64,
    /// `CAIRN_LARGE_MEMORY_MB`: the memory of all members together, with their page cache. 0 sets no limit.
    pub memory_bytes: u64,
    /// `CAIRN_LARGE_NODES`: the number of nodes in the load.
    pub nodes: u64,
    /// `CAIRN_LARGE_SECONDS`: the length of the steady load.
    pub steady: Duration,
    /// `CAIRN_LARGE_COMPACT_SECONDS`: the time between two compactions.
    pub compact_every: Duration,
    /// `CAIRN_LARGE_STEP_SECONDS`: a step fails after this time. The steady load comes on top of it.
    pub step_timeout: Duration,
    /// `CAIRN_LARGE_SKIP`: the names of steps to leave out, with commas between them.
    pub skipped: Vec<String>,
}

impl Settings {
    /// Returns `tiny` in CI. In a full run it returns `full`, as far as no variable replaces it.
    pub(super) fn choose(tiny: Settings, full: Settings) -> Settings {
        if !scale::is_full() {
            return tiny;
        }
        let bytes = |name, default| number(name).map_or(default, |mb| mb * MB);
        let time = |name, default| number(name).map_or(default, Duration::from_secs);
        let names = |list: String| list.split(',').map(str::to_owned).collect();
        Settings {
            store_bytes: bytes("CAIRN_LARGE_STORE_MB", full.store_bytes),
            memory_bytes: bytes("CAIRN_LARGE_MEMORY_MB", full.memory_bytes),
            nodes: number("CAIRN_LARGE_NODES").unwrap_or(full.nodes),
            steady: time("CAIRN_LARGE_SECONDS", full.steady),
            compact_every: time("CAIRN_LARGE_COMPACT_SECONDS", full.compact_every),
            step_timeout: time("CAIRN_LARGE_STEP_SECONDS", full.step_timeout),
            skipped: std::env::var("CAIRN_LARGE_SKIP").map_or(full.skipped, names),
        }
    }

    /// Returns the longest time that a step may take.
    pub(super) fn longest_step(&self) -> Duration {
        self.steady + self.step_timeout
    }
}

/// `CAIRN_LARGE_SAMPLES`: a file of real objects, from which `cairn-bench` makes the values.
pub(super) fn samples() -> Option<String> {
    if scale::is_full() { std::env::var("CAIRN_LARGE_SAMPLES").ok() } else { None }
}

fn number(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    Some(text.parse().unwrap_or_else(|_| panic!("{variable} must be a whole number, not {text:?}")))
}
