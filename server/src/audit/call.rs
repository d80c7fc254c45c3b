// SPDX-License-Identifier: Apache-2.0
//! The audit lines of one call.
//!
//! Owns      which operations and calls get a line, and what the line says about them.
//! Holds     1. a call gets its lines once, also if its client leaves: a write may be applied all the same;
//!           2. a transaction that succeeds has lines for the operations that ran, and any other for all;
//!           3. a failed call of a caller that is not known gets a line only for a login, or at the level `all`. So
//!              strangers cannot wash out the log.
//! Never     keeps a value, a password or a token.

use super::{AuditLog, levels::AuditLevel, timestamp};
use crate::telemetry::{metrics::CODES, origin::CallOrigin};
use bytes::Bytes;
use cairn_insight::{
    audit::{AuditLine, AuditOperation, KEY_BYTES_MAX},
    message,
};
use cairn_mvcc::{OpDone, TxnDone};
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, request_op::Request},
    policy::{Audit, Rpc},
};
use prost::Message;
use std::sync::{Arc, Mutex, MutexGuard};

/// A line has this many characters of a name.
const TARGET_CHARS_MAX: usize = 200;
/// A larger request of a service is not decoded for its target.
const DESCRIBED_BYTES_MAX: usize = 16 << 10;
const CANCELED: u32 = 1;

pub(crate) struct CallAudit {
    log: Arc<AuditLog>,
    origin: CallOrigin,
    /// `None` once the lines are written.
    notes: Mutex<Option<CallNotes>>,
}

#[derive(Default)]
struct CallNotes {
    /// Takes the place of the origin's user.
    user: Option<Arc<str>>,
    operations: Vec<KeyOperation>,
    target: Option<String>,
    revision: Option<i64>,
    request_bytes: u64,
    /// The call changes something, although its method may also only read.
    is_change: bool,
}

struct KeyOperation {
    op: AuditOperation,
    key: Bytes,
    range_end: Bytes,
    deleted: Option<u64>,
    /// The way through a transaction: for each level, the branch and the place in it.
    path: Vec<(bool, usize)>,
}

impl CallAudit {
    pub fn new(log: Arc<AuditLog>, origin: CallOrigin) -> CallAudit {
        CallAudit { log, origin, notes: Mutex::new(Some(CallNotes::default())) }
    }

    /// Notes that the request has arrived. With `--audit-log-blocking`, waits until the log can take its lines, unless
    /// the call only tells how the member is doing.
    pub async fn admit(&self, request_bytes: usize) {
        self.note(|notes| notes.request_bytes = request_bytes as u64);
        if !matches!(self.rule(), Audit::Probe | Audit::Login) {
            self.log.wait_for_capacity().await;
        }
    }

    pub fn note_operation(&self, op: AuditOperation, key: &Bytes, range_end: &Bytes) {
        let (key, range_end) = (key.clone(), range_end.clone());
        self.note(|notes| {
            notes.operations = vec![KeyOperation { op, key, range_end, deleted: None, path: Vec::new() }]
        });
    }

    pub fn note_txn(&self, txn: &pb::TxnRequest) {
        self.note(|notes| {
            notes.operations.clear();
            collect_operations(txn, &mut Vec::new(), &mut notes.operations);
        });
    }

    pub fn note_user(&self, user: Option<Arc<str>>) {
        self.note(|notes| notes.user = user);
    }

    pub fn note_target(&self, target: impl ToString) {
        self.note(|notes| notes.target = Some(target.to_string().chars().take(TARGET_CHARS_MAX).collect()));
    }

    /// Notes the user, role or member that the request of a tonic service is about.
    pub fn note_service_request(&self, message: &Bytes) {
        if message.len() > DESCRIBED_BYTES_MAX {
            return;
        }
        let rpc = self.origin.rpc;
        target_of(rpc, message.clone()).into_iter().for_each(|target| self.note_target(target));
        let changes_alarm = rpc == Rpc::Alarm
            && pb::AlarmRequest::decode(message.clone()).is_ok_and(|alarm| alarm.action != 0);
        self.note(|notes| notes.is_change = changes_alarm);
    }

    pub fn note_result(&self, header: Option<&pb::ResponseHeader>, deleted: Option<i64>) {
        self.note(|notes| {
            notes.revision = header.map(|header| header.revision);
            notes
                .operations
                .iter_mut()
                .for_each(|operation| operation.deleted = deleted.map(i64::cast_unsigned));
        });
    }

    /// Drops the operations of the branches that did not run.
    pub fn note_txn_result(&self, done: &TxnDone) {
        self.note(|notes| {
            notes.revision = Some(done.revision);
            notes.operations.retain_mut(|operation| {
                let result = result_at(done, &operation.path);
                if let Some(OpDone::Delete(delete)) = result {
                    operation.deleted = Some(delete.deleted.cast_unsigned());
                }
                result.is_some()
            });
        });
    }

    /// Writes the line of a watcher that a stream has made or refused.
    pub fn record_watcher(&self, key: Bytes, range_end: Bytes, revision: i64, code: u32) {
        let watch =
            KeyOperation { op: AuditOperation::Watch, key, range_end, deleted: None, path: Vec::new() };
        self.write(
            &CallNotes { operations: vec![watch], revision: Some(revision), ..CallNotes::default() },
            code,
            0,
        );
    }

    /// Writes the lines of the call, unless that was done.
    pub fn finish(&self, code: u32, response_bytes: usize) {
        let notes = self.notes().take();
        notes.iter().for_each(|notes| self.write(notes, code, response_bytes as u64));
    }

    fn write(&self, notes: &CallNotes, code: u32, response_bytes: u64) {
        let levels = &self.log.levels;
        let is_refused_stranger = self.is_refused_stranger(notes, code);
        let is_denied = code == errors::PERMISSION_DENIED.code;
        let is_wanted = |operation: &&KeyOperation| {
            let needed = match operation.op {
                _ if is_refused_stranger => AuditLevel::All,
                _ if is_denied => AuditLevel::Deletes,
                AuditOperation::Delete => AuditLevel::Deletes,
                AuditOperation::Put => AuditLevel::Writes,
                _ => AuditLevel::All,
            };
            levels.of(&operation.key, &operation.range_end) >= needed
        };
        let mut operations = notes.operations.iter().filter(is_wanted).peekable();
        let logs_call = notes.operations.is_empty() && levels.default >= self.level_of_call(notes, code);
        if !logs_call && operations.peek().is_none() {
            return;
        }
        let mut line = message!(AuditLine<'_> {
            time: timestamp().into(),
            user: notes.user.as_deref().unwrap_or(self.origin.user_name()).into(),
            address: (&*self.origin.address).into(),
            method: self.origin.method_name().into(),
            target: notes.target.as_deref().map(Into::into),
            revision: notes.revision,
            request_bytes: notes.request_bytes,
            response_bytes,
            result: CODES.get(code as usize).copied().unwrap_or("Unknown").into(),
        });
        if logs_call {
            self.log.push(&line);
        }
        for operation in operations {
            (line.op, line.count) = (operation.op, operation.deleted);
            line.set_keys(&operation.key, &operation.range_end);
            self.log.push(&line);
        }
    }

    fn is_refused_stranger(&self, notes: &CallNotes, code: u32) -> bool {
        code != 0 && self.origin.is_stranger() && notes.user.as_deref().is_none_or(str::is_empty)
    }

    /// Returns the lowest level at which a call without keys gets a line.
    fn level_of_call(&self, notes: &CallNotes, code: u32) -> AuditLevel {
        match self.rule() {
            Audit::Login if code == errors::AUTH_FAILED.code => AuditLevel::None,
            Audit::Login if code == 0 => AuditLevel::Writes,
            _ if self.is_refused_stranger(notes, code) => AuditLevel::All,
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
        self.notes().as_mut().map(change);
    }

    fn notes(&self) -> MutexGuard<'_, Option<CallNotes>> {
        self.notes.lock().expect("nothing fails under this lock")
    }
}

impl Drop for CallAudit {
    fn drop(&mut self) {
        self.finish(CANCELED, 0);
    }
}

fn collect_operations(
    txn: &pb::TxnRequest,
    path: &mut Vec<(bool, usize)>,
    operations: &mut Vec<KeyOperation>,
) {
    let branches = [(true, &txn.success), (false, &txn.failure)];
    for (branch, at, op) in
        branches.iter().flat_map(|(branch, ops)| ops.iter().enumerate().map(|(at, op)| (*branch, at, op)))
    {
        path.push((branch, at));
        let mut add = |op, key: &Bytes, range_end: &Bytes| {
            let (key, range_end) = (key.clone(), range_end.clone());
            operations.push(KeyOperation { op, key, range_end, deleted: None, path: path.clone() });
        };
        match &op.request {
            Some(Request::RequestRange(range)) => add(AuditOperation::Get, &range.key, &range.range_end),
            Some(Request::RequestPut(put)) => add(AuditOperation::Put, &put.key, &Bytes::new()),
            Some(Request::RequestDeleteRange(delete)) => {
                add(AuditOperation::Delete, &delete.key, &delete.range_end)
            }
            Some(Request::RequestTxn(inner)) => collect_operations(inner, path, operations),
            None => {}
        }
        path.pop();
    }
}

/// Returns the result of the operation at the end of a path, if it ran.
fn result_at<'a>(done: &'a TxnDone, path: &[(bool, usize)]) -> Option<&'a OpDone> {
    let (&(branch, at), rest) = path.split_first()?;
    match done.responses.get(at).filter(|_| done.succeeded == branch)? {
        OpDone::Txn(inner) => result_at(inner, rest),
        result => Some(result),
    }
}

/// Each request is read as its own type, so that no password is taken for a name.
fn target_of(rpc: Rpc, message: Bytes) -> Option<String> {
    macro_rules! describe {
        ($type:ty, |$request:ident| $($text:tt)*) => {
            <$type>::decode(message).ok().map(|$request| format!($($text)*))
        };
    }
    let text = |bytes: &[u8]| cairn_syntax::escape_bytes(&bytes[..bytes.len().min(KEY_BYTES_MAX)]);
    let permission = |granted: cairn_proto::authpb::Permission| {
        format!("{} {} {}", granted.perm_type().as_str_name(), text(&granted.key), text(&granted.range_end))
    };
    match rpc {
        Rpc::Authenticate => describe!(pb::AuthenticateRequest, |r| "user {}", r.name),
        Rpc::UserAdd => describe!(pb::AuthUserAddRequest, |r| "user {}", r.name),
        Rpc::UserDelete => describe!(pb::AuthUserDeleteRequest, |r| "user {}", r.name),
        Rpc::UserChangePassword => describe!(pb::AuthUserChangePasswordRequest, |r| "user {}", r.name),
        Rpc::UserGrantRole => describe!(pb::AuthUserGrantRoleRequest, |r| "user {}, role {}", r.user, r.role),
        Rpc::UserRevokeRole => {
            describe!(pb::AuthUserRevokeRoleRequest, |r| "user {}, role {}", r.name, r.role)
        }
        Rpc::RoleAdd => describe!(pb::AuthRoleAddRequest, |r| "role {}", r.name),
        Rpc::RoleDelete => describe!(pb::AuthRoleDeleteRequest, |r| "role {}", r.role),
        Rpc::RoleGrantPermission => {
            describe!(
                pb::AuthRoleGrantPermissionRequest,
                |r| "role {}, {}",
                r.name,
                permission(r.perm.unwrap_or_default()).trim()
            )
        }
        Rpc::RoleRevokePermission => {
            describe!(pb::AuthRoleRevokePermissionRequest, |r| "role {}, {}", r.role, text(&r.key))
        }
        Rpc::MemberAdd => describe!(pb::MemberAddRequest, |r| "member {}", r.peer_urls.join(",")),
        Rpc::MemberRemove => describe!(pb::MemberRemoveRequest, |r| "member {:x}", r.id),
        Rpc::MemberUpdate => describe!(pb::MemberUpdateRequest, |r| "member {:x}", r.id),
        Rpc::MemberPromote => describe!(pb::MemberPromoteRequest, |r| "member {:x}", r.id),
        Rpc::MoveLeader => describe!(pb::MoveLeaderRequest, |r| "member {:x}", r.target_id),
        Rpc::Alarm => {
            describe!(pb::AlarmRequest, |r| "{} {}", r.action().as_str_name(), r.alarm().as_str_name())
        }
        Rpc::Lock => describe!(cairn_proto::v3lockpb::LockRequest, |r| "lock {}", text(&r.name)),
        Rpc::Campaign => {
            describe!(cairn_proto::v3electionpb::CampaignRequest, |r| "election {}", text(&r.name))
        }
        _ => None,
    }
}
