// SPDX-License-Identifier: Apache-2.0
//! A continuous backup as it lies in a directory or a bucket. `docs/file-format.md` has the layout.
//!
//! A *line* is one history of one cluster. It has *bases*, each a whole store in numbered parts, and *segments*, each
//! the changes between two positions. A base and an unbroken run of segments give a *point*.
//!
//! Owns      the names, the bytes and the choice of objects.
//! Holds     an object is written once under a name that says what it has, so a listing shows what can be restored.
//! Never     talks to a cluster.

mod cache;
pub mod catalog;
pub(crate) mod joining;
pub mod name;
pub mod object;
pub mod point;
pub mod reader;
pub mod rebuild;
mod refusal;
pub mod retention;
mod times;
