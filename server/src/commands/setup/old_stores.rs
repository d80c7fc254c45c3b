// SPDX-License-Identifier: Apache-2.0
//! What the stores in this machine's data directory know beyond the source of `cairn init --from`.
//!
//! Owns      their highest revision, their revocations, and the warnings about their later writes.
//! Holds     a store counts with its whole WAL, also one that was moved aside. What cannot be read gets a warning.
//! Never     changes a store.

use super::stores::StoreIdentity;
use cairn_core::registry::{KeyRecord, Revocation};
use cairn_member::internal::ClusterOrigin;
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

pub struct OldStores(BTreeMap<PathBuf, StoreIdentity>);

impl OldStores {
    /// The member must be stopped.
    pub fn read(data_dir: &Path) -> OldStores {
        let dirs = fs::read_dir(data_dir).into_iter().flatten().flatten().map(|entry| entry.path());
        OldStores(dirs.filter_map(|dir| read_most_of(&dir).map(|store| (dir, store))).collect())
    }

    pub fn highest_revision(&self) -> u64 {
        self.0.values().map(|store| store.revision).max().unwrap_or_default()
    }

    pub fn revoked_keys(&self) -> BTreeMap<String, KeyRecord> {
        // A restore to an earlier point has only suspended the keys of later users, which a later point may bring back.
        let is_final = |key: &KeyRecord| key.is_of_machine() || key.revocation() != Revocation::Refounded;
        let keys = self.0.values().flat_map(|store| store.keys.clone());
        keys.filter(|(_, key)| key.is_revoked() && is_final(key)).collect()
    }

    pub fn warn_of_later_writes(&self, origin: ClusterOrigin) {
        let is_later = |store: &StoreIdentity| {
            store.cluster_id == origin.cluster_id && store.revision > origin.revision.unsigned_abs()
        };
        for (dir, store) in self.0.iter().filter(|(_, store)| is_later(store)) {
            eprintln!(
                "Warning: {} has later writes, up to revision {}.\n\
                 They are left out. That store is kept: see \"Writes in an old store\" in docs/recovery.md.",
                dir.display(),
                store.revision
            );
        }
    }
}

fn read_most_of(dir: &Path) -> Option<StoreIdentity> {
    StoreIdentity::read_with_wal(dir).unwrap_or_else(|error| {
        eprintln!(
            "Warning: {error}\n\
             If that store is newer than the source, its revisions may be reused, and the\n\
             certificates that it has revoked may work again."
        );
        StoreIdentity::read_checkpoint(dir).ok().flatten()
    })
}
