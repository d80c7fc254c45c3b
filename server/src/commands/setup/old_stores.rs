// SPDX-License-Identifier: Apache-2.0
//! What the stores in this machine's data directory, and beside a survivor's, know beyond the source of `cairn init --from`.
//!
//! Owns      their highest revision, their rotations, registries and users, and the losses that they show.
//! Holds     a store counts with its whole WAL, also one that was moved aside. One that cannot be read is a loss.
//! Never     changes a store.

use super::{
    ca_choice::Rotations,
    source::Source,
    stores::{EMPTY_REVISION, StoreIdentity},
};
use crate::enrollment::ca_chain;
use cairn_core::registry::{Registry, rotated_out};
use cairn_restore::{LaterUsers, Loss, Plan, SourceEnd};
use std::{
    fs,
    path::{Path, PathBuf},
};

pub(super) struct OldStores(Vec<OldStore>);

struct OldStore {
    dir: PathBuf,
    role: StoreRole,
    /// It is that of the last checkpoint if the WAL is unreadable, and `None` if that is unreadable too.
    identity: Option<StoreIdentity>,
    error: Option<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum StoreRole {
    /// It is among the survivors, so the plan of the source covers it.
    Source,
    /// The member of this machine runs on it.
    Current,
    SetAside,
}

/// What the new cluster leaves behind on purpose.
#[derive(Clone, Copy)]
pub(super) struct GivenUp {
    /// The operator has named a point, or makes a copy.
    pub later_writes: bool,
    /// An interrupted restore has built the current store, and no client has written to it.
    pub current_store: bool,
}

impl OldStores {
    /// Reads all stores in `data_dir`, whose member must be stopped. A survivor's directory from another machine may
    /// have that machine's old stores too.
    pub(super) fn read(data_dir: &Path, source: &Source) -> OldStores {
        let entries =
            |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let survivors: &[PathBuf] = if let Source::Survivors(dirs) = source { dirs } else { &[] };
        let others = survivors.iter().filter(|dir| dir.canonicalize().ok() != data_dir.canonicalize().ok());
        let set_aside = others.flat_map(|dir| entries(dir)).filter(|dir| !dir.ends_with("member"));
        let mut dirs = Vec::from_iter(entries(data_dir).chain(set_aside));
        dirs.sort();
        let read = |dir: PathBuf| {
            let role = match (dir.ends_with("member"), source.has_dir(data_dir)) {
                (true, true) => StoreRole::Source,
                (true, false) => StoreRole::Current,
                (false, _) => StoreRole::SetAside,
            };
            let (identity, error) = match StoreIdentity::read_with_wal(&dir) {
                Ok(identity) => (Some(identity?), None),
                Err(error) => (StoreIdentity::read_checkpoint(&dir).ok().flatten(), Some(error.to_string())),
            };
            Some(OldStore { dir, role, identity, error })
        };
        OldStores(dirs.into_iter().filter_map(read).collect())
    }

    fn identities(&self) -> impl Iterator<Item = &StoreIdentity> {
        self.0.iter().filter_map(|store| store.identity.as_ref())
    }

    pub(super) fn highest_revision(&self) -> i64 {
        self.identities().map(|store| store.revision).max().unwrap_or_default()
    }

    pub(crate) fn rotations(&self) -> Rotations {
        let mut rotations = Rotations::default();
        for authority in self.identities().filter_map(|store| store.registry.authority.as_ref()) {
            let predecessors = rotations.finished.entry(authority.id.clone()).or_default();
            predecessors.extend(ca_chain::predecessors(&authority.chain));
            predecessors.extend(rotated_out(authority).cloned());
            rotations.aborted.extend_from_slice(&authority.aborted);
        }
        rotations
    }

    /// The store with the highest revision comes last.
    pub(crate) fn registries(&self) -> Vec<&Registry> {
        let mut stores = Vec::from_iter(self.identities());
        stores.sort_by_key(|store| store.revision);
        stores.into_iter().map(|store| &store.registry).collect()
    }

    /// Returns the users of each store that may be later than the source, and has its cluster id, its CA, or one of
    /// the new cluster's CAs.
    pub(super) fn later_users(&self, plan: &Plan, held_ids: &[String]) -> Vec<LaterUsers> {
        let ca_ids = Vec::from_iter(held_ids.iter().chain(plan.registry.authority.iter().map(|ca| &ca.id)));
        let of_store = |store: &OldStore| {
            let StoreIdentity { cluster_id, revision, registry, users, .. } = store.identity.as_ref()?;
            let has_ca = registry.authority.as_ref().is_some_and(|ca| ca_ids.contains(&&ca.id));
            let is_related = has_ca || (plan.end.cluster_id != 0 && *cluster_id == plan.end.cluster_id);
            // A cluster from an earlier restore may have made its changes on an older state of the users.
            let may_be_later = users.revision >= plan.users.revision || *revision > plan.end.revision;
            let place = store.dir.display().to_string();
            (is_related && may_be_later).then(|| LaterUsers {
                place,
                cluster_id: *cluster_id,
                users: users.clone(),
            })
        };
        self.0.iter().filter(|store| store.role != StoreRole::Source).filter_map(of_store).collect()
    }

    /// Returns a loss for each store that may have writes which a source with this `end` lacks.
    pub(super) fn losses(&self, end: SourceEnd, given_up: GivenUp) -> Vec<Loss> {
        self.0.iter().filter_map(|store| store.loss(end, given_up)).collect()
    }
}

impl OldStore {
    fn loss(&self, end: SourceEnd, given_up: GivenUp) -> Option<Loss> {
        let is_current = self.role == StoreRole::Current;
        if self.role == StoreRole::Source || (is_current && given_up.current_store) {
            return None;
        }
        let dir = self.dir.display().to_string();
        if let Some(reason) = self.error.clone() {
            return Some(Loss::UnreadStore { dir, reason });
        }
        let StoreIdentity { cluster_id, revision, .. } = *self.identity.as_ref()?;
        let is_certain = end.cluster_id != 0 && cluster_id == end.cluster_id;
        // The revisions of two clusters cannot be compared, so any key of the current store counts.
        let is_lost = if is_current && !is_certain {
            revision > EMPTY_REVISION
        } else {
            revision > end.revision.max(EMPTY_REVISION) && !given_up.later_writes
        };
        is_lost.then_some(Loss::OldStore { dir, revision, is_certain })
    }
}
