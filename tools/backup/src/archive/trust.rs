// SPDX-License-Identifier: Apache-2.0
//! The CA and the certificate records that a restore takes, whatever its point.
//!
//! Owns      the search for the newest ones in a timeline, and how they are merged into the registry of an earlier
//!           point.
//! Holds     1. a restore brings back no dropped CA and no revoked key that the readable objects of its timeline know
//!              of;
//!           2. it reads back from the end of the timeline, and no further than the newest intact base.
//! Never     changes a user or a setting of the point. `plan` decides about the newest users.

use super::{
    name::ObjectId,
    point::{RestorePoint, saved_authority},
    reader::{BackupReader, ReadError},
};
use crate::error::{BackupError, Result};
use bytes::Bytes;
use cairn_core::registry::{Registry, Revocation};
use cairn_insight::AccessRules;
use cairn_restore::SavedAuthority;
use futures_util::StreamExt as _;
use prost::Message as _;
use std::{cmp::Reverse, pin::pin};

/// Which certificates a restored cluster accepts.
pub(super) struct RestoredTrust {
    /// That of the point, with the newest CA and certificate records.
    pub registry: Registry,
    /// The registry differs from that of the point.
    pub is_newer: bool,
    pub authority: Option<SavedAuthority>,
    /// The last users and roles of the timeline, if it was read beyond the point.
    pub newest_users: Option<Bytes>,
    /// The target has later objects that were not read.
    pub has_unread_objects: bool,
}

impl RestoredTrust {
    pub(super) async fn read(reader: &BackupReader, point: &RestorePoint) -> Result<RestoredTrust> {
        let mut newest_registry = None;
        let mut newest_users = None;
        let mut newest_authority = None;
        let mut has_unread_objects = reader.has_later_line || !reaches_end(reader);
        let mut objects = pin!(reader.read_each(later_objects(reader, point)));
        while let Some((id, result)) = objects.next().await {
            let content = match result {
                Ok((_, content)) => content,
                Err(ReadError::Other(error)) => return Err(error),
                Err(_) => {
                    has_unread_objects |= newest_registry.is_none();
                    continue;
                }
            };
            let updates = content.batches.iter().flat_map(|batch| batch.steps.iter().chain(&batch.state));
            if let Some(access) = updates.filter_map(|update| update.access.as_ref()).next_back() {
                newest_registry.get_or_insert(decode(access)?);
                newest_users.get_or_insert_with(|| access.users.clone());
                newest_authority = newest_authority.or_else(|| saved_authority(access));
            }
            // Only one of two writers may save the CA's key.
            let needs_authority = newest_authority.is_none() && point.authority.is_some();
            let has_whole_state = matches!(id, ObjectId::End(..));
            if has_whole_state || (newest_registry.is_some() && !needs_authority) {
                break;
            }
        }
        let of_point = decode(&point.access)?;
        let registry = match newest_registry {
            Some(newest) => with_trust_of(of_point.clone(), newest),
            None => of_point.clone(),
        };
        Ok(RestoredTrust {
            is_newer: registry != of_point,
            authority: newest_authority.or_else(|| point.authority.clone()),
            newest_users,
            has_unread_objects,
            registry,
        })
    }
}

fn decode(access: &AccessRules) -> Result<Registry> {
    Registry::decode(access.registry.clone())
        .map_err(|error| BackupError::other(format!("the settings of the backup cannot be read: {error}")))
}

/// Returns the segments and the ends of bases that may be later than the point, the newest first.
fn later_objects(reader: &BackupReader, point: &RestorePoint) -> Vec<ObjectId> {
    if reader.goal().is_none() {
        return Vec::new();
    }
    let segments = reader.objects.segments.keys().map(|segment| (segment.to, ObjectId::Segment(*segment)));
    let ends = reader.objects.whole_bases().map(|(base, parts)| (base.at, ObjectId::End(base, parts)));
    let mut later = Vec::from_iter(segments.chain(ends).filter(|(at, _)| at.revision >= point.revision));
    later.sort_by_key(|(at, _)| Reverse(*at));
    later.into_iter().map(|(_, id)| id).collect()
}

/// Returns whether a base and an unbroken run of segments lead to the end of the timeline. Otherwise a revocation may be
/// in an object that is missing, or that the reader has excluded as faulty or encrypted for another key.
fn reaches_end(reader: &BackupReader) -> bool {
    reader.objects.spans().iter().any(|span| span.to.includes(reader.listed_end))
}

fn with_trust_of(mut registry: Registry, mut newest: Registry) -> Registry {
    if newest.authority.is_none() || newest.version <= registry.version {
        return registry;
    }
    // A user that was deleted since the point comes back with its roles, and nothing tells whether a later key is that
    // of another user with its name. A renewal keeps its key or names its successor, so it is not affected.
    let successors = newest.successors_of(&registry);
    for (id, key) in &mut newest.keys {
        if !key.is_of_machine()
            && !key.is_revoked()
            && !registry.keys.contains_key(id)
            && !successors.contains(id)
        {
            key.set_revocation(Revocation::Refounded);
        }
    }
    registry.authority = newest.authority;
    registry.keys = newest.keys;
    registry
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::registry::{AuthorityRecord, KeyRecord};

    fn registry(version: u64, authority: &str, quota: &str, keys: &[(&str, &str, Revocation)]) -> Registry {
        let record = |(id, name, revocation): &(&str, &str, Revocation)| {
            (
                id.to_string(),
                KeyRecord { name: name.to_string(), revocation: *revocation as i32, ..Default::default() },
            )
        };
        Registry {
            version,
            authority: Some(AuthorityRecord { id: authority.into(), ..Default::default() }),
            settings: [("quota".to_owned(), quota.to_owned())].into(),
            keys: keys.iter().map(record).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn an_earlier_point_keeps_its_settings_and_gets_the_newest_ca_and_revocations() {
        let point =
            registry(1, "old", "1GB", &[("a", "ann", Revocation::None), ("b", "ann", Revocation::None)]);
        let keys = [("a", "ann", Revocation::Operator), ("b", "ann", Revocation::None)];
        let newest = registry(5, "new", "2GB", &keys);
        assert_eq!(with_trust_of(point, newest), registry(1, "new", "1GB", &keys));
    }

    #[test]
    fn a_client_keeps_the_key_that_it_has_got_in_a_later_rotation() {
        let point = registry(1, "old", "", &[("a", "ann", Revocation::None)]);
        let mut newest = registry(5, "new", "", &[("b", "ann", Revocation::None)]);
        newest.keys.insert("a".into(), point.keys["a"].clone().replaced_by("b"));
        assert!(!with_trust_of(point, newest).keys["b"].is_revoked());
    }

    #[test]
    fn a_later_user_does_not_get_the_roles_of_a_deleted_one_with_its_name() {
        let point = registry(1, "ca", "", &[]);
        let newest = registry(5, "ca", "", &[("b", "bob", Revocation::None)]);
        assert!(with_trust_of(point, newest).keys.values().all(KeyRecord::is_revoked));
    }
}
