// SPDX-License-Identifier: Apache-2.0
//! A continuous backup as it lies in a directory or a bucket. `docs/file-format.md` has the layout.
//!
//! A *timeline* (`Line` in the code) is one history of one cluster. It has *bases*, each a whole store in numbered
//! parts, and *segments*, each the changes between two positions. A base and an unbroken run of segments give a
//! *point*.
//!
//! Owns      the choice of the objects to read, join and remove. Their format comes from `layout`.
//! Never     talks to a cluster.

mod cache;
mod chain;
pub(crate) mod joining;
pub(crate) mod lines;
mod plan;
pub mod point;
pub mod reader;
pub mod rebuild;
mod refusal;
pub mod retention;
pub(crate) mod scrub;
mod snapshots_beside;
mod times;
mod trust;

pub use crate::layout::{catalog, name, object};
pub use chain::Fork;
pub use lines::cluster_name;
pub use plan::plan_point;
pub use scrub::{ScrubReport, scrub_line};
