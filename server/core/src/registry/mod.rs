// SPDX-License-Identifier: Apache-2.0
//! What a cluster records about itself: its settings, its CA, and the keys that the CA has certified.
//!
//! Owns      these records, and their pairs in the tree of single values.
//! Holds     1. the same entries give the same registry on every member;
//!           2. a store without such records has no pair of them, and an older build ignores the pairs.
//! Never     has a private key, or knows what a setting means.

pub(crate) mod abort;
mod authority;
mod entry;
mod keys;
pub(crate) mod succession;

pub use abort::{ABORT_UNDER_WAY, ABORT_UNSUPPORTED, NOTHING_TO_ABORT};
pub use authority::{AuthorityRecord, NextAuthority, authority_id};
pub use entry::{KeysChange, MemberProgress, RegistryChange, SettingsChange};
pub use keys::{KeyRecord, Revocation};
pub use succession::{REPLACED_FILE, inherit_trust, rotated_out, write_registry};

use crate::RpcError;
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, BTreeSet};

/// The pair with all but the keys.
const HEAD_KEY: &[u8] = b"registry";
const KEY_PREFIX: &[u8] = b"registry/key/";

/// The setting that `cairn init` and `cairn join` fit to the disks.
pub const QUOTA_SETTING: &str = "quota-backend-bytes";

const fn registry_error(symbol: &'static str, text: &'static str) -> RpcError {
    const FAILED_PRECONDITION: u32 = 9;
    RpcError { symbol, code: FAILED_PRECONDITION, text }
}

pub const NO_AUTHORITY: RpcError = registry_error(
    "NoAuthority",
    "cairn: this cluster records no authority: `cairn init` must have made it, and all members must run this version",
);
pub const KEY_REVOKED: RpcError = registry_error("KeyRevoked", "cairn: this key was revoked: make a new one");
pub(crate) const KEY_TAKEN: RpcError =
    registry_error("KeyTaken", "cairn: this key has a certificate for another name: make a new one");
pub(crate) const TOO_MANY_KEYS: RpcError = registry_error(
    "TooManyKeys",
    "cairn: the cluster records 10,000 certificates: revoke some that are not in use",
);
pub const NO_SUCH_KEY: RpcError =
    registry_error("NoSuchKey", "cairn: no certificate has this id: see `cairnctl certificate list`");
pub(crate) const KEY_OF_MEMBER: RpcError = registry_error(
    "KeyOfMember",
    "cairn: a member needs this certificate: `cairnctl member remove` revokes it",
);
pub(crate) const ROTATION_NOT_READY: RpcError = registry_error(
    "RotationNotReady",
    "cairn: not every member has the new authority yet: run `cairnctl certificate rotate` again",
);

#[derive(Clone, PartialEq, Message)]
pub struct Registry {
    /// By the names of their flags.
    #[prost(btree_map = "string, string", tag = "1")]
    pub settings: BTreeMap<String, String>,
    /// No operator has chosen the quota, so a smaller disk may lower it.
    #[prost(bool, tag = "2")]
    pub is_quota_automatic: bool,
    #[prost(message, optional, tag = "3")]
    pub authority: Option<AuthorityRecord>,
    /// By the id of the public key. A renewal by the same CA keeps the key, and so the record.
    #[prost(btree_map = "string, message", tag = "4")]
    pub keys: BTreeMap<String, KeyRecord>,
    /// Set once a live migration has begun beside the cluster's own users.
    #[prost(message, optional, tag = "5")]
    pub mirrored_users: Option<MirroredUsers>,
    /// The number of changes. A member that has skipped one counts fewer than the others.
    #[prost(uint64, tag = "6")]
    pub version: u64,
}

/// The users and roles that a live migration has copied last, and the state of authentication at its source.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct MirroredUsers {
    #[prost(bool, tag = "1")]
    pub is_enabled: bool,
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub users: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub roles: Vec<Bytes>,
}

impl Registry {
    /// Loads the registry from the pairs of the tree of single values.
    pub(crate) fn restore(pairs: &[(Bytes, Bytes)]) -> Result<Registry, prost::DecodeError> {
        let mut registry = Registry::default();
        for (key, value) in pairs {
            if key == HEAD_KEY {
                registry.merge(&value[..])?;
            } else if let Some(id) = key.strip_prefix(KEY_PREFIX) {
                let id = String::from_utf8_lossy(id).into_owned();
                registry.keys.insert(id, KeyRecord::decode(&value[..])?);
            }
        }
        Ok(registry)
    }

    /// Returns the pairs that turn the stored `before` into this registry. `None` deletes a pair.
    pub(crate) fn writes_since(&self, before: &Registry) -> Vec<(Vec<u8>, Option<Bytes>)> {
        let mut writes = Vec::new();
        if self == before {
            return writes;
        }
        let head = Registry { keys: BTreeMap::new(), ..self.clone() };
        writes.push((HEAD_KEY.to_vec(), Some(head.encode_to_vec().into())));
        for id in BTreeSet::from_iter(self.keys.keys().chain(before.keys.keys())) {
            let record = self.keys.get(id);
            if record != before.keys.get(id) {
                let value = record.map(|record| record.encode_to_vec().into());
                writes.push(([KEY_PREFIX, id.as_bytes()].concat(), value));
            }
        }
        writes
    }

    pub(crate) fn change_settings(&mut self, change: SettingsChange) {
        for (name, value) in change.values {
            if name == QUOTA_SETTING {
                if change.is_automatic && !self.may_fit_quota(&value) {
                    continue;
                }
                self.is_quota_automatic = change.is_automatic;
            } else if change.is_automatic && self.settings.contains_key(&name) {
                continue;
            }
            if value.is_empty() {
                self.settings.remove(&name);
            } else {
                self.settings.insert(name, value);
            }
        }
    }

    /// A disk may set a missing quota, and lower one that another disk has set.
    fn may_fit_quota(&self, wanted: &str) -> bool {
        let Some(present) = self.settings.get(QUOTA_SETTING) else { return true };
        self.is_quota_automatic && wanted.parse::<u64>().ok() < present.parse().ok()
    }
}

#[cfg(test)]
mod tests;
