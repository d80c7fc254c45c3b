// SPDX-License-Identifier: Apache-2.0
//! The current WAL write, and whether it hangs.
//!
//! Owns      the time since which the WAL's stage has waited for the disk.
//! Holds     a write that waits longer than its limit is reported once, with its file, and so is its end.
//! Never     ends the member: it still answers reads, and nothing is lost if the disk comes back.

use parking_lot::Mutex;
use std::{
    fmt,
    path::PathBuf,
    time::{Duration, Instant},
};
use tokio::sync::watch;

/// A WAL write that has waited longer than an election timeout.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HungWrite {
    /// The segment that is being written. If a new segment is being made, the one before it.
    pub file: PathBuf,
    pub since: Instant,
}

impl fmt::Display for HungWrite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let waited = self.since.elapsed().as_secs_f64();
        write!(f, "a write to {} has been waiting for {waited:.1}s: check the disk", self.file.display())
    }
}

/// The current write.
#[derive(Default)]
pub(crate) struct LogWrite {
    since: Mutex<Option<Instant>>,
    hung: watch::Sender<Option<HungWrite>>,
}

impl LogWrite {
    pub(crate) fn begin(&self, now: Instant) {
        let before = self.since.lock().replace(now);
        assert!(before.is_none(), "the log's stage makes one write at a time");
    }

    /// Ends the write. Returns it if it was reported as hanging.
    pub(crate) fn end(&self) -> Option<HungWrite> {
        let mut since = self.since.lock();
        *since = None;
        if self.hung.borrow().is_none() { None } else { self.hung.send_replace(None) }
    }

    /// Returns a write that has waited longer than `limit`, but only the first time.
    pub(crate) fn detect_hang(
        &self,
        now: Instant,
        limit: Duration,
        file: impl FnOnce() -> PathBuf,
    ) -> Option<HungWrite> {
        // The lock is held to the end, so `end` cannot come between the check and the report.
        let current = self.since.lock();
        let since = (*current)?;
        let is_late = now.duration_since(since) > limit;
        if !is_late || self.hung.borrow().is_some() {
            return None;
        }
        let hung = HungWrite { file: file(), since };
        self.hung.send_replace(Some(hung.clone()));
        Some(hung)
    }

    pub(crate) fn hangs(&self) -> bool {
        self.hung.borrow().is_some()
    }

    /// Returns a receiver of the hanging write. It gets the current value and each change.
    pub(crate) fn hung(&self) -> watch::Receiver<Option<HungWrite>> {
        self.hung.subscribe()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_hangs_after_its_limit_and_until_its_end() {
        const LIMIT: Duration = Duration::from_millis(1000);
        let begin = Instant::now();
        let write = LogWrite::default();
        let detect_hang = |ms| write.detect_hang(begin + Duration::from_millis(ms), LIMIT, || "f".into());
        assert_eq!(detect_hang(5000), None, "nothing is written");
        write.begin(begin);
        assert_eq!(detect_hang(1000), None, "not yet");
        let hung = detect_hang(1001).expect("late");
        assert_eq!((&hung.file, hung.since), (&PathBuf::from("f"), begin));
        assert_eq!(detect_hang(1002), None, "told once");
        assert_eq!(write.hung().borrow().as_ref(), Some(&hung));
        assert_eq!(write.end(), Some(hung));
        assert_eq!(*write.hung().borrow(), None);
        assert_eq!(detect_hang(9000), None);
        write.begin(begin);
        assert_eq!(write.end(), None, "it never hung");
    }
}
