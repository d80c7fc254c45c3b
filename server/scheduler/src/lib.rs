// SPDX-License-Identifier: Apache-2.0
//! The two schedulers that the daemon has beside tokio. `docs/threads.md` shows who runs what.
//!
//! Owns      which thread runs a stage of a write ([`stage`]), and which one polls a connection ([`inline`]).
//! Never     starts a thread, or knows what a stage or a task does.

pub mod inline;
pub mod stage;
mod sync;
