// SPDX-License-Identifier: Apache-2.0
//! The names in a folder of snapshots.
//!
//! Owns      the form of such a name, and of the note that holds a snapshot.
//! Never     reads the content of a snapshot, or removes one.

use super::FileFormat;
use crate::layout::name::ClusterHistory;
use std::{fs, io, path::Path, time::SystemTime};

/// The forms of a name: the cluster's id, the time in UTC, and the id of the history if the server has one. `#` stands
/// for a hexadecimal digit.
const NAMES: [&str; 2] = [
    "cairn-################-########T######.###Z.db",
    "cairn-################-########T######.###Z-########.db",
];
const CLUSTER_BYTES: usize = "cairn-################".len();
const TIME_END: usize = NAMES[0].len() - ".db".len();
/// A restart of a schedule shortens one interval, so the longest of this many counts.
const INTERVALS_COMPARED: usize = 3;
/// A schedule has stopped if it has saved nothing for this many intervals.
const INTERVALS_MISSED_MAX: i64 = 2;
/// The note that holds a backup has its name and this ending.
pub const HOLD_ENDING: &str = ".held";

#[derive(Clone, Debug)]
pub struct BackupFile {
    pub name: String,
    pub created_at: SystemTime,
    pub bytes: u64,
    pub held: bool,
}

impl BackupFile {
    /// Describes a file with any name.
    pub fn at(path: &Path) -> io::Result<BackupFile> {
        let metadata = fs::metadata(path)?;
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let held = path.with_file_name(format!("{name}{HOLD_ENDING}")).try_exists()?;
        Ok(BackupFile { name, created_at: metadata.modified()?, bytes: metadata.len(), held })
    }
}

/// Returns the name of a backup that is made now.
pub fn name(cluster: ClusterHistory) -> String {
    let time = jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ");
    let history = match cluster.history_id {
        None | Some(0) => String::new(),
        Some(id) => format!("-{:08x}", id as u32),
    };
    format!("cairn-{:016x}-{time}{history}.db", cluster.cluster_id)
}

/// Returns the time in the name of a backup. Unlike that of the file, it survives a copy.
pub(crate) fn saved_ms(name: &str) -> Option<i64> {
    let time = name.get(CLUSTER_BYTES + 1..TIME_END)?;
    time.parse().ok().map(jiff::Timestamp::as_millisecond)
}

/// Returns whether the times of a cluster's backups show a schedule that still runs. A single backup shows none.
pub fn is_on_schedule(backups: &[BackupFile], cluster: u64, now_ms: i64) -> bool {
    let own = backups.iter().filter(|backup| cluster_id(&backup.name) == Some(cluster));
    let mut times = Vec::from_iter(own.filter_map(|backup| saved_ms(&backup.name)));
    times.sort_unstable_by(|one, other| other.cmp(one));
    let interval_ms = times.windows(2).take(INTERVALS_COMPARED).map(|pair| pair[0] - pair[1]).max();
    interval_ms.is_some_and(|interval_ms| now_ms - times[0] <= INTERVALS_MISSED_MAX * interval_ms)
}

/// Returns the cluster id in the name of a backup.
pub(crate) fn cluster_id(name: &str) -> Option<u64> {
    u64::from_str_radix(name.get("cairn-".len()..CLUSTER_BYTES)?, 16).ok()
}

/// Returns whether two names of backups have the same cluster id.
pub fn same_cluster(first: &str, second: &str) -> bool {
    first[..CLUSTER_BYTES] == second[..CLUSTER_BYTES]
}

/// Returns whether a backup may take the place of an `earlier` one. Members with default flags share a cluster id, so
/// the history counts too. A backup from before the history had an id fits any.
pub fn may_replace(name: &str, earlier: &str) -> bool {
    let history = history_of(earlier);
    same_cluster(name, earlier) && (history.is_none() || history == history_of(name))
}

fn history_of(name: &str) -> Option<&str> {
    name.get(TIME_END..)?.strip_prefix('-')?.strip_suffix(".db")
}

pub fn is_name(name: &str) -> bool {
    let fits = |(byte, form): (u8, u8)| if form == b'#' { byte.is_ascii_hexdigit() } else { byte == form };
    NAMES.iter().any(|form| name.len() == form.len() && name.bytes().zip(form.bytes()).all(fits))
}

/// Lists the backups in a directory, the newest first.
pub fn list(dir: &Path) -> io::Result<Vec<BackupFile>> {
    let mut backups = Vec::new();
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(is_name) {
            continue;
        }
        match BackupFile::at(&entry.path()) {
            // Retention may remove one meanwhile.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            backup => backups.push(backup?),
        }
    }
    backups.sort_by(|a, b| (b.created_at, &b.name).cmp(&(a.created_at, &a.name)));
    Ok(backups)
}

/// Lists the snapshots and member backups that lack the name of a backup, such as those of `snapshot save`.
pub(crate) fn list_others(dir: &Path) -> Vec<BackupFile> {
    let is_snapshot = |path: &Path| {
        let format = fs::File::open(path).and_then(|file| FileFormat::of_file(&file));
        matches!(format, Ok(FileFormat::Bbolt | FileFormat::Backup | FileFormat::Gzip | FileFormat::Zip))
    };
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = paths.filter(|path| path.is_file() && is_snapshot(path));
    let files = files.filter_map(|path| BackupFile::at(&path).ok());
    // A backup that is being written, or was interrupted, ends with `.part`.
    files.filter(|file| !is_name(&file.name) && !file.name.ends_with(".part")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_schedule_has_stopped_after_two_of_its_intervals() {
        let runs_at = |times: &[&str], now: &str| {
            let backup = |time: &&str| BackupFile {
                name: format!("cairn-0000000000000001-20270101T{time}00.000Z.db"),
                created_at: SystemTime::UNIX_EPOCH,
                bytes: 0,
                held: false,
            };
            let now_ms = saved_ms(&backup(&now).name).expect("a time");
            is_on_schedule(&Vec::from_iter(times.iter().map(backup)), 1, now_ms)
        };
        assert!(runs_at(&["0100", "0200"], "0400") && !runs_at(&["0100", "0200"], "0401"));
        assert!(runs_at(&["0100", "0200", "0201"], "0300"), "it was restarted");
        assert!(!runs_at(&["0100"], "0101"));
    }

    #[test]
    fn a_backup_replaces_only_those_of_its_history_and_those_without_one() {
        let names =
            [None, Some(7), Some(8)].map(|history_id| name(ClusterHistory { cluster_id: 1, history_id }));
        assert!(names.iter().all(|name| is_name(name) && saved_ms(name).is_some()));
        let replaced = |name: &String| names.each_ref().map(|earlier| may_replace(name, earlier));
        assert_eq!(
            names.each_ref().map(replaced),
            [[true, false, false], [true, true, false], [true, false, true]]
        );
    }
}
