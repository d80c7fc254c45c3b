// SPDX-License-Identifier: Apache-2.0
//! The audit lines of one call.
//!
//! Holds     1. a call gets its lines once, also if its client leaves: a write may be applied all the same;
//!           2. a transaction that succeeds has lines for the operations that ran, and any other for all;
//!           3. a failed call of a caller that is not known gets a line only for a login, or at the level `all`. So
//!              unauthenticated callers cannot flood the audit log.
//! Never     keeps a value, a password or a token.

mod operations;
mod route;
mod target;

pub(crate) use route::RouteRequest;

use super::{AuditLog, queue::AuditedKey, timestamp};
use crate::telemetry::{metrics::CODES, origin::CallOrigin};
use bytes::Bytes;
use cairn_insight::audit::{AuditLine, AuditOperation};
use cairn_member::AuditLevel;
use cairn_mvcc::TxnDone;
use cairn_proto::{
    errors, etcdserverpb as pb,
    policy::{Audit, Rpc},
};
use operations::{KeyOperation, KeyOperations};
use parking_lot::Mutex;
use prost::Message;
use std::sync::{Arc, OnceLock};

/// A line has this many characters of a name.
const TARGET_CHARS_MAX: usize = 200;
/// A larger request of a service is not decoded for its target.
const DESCRIBED_BYTES_MAX: usize = 16 << 10;
const CANCELED: u32 = 1;
/// As both ends of a range, this means all keys.
static ALL_KEYS: Bytes = Bytes::from_static(&[0]);

pub(crate) struct CallAudit {
    log: Arc<AuditLog>,
    origin: CallOrigin,
    /// Takes the place of the origin's user, whose login this member had not applied.
    late_user: OnceLock<Arc<str>>,
    /// `None` once the lines are written.
    notes: Mutex<Option<CallNotes>>,
}

#[derive(Default)]
struct CallNotes {
    operations: KeyOperations,
    target: Option<String>,
    revision: Option<i64>,
    request_bytes: u64,
    /// The call changes something, although its method may also only read.
    is_change: bool,
    is_failed_login: bool,
    /// The code of an error that the client gets without its code.
    hidden_code: Option<u32>,
}

impl CallAudit {
    pub(crate) fn new(log: Arc<AuditLog>, origin: CallOrigin) -> CallAudit {
        let mut notes = CallNotes::default();
        if matches!(origin.rpc.policy().audit, Audit::Dump | Audit::Digest) {
            notes.operations.add(AuditOperation::Get, &ALL_KEYS, &ALL_KEYS, &[]);
        }
        CallAudit { log, origin, late_user: OnceLock::new(), notes: Mutex::new(Some(notes)) }
    }

    /// Notes that the request has arrived. Waits until the audit log can take its lines, unless the policy exempts the
    /// call.
    pub(crate) async fn admit(&self, request_bytes: usize) {
        self.note(|notes| notes.request_bytes = request_bytes as u64);
        if !matches!(self.rule(), Audit::Probe | Audit::Login) {
            self.wait_for_capacity().await;
        }
    }

    /// Waits until the audit log can take more lines.
    pub(crate) async fn wait_for_capacity(&self) {
        self.log.wait_for_capacity().await;
    }

    /// Notes the only operation of the call. A call that is executed again notes it again.
    pub(crate) fn note_operation(&self, op: AuditOperation, key: &Bytes, range_end: &Bytes) {
        self.note_operations(|operations| operations.add(op, key, range_end, &[]));
    }

    pub(crate) fn note_put(&self, put: &pb::PutRequest) {
        self.note_operations(|operations| operations.add_put(put, &[]));
    }

    pub(crate) fn note_delete(&self, delete: &pb::DeleteRangeRequest) {
        self.note_operations(|operations| operations.add_delete(delete, &[]));
    }

    pub(crate) fn note_txn(&self, txn: &pb::TxnRequest) {
        self.note_operations(|operations| operations.add_txn(txn, &mut Vec::new()));
    }

    fn note_operations(&self, add: impl FnOnce(&mut KeyOperations)) {
        self.note(|notes| {
            notes.operations.0.clear();
            add(&mut notes.operations);
        });
    }

    pub(crate) fn note_failed_login(&self) {
        self.note(|notes| notes.is_failed_login = true);
    }

    /// Notes the true code of an error, which the client will not get (LOCK-11).
    pub(crate) fn note_hidden_code(&self, code: u32) {
        self.note(|notes| notes.hidden_code = Some(code));
    }

    pub(crate) fn note_user(&self, user: Option<Arc<str>>) {
        if let Some(user) = user.filter(|user| !user.is_empty()) {
            self.late_user.get_or_init(|| user);
        }
    }

    pub(crate) fn note_target(&self, target: impl ToString) {
        self.note(|notes| notes.target = Some(target.to_string().chars().take(TARGET_CHARS_MAX).collect()));
    }

    /// Notes the user, role or member that an encoded request is about.
    pub(crate) fn note_request(&self, message: &Bytes) {
        if message.len() > DESCRIBED_BYTES_MAX {
            return;
        }
        let rpc = self.origin.rpc;
        if let Some(target) = target::target_of(rpc, message.clone()) {
            self.note_target(target);
        }
        let changes_alarm = rpc == Rpc::Alarm
            && pb::AlarmRequest::decode(message.clone()).is_ok_and(|alarm| alarm.action != 0);
        self.note(|notes| notes.is_change = changes_alarm);
    }

    pub(crate) fn note_result(&self, header: Option<&pb::ResponseHeader>, deleted: Option<i64>) {
        self.note(|notes| {
            notes.revision = header.map(|header| header.revision);
            if let Some(deleted) = deleted {
                notes.operations.set_deleted(deleted.cast_unsigned());
            }
        });
    }

    /// Drops the operations of the branches that did not run.
    pub(crate) fn note_txn_result(&self, done: &TxnDone) {
        self.note(|notes| {
            notes.revision = Some(done.revision);
            notes.operations.retain_executed(done);
        });
    }

    /// Writes the line of a watcher that a stream has made or refused.
    pub(crate) fn record_watcher(&self, key: &Bytes, range_end: &Bytes, revision: Option<i64>, code: u32) {
        self.record(KeyOperation::new(AuditOperation::Watch, key, range_end), revision, code);
    }

    /// Writes the line of a key that the member deletes for a caller who has left. `deleted` is `None` after an error.
    pub(crate) fn record_deletion(
        &self,
        key: &Bytes,
        deleted: Option<u64>,
        revision: Option<i64>,
        code: u32,
    ) {
        let mut deletion = KeyOperation::new(AuditOperation::Delete, key, &Bytes::new());
        deletion.deleted = deleted;
        self.record(deletion, revision, code);
    }

    fn record(&self, operation: KeyOperation, revision: Option<i64>, code: u32) {
        let notes =
            CallNotes { operations: KeyOperations(vec![operation]), revision, ..CallNotes::default() };
        self.write(&notes, code, 0, false);
    }

    /// Writes no line for the call, because a peer has executed it.
    pub(crate) fn discard(&self) {
        self.notes.lock().take();
    }

    /// Writes the lines of the call, unless that was done.
    pub(crate) fn finish(&self, code: u32, response_bytes: usize) {
        let Some(notes) = self.notes.lock().take() else { return };
        let code = notes.hidden_code.unwrap_or(code);
        let has_call_line = self.rule() != Audit::Keys || notes.operations.0.is_empty();
        let logs_call = has_call_line && self.log.levels().default >= self.level_of_call(&notes, code);
        self.write(&notes, code, response_bytes as u64, logs_call);
    }

    /// Writes the lines of the operations that their levels ask for, after one for the call itself if `logs_call`.
    fn write(&self, notes: &CallNotes, code: u32, response_bytes: u64, logs_call: bool) {
        let levels = self.log.levels();
        let is_unauthenticated_failure = self.is_unauthenticated_failure(code);
        let is_denied = code == errors::PERMISSION_DENIED.code;
        let is_wanted = |operation: &&KeyOperation| {
            let needed = match operation.op {
                _ if is_unauthenticated_failure => AuditLevel::All,
                _ if is_denied => AuditLevel::Deletes,
                AuditOperation::Delete => AuditLevel::Deletes,
                AuditOperation::Put => AuditLevel::Writes,
                _ => AuditLevel::All,
            };
            levels.of(&operation.key, &operation.range_end) >= needed
        };
        let mut operations = notes.operations.0.iter().filter(is_wanted).peekable();
        if !logs_call && operations.peek().is_none() {
            return;
        }
        let line = AuditLine {
            time: timestamp().into(),
            user: self.late_user.get().map_or(self.origin.user_name(), |user| user).into(),
            address: (&*self.origin.address).into(),
            method: self.origin.method_name().into(),
            target: notes.target.as_deref().map(Into::into),
            revision: notes.revision,
            request_bytes: notes.request_bytes,
            response_bytes,
            result: CODES.get(code as usize).copied().unwrap_or("Unknown").into(),
            ..Default::default()
        };
        if logs_call {
            self.log.push(&line);
        }
        let keys = operations.map(|operation| {
            AuditedKey::new(operation.op, &operation.key, &operation.range_end, operation.deleted)
        });
        self.log.push_keys(&line, keys);
    }

    fn is_unauthenticated_failure(&self, code: u32) -> bool {
        code != 0 && self.origin.is_unauthenticated() && self.late_user.get().is_none()
    }

    /// Returns the lowest level at which the call itself gets a line.
    fn level_of_call(&self, notes: &CallNotes, code: u32) -> AuditLevel {
        match self.rule() {
            Audit::Login if notes.is_failed_login => AuditLevel::None,
            Audit::Login if code == 0 => AuditLevel::Writes,
            _ if self.is_unauthenticated_failure(code) => AuditLevel::All,
            _ if code == errors::PERMISSION_DENIED.code => AuditLevel::None,
            Audit::Changes if !notes.is_change => AuditLevel::All,
            Audit::Deletes => AuditLevel::Deletes,
            Audit::Writes => AuditLevel::Writes,
            Audit::Keys | Audit::All | Audit::Digest | Audit::Login | Audit::Probe => AuditLevel::All,
            _ => AuditLevel::None,
        }
    }

    fn rule(&self) -> Audit {
        self.origin.rpc.policy().audit
    }

    fn note(&self, change: impl FnOnce(&mut CallNotes)) {
        self.notes.lock().as_mut().map(change);
    }
}

impl Drop for CallAudit {
    fn drop(&mut self) {
        self.finish(CANCELED, 0);
    }
}
