// SPDX-License-Identifier: Apache-2.0
//! The cluster's CA, and the phases of a CA rotation.
//!
//! First every member gets the key of the next CA, and trusts it. Then the next one signs, and every member takes
//! certificates from it. Then an operator drops the old one. Until then, `abort.rs` can take these phases back.
//!
//! Holds     no member shows a certificate that another member does not trust yet, or no longer.
//! Never     has a private key.

use super::{MemberProgress, NO_AUTHORITY, ROTATION_NOT_READY, Registry, abort::ABORT_UNDER_WAY};
use crate::RpcError;
use prost::Message;
use sha2::{Digest as _, Sha256};

/// A client that has not restarted through more rotations than this cannot verify a member any more.
const CHAIN_MAX: usize = 3;
pub(super) const DROPPED_MAX: usize = 64;

/// Returns the id of the CA with this encoded name.
pub fn authority_id(name: &[u8]) -> String {
    format!("{:.8x}", Sha256::digest(name))
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct AuthorityRecord {
    #[prost(string, tag = "1")]
    pub id: String,
    /// In PEM, like all certificates here.
    #[prost(string, tag = "2")]
    pub certificate: String,
    /// It has signed certificates before the cluster recorded them, so one without a record may be genuine.
    #[prost(bool, tag = "3")]
    pub admits_unrecorded: bool,
    /// The certificates by which earlier CAs cross-sign this one, the newest first.
    #[prost(string, repeated, tag = "4")]
    pub chain: Vec<String>,
    /// The ids of earlier CAs, the newest first. Those of aborted rotations follow.
    #[prost(string, repeated, tag = "5")]
    pub dropped: Vec<String>,
    #[prost(message, optional, tag = "6")]
    pub next: Option<NextAuthority>,
    /// How often an operator has asked the clients of this CA to reconnect.
    #[prost(uint64, tag = "7")]
    pub reconnects: u64,
    /// A holder of its key has left the cluster during a rotation. It is only reported, and no entry depends on it, so
    /// 0.3.0 may drop it.
    #[prost(bool, tag = "8")]
    pub has_lost_holder: bool,
    /// The ids of the CAs that were to succeed this one, and whose rotations were aborted, the newest first.
    #[prost(string, repeated, tag = "9")]
    pub aborted: Vec<String>,
    /// The dropped CAs that no rotation has ended: a restore lacked their keys. Only a later restore reads this, and no
    /// entry depends on it, so 0.3.0 may drop it.
    #[prost(string, repeated, tag = "10")]
    pub displaced: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub struct NextAuthority {
    #[prost(string, tag = "1")]
    pub id: String,
    #[prost(string, tag = "2")]
    pub certificate: String,
    /// The same CA, cross-signed by the present one. Empty if that one may not sign CA certificates.
    #[prost(string, tag = "3")]
    pub cross_certificate: String,
    /// The members that have its key, and trust it.
    #[prost(fixed64, repeated, tag = "4")]
    pub holders: Vec<u64>,
    /// All members have been holders, so it signs.
    #[prost(bool, tag = "5")]
    pub is_signing: bool,
    /// The members whose own certificates it has signed.
    #[prost(fixed64, repeated, tag = "6")]
    pub switched: Vec<u64>,
    /// A holder has left the cluster. It is only reported, and no entry depends on it, so 0.3.0 may drop it.
    #[prost(bool, tag = "7")]
    pub has_lost_holder: bool,
    /// An operator has aborted the rotation after this CA began to sign. It signs no more, but is still trusted.
    #[prost(bool, tag = "8")]
    pub is_aborting: bool,
    /// The members that have their own certificates from the present CA again, since the abort began.
    #[prost(fixed64, repeated, tag = "9")]
    pub returned: Vec<u64>,
}

impl AuthorityRecord {
    /// Returns the id of the CA that signs new certificates.
    pub fn signer(&self) -> &str {
        match &self.next {
            Some(next) if next.is_signing => &next.id,
            _ => &self.id,
        }
    }

    fn is_aborting(&self) -> bool {
        self.next.as_ref().is_some_and(|next| next.is_aborting)
    }

    fn replace_by(&mut self, mut new: AuthorityRecord) {
        new.dropped = [std::slice::from_ref(&self.id), &self.dropped].concat();
        new.dropped.retain(|id| *id != new.id);
        new.dropped.truncate(DROPPED_MAX);
        new.displaced.extend(self.displaced.iter().filter(|id| new.dropped.contains(id)).cloned());
        new.reconnects = self.reconnects;
        *self = new;
    }

    /// Follows a restore that has brought the CA `new`. One with a chain has come from a rotation after the source ended.
    fn displace_by(&mut self, mut new: AuthorityRecord) {
        new.displaced = Vec::from_iter(new.chain.is_empty().then(|| self.id.clone()));
        self.replace_by(new);
    }
}

impl Registry {
    /// Records the CA that the members have. Only a single member may bring another one, as after a restore.
    pub(crate) fn adopt_authority(&mut self, new: AuthorityRecord, member_ids: &[u64]) {
        match &mut self.authority {
            None => self.authority = Some(new),
            Some(old) if old.id != new.id && member_ids.len() == 1 => old.displace_by(new),
            Some(_) => {}
        }
    }

    /// Begins a rotation, unless one is under way whose key some member has.
    pub(crate) fn begin_rotation(&mut self, next: NextAuthority) -> Result<(), RpcError> {
        let authority = self.authority.as_mut().ok_or(NO_AUTHORITY)?;
        if authority.is_aborting() {
            return Err(ABORT_UNDER_WAY);
        }
        if authority.next.as_ref().is_none_or(|begun| begun.holders.is_empty()) {
            authority.next = Some(next);
        }
        Ok(())
    }

    pub(crate) fn note_progress(&mut self, progress: &MemberProgress) {
        let next = self.authority.as_mut().and_then(|authority| authority.next.as_mut());
        let Some(next) = next.filter(|next| next.id == progress.authority && !next.is_aborting) else {
            return;
        };
        if !next.holders.contains(&progress.member_id) {
            next.holders.push(progress.member_id);
        }
        if progress.has_switched && !next.switched.contains(&progress.member_id) {
            next.switched.push(progress.member_id);
        }
    }

    /// Lets the next CA sign once all members hold it.
    pub(crate) fn advance_rotation(&mut self, member_ids: &[u64]) {
        let Some(next) = self.authority.as_mut().and_then(|authority| authority.next.as_mut()) else {
            return;
        };
        if next.is_aborting {
            return;
        }
        next.has_lost_holder |= next.holders.iter().any(|id| !member_ids.contains(id));
        next.holders.retain(|id| member_ids.contains(id));
        next.switched.retain(|id| member_ids.contains(id));
        next.is_signing |= member_ids.iter().all(|id| next.holders.contains(id));
    }

    pub(crate) fn request_reconnect(&mut self) -> Result<(), RpcError> {
        self.authority.as_mut().ok_or(NO_AUTHORITY)?.reconnects += 1;
        Ok(())
    }

    /// Ends the rotation to the CA `id`.
    pub(crate) fn finish_rotation(&mut self, id: &str, member_ids: &[u64]) -> Result<(), RpcError> {
        let authority = self.authority.as_mut().ok_or(NO_AUTHORITY)?;
        if authority.id == id {
            return Ok(());
        }
        if authority.is_aborting() {
            return Err(ABORT_UNDER_WAY);
        }
        let next = authority.next.clone().filter(|next| next.id == id).ok_or(ROTATION_NOT_READY)?;
        if !member_ids.iter().all(|id| next.switched.contains(id)) {
            return Err(ROTATION_NOT_READY);
        }
        let mut chain = Vec::new();
        if !next.cross_certificate.is_empty() {
            chain.push(next.cross_certificate);
            chain.extend(authority.chain.iter().take(CHAIN_MAX - 1).cloned());
        }
        authority.replace_by(AuthorityRecord {
            id: next.id,
            certificate: next.certificate,
            chain,
            has_lost_holder: next.has_lost_holder,
            ..AuthorityRecord::default()
        });
        Ok(())
    }
}
