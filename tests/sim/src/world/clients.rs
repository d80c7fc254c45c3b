// SPDX-License-Identifier: Apache-2.0
//! Clients that write, read and renew leases, each through any member.
//!
//! Owns      the running operations, and what any client had seen when each began.
//! Holds     1. an operation ends with an answer, a refusal or a crash. Only an answer shows what happened;
//!           2. after one client has seen something, all later requests must see it too.
//! Never     repeats a request: without an answer, it may have been applied.

use super::{StepError, UnreadResponse, World, alarm_command, broken};
use crate::{
    digest,
    model::ModelOutcome,
    node::{self, OpId},
};
use cairn_core::{
    Command, MemberId, RpcError,
    auth::Identity,
    lessor::KeepAlive,
    quota::{QuotaUsage, alarms_over},
    state::ApplyResult,
    validate,
};
use cairn_proto::etcdserverpb as pb;

/// How long after its time a lease counts as ending.
const ENDING_MS: u64 = 2_000;
/// The TTL of a new lease that takes over its id.
const ANEW_TTL_S: i64 = 30;

/// What a client waits for.
pub(super) enum ExpectedReply {
    Write,
    Range(pb::RangeRequest),
    KeepAlive(i64),
}

/// A client's running operation.
pub(super) struct ClientOp {
    /// The member that got the request.
    pub at: usize,
    pub want: ExpectedReply,
    /// The newest index that any answer had shown when the operation began.
    pub after_index: u64,
    /// The newest revision that any client had seen at that time.
    pub after_revision: i64,
    pub began_ms: u64,
}

impl World {
    pub(super) fn begin(&mut self, at: usize, want: ExpectedReply) -> OpId {
        self.next_op += 1;
        let op = ClientOp {
            at,
            want,
            after_index: self.acked_index,
            after_revision: self.seen_revision,
            began_ms: self.now_ms,
        };
        self.ops.insert(self.next_op, op);
        self.next_op
    }

    pub(super) fn is_busy(&self) -> bool {
        self.ops.len() as u64 >= self.swarm.clients
    }

    pub(super) fn write(&mut self, at: usize) -> Result<(), StepError> {
        if self.is_busy() || !self.node(at).serves_clients() {
            return Ok(());
        }
        if let Some(id) = self.ending_lease()
            && self.rng.one_in(4)
        {
            return self.grant_anew(at, id);
        }
        let op = self.begin(at, ExpectedReply::Write);
        let alarms = self.model.alarms(pb::AlarmType::None as i32);
        let command = if !alarms.is_empty() && self.rng.one_in(8) {
            let (member_id, alarm) = alarms[self.rng.index(alarms.len())];
            alarm_command(pb::alarm_request::AlarmAction::Deactivate, member_id, alarm)
        } else {
            let leases = self.model.leases();
            let change = self.swarm.users && self.rng.one_in(8);
            if change {
                self.traffic.users(&mut self.rng)
            } else {
                self.traffic.write(&mut self.rng, op, self.model.revision(), &leases)
            }
        };
        let Some(command) = self.within_quota(at, command) else {
            self.ops.remove(&op);
            return Ok(());
        };
        let by = if self.swarm.users { self.model.users.sender(&mut self.rng) } else { None };
        self.note_command(op, at, by.as_ref(), &command);
        self.node(at).propose(op, by, command);
        Ok(())
    }

    /// Returns a lease whose expiry may be on its way.
    fn ending_lease(&self) -> Option<i64> {
        let ends = |life| {
            let due = self.due(life).map(|(due_ms, ..)| due_ms);
            due.is_some_and(|due_ms| (due_ms..due_ms + ENDING_MS).contains(&self.now_ms))
        };
        self.leases.iter().find(|(_, life)| ends(life)).map(|(id, _)| *id)
    }

    /// Revokes a lease, and grants its id again at once. The expiry of the old lease must not end the new one.
    fn grant_anew(&mut self, at: usize, id: i64) -> Result<(), StepError> {
        let grant = Command::LeaseGrant(pb::LeaseGrantRequest { ttl: ANEW_TTL_S, id });
        let Some(grant) = self.within_quota(at, grant) else { return Ok(()) };
        let by = if self.swarm.users { self.model.users.sender(&mut self.rng) } else { None };
        for command in [Command::LeaseRevoke(pb::LeaseRevokeRequest { id }), grant] {
            let op = self.begin(at, ExpectedReply::Write);
            self.note_command(op, at, by.as_ref(), &command);
            self.node(at).propose(op, by.clone(), command);
        }
        self.stats.leases_anew += 1;
        Ok(())
    }

    /// Returns the command if there is room for it. Otherwise returns the alarm, once (ALARM-2). Once there is room
    /// again, returns the end of that alarm.
    fn within_quota(&mut self, at: usize, command: Command) -> Option<Command> {
        let cost = match &command {
            Command::Put(r) => validate::put_cost(r),
            Command::Txn(r) => validate::txn_cost(r),
            Command::LeaseGrant(_) => validate::lease_grant_cost(),
            _ => 0,
        };
        let quota_bytes = self.swarm.quota_bytes;
        let node = self.node(at);
        let usage = QuotaUsage { held_bytes: node.db.held_bytes(), quota_bytes };
        // Alarms name members from 1 on.
        let member = MemberId(at as u64 + 1);
        let cluster = node.state.cluster();
        if alarms_over(cluster, member, false, !usage.is_full()).contains(&member.0) {
            let action = pb::alarm_request::AlarmAction::Deactivate;
            let alarm = pb::AlarmType::Nospace;
            return Some(alarm_command(action, member.0, alarm as i32));
        }
        let raised = cluster.alarms.is_on(member.0, pb::AlarmType::Nospace);
        if cost == 0 || usage.admits(cost) {
            return Some(command);
        }
        self.stats.over_quota += 1;
        (!raised).then_some(Command::NoRoom { member_id: member.0 })
    }

    pub(super) fn read(&mut self, at: usize) -> Result<(), StepError> {
        if self.is_busy() {
            return Ok(());
        }
        let range = self.traffic.range(&mut self.rng, self.model.revision());
        if self.rng.one_in(4) || !self.node(at).serves_clients() {
            return self.read_now(at, &range, 0);
        }
        if self.node(at).reads_alone() && self.rng.one_in(2) {
            let after = self.seen_revision;
            return self.read_now(at, &range, after);
        }
        self.stats.learner_reads += u64::from(!self.node(at).is_voter());
        let op = self.begin(at, ExpectedReply::Range(range));
        self.node(at).read_index(op);
        Ok(())
    }

    pub(super) fn read_now(
        &mut self,
        at: usize,
        range: &pb::RangeRequest,
        after: i64,
    ) -> Result<(), StepError> {
        let node = self.node(at);
        let now = node.reader.revision().map_err(|e| e.to_string())?;
        let compacted = node.reader.compact_revision().map_err(|e| e.to_string())?;
        let got = match node.reader.range(&cairn_core::convert::range_op(range.clone())) {
            Ok(done) => node::range(done),
            Err(error) => ModelOutcome::Refused(cairn_core::convert::rpc_error(error)?.text),
        };
        self.stats.reads += 1;
        let bounds = range.min_mod_revision
            | range.max_mod_revision
            | range.min_create_revision
            | range.max_create_revision;
        self.stats.sorted += u64::from(range.sort_order | range.sort_target != 0 || bounds != 0);
        if now < after {
            return broken(format!("a linearizable read at {now} after {after} was seen"));
        }
        let expected = self.model.range(range, now, compacted);
        let number = digest::compute(|digest| got.digest(digest));
        self.note_long(number, format_args!("member {at} reads {range:?} -> {got:?}"));
        if got != expected {
            return broken(format!("read {range:?}\n     got {got:?}\nexpected {expected:?}"));
        }
        self.seen_revision = self.seen_revision.max(now);
        Ok(())
    }

    fn note_command(&mut self, op: OpId, at: usize, by: Option<&Identity>, command: &Command) {
        let number = digest::compute(|digest| digest.bytes(&command.encode_by(op, by)));
        self.note_long(number, format_args!("op {op} at member {at} of {by:?}: {command:?}"));
    }

    /// Renews a lease through a member that first confirms that it leads.
    pub(super) fn keep_alive(&mut self, at: usize) -> Result<(), StepError> {
        let ids = self.model.leases();
        if ids.is_empty() || self.is_busy() || !self.node(at).serves_clients() {
            return Ok(());
        }
        let id = ids[self.rng.index(ids.len())];
        if self.node(at).reads_alone() {
            return self.renew(at, id, self.now_ms);
        }
        let op = self.begin(at, ExpectedReply::KeepAlive(id));
        self.node(at).read_index(op);
        Ok(())
    }

    /// Renews a lease for a client that asked at `requested_ms`. From that time on, the client relies on the full TTL.
    pub(super) fn renew(&mut self, at: usize, id: i64, requested_ms: u64) -> Result<(), StepError> {
        let now_ms = self.clock(at);
        let renewed = self.node(at).lessor.lock().expect("one thread").keep_alive(now_ms, id);
        self.note(format_args!("member {at} keeps alive {id} -> {renewed:?}"));
        let applied = self.node(at).state.last_applied().index.0;
        let ended = self.ended_leases.get(&id).is_some_and(|end| *end <= applied);
        if matches!(renewed, KeepAlive::Renewed { .. }) && ended {
            return broken(format!("lease {id} is renewed, and ended before"));
        }
        if let (KeepAlive::Renewed { ttl_s }, Some(life)) = (renewed, self.leases.get_mut(&id)) {
            if ttl_s != life.ttl_s {
                return broken(format!("lease {id} is renewed for {ttl_s} s in place of {} s", life.ttl_s));
            }
            life.renewed_ms = life.renewed_ms.max(requested_ms);
            life.counted_ms = self.now_ms;
        }
        Ok(())
    }

    pub(super) fn take_response(
        &mut self,
        at: usize,
        op: OpId,
        index: u64,
        got: Result<ApplyResult, RpcError>,
    ) -> Result<(), StepError> {
        let Some(ClientOp { after_index, .. }) = self.ops.remove(&op) else {
            return broken(format!("op {op} is answered, and nobody waits for it"));
        };
        if index <= after_index {
            return broken(format!("op {op} is entry {index}, but began after {after_index} was answered"));
        }
        let expected = self.log[index as usize - 1].outcome.clone().expect("a request has an outcome");
        self.acked_index = self.acked_index.max(index);
        self.stats.acked += 1;
        self.stats.answered_by_followers += u64::from(!self.node(at).leadership.leads);
        if let ModelOutcome::Put { revision, .. }
        | ModelOutcome::Delete { revision, .. }
        | ModelOutcome::Txn { revision, .. }
        | ModelOutcome::Grant { revision, .. }
        | ModelOutcome::Revision(revision) = &expected
        {
            self.seen_revision = self.seen_revision.max(*revision);
        }
        self.unread.push(UnreadResponse { at, got, expected });
        if self.rng.one_in(2) { self.finish_deferred_read() } else { Ok(()) }
    }

    /// Reads the ranges of an answer, and compares it with the model's.
    pub(super) fn finish_deferred_read(&mut self) -> Result<(), StepError> {
        if self.unread.is_empty() {
            return Ok(());
        }
        let next = self.rng.index(self.unread.len());
        let UnreadResponse { at, got, expected } = self.unread.swap_remove(next);
        let reader = self.node(at).reader.clone();
        let got = match node::outcome(got, &reader).map_err(|error| error.to_string()) {
            Ok(got) => got,
            // Only this read fails, as in the daemon. The step may be that of another member, whose store is sound.
            Err(reason) if self.finds_rot(at, false, &reason) => return Ok(()),
            Err(reason) => return Err(StepError::Failed(reason)),
        };
        if got != expected {
            return broken(format!("     got {got:?}\nexpected {expected:?}"));
        }
        Ok(())
    }
}
