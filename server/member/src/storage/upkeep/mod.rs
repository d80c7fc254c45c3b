// SPDX-License-Identifier: Apache-2.0
//! The checkpointer's thread, and the jobs that it does between two checkpoints.

pub(crate) mod backlog;
mod checkpoint;
pub(crate) mod checkpointer;
mod compression;
mod defragment;
mod erasure;
mod quota;
#[allow(clippy::disallowed_methods, reason = "it runs on the checkpointer's thread")]
mod renewal;
mod scrubber;
