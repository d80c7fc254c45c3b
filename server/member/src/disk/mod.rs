// SPDX-License-Identifier: Apache-2.0
//! A member and its disks.
//!
//! Owns      the data directory, the quota, and what the member does when a disk is full or slow.
//! Holds     the promises at the top of each file.
//! Never     writes the store or the log: the threads do.

pub(crate) mod copy_on_write;
pub(crate) mod datadir;
pub(crate) mod full;
pub(crate) mod logwrite;
pub(crate) mod quota;
pub(crate) mod reserve;
pub(crate) mod reserved;
pub(crate) mod scrub_position;
pub(crate) mod slow;
pub(crate) mod space;
