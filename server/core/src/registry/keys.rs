// SPDX-License-Identifier: Apache-2.0
//! The keys that the cluster's CA has certified.
//!
//! Owns      their records, and when one is revoked.
//! Holds     1. a key belongs to one name, and a revoked key stays revoked;
//!           2. the keys of a member end with its membership, and those of a user with that user;
//!           3. there are at most [`KEYS_MAX`] records.
//! Never     reads a certificate, or a clock.

use super::{KEY_OF_MEMBER, KEY_REVOKED, KEY_TAKEN, KeysChange, NO_SUCH_KEY, Registry, TOO_MANY_KEYS};
use crate::RpcError;
use cairn_proto::errors;
use prost::{Enumeration, Message};

pub(super) const KEYS_MAX: usize = 10_000;
/// Separates the two parts of [`KeyRecord::authority`]. Members of 0.4.0 would drop a field of its own.
const SUCCESSOR_MARK: &str = " replaced by ";

/// Why a key has no permissions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub enum Revocation {
    None = 0,
    Operator = 1,
    UserDeleted = 2,
    MemberRemoved = 3,
    /// A new cluster was made from the data of this member's cluster.
    Refounded = 4,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyRecord {
    /// The common name of its certificates.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The id of the CA that has signed it last. That of a replaced key also names its successor.
    #[prost(string, tag = "2")]
    pub authority: String,
    /// The latest expiry of its certificates, in Unix time. 0 for a key of a machine, which renews itself.
    #[prost(int64, tag = "3")]
    pub not_after_s: i64,
    /// The peer URL of the machine that has the key. Empty for the key of a user.
    #[prost(string, tag = "4")]
    pub machine: String,
    /// 0 while that machine has not started as a member.
    #[prost(fixed64, tag = "5")]
    pub member_id: u64,
    /// The key opens the peer port.
    #[prost(bool, tag = "6")]
    pub is_peer: bool,
    #[prost(enumeration = "Revocation", tag = "7")]
    pub revocation: i32,
}

impl KeyRecord {
    pub fn is_revoked(&self) -> bool {
        self.revocation != Revocation::None as i32
    }

    pub fn is_of_machine(&self) -> bool {
        !self.machine.is_empty()
    }

    /// Returns whether a client has this key, and it is neither revoked nor replaced.
    pub fn is_of_client(&self) -> bool {
        !self.is_of_machine() && !self.is_revoked() && self.successor().is_none()
    }

    /// Returns the id of the CA that has signed it last.
    pub fn signer(&self) -> &str {
        self.authority.split_once(SUCCESSOR_MARK).map_or(&self.authority, |(signer, _)| signer)
    }

    /// Returns the id of the key that its holder has got with a new CA.
    pub fn successor(&self) -> Option<&str> {
        self.authority.split_once(SUCCESSOR_MARK).map(|(_, successor)| successor)
    }

    pub fn replaced_by(self, id: &str) -> KeyRecord {
        KeyRecord { authority: format!("{}{SUCCESSOR_MARK}{id}", self.signer()), ..self }
    }

    /// Returns whether a restore has only suspended this key of a user, because it was issued after the restored point.
    pub(super) fn is_suspended(&self) -> bool {
        !self.is_of_machine() && self.revocation() == Revocation::Refounded
    }

    /// Returns whether a machine has got this key by a token, and has not started with it.
    fn is_joining_at(&self, url: &str) -> bool {
        self.machine == url && self.member_id == 0 && !self.is_revoked()
    }
}

impl Registry {
    /// Returns `id`, and the keys that it has replaced. Their certificates are those of the same client.
    pub fn with_predecessors<'r>(&'r self, id: &'r str) -> Vec<&'r str> {
        let mut ids = vec![id];
        while let Some((earlier, _)) = self.keys.iter().find(|(earlier, key)| {
            key.successor().is_some_and(|later| ids.contains(&later)) && !ids.contains(&earlier.as_str())
        }) {
            ids.push(earlier);
        }
        ids
    }

    pub(crate) fn record_keys(&mut self, change: KeysChange, member_ids: &[u64]) -> Result<(), RpcError> {
        for (id, record) in &change.keys {
            if record.member_id != 0 && !member_ids.contains(&record.member_id) {
                return Err(errors::MEMBER_NOT_FOUND);
            }
            if record.is_of_machine() && record.member_id == 0 {
                // An earlier attempt to join has lost its keys.
                self.keys
                    .retain(|id, old| !old.is_joining_at(&record.machine) || change.keys.contains_key(id));
            }
            self.record_key(id, record.clone())?;
        }
        self.ensure_capacity(change.now_s)
    }

    fn record_key(&mut self, id: &str, mut record: KeyRecord) -> Result<(), RpcError> {
        if let Some(old) = self.keys.get(id) {
            if old.is_revoked() {
                return Err(KEY_REVOKED);
            }
            if old.name != record.name || old.is_of_machine() != record.is_of_machine() {
                return Err(KEY_TAKEN);
            }
            if record.member_id == 0 && old.member_id != 0 {
                return Ok(());
            }
            record.not_after_s = record.not_after_s.max(old.not_after_s);
        }
        self.keys.insert(id.to_owned(), record);
        Ok(())
    }

    /// Forgets keys that can open nothing even without their records, once there are too many.
    fn ensure_capacity(&mut self, now_s: i64) -> Result<(), RpcError> {
        if self.keys.len() > KEYS_MAX {
            let authority = self.authority.clone().unwrap_or_default();
            self.keys.retain(|_, record| {
                let has_ended = !record.is_of_machine() && record.not_after_s < now_s;
                let is_shut_out = record.is_revoked() && !authority.admits_unrecorded;
                !has_ended && !is_shut_out && !authority.dropped.iter().any(|id| id == record.signer())
            });
        }
        if self.keys.len() > KEYS_MAX { Err(TOO_MANY_KEYS) } else { Ok(()) }
    }

    pub(crate) fn revoke_key(&mut self, id: &str, member_ids: &[u64]) -> Result<(), RpcError> {
        let record = self.keys.get_mut(id).ok_or(NO_SUCH_KEY)?;
        if record.is_peer && member_ids.contains(&record.member_id) {
            return Err(KEY_OF_MEMBER);
        }
        if !record.is_revoked() || record.is_suspended() {
            record.set_revocation(Revocation::Operator);
        }
        Ok(())
    }

    pub(crate) fn revoke_user(&mut self, user: &[u8]) {
        self.revoke_all(Revocation::UserDeleted, |record| {
            !record.is_of_machine() && record.name.as_bytes() == user
        });
    }

    pub(crate) fn revoke_member(&mut self, id: u64, peer_urls: &[String]) {
        // If the member has started, other keys at its address belong to a machine that waits to take its place.
        let has_started = self.keys.values().any(|record| record.member_id == id);
        for record in self.keys.values_mut() {
            if !has_started && peer_urls.iter().any(|url| record.is_joining_at(url)) {
                record.member_id = id;
                // The join may have given it the key of the next CA, and it has never run to say so.
                if let Some(next) = self.authority.as_mut().and_then(|authority| authority.next.as_mut()) {
                    next.has_lost_holder = true;
                }
            }
        }
        self.revoke_all(Revocation::MemberRemoved, |record| record.member_id == id);
    }

    /// Ends the memberships of the cluster that had this state before.
    pub(crate) fn refound(&mut self, founders: usize) {
        // A single founder makes new keys by itself. Several need their old ones to reach each other.
        if founders == 1 {
            self.revoke_all(Revocation::Refounded, KeyRecord::is_of_machine);
        }
        for record in self.keys.values_mut() {
            record.member_id = 0;
        }
        if let Some(next) = self.authority.as_mut().and_then(|authority| authority.next.as_mut()) {
            next.holders.clear();
            next.switched.clear();
            next.returned.clear();
        }
    }

    fn revoke_all(&mut self, reason: Revocation, is_meant: impl Fn(&KeyRecord) -> bool) {
        for record in self.keys.values_mut() {
            if is_meant(record) && (!record.is_revoked() || record.is_suspended()) {
                record.set_revocation(reason);
            }
        }
    }
}
