// SPDX-License-Identifier: Apache-2.0
//! The snapshots that share a directory with a continuous backup, and may be newer than it.
//!
//! Owns      their comparison with the end of the timeline that is to be restored.
//! Holds     no restore passes over a newer snapshot in silence.
//! Never     chooses a snapshot: the operator names the file.

use super::reader::BackupReader;
use crate::files::{folder, read_pairs};
use cairn_restore::{Loss, Rivalry};
use std::path::{Path, PathBuf};

/// Returns a loss for each snapshot that may have more than the timeline of `reader`.
pub(super) fn compare_with_snapshots(reader: &BackupReader) -> Vec<Loss> {
    let Some(end) = reader.objects.newest() else { return Vec::new() };
    let address = &reader.storage.address;
    let dir = Path::new(address.strip_prefix("file://").unwrap_or(address));
    let rivalry = |snapshot: &Snapshot| {
        // The operator who names a timeline has chosen between the clusters.
        if snapshot.cluster_id.is_some_and(|id| id != reader.line.cluster_id) && !reader.is_chosen {
            return Some(Rivalry::OtherCluster);
        }
        match read_pairs(&snapshot.file, None, |_| false) {
            Ok((revision, _)) if revision > end.revision => Some(Rivalry::HigherRevision(revision)),
            // A revocation or a change of users raises no revision.
            _ => (snapshot.saved_ms > end.time_ms).then_some(Rivalry::SavedLater),
        }
    };
    let loss = |snapshot: Snapshot| {
        Some(Loss::OtherSnapshot { rivalry: rivalry(&snapshot)?, file: snapshot.file.display().to_string() })
    };
    candidates(dir).into_iter().filter_map(loss).collect()
}

struct Snapshot {
    file: PathBuf,
    saved_ms: i64,
    /// Only the name of a scheduled snapshot tells it.
    cluster_id: Option<u64>,
}

/// Returns the newest scheduled snapshot of each cluster, and all that an operator has named.
fn candidates(dir: &Path) -> Vec<Snapshot> {
    let mut names = Vec::from_iter(folder::list(dir).unwrap_or_default().into_iter().map(|file| file.name));
    names.sort_by(|one, other| other.cmp(one));
    names.dedup_by(|one, other| folder::same_cluster(one, other));
    let scheduled = names.iter().map(|name| Snapshot {
        file: dir.join(name),
        saved_ms: folder::saved_ms(name).unwrap_or(i64::MAX),
        cluster_id: folder::cluster_id(name),
    });
    let named = folder::list_others(dir).into_iter().map(|file| Snapshot {
        file: dir.join(&file.name),
        saved_ms: jiff::Timestamp::try_from(file.created_at)
            .map_or(i64::MAX, jiff::Timestamp::as_millisecond),
        cluster_id: None,
    });
    scheduled.chain(named).collect()
}
