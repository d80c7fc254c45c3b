// SPDX-License-Identifier: Apache-2.0
//! The abort of a CA rotation.
//!
//! A next CA that has not signed yet is dropped at once. Otherwise the phases run backwards. First the present CA signs
//! again, and every member takes certificates from it. Then an operator drops the next one.
//!
//! Owns      the record of these phases, and their refusals.
//! Holds     1. no member shows a certificate that another member no longer trusts;
//!           2. an abort only takes trust away: it changes no key, and brings no dropped CA back;
//!           3. a CA whose abort has begun never signs again.

use super::{
    AuthorityRecord, MemberProgress, NO_AUTHORITY, Registry, authority::DROPPED_MAX, registry_error,
};
use crate::RpcError;

/// Only members of 0.4.0 return this, and `cairnctl` adds the names of the members that they mean.
pub const ABORT_UNSUPPORTED: RpcError = registry_error(
    "AbortUnsupported",
    "cairn: a member is too old to abort a CA rotation, or is down and its version is unknown: start all members with \
     0.4.0 or later, remove that member, or finish the rotation",
);
pub const ABORT_UNDER_WAY: RpcError = registry_error(
    "AbortUnderWay",
    "cairn: this CA rotation is being aborted: finish that with `cairnctl certificate rotate-ca --abort`",
);
pub(super) const ABORT_NOT_READY: RpcError = registry_error(
    "AbortNotReady",
    "cairn: not every member has returned to the old CA yet: run `cairnctl certificate rotate-ca --abort` again",
);
pub const NOTHING_TO_ABORT: RpcError = registry_error(
    "NothingToAbort",
    "cairn: no such CA rotation is under way, and a finished one cannot be undone: give each client that is locked out \
     new files with `cairnctl user add NAME --with-certificate`",
);

impl AuthorityRecord {
    fn drop_next(&mut self) {
        let next = self.next.take().expect("the caller has found a rotation");
        // It goes last, so that a series of aborts cannot push the earlier CAs out of the list.
        self.dropped.truncate(DROPPED_MAX - 1);
        self.dropped.push(next.id.clone());
        self.aborted.insert(0, next.id);
        self.aborted.truncate(DROPPED_MAX);
        // Whoever had the key of the next CA also had the key of this one.
        self.has_lost_holder |= next.has_lost_holder;
    }
}

impl Registry {
    /// Begins to abort the rotation to the CA `id`, and ends it too if that CA has never signed.
    pub(crate) fn begin_abort(&mut self, id: &str) -> Result<(), RpcError> {
        let authority = self.authority.as_mut().ok_or(NO_AUTHORITY)?;
        let Some(next) = authority.next.as_mut().filter(|next| next.id == id) else {
            return accept_repeated_abort(authority, id);
        };
        if next.is_signing {
            next.is_signing = false;
            next.is_aborting = true;
            // A member that is downgraded now forgets the abort. Without holders, it still lets the present CA sign.
            next.holders.clear();
            next.switched.clear();
        } else if !next.is_aborting {
            authority.drop_next();
        }
        Ok(())
    }

    pub(crate) fn note_return(&mut self, progress: &MemberProgress) {
        let next = self.authority.as_mut().and_then(|authority| authority.next.as_mut());
        let Some(next) = next.filter(|next| next.id == progress.authority && next.is_aborting) else {
            return;
        };
        if !next.returned.contains(&progress.member_id) {
            next.returned.push(progress.member_id);
        }
    }

    /// Drops the CA `id`. Every member must have returned, because one may have switched without having said so yet.
    pub(crate) fn finish_abort(&mut self, id: &str, member_ids: &[u64]) -> Result<(), RpcError> {
        let authority = self.authority.as_mut().ok_or(NO_AUTHORITY)?;
        let Some(next) = authority.next.as_ref().filter(|next| next.id == id) else {
            return accept_repeated_abort(authority, id);
        };
        if !next.is_aborting || !member_ids.iter().all(|id| next.returned.contains(id)) {
            return Err(ABORT_NOT_READY);
        }
        authority.drop_next();
        Ok(())
    }
}

fn accept_repeated_abort(authority: &AuthorityRecord, id: &str) -> Result<(), RpcError> {
    let is_repeated = authority.aborted.iter().any(|aborted| aborted == id);
    if is_repeated { Ok(()) } else { Err(NOTHING_TO_ABORT) }
}
