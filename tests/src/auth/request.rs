// SPDX-License-Identifier: Apache-2.0
//! Requests, the users that send them, and answers as text.
//!
//! Owns      the masks: ids and terms of headers, letters and number of a token, remaining seconds, and fields that
//!           etcd 3.5.1 does not have.
//! Never     repeats a request.

use cairn_proto::authpb::{Permission, UserAddOptions};
use cairn_proto::etcdserverpb as pb;
use cairn_proto::etcdserverpb::watch_request::RequestUnion;
use tokio_stream::StreamExt as _;
use tonic::{Request, Status};

use crate::answers::Failure;
use crate::client::Client;

/// The identity that a request uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Caller {
    Nobody,
    /// A token that no server has issued.
    Garbage,
    /// The token of this login slot. It may be expired or invalid.
    Slot(usize),
}

#[derive(Clone, PartialEq, Debug)]
pub enum AuthRequest {
    Enable,
    Disable,
    AuthStatus,
    Login { user: String, password: String, slot: usize },
    UserAdd { name: String, password: String, no_password: bool },
    UserDelete(String),
    Password { name: String, password: String },
    GrantRole { user: String, role: String },
    RevokeRole { user: String, role: String },
    UserGet(String),
    UserList,
    RoleAdd(String),
    RoleDelete(String),
    RoleGet(String),
    RoleList,
    Permit { role: String, perm: Option<Permission> },
    Forbid { role: String, perm: Permission },
    Range(pb::RangeRequest),
    Put(pb::PutRequest),
    Delete(pb::DeleteRangeRequest),
    Txn(pb::TxnRequest),
    Compact,
    Grant { id: i64 },
    Revoke { id: i64 },
    KeepAlive { id: i64 },
    TimeToLive { id: i64, keys: bool },
    Leases,
    Members,
    Alarms,
    Disarm,
    MemberStatus,
    Hash,
    Watch(pb::WatchCreateRequest),
}

pub type Answer = Result<String, Failure>;

impl AuthRequest {
    /// Sends the request. Returns the answer, and the token in it.
    pub async fn send(&self, client: &Client, token: Option<&str>) -> (Answer, Option<String>) {
        let mut token_issued = None;
        let answer = self.call(client.clone(), token, &mut token_issued).await;
        (answer.map_err(Failure::from), token_issued)
    }

    async fn call(
        &self,
        mut client: Client,
        token: Option<&str>,
        token_issued: &mut Option<String>,
    ) -> Result<String, Status> {
        macro_rules! request {
            ($service:ident.$method:ident($message:expr)) => {{
                let mut response = client.$service.$method(with(token, $message)).await?.into_inner();
                mask(&mut response.header);
                response
            }};
        }
        Ok(match self.clone() {
            AuthRequest::Enable => format!("{:?}", request!(auth.auth_enable(pb::AuthEnableRequest {}))),
            AuthRequest::Disable => format!("{:?}", request!(auth.auth_disable(pb::AuthDisableRequest {}))),
            AuthRequest::AuthStatus => format!("{:?}", request!(auth.auth_status(pb::AuthStatusRequest {}))),
            AuthRequest::Login { user: name, password, .. } => {
                let response = request!(auth.authenticate(pb::AuthenticateRequest { name, password }));
                let shape = response.token.split_once('.').map(|(letters, _)| letters.len());
                *token_issued = Some(response.token);
                format!("{:?} token of {shape:?} letters", response.header)
            }
            AuthRequest::UserAdd { name, password, no_password } => {
                let options = no_password.then_some(UserAddOptions { no_password });
                let r = pb::AuthUserAddRequest { name, password, options, ..Default::default() };
                format!("{:?}", request!(auth.user_add(r)))
            }
            AuthRequest::UserDelete(name) => {
                format!("{:?}", request!(auth.user_delete(pb::AuthUserDeleteRequest { name })))
            }
            AuthRequest::Password { name, password } => {
                let r = pb::AuthUserChangePasswordRequest { name, password, ..Default::default() };
                format!("{:?}", request!(auth.user_change_password(r)))
            }
            AuthRequest::GrantRole { user, role } => {
                format!("{:?}", request!(auth.user_grant_role(pb::AuthUserGrantRoleRequest { user, role })))
            }
            AuthRequest::RevokeRole { user: name, role } => {
                format!("{:?}", request!(auth.user_revoke_role(pb::AuthUserRevokeRoleRequest { name, role })))
            }
            AuthRequest::UserGet(name) => {
                format!("{:?}", request!(auth.user_get(pb::AuthUserGetRequest { name })))
            }
            AuthRequest::UserList => format!("{:?}", request!(auth.user_list(pb::AuthUserListRequest {}))),
            AuthRequest::RoleAdd(name) => {
                format!("{:?}", request!(auth.role_add(pb::AuthRoleAddRequest { name })))
            }
            AuthRequest::RoleDelete(role) => {
                format!("{:?}", request!(auth.role_delete(pb::AuthRoleDeleteRequest { role })))
            }
            AuthRequest::RoleGet(role) => {
                format!("{:?}", request!(auth.role_get(pb::AuthRoleGetRequest { role })))
            }
            AuthRequest::RoleList => format!("{:?}", request!(auth.role_list(pb::AuthRoleListRequest {}))),
            AuthRequest::Permit { role: name, perm } => {
                let r = pb::AuthRoleGrantPermissionRequest { name, perm };
                format!("{:?}", request!(auth.role_grant_permission(r)))
            }
            AuthRequest::Forbid { role, perm: Permission { key, range_end, .. } } => {
                let r = pb::AuthRoleRevokePermissionRequest { role, key, range_end };
                format!("{:?}", request!(auth.role_revoke_permission(r)))
            }
            AuthRequest::Range(r) => format!("{:?}", request!(kv.range(r))),
            AuthRequest::Put(r) => format!("{:?}", request!(kv.put(r))),
            AuthRequest::Delete(r) => format!("{:?}", request!(kv.delete_range(r))),
            AuthRequest::Txn(r) => format!("{:?}", request!(kv.txn(r))),
            AuthRequest::Compact => {
                format!("{:?}", request!(kv.compact(pb::CompactionRequest { revision: 1, physical: false })))
            }
            AuthRequest::Grant { id } => {
                format!("{:?}", request!(lease.lease_grant(pb::LeaseGrantRequest { ttl: 100_000, id })))
            }
            AuthRequest::Revoke { id } => {
                format!("{:?}", request!(lease.lease_revoke(pb::LeaseRevokeRequest { id })))
            }
            AuthRequest::KeepAlive { id } => {
                let renewals = tokio_stream::iter([pb::LeaseKeepAliveRequest { id }]);
                let mut stream = client.lease.lease_keep_alive(with(token, renewals)).await?.into_inner();
                let mut response = stream.message().await?.ok_or_else(|| Status::unknown("ended"))?;
                mask(&mut response.header);
                format!("{response:?}")
            }
            AuthRequest::TimeToLive { id, keys } => {
                let mut response =
                    request!(lease.lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys }));
                response.ttl = response.ttl.signum();
                response.keys.sort_unstable();
                format!("{response:?}")
            }
            AuthRequest::Leases => {
                let mut response = request!(lease.lease_leases(pb::LeaseLeasesRequest {}));
                response.leases.sort_unstable_by_key(|lease| lease.id);
                format!("{response:?}")
            }
            AuthRequest::Members => {
                let r = pb::MemberListRequest { linearizable: true };
                format!("{} members", request!(cluster.member_list(r)).members.len())
            }
            AuthRequest::Alarms => format!("{:?}", request!(maintenance.alarm(pb::AlarmRequest::default()))),
            AuthRequest::Disarm => {
                let r = pb::AlarmRequest { action: 2, member_id: 0, alarm: 1 };
                format!("{:?}", request!(maintenance.alarm(r)))
            }
            AuthRequest::MemberStatus => {
                request!(maintenance.status(pb::StatusRequest {}));
                "status".into()
            }
            AuthRequest::Hash => {
                let mut response = request!(maintenance.hash_kv(pb::HashKvRequest { revision: 0 }));
                response.hash_revision = 0;
                format!("{response:?}")
            }
            AuthRequest::Watch(create) => {
                let create = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
                let requests = tokio_stream::iter([create]).chain(tokio_stream::pending());
                let mut stream = client.watch.watch(with(token, requests)).await?.into_inner();
                let mut response = stream.message().await?.ok_or_else(|| Status::unknown("ended"))?;
                mask(&mut response.header);
                if response.canceled {
                    // 3.5.1 returns the id from the request (WATCH-8).
                    response.watch_id = -1;
                }
                format!("{response:?}")
            }
        })
    }
}

fn with<T>(token: Option<&str>, message: T) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token.parse().expect("a header"));
    }
    request
}

fn mask(header: &mut Option<pb::ResponseHeader>) {
    if let Some(header) = header {
        header.cluster_id = header.cluster_id.min(1);
        header.member_id = header.member_id.min(1);
        header.raft_term = header.raft_term.min(1);
    }
}
