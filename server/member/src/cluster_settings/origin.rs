// SPDX-License-Identifier: Apache-2.0
//! The value of the setting `recovered-from`.
//!
//! Owns      its spelling.
//! Never     finds out where a cluster came from: `cairn init` does.

use std::fmt;

/// The cluster from whose data this one was created, and where those data ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterOrigin {
    pub cluster_id: u64,
    /// The term and the index of the last entry. Revisions cannot order two Raft logs: entries that were never
    /// committed count too.
    pub last_entry: (u64, u64),
    pub revision: i64,
}

impl ClusterOrigin {
    pub fn parse(text: &str) -> Option<ClusterOrigin> {
        let (id, end) = text.split_once('@')?;
        let (revision, entry) = end.split_once('/')?;
        let (term, index) = entry.split_once('/')?;
        Some(ClusterOrigin {
            cluster_id: u64::from_str_radix(id, 16).ok()?,
            last_entry: (term.parse().ok()?, index.parse().ok()?),
            revision: revision.parse().ok()?,
        })
    }
}

impl fmt::Display for ClusterOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (term, index) = self.last_entry;
        write!(f, "{:x}@{}/{term}/{index}", self.cluster_id, self.revision)
    }
}
