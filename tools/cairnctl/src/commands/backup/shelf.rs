// SPDX-License-Identifier: Apache-2.0
//! A directory of backups.
//!
//! Owns      the names of the backups, the lock on the directory, and which backups are too old or too many.
//! Holds     the backup that was just made is never removed, even if the clock is wrong.
//! Never     removes a file that does not have the name of a backup of the same cluster.

use crate::failure::{Failure, Outcome};
use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

/// The form of a name: the cluster's id, and the time in UTC. `#` stands for a hexadecimal digit.
const NAME: &str = "cairn-################-########T######.###Z.db";
const CLUSTER_BYTES: usize = "cairn-################".len();

#[derive(Clone, Debug)]
pub struct Backup {
    pub name: String,
    pub made: SystemTime,
    pub bytes: u64,
}

pub struct Shelf {
    pub dir: PathBuf,
    _lock: File,
}

/// Returns the name of a backup that is made now.
pub fn name(cluster_id: u64) -> String {
    let now = time::OffsetDateTime::now_utc();
    let ((year, month, day), (hour, minute, second, milli)) = (now.to_calendar_date(), now.to_hms_milli());
    format!(
        "cairn-{cluster_id:016x}-{year:04}{:02}{day:02}T{hour:02}{minute:02}{second:02}.{milli:03}Z.db",
        month as u8
    )
}

fn is_name(name: &str) -> bool {
    let fits = |(byte, form): (u8, u8)| if form == b'#' { byte.is_ascii_hexdigit() } else { byte == form };
    name.len() == NAME.len() && name.bytes().zip(NAME.bytes()).all(fits)
}

impl Shelf {
    /// Makes the directory if it is missing, and locks it.
    pub fn open(dir: &Path) -> Outcome<Shelf> {
        let failed = |error: io::Error| Failure::from(error).at(dir.display());
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
        let lock = File::open(dir).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => Ok(Shelf { dir: dir.to_owned(), _lock: lock }),
            Err(TryLockError::WouldBlock) => Err(Failure::error(format!(
                "another backup writes to {}: stop it, or name another directory",
                dir.display()
            ))),
            Err(TryLockError::Error(error)) => Err(failed(error)),
        }
    }

    /// Lists the backups, the newest first.
    pub fn list(&self) -> io::Result<Vec<Backup>> {
        let mut backups = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            if let Some(name) = entry.file_name().into_string().ok().filter(|name| is_name(name)) {
                let metadata = entry.metadata()?;
                backups.push(Backup { name, made: metadata.modified()?, bytes: metadata.len() });
            }
        }
        backups.sort_by(|a, b| (b.made, &b.name).cmp(&(a.made, &a.name)));
        Ok(backups)
    }

    /// Removes backups beyond the newest `count`, and those older than `age`. Zero means no limit. Returns their names.
    pub fn prune(&self, newest: &str, count: usize, age: Duration) -> io::Result<Vec<String>> {
        let is_earlier = |backup: &Backup| {
            backup.name != newest && backup.name[..CLUSTER_BYTES] == newest[..CLUSTER_BYTES]
        };
        let mut removed = Vec::new();
        for (backup, newer) in self.list()?.into_iter().filter(is_earlier).zip(1..) {
            let too_old = !age.is_zero() && backup.made.elapsed().is_ok_and(|elapsed| elapsed > age);
            if too_old || count > 0 && newer >= count {
                fs::remove_file(self.dir.join(&backup.name))?;
                removed.push(backup.name);
            }
        }
        Ok(removed)
    }
}
