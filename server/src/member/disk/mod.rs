// SPDX-License-Identifier: Apache-2.0
//! A member and its disks.
//!
//! Owns      the data directory, the quota, and what the member does when a disk is full or slow.
//! Holds     the promises at the top of each file.
//! Never     writes the store or the log: the threads do.

pub(super) mod copy_on_write;
pub(super) mod datadir;
pub(super) mod full;
pub(super) mod logwrite;
pub(super) mod quota;
pub(super) mod reserve;
pub(super) mod reserved;
pub(super) mod scrub_position;
pub(super) mod slow;
pub(super) mod space;
