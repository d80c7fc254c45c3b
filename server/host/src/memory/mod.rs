// SPDX-License-Identifier: Apache-2.0
//! The budget for all memory that clients make the process use.
//!
//! Code that allocates for a client first takes a [`Reservation`] from that client's [`Account`]. The [`MemoryBudget`]
//! is divided into pools, so that a request never waits for memory that only its own response could free.

mod account;
mod budget;
#[allow(clippy::disallowed_methods, reason = "the files of a cgroup are in memory")]
pub(crate) mod limit;
#[cfg(test)]
mod tests;

pub use account::{Account, Reservation};
pub use budget::{MemoryBudget, MemoryPool, PoolStats};
pub use limit::{
    BudgetTooSmall, budget_bytes, default_budget_bytes, overlay_bytes_max, request_memory_bytes_max,
};
