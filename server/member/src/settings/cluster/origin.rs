// SPDX-License-Identifier: Apache-2.0
//! The value of the setting `recovered-from`.
//!
//! Never     finds out where a cluster came from: `cairn init` does.

use std::fmt;

const COPY_PREFIX: &str = "copy:";

/// The cluster from whose data this one was created, and where those data ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClusterOrigin {
    pub cluster_id: u64,
    /// The term and the index of the last entry. Revisions cannot order two Raft logs: entries that were never
    /// committed count too.
    pub last_entry: (u64, u64),
    pub revision: i64,
    /// This cluster is a copy for staging, and has not succeeded that one.
    pub is_copy: bool,
}

impl ClusterOrigin {
    pub fn parse(text: &str) -> Option<ClusterOrigin> {
        let copied = text.strip_prefix(COPY_PREFIX);
        let (id, end) = copied.unwrap_or(text).split_once('@')?;
        let (revision, entry) = end.split_once('/')?;
        let (term, index) = entry.split_once('/')?;
        Some(ClusterOrigin {
            cluster_id: u64::from_str_radix(id, 16).ok()?,
            last_entry: (term.parse().ok()?, index.parse().ok()?),
            revision: revision.parse().ok()?,
            is_copy: copied.is_some(),
        })
    }
}

impl fmt::Display for ClusterOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (term, index) = self.last_entry;
        let prefix = if self.is_copy { COPY_PREFIX } else { "" };
        write!(f, "{prefix}{:x}@{}/{term}/{index}", self.cluster_id, self.revision)
    }
}
