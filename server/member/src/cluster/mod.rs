// SPDX-License-Identifier: Apache-2.0
//! A member as a part of its cluster.
//!
//! Owns      changes of the membership, the cluster's version, comparisons of data, and the log lines about them.
//! Holds     the promises at the top of each file.
//! Never     opens a connection: `peers` does.

pub(crate) mod compare;
pub(crate) mod events;
pub(crate) mod first_election;
pub(crate) mod journal;
pub(crate) mod membership;
pub(crate) mod priority;
pub(crate) mod progress;
pub(crate) mod removed;
mod rounds;
pub(crate) mod startup_check;
pub(crate) mod version;
