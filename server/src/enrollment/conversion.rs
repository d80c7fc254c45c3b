// SPDX-License-Identifier: Apache-2.0
//! What a machine remembers of the cluster with etcd's flags from which `cairn init --from` has made its own.
//!
//! Owns      the file `converted-from` in `--pki-dir`. Such a source has no records of keys that would name its members.
//! Never     contacts those members: `daemon::replaced` does.

use serde::{Deserialize, Serialize};

pub(crate) const CONVERSION_FILE: &str = "converted-from";

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct ConvertedCluster {
    pub cluster_id: u64,
    pub peer_urls: Vec<String>,
}
