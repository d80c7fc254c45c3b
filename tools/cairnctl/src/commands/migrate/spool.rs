// SPDX-License-Identifier: Apache-2.0
//! Keeps the changes of the source on disk until the mirror takes them.
//!
//! Owns      the task that reads the watch, and its files. They have no names, so they end with the process.
//! Holds     1. the watch is read while the migration does other work, so no compaction of the source overtakes it;
//!           2. at most [`SPOOL_BYTES_MAX`] wait. Then the task pauses, and the source's history has to keep the rest;
//!           3. the failure that ends the watch comes after all changes that arrived before it.
//! Never     splits a revision.

use super::{copy::work_file, sides::at_source, target::STEP_BYTES};
use crate::{
    failure::{Failure, Outcome},
    source::{ChangeWatcher, in_time},
};
use cairn_client::Channel;
use cairn_core::mirror::{MirrorChange, RepeatStep};
use prost::Message as _;
use std::{
    collections::VecDeque,
    convert::Infallible,
    fs::File,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::JoinHandle,
    time::sleep,
};

/// The most bytes of changes that wait. It is the largest quota that etcd recommends.
const SPOOL_BYTES_MAX: usize = 8 << 30;
/// The most records that wait. Each takes a few words of memory.
const RECORDS_MAX: usize = 1 << 20;
/// A file takes no more records once it has this size. It is freed when its last record has been read.
const FILE_BYTES: u64 = 64 << 20;
/// The pause after a small record, which lets the next one gather more changes.
const GATHER_PAUSE: Duration = Duration::from_millis(10);

pub(crate) struct ChangeSpool {
    /// The channel of the watch.
    channel: Channel,
    records: mpsc::Receiver<Outcome<SpoolRecord>>,
    /// The rest of the record that was read last.
    unsent: VecDeque<MirrorChange>,
    task: JoinHandle<()>,
}

/// The place of some whole revisions.
struct SpoolRecord {
    file: Arc<File>,
    offset: u64,
    bytes: usize,
    _space: OwnedSemaphorePermit,
}

impl ChangeSpool {
    pub(super) fn start(changes: ChangeWatcher, dir: &Path) -> ChangeSpool {
        let (sender, records) = mpsc::channel(RECORDS_MAX);
        let dir = dir.to_owned();
        let channel = changes.channel.clone();
        let task = tokio::spawn(async move {
            let Err(failure) = fill(changes, dir, &sender).await;
            // This fails only if the spool was dropped.
            sender.send(Err(failure)).await.ok();
        });
        ChangeSpool { channel, records, unsent: VecDeque::new(), task }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.records.is_empty()
    }

    /// Returns whether the watch has ended. [`ChangeSpool::next`] returns the cause after the last change.
    pub(super) fn has_ended(&self) -> bool {
        self.records.is_closed()
    }

    /// Waits for changes, and returns whole revisions above `after` for one step. The list is empty if all were older.
    pub(super) async fn next(&mut self, after: i64) -> Outcome<Vec<MirrorChange>> {
        if self.unsent.is_empty() {
            let received = async { Ok(self.records.recv().await) };
            let record = in_time(&self.channel, received).await.map_err(at_source)?;
            self.unsent = record.unwrap_or_else(|| Err(Failure::transient("the watch ended")))?.read()?;
        }
        let mut changes = Vec::<MirrorChange>::new();
        let mut bytes = 0;
        while let Some(change) = self.unsent.pop_front() {
            let revision = change.kv.mod_revision;
            if bytes >= STEP_BYTES && changes.last().is_some_and(|last| last.kv.mod_revision < revision) {
                self.unsent.push_front(change);
                break;
            }
            if revision > after {
                bytes += change.encoded_len();
                changes.push(change);
            }
            // A failure stays in the queue until the changes before it have been returned.
            if self.unsent.is_empty() && bytes < STEP_BYTES && self.records.len() > 1 {
                self.unsent = self.records.try_recv().expect("the queue has two records")?.read()?;
            }
        }
        Ok(changes)
    }
}

impl Drop for ChangeSpool {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl SpoolRecord {
    fn read(self) -> Outcome<VecDeque<MirrorChange>> {
        let mut bytes = vec![0; self.bytes];
        self.file
            .read_exact_at(&mut bytes, self.offset)
            .map_err(|error| Failure::from(error).at("--work-dir"))?;
        let repeat = RepeatStep::decode(bytes::Bytes::from(bytes));
        Ok(repeat.map_err(|error| Failure::error(error.to_string()).at("--work-dir"))?.changes.into())
    }
}

/// Writes the changes to files until something fails.
async fn fill(
    mut changes: ChangeWatcher,
    dir: PathBuf,
    records: &mpsc::Sender<Outcome<SpoolRecord>>,
) -> Outcome<Infallible> {
    let space = Arc::new(Semaphore::new(SPOOL_BYTES_MAX));
    loop {
        let file = Arc::new(work_file(&dir)?);
        let mut offset = 0;
        while offset < FILE_BYTES {
            let encoded =
                RepeatStep { changes: changes.wait(STEP_BYTES).await.map_err(at_source)? }.encode_to_vec();
            let bytes = encoded.len();
            let permit = space.clone().acquire_many_owned(u32::try_from(bytes).unwrap_or(u32::MAX)).await;
            let _space = permit.expect("nothing closes the semaphore");
            file.write_all_at(&encoded, offset)
                .map_err(|error| Failure::from(error).at(format_args!("--work-dir {}", dir.display())))?;
            let sent = records.send(Ok(SpoolRecord { file: file.clone(), offset, bytes, _space })).await;
            sent.map_err(|_| Failure::transient("the copy was given up"))?;
            offset += bytes as u64;
            if bytes < STEP_BYTES / 16 {
                sleep(GATHER_PAUSE).await;
            }
        }
    }
}
