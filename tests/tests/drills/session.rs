// SPDX-License-Identifier: Apache-2.0
//! A client of a cluster that logs in as root, and sends the operations of the record.
//!
//! Owns      the connections, the token, and the choice of a member.
//! Holds     an operation can be sent any number of times, and takes effect once.

use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::{self as pb, compare, request_op, response_op};
use cairn_proto::{authpb, errors};
use cairn_tests::client::Client;
use cairn_tests::cluster::RETRY;
use cairn_tests::server::Server;
use tokio::task::JoinSet;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status};

use crate::drills::record::{Operation, Put, ROOT_PASSWORD, SEQUENCE_KEY, prefix_end, sequence_put};

/// A step that takes longer than this hangs.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// A cluster that takes no write for this long is down.
pub(crate) const OUTAGE_TIMEOUT: Duration = Duration::from_secs(120);
/// After this time a write goes to the next member. It doubles each time that it passes, because links may be slow.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_secs(3);
const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_secs(48);
/// The requests of a burst that are under way at a time.
const BURST_IN_FLIGHT: usize = 256;

/// Sends one request to the current member, with the token.
macro_rules! rpc {
    ($session:expr, $service:ident.$method:ident, $message:expr) => {{
        let request = $session.request($message);
        $session.client().$service.clone().$method(request).await.map(tonic::Response::into_inner)
    }};
}
pub(crate) use rpc;

#[derive(Clone)]
pub(crate) struct Session {
    clients: Vec<Client>,
    current: usize,
    attempt_timeout: Duration,
    pub root_password: String,
    /// `None` before a login. The inner `None` means that authentication is off.
    token: Option<Option<AsciiMetadataValue>>,
}

impl Session {
    pub(crate) fn new<'a>(members: impl IntoIterator<Item = &'a Server>) -> Session {
        let clients = members.into_iter().map(|member| Client::lazy(&member.url())).collect();
        Session {
            clients,
            current: 0,
            attempt_timeout: ATTEMPT_TIMEOUT_MIN,
            root_password: ROOT_PASSWORD.into(),
            token: None,
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.clients[self.current]
    }

    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(Some(token)) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Logs in as root, unless it has done so. Returns whether authentication is on.
    pub(crate) async fn log_in(&mut self) -> Result<bool, Status> {
        if self.token.is_none() {
            self.token = Some(match self.authenticate("root", &self.root_password).await {
                Ok(token) => Some(token.parse().expect("a token is ASCII")),
                Err(status) if status.message() == errors::AUTH_NOT_ENABLED.text => None,
                Err(status) => return Err(status),
            });
        }
        Ok(matches!(self.token, Some(Some(_))))
    }

    pub(crate) async fn authenticate(&self, name: &str, password: &str) -> Result<String, Status> {
        let request = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        Ok(self.client().auth.clone().authenticate(request).await?.into_inner().token)
    }

    /// Returns the index of a member that says that it leads.
    pub(crate) async fn leader(mut self) -> usize {
        let start = Instant::now();
        loop {
            if self.log_in().await.is_ok()
                && let Ok(status) = rpc!(self, maintenance.status, pb::StatusRequest {})
                && status.header.is_some_and(|header| header.member_id == status.leader)
            {
                return self.current;
            }
            assert!(start.elapsed() < OUTAGE_TIMEOUT, "no member leads");
            self.rotate();
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Turns to the next member, and forgets the token.
    pub(crate) fn rotate(&mut self) {
        self.current = (self.current + 1) % self.clients.len();
        self.token = None;
    }

    /// Repeats an operation until it is acknowledged. Returns what [`Session::attempt`] returns.
    pub(crate) async fn send(&mut self, operation: &Operation, sequence: i64) -> Option<i64> {
        let start = Instant::now();
        loop {
            match self.attempt(operation, sequence).await {
                Ok(revision) => return revision,
                Err(status) => assert!(start.elapsed() < OUTAGE_TIMEOUT, "no write succeeds: {status}"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Sends an operation once. `sequence` is the version of the sequence key before it. Returns the revision of a write.
    pub(crate) async fn attempt(
        &mut self,
        operation: &Operation,
        sequence: i64,
    ) -> Result<Option<i64>, Status> {
        let timeout =
            if matches!(operation, Operation::Burst(_)) { STEP_TIMEOUT } else { self.attempt_timeout };
        let attempt = async {
            self.log_in().await?;
            match operation {
                Operation::Write { delete_prefix, puts } => {
                    let delete = delete_prefix.iter().map(|prefix| {
                        let key = prefix.clone();
                        let range_end = prefix_end(prefix);
                        let delete = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
                        request_op::Request::RequestDeleteRange(delete)
                    });
                    self.write(delete.chain(puts.iter().cloned().map(put)).collect(), sequence + 1).await
                }
                Operation::Burst(count) => self.burst(*count, sequence + count).await,
                other => self.change_catalog(other).await.or_else(accept_repetition).map(|()| None),
            }
        };
        let result = tokio::time::timeout(timeout, attempt).await;
        self.attempt_timeout = match result {
            Ok(Ok(_)) => ATTEMPT_TIMEOUT_MIN,
            Ok(Err(_)) => self.attempt_timeout,
            Err(_) => (2 * self.attempt_timeout).min(ATTEMPT_TIMEOUT_MAX),
        };
        let result = result.unwrap_or_else(|_| Err(Status::deadline_exceeded("no response")));
        result.inspect_err(|_| self.rotate())
    }

    /// Runs `requests` and puts the sequence key, unless that key has reached `version`.
    async fn write(
        &self,
        mut requests: Vec<request_op::Request>,
        version: i64,
    ) -> Result<Option<i64>, Status> {
        let wrap = |request| pb::RequestOp { request: Some(request) };
        requests.push(put(sequence_put()));
        let is_due = pb::Compare {
            key: SEQUENCE_KEY.into(),
            result: compare::CompareResult::Less as i32,
            target: compare::CompareTarget::Version as i32,
            target_union: Some(compare::TargetUnion::Version(version)),
            ..Default::default()
        };
        let read = pb::RangeRequest { key: SEQUENCE_KEY.into(), ..Default::default() };
        let txn = pb::TxnRequest {
            compare: vec![is_due],
            success: requests.into_iter().map(wrap).collect(),
            failure: vec![wrap(request_op::Request::RequestRange(read))],
        };
        let response = rpc!(self, kv.txn, txn)?;
        Ok(match &response.responses[0].response {
            Some(response_op::Response::ResponseRange(read)) => Some(read.kvs[0].mod_revision),
            _ => response.header.map(|header| header.revision),
        })
    }

    async fn burst(&self, count: i64, version: i64) -> Result<Option<i64>, Status> {
        let mut writes = JoinSet::new();
        for _ in 0..BURST_IN_FLIGHT {
            let session = self.clone();
            writes.spawn(async move {
                for _ in 0..=count as usize / BURST_IN_FLIGHT {
                    session.write(Vec::new(), version).await?;
                }
                Ok::<(), Status>(())
            });
        }
        writes.join_all().await.into_iter().collect::<Result<(), Status>>()?;
        self.write(Vec::new(), version).await
    }

    async fn change_catalog(&mut self, operation: &Operation) -> Result<(), Status> {
        match operation.clone() {
            Operation::Compact(revision) => {
                rpc!(self, kv.compact, pb::CompactionRequest { revision, physical: false }).map(drop)
            }
            Operation::GrantLease { id, ttl_s } => {
                rpc!(self, lease.lease_grant, pb::LeaseGrantRequest { id, ttl: ttl_s }).map(drop)
            }
            Operation::RevokeLease(id) => {
                rpc!(self, lease.lease_revoke, pb::LeaseRevokeRequest { id }).map(drop)
            }
            Operation::AddRole(name) => rpc!(self, auth.role_add, pb::AuthRoleAddRequest { name }).map(drop),
            Operation::Permit { role: name, prefix } => {
                let range_end = prefix_end(prefix.as_bytes());
                let perm = Some(authpb::Permission { key: prefix.into(), range_end, ..Default::default() });
                rpc!(self, auth.role_grant_permission, pb::AuthRoleGrantPermissionRequest { name, perm })
                    .map(drop)
            }
            Operation::AddUser { name, password } => {
                let request = pb::AuthUserAddRequest { name, password, ..Default::default() };
                rpc!(self, auth.user_add, request).map(drop)
            }
            Operation::SetPassword { name, password } => {
                let request = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
                rpc!(self, auth.user_change_password, request).map(drop)
            }
            Operation::GrantRole { user, role } => {
                rpc!(self, auth.user_grant_role, pb::AuthUserGrantRoleRequest { user, role }).map(drop)
            }
            Operation::DeleteUser(name) => {
                rpc!(self, auth.user_delete, pb::AuthUserDeleteRequest { name }).map(drop)
            }
            Operation::EnableAuth => {
                rpc!(self, auth.auth_enable, pb::AuthEnableRequest {})?;
                self.token = None;
                Ok(())
            }
            other => unreachable!("a tool does this: {other:?}"),
        }
    }
}

fn put(Put { key, value, lease }: Put) -> request_op::Request {
    request_op::Request::RequestPut(pb::PutRequest { key, value, lease, ..Default::default() })
}

/// Takes the errors that say that an earlier attempt has succeeded as a success. The checker still looks for its effect.
fn accept_repetition(status: Status) -> Result<(), Status> {
    let repeated = [
        errors::COMPACTED,
        errors::LEASE_EXIST,
        errors::LEASE_NOT_FOUND,
        errors::ROLE_ALREADY_EXIST,
        errors::USER_ALREADY_EXIST,
        errors::USER_NOT_FOUND,
    ];
    if repeated.iter().any(|error| error.text == status.message()) { Ok(()) } else { Err(status) }
}
