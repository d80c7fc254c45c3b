// SPDX-License-Identifier: Apache-2.0
//! Puts the store of a peer in the place of a corrupt one.
//!
//! Owns      the order of the steps: check that the WAL continues from it, set the old file aside, rename the new one.
//! Holds     a store that does not fit changes nothing. After a crash between the renames, the start fetches another.
//! Never     runs beside the member's threads, or decides which store fits: the core does.

use super::RECOVER_ADVICE;
use crate::{
    peer::transport::snapshot::intake::ReceivedStore,
    settings::options::MemberOptions,
    storage::disk::{datadir::DataDir, replaced::ReplacementMarker},
};
use cairn_core::{
    boot::draw,
    repair::{self, KnownLog, StoreFit},
};
use cairn_engine::{Error, InstallId};
use std::time::UNIX_EPOCH;
use tokio::task::spawn_blocking;
use tracing::{error, info, warn};

/// Installs `store` if it fits the WAL, and returns whether it did. With `damage`, the old store is kept for inspection.
pub(crate) async fn replace_damaged_store(
    options: &MemberOptions,
    dir: &DataDir,
    mut store: ReceivedStore,
    damage: Option<&str>,
) -> Result<bool, Error> {
    let log = read_log(options, dir).await?;
    let last = store.last_entry()?;
    let index = last.index.0;
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as u64;
    match log.fit_store(last.index, last.term, InstallId(draw(options.seed, now))) {
        StoreFit::Install(id) => {
            if let Some(error) = damage {
                let file = repair::quarantine(&*options.boot.options.vfs, &dir.member)?;
                warn!(file = %file.display(), error, "the store is damaged and set aside");
            }
            let path = repair::store_file(&dir.member);
            let mut receiver = store.receiver;
            let installing = move || receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ())?.install(&path, id);
            spawn_blocking(installing).await.expect("installing a store does not panic")?;
            ReplacementMarker::new(options, dir).create();
            info!("applied-index" = index, "a peer's store takes the place of the damaged one");
            return Ok(true);
        }
        StoreFit::TooOld { wanted } => {
            let error = format!("it ends at {index}, and the log begins after {wanted}");
            warn!(error, advice = RECOVER_ADVICE, "the store of a peer is too old");
        }
        StoreFit::Foreign => {
            let error = format!("entry {index} differs from this member's committed entry");
            error!(error, "the store of a peer is of another history");
        }
    }
    store.discard().await;
    Ok(false)
}

pub(super) async fn read_log(options: &MemberOptions, dir: &DataDir) -> Result<KnownLog, Error> {
    let vfs = options.boot.options.vfs.clone();
    let wal = dir.wal.clone();
    spawn_blocking(move || KnownLog::read(&*vfs, &wal)).await.expect("reading a log does not panic")
}
