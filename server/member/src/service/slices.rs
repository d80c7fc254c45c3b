// SPDX-License-Identifier: Apache-2.0
//! One member's part in the comparison in slices: it hashes the slices, and remembers how far the comparison is.
//!
//! Owns      the newest progress that this member has heard of, and the permit to hash a slice.
//! Holds     1. one slice of bounded cost is hashed at a time, however many peers ask;
//!           2. corruption ends the member only if the others can do without it, as in the scrub.
//! Never     asks a peer, or evaluates a hash.

use crate::{
    service::reads::StoreReader,
    state::{ClusterState, Lifecycle},
    types::{ComparisonProgress, ComparisonStatus, RevisionSlice, SliceError, observer::Observer},
};
use cairn_core::{admission::ClientId, repair};
use cairn_mvcc::{OpError, Reader, SliceHash};
use parking_lot::Mutex;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};
use tokio::sync::Semaphore;
use tracing::warn;

pub(crate) struct SliceHasher {
    observer: Arc<dyn Observer>,
    cluster: Arc<ClusterState>,
    life: Arc<Lifecycle>,
    reads: Arc<StoreReader>,
    permit: Arc<Semaphore>,
    progress: Mutex<ComparisonProgress>,
    is_newcomer: AtomicBool,
}

impl SliceHasher {
    pub(crate) fn new(reads: Arc<StoreReader>) -> SliceHasher {
        SliceHasher {
            observer: reads.observer.clone(),
            cluster: reads.cluster.clone(),
            life: reads.life.clone(),
            reads,
            permit: Arc::new(Semaphore::new(1)),
            progress: Mutex::default(),
            is_newcomer: AtomicBool::new(true),
        }
    }

    pub(crate) fn status(&self) -> ComparisonStatus {
        ComparisonStatus {
            applied_index: self.cluster.raft.applied_index.load(Ordering::Acquire),
            revision: self.reads.reader.revision().unwrap_or_default(),
            is_newcomer: self.is_newcomer.load(Ordering::Relaxed),
            progress: self.progress(),
        }
    }

    /// Notes that a leader has begun to compare this member.
    pub(crate) fn note_compared(&self) {
        self.is_newcomer.store(false, Ordering::Relaxed);
    }

    pub(crate) fn progress(&self) -> ComparisonProgress {
        *self.progress.lock()
    }

    /// Changes the progress, as the leader.
    pub(crate) fn update(&self, change: impl FnOnce(&mut ComparisonProgress)) {
        let mut progress = self.progress();
        change(&mut progress);
        progress.changes = progress.changes.saturating_add(1);
        self.adopt(progress);
    }

    /// Takes over a progress, unless this member knows a newer one.
    pub(crate) fn adopt(&self, other: ComparisonProgress) {
        let mut progress = self.progress.lock();
        if other.changes >= progress.changes {
            *progress = other;
            self.observer.comparison_advanced(other.percent, other.finished_s);
        }
    }

    /// Hashes a slice, or as much of it as `cost_max` allows. It takes turns with the long reads of clients.
    pub(crate) async fn hash(&self, slice: RevisionSlice, cost_max: u64) -> Result<SliceHash, SliceError> {
        let permit = self.permit.clone().acquire_owned().await.expect("it is never closed");
        let read = move |reader: &Reader| {
            // The permit lasts as long as the read, even if the caller has gone.
            let _permit = &permit;
            Ok(reader.hash_slice(slice.revisions.clone(), slice.horizon, cost_max))
        };
        match self.reads.read(ClientId::default(), true, read).await {
            Ok(Ok(hashed)) => {
                self.observer.slice_hashed(hashed.bytes);
                Ok(hashed)
            }
            Ok(Err(OpError::Engine(error))) => {
                warn!(%error, "failed to hash a slice of the store");
                if repair::is_of_store(&error) {
                    self.life.damage.report(error);
                }
                Err(SliceError::Unreadable)
            }
            Ok(Err(_)) => Err(SliceError::OutOfStep),
            Err(_) => Err(SliceError::Unreadable),
        }
    }
}
