// SPDX-License-Identifier: Apache-2.0
//! Builds the store of a point.
//!
//! Owns      the thread that writes the store while the next objects arrive.
//! Holds     a store is whole only if its changes follow from each other, and its live keys have the size that the
//!           cluster has reported.
//! Never     gives the store a name or a WAL.

use super::{
    name::LineId,
    point::{RestorePoint, decode_change},
    reader::{BackupReader, ReadError},
    trust::RestoredTrust,
};
use crate::{
    error::{BackupError, Result},
    load::StoreLoader,
    moment::Moment,
};
use cairn_core::{limits::Limit, mirror::UsersStep};
use cairn_engine::HAS_DEBUG_ASSERTIONS;
use cairn_insight::{AccessRules, ChangeRecord};
use prost::Message as _;
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use tokio::{sync::mpsc, task::spawn_blocking};

const OBJECTS_WAITING_MAX: usize = 2;

/// What a rebuilt store has.
pub struct RebuiltPoint {
    pub line: LineId,
    pub revision: i64,
    /// The second that the point stands for, unless it was named by its revision.
    pub as_of: Option<i64>,
    /// When the revision was written, if that is known.
    pub written: Option<i64>,
    pub keys: u64,
    /// The TTLs by id.
    pub leases: BTreeMap<i64, i64>,
    pub users: UsersStep,
    /// As [`RestorePoint::is_in_doubt`].
    pub is_in_doubt: bool,
    /// Two stores have the same digest only if they have the same state.
    pub digest: String,
    /// The timeline has the files of a CA.
    pub has_authority: bool,
}

/// Fills the store of `loader` with a point.
pub async fn rebuild(
    reader: &BackupReader,
    point: &RestorePoint,
    loader: StoreLoader,
) -> Result<RebuiltPoint, ReadError> {
    let compact = loader.compact_revision();
    let LoadedKeys { mut loader, keys, named_leases } = load_keys(reader, point, loader).await?;
    let unreadable =
        |error| BackupError::other(format!("the users or limits of the backup cannot be read: {error}"));
    let users = UsersStep::decode(point.access.users.clone()).map_err(unreadable)?;
    let limits: Result<_, _> = point.access.limits.iter().cloned().map(Limit::decode).collect();
    let trust = RestoredTrust::read(reader, point).await?;
    loader.load_registry(&trust.registry)?;
    let leases = point.leases(&named_leases);
    if HAS_DEBUG_ASSERTIONS {
        assert!(named_leases.iter().all(|id| leases.contains_key(id)), "the lease of each key exists");
    }
    let live_bytes = loader.finish(point.revision, &leases, &users, limits.map_err(unreadable)?)?;
    if let Some(reported) = point.live_bytes().filter(|reported| *reported != live_bytes) {
        let text = format!(
            "the keys of the backup have {live_bytes} bytes, and those of the cluster had {reported}"
        );
        return Err(BackupError::damaged(text).into());
    }
    let as_of = match reader.goal() {
        Some(Moment::Second(second)) => Some(second),
        Some(_) => None,
        None => Some(point.route.end.time_ms.div_euclid(1000)),
    };
    let mut access = point.access.clone();
    if trust.is_newer {
        access.registry = trust.registry.encode_to_vec().into();
    }
    let access = access_text(&access);
    let state = format!("({:?}, {}, {compact}, {leases:?}, {access})", reader.line, point.revision);
    Ok(RebuiltPoint {
        line: reader.line,
        revision: point.revision,
        as_of,
        written: point.second,
        keys,
        leases,
        users,
        is_in_doubt: point.is_in_doubt,
        digest: format!("{:x}", Sha256::digest(state)),
        has_authority: trust.authority.is_some(),
    })
}

/// Every release gives the same text for a backup that it can read whole, so their restores form one cluster.
fn access_text(access: &AccessRules) -> String {
    let mut text = format!("AccessRules {{ users: {:?}, limits: {:?} }}", access.users, access.limits);
    if !access.registry.is_empty() {
        text += &format!(", {:?}", access.registry);
    }
    text
}

struct LoadedKeys {
    loader: StoreLoader,
    keys: u64,
    named_leases: BTreeSet<i64>,
}

async fn load_keys(
    reader: &BackupReader,
    point: &RestorePoint,
    mut loader: StoreLoader,
) -> Result<LoadedKeys, ReadError> {
    let compact = loader.compact_revision();
    let (sender, mut objects) = mpsc::channel::<Vec<ChangeRecord>>(OBJECTS_WAITING_MAX);
    let loading = spawn_blocking(move || -> Result<StoreLoader> {
        while let Some(records) = objects.blocking_recv() {
            loader.load(records.iter().filter_map(decode_change))?;
        }
        Ok(loader)
    });
    let mut keys = 0;
    let mut named_leases = BTreeSet::new();
    let pass_on = async |records: Vec<ChangeRecord>| {
        for change in records.iter().filter_map(decode_change).filter(|change| point.is_live(change)) {
            keys += 1;
            if change.kv.lease != 0 {
                named_leases.insert(change.kv.lease);
            }
        }
        // If the thread has ended, its own error says why.
        Ok(sender.send(records).await.map_err(|_| BackupError::other(""))?)
    };
    let read = reader.changes(point, compact, pass_on).await;
    // The thread ends once the channel is closed.
    drop(sender);
    // Its error comes first, because it also makes the read fail.
    let loader = loading.await??;
    read?;
    Ok(LoadedKeys { loader, keys, named_leases })
}
