// SPDX-License-Identifier: Apache-2.0
//! The names in a data directory that show whether Cairn or etcd owns it.
//!
//! Owns      only those names.
//! Never     changes one: releases have stored them.

pub(crate) const SEAL: &str = "proxy";

/// A directory in `snap` that belongs to the seal. It fails the test by which etcd begins.
pub(crate) const GUARD: &str = ".touch";

/// The empty file that makes `member` a directory of Cairn.
pub(crate) const MARK: &str = "CAIRN";

/// The directory of etcd's database.
pub(crate) const SNAP_DIR: &str = "member/snap";

/// Files outside a volume. They show that a store is missing while that volume is not mounted.
pub(crate) const SNAP_NOTE: &str = "member/store-is-in-snap";
pub(crate) const MEMBER_NOTE: &str = "store-is-in-member";
