// SPDX-License-Identifier: Apache-2.0
//! What the stores in this machine's data directory, and beside a survivor's, know beyond the source of `cairn init --from`.
//!
//! Owns      their highest revision, their rotations and registries, and the warnings about their later writes.
//! Holds     a store counts with its whole WAL, also one that was moved aside. What cannot be read gets a warning.
//! Never     changes a store.

use super::{
    ca_choice::Rotations,
    stores::{EMPTY_REVISION, StoreIdentity},
};
use crate::enrollment::ca_chain;
use cairn_core::registry::{Registry, rotated_out};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

pub(super) struct OldStores(BTreeMap<PathBuf, StoreIdentity>);

impl OldStores {
    /// Reads all stores in `data_dir`, whose member must be stopped, and those that were set aside in `survivors`.
    pub(super) fn read(data_dir: &Path, survivors: &[PathBuf]) -> OldStores {
        let entries =
            |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let others = survivors.iter().filter(|dir| dir.canonicalize().ok() != data_dir.canonicalize().ok());
        let set_aside = others.flat_map(|dir| entries(dir)).filter(|dir| !dir.ends_with("member"));
        let dirs = entries(data_dir).chain(set_aside);
        OldStores(dirs.filter_map(|dir| read_most_of(&dir).map(|store| (dir, store))).collect())
    }

    pub(super) fn highest_revision(&self) -> u64 {
        self.0.values().map(|store| store.revision).max().unwrap_or_default()
    }

    pub(crate) fn rotations(&self) -> Rotations {
        let mut rotations = Rotations::default();
        for authority in self.0.values().filter_map(|store| store.registry.authority.as_ref()) {
            let predecessors = rotations.finished.entry(authority.id.clone()).or_default();
            predecessors.extend(ca_chain::predecessors(&authority.chain));
            predecessors.extend(rotated_out(authority).cloned());
            rotations.aborted.extend_from_slice(&authority.aborted);
        }
        rotations
    }

    /// The store with the highest revision comes last.
    pub(crate) fn registries(&self) -> Vec<&Registry> {
        let mut stores = Vec::from_iter(self.0.values());
        stores.sort_by_key(|store| store.revision);
        stores.into_iter().map(|store| &store.registry).collect()
    }

    /// The source ends at `revision`. Its cluster is 0 if it names none.
    pub(crate) fn warn_of_later_writes(&self, cluster_id: u64, revision: u64) {
        let is_foreign = |store: &StoreIdentity| cluster_id != 0 && store.cluster_id != cluster_id;
        let is_written = |store: &StoreIdentity| (EMPTY_REVISION + 1..=revision).contains(&store.revision);
        for (dir, store) in self.0.iter().filter(|(_, store)| is_foreign(store) && is_written(store)) {
            eprintln!(
                "{} is from cluster {:x}, and not from the source.\nIt is kept, but its keys are not restored.",
                dir.display(),
                store.cluster_id
            );
        }
        for (dir, store) in self.0.iter().filter(|(_, store)| store.revision > revision) {
            let has = if store.cluster_id == cluster_id { "has" } else { "may have" };
            eprintln!(
                "Warning: {} {has} later writes, up to revision {}.\n\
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
