// SPDX-License-Identifier: Apache-2.0
//! A member as a part of its cluster.
//!
//! Owns      changes of the membership, the cluster's version, comparisons of data, and the log lines about them.
//! Holds     the promises at the top of each file.
//! Never     opens a connection: `peers` does.

pub(super) mod compare;
pub(super) mod events;
pub(super) mod first_election;
pub(super) mod journal;
pub(super) mod membership;
pub(super) mod priority;
pub(super) mod progress;
pub(super) mod removed;
mod rounds;
pub(super) mod startup_check;
pub(super) mod version;
