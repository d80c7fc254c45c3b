// SPDX-License-Identifier: Apache-2.0
//! The evidence of corruption that must survive a repair, for which the process re-executes itself.
//!
//! Owns      the count of corruptions that the scrub found in this process, and the time of the last repair.
//! Holds     the count survives a re-exec. The time comes from the corrupt file, so it also survives a restart.
//! Never     reads the content of that file.

use cairn_core::repair;
use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

const VARIABLE: &str = "CAIRN_SCRUB_DAMAGE_TOTAL";

/// The corruptions found since the last exec. It is static, because `main` needs it after the daemon is gone.
static FOUND: AtomicU64 = AtomicU64::new(0);

/// Returns the environment variable that passes the corruption count to the re-executed process.
pub fn reexec_variable() -> (&'static str, String) {
    (VARIABLE, inherited_damage().saturating_add(FOUND.load(Relaxed)).to_string())
}

/// Returns the corruptions that this process found before its last re-exec.
pub(super) fn inherited_damage() -> u64 {
    std::env::var(VARIABLE).ok().and_then(|count| count.parse().ok()).unwrap_or_default()
}

pub(super) fn count_damage(count: u64) {
    FOUND.fetch_add(count, Relaxed);
}

/// Returns the Unix time at which the member set a corrupt store aside, or 0 if it keeps none.
#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
pub(super) fn repair_time_s(data_dir: &Path) -> io::Result<i64> {
    match fs::metadata(repair::quarantine_file(&data_dir.join("member"))) {
        // The rename was the last change of the file.
        Ok(file) => Ok(file.ctime()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}
