// SPDX-License-Identifier: Apache-2.0
//! What the stores in the data directory of a restore, and beside a survivor's, know beyond its source.
//!
//! Owns      their highest revision, their users, and the losses that they show.
//! Holds     a store counts with its whole WAL, also one that was moved aside. One that cannot be read is a loss.
//! Never     changes a store.

use crate::{LaterUsers, Loss, Plan, SourceEnd};
use cairn_core::stored::{EMPTY_REVISION, StoreSummary};
use std::{
    fs,
    path::{Path, PathBuf},
};

pub struct OldStores(Vec<OldStore>);

struct OldStore {
    dir: PathBuf,
    role: StoreRole,
    /// It is that of the last checkpoint if the WAL is unreadable, and `None` if that is unreadable too.
    summary: Option<StoreSummary>,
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
pub struct GivenUp {
    /// The operator has named a point, or makes a copy.
    pub later_writes: bool,
    /// An interrupted restore has built the current store, and no client has written to it.
    pub current_store: bool,
}

impl OldStores {
    /// Reads all stores in `data_dir`, whose member must be stopped. A survivor's directory from another machine may
    /// have that machine's old stores too.
    pub fn read(data_dir: &Path, survivors: &[PathBuf]) -> OldStores {
        let entries =
            |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        let (own, others): (Vec<_>, Vec<_>) =
            survivors.iter().partition(|dir| dir.canonicalize().ok() == data_dir.canonicalize().ok());
        let set_aside =
            others.into_iter().flat_map(|dir| entries(dir)).filter(|dir| !dir.ends_with("member"));
        let mut dirs = Vec::from_iter(entries(data_dir).chain(set_aside));
        dirs.sort();
        let read = |dir: PathBuf| {
            let role = match (dir.ends_with("member"), !own.is_empty()) {
                (true, true) => StoreRole::Source,
                (true, false) => StoreRole::Current,
                (false, _) => StoreRole::SetAside,
            };
            let (summary, error) = match StoreSummary::of_stopped(&dir) {
                Ok(summary) => (Some(summary?), None),
                Err(error) => (StoreSummary::of_checkpoint(&dir).ok().flatten(), Some(error.to_string())),
            };
            Some(OldStore { dir, role, summary, error })
        };
        OldStores(dirs.into_iter().filter_map(read).collect())
    }

    pub fn summaries(&self) -> impl Iterator<Item = &StoreSummary> {
        self.0.iter().filter_map(|store| store.summary.as_ref())
    }

    pub fn highest_revision(&self) -> i64 {
        self.summaries().map(|store| store.revision).max().unwrap_or_default()
    }

    /// Adds a loss for each store that may have writes which the source lacks. Also adds the users of each that may be
    /// later than the source, and has its cluster id or `is_related`.
    pub fn add_to(&self, plan: &mut Plan, given_up: GivenUp, is_related: impl Fn(&StoreSummary) -> bool) {
        for store in self.0.iter().filter(|store| store.role != StoreRole::Source) {
            plan.losses.extend(store.loss(plan.end, given_up));
            let Some(summary @ StoreSummary { cluster_id, revision, users, .. }) = &store.summary else {
                continue;
            };
            let is_of_source = plan.end.cluster_id != 0 && *cluster_id == plan.end.cluster_id;
            // A cluster from an earlier restore may have made its changes on an older state of the users.
            let may_be_later = users.revision >= plan.users.revision || *revision > plan.end.revision;
            if may_be_later && (is_of_source || is_related(summary)) {
                let place = store.dir.display().to_string();
                plan.later_users.push(LaterUsers { place, cluster_id: *cluster_id, users: users.clone() });
            }
        }
    }
}

impl OldStore {
    fn loss(&self, end: SourceEnd, given_up: GivenUp) -> Option<Loss> {
        let is_current = self.role == StoreRole::Current;
        if is_current && given_up.current_store {
            return None;
        }
        let dir = self.dir.display().to_string();
        if let Some(reason) = self.error.clone() {
            return Some(Loss::UnreadStore { dir, reason });
        }
        let StoreSummary { cluster_id, revision, .. } = *self.summary.as_ref()?;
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
