// SPDX-License-Identifier: Apache-2.0
//! The files of a running member.
//!
//! Owns      the handles of the store and the WAL, and a received store until it is installed.
//! Holds     the data directory stays locked while any part of the member is in use.
//! Never     decides when to write.

use super::{
    datadir::DataDir,
    logwrite::{HungWrite, LogWrite},
    quota::QuotaState,
    space::SpaceTracker,
};
use crate::{
    peer::transport::snapshot::intake::ReceivedStore,
    scheduling::{
        admission::AdmissionQueue,
        pacing::{BackgroundPacer, LatencySource},
    },
    settings::{live::LiveSettings, options::MemberOptions},
    types::observer::{FailureKind, MemberFailure},
};
use cairn_core::quota::QuotaUsage;
use cairn_engine::{Db, Error, Options, wal::Wal};
use parking_lot::Mutex;
use std::{
    path::PathBuf,
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};
use tracing::warn;

/// The file into which a snapshot is received.
pub(crate) const SNAPSHOT_FILE: &str = "incoming.tmp";
/// Changes take more room in the overlays than in the file. If the overlays have more than this part of the quota,
/// and more than `OVERLAY_BYTES`, they are folded before a write is refused.
const OVERLAY_PART: u64 = 16;
const OVERLAY_BYTES: u64 = 64 << 10;

/// A store that will take the place of the member's own.
pub(crate) enum StoreReplacement {
    /// The member is far behind. Its WAL begins again after this store.
    Snapshot(ReceivedStore),
    /// The member's store has this corruption. Its WAL stays.
    Repair(ReceivedStore, Error),
}

/// The member's files, and what is known of the disks under them.
pub(crate) struct MemberDisk {
    pub options: Arc<MemberOptions>,
    pub settings: Arc<LiveSettings>,
    /// The writes in it will need space.
    pub admission: Arc<AdmissionQueue>,
    pub db: Db,
    pub wal: Arc<Wal>,
    pub log_write: LogWrite,
    /// Sets the pace of the jobs that read the whole store.
    pub pacer: Arc<BackgroundPacer>,
    /// The overlay's usual size at which a checkpoint is due. `Db::overlay_limit` has the present one.
    pub overlay_bytes: u64,
    /// The last checkpoint failed.
    pub checkpoint_failed: AtomicBool,
    pub space: SpaceTracker,
    pub quota: QuotaState,
    /// The received store that replaces the current one once every part of the member has ended.
    pub received_store: Mutex<Option<StoreReplacement>>,
    /// Keeps the directory locked while any part of the member is in use.
    pub dir: DataDir,
}

impl MemberDisk {
    pub(crate) fn new(
        settings: Arc<LiveSettings>,
        admission: Arc<AdmissionQueue>,
        dir: DataDir,
        db: Db,
        wal: Arc<Wal>,
        overlay_bytes: u64,
        space: SpaceTracker,
    ) -> MemberDisk {
        MemberDisk {
            options: settings.options.clone(),
            settings,
            admission,
            db,
            wal,
            log_write: LogWrite::default(),
            pacer: Arc::default(),
            overlay_bytes,
            checkpoint_failed: AtomicBool::new(false),
            space,
            quota: QuotaState::default(),
            received_store: Mutex::default(),
            dir,
        }
    }

    /// Logs a WAL write that hangs.
    pub(crate) fn detect_hung_write(&self) {
        let limit = Duration::from_millis(self.options.election_ms);
        if let Some(hung) = self.log_write.detect_hang(Instant::now(), limit, || self.wal.segment_path()) {
            warn!(file = %hung.file.display(), "a write of the log hangs");
        }
    }

    /// Returns options for another store on the same file system as the member's own.
    pub(crate) fn engine_options(&self) -> Options {
        let mut options = Options::default();
        options.vfs = self.options.boot.options.vfs.clone();
        options
    }

    /// Returns the file into which a snapshot is received.
    pub(crate) fn snapshot_file(&self) -> PathBuf {
        self.dir.member.join(SNAPSHOT_FILE)
    }

    /// Runs a call of the WAL that waits for the disk, and measures its latency. Also returns when it has ended.
    pub(crate) fn time_log_write<T>(&self, began: Instant, write: impl FnOnce(&Wal) -> T) -> (T, Instant) {
        let done = self.watch_log_write(began, write);
        let ended = Instant::now();
        self.pacer.record(LatencySource::LogSync, ended - began);
        (done, ended)
    }

    /// Makes a write of the WAL so that a hang is noticed. Every write of the WAL's stage must go through here.
    pub(crate) fn watch_log_write<T>(&self, began: Instant, write: impl FnOnce(&Wal) -> T) -> T {
        self.log_write.begin(began);
        let done = write(&self.wal);
        if let Some(HungWrite { file, since }) = self.log_write.end() {
            let took = format!("{:?}", since.elapsed());
            warn!(file = %file.display(), took, "a write of the log ended late");
        }
        done
    }

    /// Returns why the member ends after a call on its files failed. If the files were removed, that is the reason.
    pub(crate) fn failure_of(&self, error: Error) -> MemberFailure {
        self.check_files_exist().unwrap_or_else(|| error.into())
    }

    /// Returns a failure if the files of the running member were removed.
    pub(crate) fn check_files_exist(&self) -> Option<MemberFailure> {
        let file = self.dir.missing(&*self.options.boot.options.vfs, &self.wal.segment_path())?;
        let text = format!(
            "{} was removed while the member ran: its writes since the last backup are lost; restore the backup, or \
             remove the member from its cluster and add it again",
            file.display()
        );
        Some(MemberFailure { kind: FailureKind::FilesGone, text })
    }

    /// Returns how much of its quota the store holds, or `None` without a quota.
    pub(crate) fn usage(&self) -> Option<QuotaUsage> {
        let quota_bytes = self.settings.quota()?;
        Some(QuotaUsage { held_bytes: self.db.held_bytes(), quota_bytes })
    }

    /// Returns whether the overlays take a large part of the quota.
    pub(crate) fn overlay_counts(&self, usage: QuotaUsage) -> bool {
        self.db.overlay_bytes() > (usage.quota_bytes / OVERLAY_PART).max(OVERLAY_BYTES)
    }
}
