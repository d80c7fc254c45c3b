// SPDX-License-Identifier: Apache-2.0
//! The thread that writes the audit log.
//!
//! Owns      the open file, its rotation, and what happens when a write fails.
//! Holds     1. lines that the file refuses are tried again, so a full disk loses only what the queue cannot hold;
//!           2. a line never continues a torn one.
//! Never     syncs: a loss of power may take the newest lines.

use super::{AuditLog, LineQueue, timestamp};
use crate::log::LogFile;
use cairn_insight::{
    audit::{AuditLine, AuditOperation},
    message,
};
use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::Path,
    sync::Arc,
    thread,
    time::Duration,
};
use tracing::{info, warn};

/// The pause after a write, in which the next lines gather.
const GATHER: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_secs(1);

pub(super) fn start(log: Arc<AuditLog>) -> io::Result<()> {
    let mut file = LogFile::open(&log.path)?;
    if log.rotation.bytes_max > 0 && fs::metadata(&log.path)?.is_file() {
        file.rotate_by(log.rotation)?;
    }
    thread::Builder::new().name("audit".into()).spawn(move || run(&log, file)).map(drop)
}

fn run(log: &AuditLog, mut file: LogFile) {
    let mut is_torn = ends_within_a_line(&log.path);
    loop {
        let batch = take_batch(log);
        if batch.reopens
            && let Err(error) = file.reopen()
        {
            warn!(%error, "cannot reopen the audit log; its lines go on into the old file");
        }
        let mut text = batch.text;
        if batch.dropped > 0 {
            let (time, op, count) = (timestamp().into(), AuditOperation::Dropped, Some(batch.dropped));
            text.extend_from_slice((message!(AuditLine<'_> { time, op, count }).to_json() + "\n").as_bytes());
        }
        if std::mem::take(&mut is_torn) {
            text.insert(0, b'\n');
        }
        write_until_taken(&mut file, &log.path, &text);
        log.written.send_replace(batch.lines);
        thread::sleep(GATHER);
    }
}

fn take_batch(log: &AuditLog) -> LineQueue {
    let is_idle = |queue: &mut LineQueue| queue.text.is_empty() && !queue.reopens;
    let mut queue = log.filled.wait_while(log.queue(), is_idle).expect("nothing fails under this lock");
    let next = LineQueue { lines: queue.lines, ..LineQueue::default() };
    std::mem::replace(&mut *queue, next)
}

fn write_until_taken(file: &mut LogFile, path: &Path, mut text: &[u8]) {
    let mut has_failed = false;
    while !text.is_empty() {
        let (written, result) = file.write_some(text);
        text = &text[written..];
        if let Err(error) = result {
            if !std::mem::replace(&mut has_failed, true) {
                warn!(path = %path.display(), %error, "cannot write or rotate the audit log");
            }
            thread::sleep(RETRY);
        }
    }
    if has_failed {
        info!(path = %path.display(), "the audit log is written again");
    }
}

/// Returns whether an earlier process has left a torn line.
fn ends_within_a_line(path: &Path) -> bool {
    let len = fs::metadata(path).ok().filter(|found| found.is_file()).map_or(0, |found| found.len());
    let mut last = [b'\n'];
    len > 0
        && File::open(path).and_then(|file| file.read_exact_at(&mut last, len - 1)).is_ok()
        && last != [b'\n']
}
