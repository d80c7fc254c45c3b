// SPDX-License-Identifier: Apache-2.0
//! Builds the store of a point.
//!
//! Owns      the thread that writes the store while the next objects arrive.
//! Holds     a store is returned only if its changes follow from each other, and its live keys have the size that the
//!           cluster has reported.
//! Never     gives the store a name or a log.

use super::{
    point::{RestorePoint, decode_change},
    reader::{BackupReader, ReadError},
};
use crate::failure::{Failure, FailureCode, Outcome};
use cairn_core::{limits::Limit, mirror::UsersStep};
use cairn_engine_tool::tasks::StoreBuilder;
use cairn_insight::ChangeRecord;
use prost::Message as _;
use std::collections::{BTreeMap, BTreeSet};
use tokio::{sync::mpsc, task::spawn_blocking};

const OBJECTS_WAITING_MAX: usize = 2;

pub struct RebuiltStore {
    pub store: StoreBuilder,
    pub keys: u64,
    /// The TTLs by id.
    pub leases: BTreeMap<i64, i64>,
    pub users: UsersStep,
}

/// Fills `store`, which was begun with the compact revision `compact`.
pub async fn rebuild(
    reader: &BackupReader,
    point: &RestorePoint,
    compact: i64,
    mut store: StoreBuilder,
) -> Result<RebuiltStore, ReadError> {
    let (sender, mut objects) = mpsc::channel::<Vec<ChangeRecord>>(OBJECTS_WAITING_MAX);
    let loading = spawn_blocking(move || -> Outcome<StoreBuilder> {
        while let Some(records) = objects.blocking_recv() {
            store.load(records.iter().filter_map(decode_change))?;
        }
        Ok(store)
    });
    let (mut keys, mut named_leases) = (0, BTreeSet::new());
    let pass_on = async |records: Vec<ChangeRecord>| {
        for change in records.iter().filter_map(decode_change).filter(|change| point.is_live(change)) {
            keys += 1;
            named_leases.extend(Some(change.kv.lease).filter(|lease| *lease != 0));
        }
        // If the thread has ended, its own error says why.
        Ok(sender.send(records).await.map_err(|_| Failure::error(""))?)
    };
    let read = reader.changes(point, compact, pass_on).await;
    drop(sender);
    let mut store = loading.await??;
    read?;
    let unreadable =
        |error| Failure::error(format!("the users or limits of the backup cannot be read: {error}"));
    let users = UsersStep::decode(point.access.users.clone()).map_err(unreadable)?;
    let limits: Result<_, _> = point.access.limits.iter().cloned().map(Limit::decode).collect();
    let leases = point.leases(&named_leases);
    let live_bytes = store.end_load(point.revision, &leases, &users, limits.map_err(unreadable)?)?;
    match point.live_bytes().filter(|reported| *reported != live_bytes) {
        None => Ok(RebuiltStore { store, keys, leases, users }),
        Some(reported) => {
            let text = format!(
                "the keys of the backup have {live_bytes} bytes, and those of the cluster had {reported}"
            );
            Err(Failure::new(FailureCode::Different, text).into())
        }
    }
}
