// SPDX-License-Identifier: Apache-2.0
//! Items that are shared between Cairn's crates. They are not public API, and may change in any release.
//!
//! Owns      names on which the members and the tools must agree.
//! Never     has code.

/// The cluster setting with the name that people see.
pub const NAME_SETTING: &str = "cluster-name";

/// A member's refusal of a caller from another cluster begins with these words of etcd.
pub const CLUSTER_MISMATCH: &str = "cluster ID mismatch";
