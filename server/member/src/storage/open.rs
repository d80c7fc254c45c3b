// SPDX-License-Identifier: Apache-2.0
//! Opens the files of a member, before anything runs.
//!
//! Owns      the options of the store and the WAL, as they follow from the quota and the size of the disk.
//! Holds     the data directory is locked before a file in it changes.
//! Never     starts a thread.

use crate::{
    settings::options::MemberOptions,
    state::{ReadWaiter, ReplyTo},
    storage::disk::{
        copies::{CopiedVfs, CopyDetector},
        copy_on_write,
        datadir::DataDir,
        files::SNAPSHOT_FILE,
        reserve::ReserveFiles,
        reserved::ReservedVfs,
        space::{self, SpaceTracker},
    },
    types::{
        TokenKind,
        observer::{FailureKind, MemberFailure},
        start_error::StartError,
    },
};
use cairn_core::{
    boot::{BootConfig, BootError, BootedMember, boot},
    repair,
};
use cairn_engine::{Error as EngineError, Stopwatch, io::Vfs};
use cairn_host::security::jwt::JwtProvider;
use std::{sync::Arc, time::Instant};

/// Some space is freed only by further checkpoints. An idle member makes them once that space is this part of its
/// quota.
const TIDY_PART: u64 = 8;

/// An open data directory, and the parts of the member that work in it.
pub(crate) struct OpenMember {
    pub options: MemberOptions,
    pub dir: DataDir,
    pub overlay_bytes: u64,
    pub space: SpaceTracker,
    pub booted: BootedMember<ReplyTo, ReadWaiter>,
    pub jwt: Option<JwtProvider>,
}

/// The clock with which the engine measures how long its locks are held.
#[derive(Debug)]
struct LockClock(Instant);

impl Stopwatch for LockClock {
    fn now_ns(&self) -> u64 {
        u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

pub(crate) fn open(options: MemberOptions) -> Result<OpenMember, StartError> {
    let jwt = match &options.auth.tokens {
        TokenKind::Jwt(keys) => Some(JwtProvider::open(keys.clone())?),
        TokenKind::Simple | TokenKind::None => None,
    };
    let dir = DataDir::take(&options)?;
    let mut engine_options = options.boot.options.clone();
    engine_options.stopwatch = Some(Arc::new(LockClock(Instant::now())));
    engine_options.lazy_space_map = true;
    // The checkpointer's thread turns this on once it knows the builds of the other members.
    engine_options.compress_values = false;
    if let Some(quota) = options.quota() {
        engine_options.tidy_bytes = engine_options.tidy_bytes.min(quota / TIDY_PART);
    }
    let mut wal_options = options.wal_options.clone();
    wal_options.parity = true;
    wal_options.entries_kept = options.flags.catch_up_entries;
    let reserve_bytes = space::reserve_bytes(&*options.boot.options.vfs, &dir.member);
    space::fit(reserve_bytes, &mut engine_options, &mut wal_options);
    remove_partial_snapshot(&*engine_options.vfs, &dir)?;
    copy_on_write::rewrite_old_files(&dir);
    let reserves = Arc::new(ReserveFiles::open(engine_options.vfs.clone(), &dir, reserve_bytes));
    engine_options.vfs = Arc::new(ReservedVfs::new(engine_options.vfs, reserves.clone(), &dir));
    wal_options.vfs = Arc::new(CopiedVfs { inner: engine_options.vfs.clone(), detector: dir.copies.clone() });
    let overlay_bytes = engine_options.overlay_bytes;
    let booted = boot(BootConfig {
        dir: dir.member.clone(),
        wal_dir: dir.wal.clone(),
        options: engine_options,
        wal_options,
        ..options.boot.clone()
    })
    .map_err(start_error)?;
    reserves.started();
    dir.copies.get_or_init(|| CopyDetector::new([&dir.member, &dir.wal]));
    let space = SpaceTracker::new(reserve_bytes, reserves, &dir, booted.wal.last_index());
    Ok(OpenMember { options, dir, overlay_bytes, space, booted, jwt })
}

/// Removes the part of a snapshot that an earlier process received beside its store. No transfer continues it.
fn remove_partial_snapshot(vfs: &dyn Vfs, dir: &DataDir) -> Result<(), StartError> {
    let partial = dir.member.join(SNAPSHOT_FILE);
    let remove = || {
        let is_left = vfs.exists(&partial)? && vfs.exists(&repair::store_file(&dir.member))?;
        if is_left { vfs.remove(&partial) } else { Ok(()) }
    };
    remove().map_err(|source| StartError::Access { dir: dir.member.clone(), source })
}

/// Returns the error of a failed boot. The engine's advice for a full disk needs a running member, so it is replaced.
fn start_error(error: BootError) -> StartError {
    let BootError::Engine(EngineError::NoSpace { file }) = &error else { return error.into() };
    let text = format!(
        "no space left on the device for {}, and no reserve is left: free some space there (4 MiB is enough), or \
         enlarge the disk, then start the member again",
        file.display()
    );
    StartError::Ended(MemberFailure { kind: FailureKind::DiskFull, text })
}
