// SPDX-License-Identifier: Apache-2.0
//! The tasks that watch the cluster, and act without a client's request.
//!
//! Owns      comparisons of data, the repair of a running member, the first election, and leadership transfers for
//!           priority or a full disk.
//! Never     spawns itself: the daemon and the handle run these futures.

pub(crate) mod comparison;
pub(crate) mod damage;
pub(crate) mod first_election;
pub(crate) mod full_disk;
pub(crate) mod priority;
