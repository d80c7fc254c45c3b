// SPDX-License-Identifier: Apache-2.0
//! The snapshots that share a directory with a continuous backup, and may be newer than it.
//!
//! Owns      their comparison with the end of the timeline that is to be restored.
//! Holds     no restore passes over a newer snapshot in silence.
//! Never     chooses a snapshot: the operator names the file.

use super::reader::BackupReader;
use crate::{
    error::{BackupError, Result},
    files::{folder, read_pairs},
};
use std::path::{Path, PathBuf};

/// Returns a warning for each snapshot that may have more than the timeline of `reader`.
///
/// # Errors
/// If one has a higher revision or is of another cluster, and the operator has chosen neither a point nor a timeline.
pub fn compare_with_snapshots(reader: &BackupReader) -> Result<Vec<String>> {
    let Some(end) = reader.objects.newest() else { return Ok(Vec::new()) };
    let address = &reader.storage.address;
    let dir = Path::new(address.strip_prefix("file://").unwrap_or(address));
    let mut warnings = Vec::new();
    for Snapshot { file, saved_ms, cluster_id } in candidates(dir) {
        let name = file.display();
        let revision = match read_pairs(&file, None, |_| false) {
            Ok((revision, _)) => revision,
            Err(error) => {
                warnings.push(format!("Warning: a snapshot in the same directory was not compared: {error}"));
                continue;
            }
        };
        let is_foreign = cluster_id.is_some_and(|id| id != reader.line.cluster_id);
        if (is_foreign || revision > end.revision) && !reader.is_chosen {
            let rival = if is_foreign {
                "is of another cluster".to_owned()
            } else {
                format!("has revision {revision}")
            };
            return Err(BackupError::usage(format!(
                "the continuous backup ends at revision {}, but a snapshot beside it {rival}.\n\
                 To restore the snapshot, name its file: {name}\n\
                 To restore the continuous backup, add --line {} to `cairnctl restore` or `cairn init`.",
                end.revision, reader.line
            )));
        }
        // A revocation or a change of users raises no revision.
        if revision > end.revision || saved_ms > end.time_ms {
            warnings.push(format!(
                "Warning: the snapshot {name}\n\
                 may be newer than this timeline. Its writes, users and revocations are left out."
            ));
        }
    }
    Ok(warnings)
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
