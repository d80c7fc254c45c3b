// SPDX-License-Identifier: Apache-2.0
//! Applies each request to the state.
//!
//! Owns      the only code in which a committed request changes the store, leases, alarms, members and users.
//! Holds     a refused request has changed nothing.
//! Never     commits: one batch holds all entries that are applied together.

use super::{
    AlarmChange, AppliedCompaction, ApplyResult, CLUSTER_ID, ClusterView, FatalError, LeaseChanges,
    alarms::Alarms,
    lease_entry,
    limiting::AppliedLimits,
    members::{REMOVED, peer_urls_of},
};
use crate::{
    Command, RpcError,
    auth::{Auth, Identity, cell::AuthCell, command::AuthCommand, needs, needs::AccessChecker, tokens},
    command::request_id,
    convert,
    ids::ClusterId,
    lessor::{Lessor, MAX_TTL_S, StoredLease},
    mirror,
    mutants::planted,
    registry::Registry,
    replica::{
        conf::{ChangeKind, ConfChange},
        log::LogEntry,
    },
};
use bytes::Bytes;
use cairn_engine::{HAS_DEBUG_ASSERTIONS, failpoints::failpoint};
use cairn_mvcc::{Batch, OpError, SmallTree};
use cairn_proto::{errors, etcdserverpb as pb, membershippb};
use prost::Message;
use std::sync::Arc;

/// What a batch has changed outside the store.
#[derive(Default)]
pub(super) struct BatchEffects {
    pub(super) cluster_changed: bool,
    pub(super) leases: LeaseChanges,
    pub(super) compacted: Option<i64>,
    pub(super) skipped: Option<i64>,
    pub(super) auth_changed: bool,
    pub(super) alarms: Vec<AlarmChange>,
    pub(super) ended_leases: Vec<super::EndedLease>,
}

/// A batch while its entries are applied.
pub(super) struct BatchApplier<'a, 'b> {
    pub(super) batch: &'a mut Batch<'b>,
    pub(super) lessor: &'a mut Lessor,
    pub(super) cluster: &'a mut ClusterView,
    pub(super) auth: &'a mut Auth,
    pub(super) auth_cell: &'a AuthCell,
    pub(super) limits: &'a mut AppliedLimits,
    pub(super) registry: &'a mut Arc<Registry>,
    pub(super) token_index_min: u64,
    pub(super) earlier_run_term: u64,
    /// The sender of the current request.
    pub(super) by: Option<Identity>,
    pub(super) now_ms: u64,
    /// The index of the current entry.
    pub(super) index: u64,
    /// The term of the current entry.
    pub(super) term: u64,
    pub(super) outcome_flags: BatchEffects,
}

/// A refusal of this request, or a failure that stops the member.
pub(super) enum ApplyError {
    Refused(RpcError),
    Fatal(FatalError),
}

impl ApplyError {
    /// Separates the answer to a request from a failure that stops the member.
    pub(super) fn split(
        done: Result<ApplyResult, ApplyError>,
    ) -> Result<Result<ApplyResult, RpcError>, FatalError> {
        match done {
            Ok(applied) => Ok(Ok(applied)),
            Err(ApplyError::Refused(error)) => Ok(Err(error)),
            Err(ApplyError::Fatal(fatal)) => Err(fatal),
        }
    }
}

impl From<RpcError> for ApplyError {
    fn from(error: RpcError) -> ApplyError {
        ApplyError::Refused(error)
    }
}

impl From<OpError> for ApplyError {
    fn from(error: OpError) -> ApplyError {
        match convert::rpc_error(error) {
            Ok(error) => ApplyError::Refused(error),
            Err(engine) => ApplyError::Fatal(FatalError::Engine(engine)),
        }
    }
}

impl From<cairn_engine::Error> for ApplyError {
    fn from(error: cairn_engine::Error) -> ApplyError {
        ApplyError::Fatal(FatalError::Engine(error))
    }
}

/// Returns a function that looks up the keys of a lease.
fn next_attached(batch: &Batch<'_>) -> impl FnMut(i64, &[u8]) -> Result<Option<Bytes>, ApplyError> {
    |lease, from| Ok(batch.next_key_of_lease(lease, from)?)
}

impl BatchApplier<'_, '_> {
    /// Applies one request. A refusal is a normal result.
    pub(super) fn command(&mut self, command: Command) -> Result<Result<ApplyResult, RpcError>, FatalError> {
        if let Err(error) = self.cluster.alarms.admit_command(&command) {
            return Ok(Err(error));
        }
        if self.cluster.mirror.is_active() && self.is_refused_by_mirror(&command) {
            return Ok(Err(mirror::READ_ONLY));
        }
        let done = match command {
            Command::Put(r) => self.put(r),
            Command::DeleteRange(r) => self.delete_range(r),
            Command::Txn(r) => self.txn(r),
            Command::Compact(r) => self.compact(&r),
            Command::Skip { by } => self.skip(by),
            Command::LeaseGrant(r) => self.lease_grant(&r),
            Command::LeaseRevoke(r) => self.lease_revoke_request(r.id),
            // A client may have revoked the lease and granted its id again since the leader proposed this end.
            Command::LeaseEnd { id, granted_index }
                if self.lessor.is_granted_by(id, granted_index) || planted("end-of-any-lease-of-that-id") =>
            {
                let revoked = self.lease_revoke(id, true);
                self.outcome_flags.leases.expired += usize::from(revoked.is_ok());
                revoked
            }
            Command::LeaseEnd { .. } => Err(errors::LEASE_NOT_FOUND.into()),
            Command::LeaseCheckpoint(r) => self.lease_checkpoint(&r),
            Command::Alarm(r) => self.alarm(&r),
            Command::NoRoom { member_id } => self.raise_no_space(member_id),
            Command::ClusterVersion(r) => self.cluster_version(&r),
            Command::MemberAttributes(r) => self.member_attributes(r),
            Command::Downgrade(r) => self.downgrade(&r),
            Command::Later { since } => self.later(since),
            #[cfg(feature = "next")]
            Command::Next { number } => self.next(number),
            Command::Auth(command) => self.change_auth(&command),
            Command::Mirror(request) => self.mirror(*request),
        };
        ApplyError::split(done)
    }

    fn put(&mut self, r: pb::PutRequest) -> Result<ApplyResult, ApplyError> {
        let grants = self.auth.grants(self.by.as_ref());
        AccessChecker::new(&grants, &mut next_attached(self.batch)).put(&r)?;
        let op = convert::put_op(r);
        let leases = |id| self.lessor.contains(id);
        let done = self.limits.enforce(|admit| self.batch.put_metered(&op, &leases, admit))?;
        Ok(ApplyResult::Put { revision: done.revision, prev_kv: done.prev_kv })
    }

    fn delete_range(&mut self, r: pb::DeleteRangeRequest) -> Result<ApplyResult, ApplyError> {
        needs::delete_range(&self.auth.grants(self.by.as_ref()), &r)?;
        let done = self.batch.delete_range(&convert::delete_op(r))?;
        Ok(ApplyResult::DeleteRange {
            revision: done.revision,
            deleted: done.deleted,
            prev_kvs: done.prev_kvs,
        })
    }

    fn txn(&mut self, r: pb::TxnRequest) -> Result<ApplyResult, ApplyError> {
        let grants = self.auth.grants(self.by.as_ref());
        AccessChecker::new(&grants, &mut next_attached(self.batch)).txn(&r)?;
        let op = convert::txn_op(r);
        let leases = |id| self.lessor.contains(id);
        let done = self.limits.enforce(|admit| self.batch.txn_metered(&op, &leases, admit))?;
        Ok(ApplyResult::Txn(done))
    }

    pub(super) fn compact(&mut self, r: &pb::CompactionRequest) -> Result<ApplyResult, ApplyError> {
        failpoint("compactBeforeCommitScheduledCompact");
        self.batch.compact(r.revision)?;
        self.outcome_flags.compacted = Some(r.revision);
        Ok(ApplyResult::Compact { revision: self.batch.revision() })
    }

    /// Describes the compaction that this entry has just applied.
    pub(super) fn last_compaction(&self, entry: &LogEntry) -> Option<AppliedCompaction> {
        Some(AppliedCompaction {
            revision: self.outcome_flags.compacted?,
            user: self.by.as_ref().map(|by| by.user.clone()),
            request_id: request_id(&entry.data).unwrap_or_default(),
        })
    }

    /// Skips revisions. No client requests this, so no alarm refuses it.
    fn skip(&mut self, by: u64) -> Result<ApplyResult, ApplyError> {
        self.batch.skip(by)?;
        let revision = self.batch.revision();
        self.outcome_flags.compacted = Some(revision);
        self.outcome_flags.skipped = Some(revision);
        Ok(ApplyResult::Compact { revision })
    }

    fn lease_grant(&mut self, r: &pb::LeaseGrantRequest) -> Result<ApplyResult, ApplyError> {
        if r.ttl > MAX_TTL_S {
            return Err(errors::LEASE_TTL_TOO_LARGE.into());
        }
        let granted = self.lessor.grant(self.now_ms, self.index, r.id, r.ttl);
        self.store_lease(granted.ok_or(errors::LEASE_EXIST)?)?;
        self.outcome_flags.leases.granted_ttls_s.push(r.ttl);
        Ok(ApplyResult::LeaseGrant { revision: self.batch.revision(), id: r.id, ttl_s: r.ttl })
    }

    /// Applies a client's revoke. The leader's own revoke of an expired lease needs no permissions.
    fn lease_revoke_request(&mut self, id: i64) -> Result<ApplyResult, ApplyError> {
        let grants = self.auth.grants(self.by.as_ref());
        AccessChecker::new(&grants, &mut next_attached(self.batch)).write_attached(id)?;
        self.lease_revoke(id, false)
    }

    fn lease_revoke(&mut self, id: i64, has_expired: bool) -> Result<ApplyResult, ApplyError> {
        let existed = self.lessor.revoke(id);
        if !existed {
            return Err(errors::LEASE_NOT_FOUND.into());
        }
        let mut keys = self.batch.keys_of_lease(id)?;
        keys.sort_unstable();
        let attached = keys.len() as i64;
        if planted("revoke-leaves-a-key") {
            keys.pop();
        }
        let done = self.batch.delete_keys(&keys)?;
        if HAS_DEBUG_ASSERTIONS {
            assert_eq!(done.deleted, attached, "no key outlives its lease");
        }
        self.batch.small_delete(SmallTree::Lease, &id.to_be_bytes())?;
        self.outcome_flags.leases.revoked += 1;
        if !keys.is_empty() {
            let revision = self.batch.revision();
            let user = self.by.as_ref().map(|by| by.user.clone());
            let ended = super::EndedLease { id, revision, user, has_expired, term: self.term };
            self.outcome_flags.ended_leases.push(ended);
        }
        Ok(ApplyResult::LeaseRevoke { revision: self.batch.revision() })
    }

    fn lease_checkpoint(&mut self, r: &pb::LeaseCheckpointRequest) -> Result<ApplyResult, ApplyError> {
        for checkpoint in &r.checkpoints {
            // The lease may have ended in the meantime. It then needs no checkpoint.
            if let Some(lease) = self.lessor.checkpoint(checkpoint.id, checkpoint.remaining_ttl) {
                self.store_lease(lease)?;
            }
        }
        Ok(ApplyResult::Done)
    }

    pub(super) fn store_lease(&mut self, lease: StoredLease) -> Result<(), ApplyError> {
        let (key, value) = lease_entry(lease);
        self.batch.small_put(SmallTree::Lease, &key, value)?;
        Ok(())
    }

    fn alarm(&mut self, r: &pb::AlarmRequest) -> Result<ApplyResult, ApplyError> {
        use pb::alarm_request::AlarmAction;
        let alarms = match AlarmAction::try_from(r.action) {
            Ok(AlarmAction::Get) => self.cluster.alarms.list(r.alarm),
            Ok(AlarmAction::Activate) if r.alarm == pb::AlarmType::None as i32 => Vec::new(),
            Ok(AlarmAction::Activate) => self.raise_alarm(r)?,
            Ok(AlarmAction::Deactivate) => self.clear_alarm(r)?,
            Err(_) => return Err(errors::UNKNOWN_METHOD.into()),
        };
        Ok(ApplyResult::Alarm { revision: self.batch.revision(), alarms })
    }

    /// Returns the alarms for the response.
    fn raise_alarm(&mut self, r: &pb::AlarmRequest) -> Result<Vec<pb::AlarmMember>, ApplyError> {
        let is_new = self.cluster.alarms.set(r.member_id, r.alarm);
        if is_new {
            self.note_alarm(r, true);
        }
        // An alarm that was already on is stored again, because from now on only an operator may end it.
        let key = Alarms::key(r.member_id, r.alarm);
        if !planted("alarm-not-stored") {
            self.batch.small_put(SmallTree::Alarm, &key, Bytes::new())?;
        }
        if HAS_DEBUG_ASSERTIONS {
            assert!(!self.store_lacks(SmallTree::Alarm, &key), "a raised alarm survives a restart");
        }
        self.outcome_flags.cluster_changed = true;
        Ok(vec![pb::AlarmMember { member_id: r.member_id, alarm: r.alarm }])
    }

    /// Returns the alarms for the response: none if this one was not on.
    fn clear_alarm(&mut self, r: &pb::AlarmRequest) -> Result<Vec<pb::AlarmMember>, ApplyError> {
        let was_on = self.cluster.alarms.clear(r.member_id, r.alarm);
        if !was_on {
            return Ok(Vec::new());
        }
        self.batch.small_delete(SmallTree::Alarm, &Alarms::key(r.member_id, r.alarm))?;
        self.outcome_flags.cluster_changed = true;
        self.note_alarm(r, false);
        if !self.cluster.alarms.has(pb::AlarmType::Corrupt) {
            // CORRUPT refuses the ends of leases, so some may be overdue.
            self.lessor.retry_ends();
        }
        Ok(vec![pb::AlarmMember { member_id: r.member_id, alarm: r.alarm }])
    }

    fn note_alarm(&mut self, r: &pb::AlarmRequest, raised: bool) {
        let change = AlarmChange { member_id: r.member_id, alarm: r.alarm, raised };
        self.outcome_flags.alarms.push(change);
    }

    /// Raises the alarm of a full member, which that member will end.
    fn raise_no_space(&mut self, member_id: u64) -> Result<ApplyResult, ApplyError> {
        let alarm = pb::AlarmType::Nospace as i32;
        if let Some(value) = self.cluster.alarms.set_until_room(member_id) {
            self.batch.small_put(SmallTree::Alarm, &Alarms::key(member_id, alarm), value)?;
            self.outcome_flags.cluster_changed = true;
            self.outcome_flags.alarms.push(AlarmChange { member_id, alarm, raised: true });
        }
        let alarms = vec![pb::AlarmMember { member_id, alarm }];
        Ok(ApplyResult::Alarm { revision: self.batch.revision(), alarms })
    }

    fn member_attributes(
        &mut self,
        r: membershippb::ClusterMemberAttrSetRequest,
    ) -> Result<ApplyResult, ApplyError> {
        let attributes = r.member_attributes.unwrap_or_default();
        if let Some(member) = self.cluster.members.set_attributes(r.member_id, attributes) {
            let value = member.encode_to_vec().into();
            self.batch.small_put(SmallTree::Member, &r.member_id.to_be_bytes(), value)?;
            self.outcome_flags.cluster_changed = true;
        }
        Ok(ApplyResult::Done)
    }

    fn change_auth(&mut self, command: &AuthCommand) -> Result<ApplyResult, ApplyError> {
        let change = self.auth.apply(self.by.as_ref(), command)?;
        let revision = self.batch.revision();
        if let AuthCommand::Authenticate(r) = command {
            return Ok(ApplyResult::Authenticate { revision, token: self.issue_token(r) });
        }
        let moves_role = matches!(command, AuthCommand::UserGrantRole(_) | AuthCommand::UserRevokeRole(_));
        for write in change.writes {
            self.outcome_flags.auth_changed = true;
            if moves_role && planted("change-of-users-not-stored") {
                continue;
            }
            match write.value {
                Some(value) => self.batch.small_put(SmallTree::Auth, &write.key, value)?,
                None => self.batch.small_delete(SmallTree::Auth, &write.key)?,
            }
        }
        self.auth_cell.end_tokens(&change.tokens);
        if let AuthCommand::UserDelete(r) = command {
            self.edit_registry(|registry| registry.revoke_user(r.name.as_bytes()))?;
        }
        Ok(ApplyResult::Auth { revision })
    }

    /// Adds the simple token of this entry. Returns `None` if its proposer makes tokens of another kind.
    fn issue_token(&mut self, r: &pb::InternalAuthenticateRequest) -> Option<String> {
        if r.simple_token.is_empty() {
            return None;
        }
        let token = tokens::name(&r.simple_token, self.index);
        if self.index >= self.token_index_min || self.term > self.earlier_run_term {
            self.auth_cell.change_tokens(|tokens| tokens.add(&token, &r.name, self.now_ms));
        }
        Some(token)
    }

    /// Applies a change of the membership to the records, or refuses it.
    pub(super) fn conf_change(
        &mut self,
        entry: &LogEntry,
    ) -> Result<Result<ConfChange, RpcError>, FatalError> {
        let change = ConfChange::decode(&entry.data)
            .map_err(|error| FatalError::Entry { index: entry.index, why: error.to_string() })?;
        if let Err(error) = self.cluster.members.check(&change) {
            return Ok(Err(error));
        }
        if change.cluster_id != 0 && self.cluster.cluster_id.is_none() {
            self.cluster.cluster_id = Some(ClusterId(change.cluster_id));
            let id = Bytes::copy_from_slice(&change.cluster_id.to_be_bytes());
            self.batch.small_put(SmallTree::Meta, CLUSTER_ID, id)?;
        }
        // A removal drops the record, and the registry needs its URLs.
        let peer_urls = self.cluster.members.get(change.member_id).map(peer_urls_of).unwrap_or_default();
        let record = self.cluster.members.apply(&change).map(Message::encode_to_vec);
        if change.kind == ChangeKind::Remove {
            self.edit_registry(|registry| registry.revoke_member(change.member_id, &peer_urls))?;
        }
        let value = record.map_or(Bytes::from_static(REMOVED), Bytes::from);
        let id = change.member_id.to_be_bytes();
        if change.kind == ChangeKind::Remove && planted("removed-id-forgotten") {
            self.batch.small_delete(SmallTree::Member, &id)?;
        } else {
            self.batch.small_put(SmallTree::Member, &id, value)?;
        }
        // A removed member keeps a record, so that its id never returns (ID-6).
        if HAS_DEBUG_ASSERTIONS {
            assert!(!self.store_lacks(SmallTree::Member, &id), "the store knows every id that a member had");
        }
        self.outcome_flags.cluster_changed = true;
        Ok(Ok(change))
    }

    /// Returns whether a key is certainly missing. A failed read proves nothing.
    fn store_lacks(&self, tree: SmallTree, key: &[u8]) -> bool {
        matches!(self.batch.small_get(tree, key), Ok(None))
    }
}
