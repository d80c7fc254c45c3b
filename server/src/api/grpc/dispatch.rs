// SPDX-License-Identifier: Apache-2.0
//! Chooses the function that answers each method.
//!
//! Owns      the handler of each route.
//! Holds     every unary handler begins with `UnaryRequest::decode`, which refuses a caller without the permission.
//! Never     does the work itself.

use super::{
    GrpcCall, auth, kv, lease,
    prev_kv::PreviousPairs,
    routes::{AuthRpc, Rpc},
    services::{election, health, lock, maintenance},
    status::RpcStatus,
    stream_metrics,
    unary::{FramedResponse, UnaryRequest, UnaryResponse, encode_response},
    watch,
};
use crate::{
    net::transport::{
        body::{ResponseBody, WhenUnread},
        upload::IncomingBody,
    },
    telemetry::metrics::StreamApi,
};
use cairn_proto::{errors, etcdserverpb as pb, health::HealthListRequest};

impl GrpcCall {
    /// Answers a unary call. The futures of rare calls are on the heap, so that they do not make this one larger.
    pub(super) async fn dispatch(&self, unary: &mut UnaryRequest) -> Result<FramedResponse, RpcStatus> {
        let (member, room) = (&self.member, &self.room);
        match self.route.rpc {
            Rpc::Range => {
                let request: pb::RangeRequest = unary.decode()?;
                if member.is_learner() && !request.serializable {
                    return Err(errors::NOT_SUPPORTED_FOR_LEARNER.into());
                }
                kv::range(member, room, self.encoding, request).await?.framed()
            }
            Rpc::Txn => {
                let request = unary.decode_txn(self.api.config.max_txn_ops)?;
                kv::txn(member, room, self.encoding, request).await?.framed()
            }
            Rpc::Compact => {
                let request: pb::CompactionRequest = unary.decode()?;
                let _requester = member.track_compaction(request.revision, &self.remote.address);
                encode_response(member.compact(request).await?)
            }
            Rpc::Put => {
                let request = unary.decode()?;
                let share = PreviousPairs::default().with_put(&request).reserve(member, room).await;
                UnaryResponse::with(member.put(request).await?, share).framed()
            }
            Rpc::DeleteRange => {
                let request = unary.decode()?;
                let share = PreviousPairs::default().with_delete(&request).reserve(member, room).await;
                UnaryResponse::with(member.delete_range(request).await?, share).framed()
            }
            Rpc::LeaseGrant => encode_response(member.lease_grant(unary.decode()?).await?),
            Rpc::LeaseRevoke => encode_response(member.lease_revoke(unary.decode()?).await?),
            Rpc::Auth(rpc) => Box::pin(self.dispatch_auth(rpc, unary)).await,
            _ => Box::pin(self.dispatch_rare(unary)).await,
        }
    }

    async fn dispatch_rare(&self, unary: &mut UnaryRequest) -> Result<FramedResponse, RpcStatus> {
        let (member, api, metrics) = (&self.member, &self.api, &self.api.metrics);
        match self.route.rpc {
            Rpc::LeaseTimeToLive => encode_response(member.lease_time_to_live(unary.decode()?).await?),
            Rpc::LeaseLeases => {
                unary.decode::<pb::LeaseLeasesRequest>()?;
                encode_response(member.leases().await?)
            }
            Rpc::MemberList => encode_response(member.member_list(unary.decode()?).await?),
            Rpc::MemberAdd => encode_response(member.member_add(unary.decode()?).await?),
            Rpc::MemberRemove => encode_response(member.member_remove(unary.decode()?).await?),
            Rpc::MemberUpdate => encode_response(member.member_update(unary.decode()?).await?),
            Rpc::MemberPromote => encode_response(member.member_promote(unary.decode()?).await?),
            Rpc::Alarm => encode_response(member.alarm(unary.decode()?).await?),
            Rpc::Downgrade => encode_response(member.downgrade(unary.decode()?).await?),
            Rpc::Mirror => encode_response(member.mirror(unary.decode()?).await?),
            Rpc::ChangeLimit => encode_response(member.change_limit(unary.decode()?).await?),
            Rpc::ListLimits => {
                unary.decode::<cairn_core::limits::ListRequest>()?;
                encode_response(member.list_limits().await?)
            }
            Rpc::HashKv => {
                encode_response(metrics.hash_rev_seconds.time(member.hash_kv(unary.decode()?)).await?)
            }
            Rpc::Hash => {
                unary.decode::<pb::HashRequest>()?;
                encode_response(metrics.hash_seconds.time(member.hash()).await?)
            }
            Rpc::Status => {
                unary.decode::<pb::StatusRequest>()?;
                encode_response(maintenance::status(&api.config, &member.status(), member.header()))
            }
            Rpc::Defragment => {
                unary.decode::<pb::DefragmentRequest>()?;
                encode_response(maintenance::defragment(api, member).await?)
            }
            Rpc::MoveLeader => {
                member.move_leader(unary.decode::<pb::MoveLeaderRequest>()?.target_id).await?;
                encode_response(pb::MoveLeaderResponse::default())
            }
            Rpc::Lock => encode_response(lock::lock(api, member, unary.decode()?).await?),
            Rpc::Campaign => encode_response(election::campaign(api, member, unary.decode()?).await?),
            Rpc::Unlock => encode_response(lock::unlock(member, unary.decode()?).await?),
            Rpc::Proclaim => encode_response(election::proclaim(member, unary.decode()?).await?),
            Rpc::Leader => encode_response(election::leader(member, unary.decode()?).await?),
            Rpc::Resign => encode_response(election::resign(member, unary.decode()?).await?),
            Rpc::HealthCheck => encode_response(health::check(api, unary.decode()?)?),
            Rpc::HealthList => {
                unary.decode::<HealthListRequest>()?;
                encode_response(health::list(api))
            }
            other => unreachable!("{other:?} is a frequent call or a stream"),
        }
    }

    async fn dispatch_auth(
        &self,
        rpc: AuthRpc,
        unary: &mut UnaryRequest,
    ) -> Result<FramedResponse, RpcStatus> {
        let member = &self.member;
        match rpc {
            AuthRpc::Authenticate => encode_response(auth::authenticate(self, unary.decode()?).await?),
            AuthRpc::Enable => encode_response(member.auth_enable(unary.decode()?).await?),
            AuthRpc::Disable => encode_response(member.auth_disable(unary.decode()?).await?),
            AuthRpc::UserAdd => encode_response(member.user_add(unary.decode()?).await?),
            AuthRpc::UserGet => encode_response(member.user_get(unary.decode()?).await?),
            AuthRpc::UserDelete => encode_response(member.user_delete(unary.decode()?).await?),
            AuthRpc::UserChangePassword => {
                encode_response(member.user_change_password(unary.decode()?).await?)
            }
            AuthRpc::UserGrantRole => encode_response(member.user_grant_role(unary.decode()?).await?),
            AuthRpc::UserRevokeRole => encode_response(member.user_revoke_role(unary.decode()?).await?),
            AuthRpc::RoleAdd => encode_response(member.role_add(unary.decode()?).await?),
            AuthRpc::RoleGet => encode_response(member.role_get(unary.decode()?).await?),
            AuthRpc::RoleDelete => encode_response(member.role_delete(unary.decode()?).await?),
            AuthRpc::RoleGrantPermission => {
                encode_response(member.role_grant_permission(unary.decode()?).await?)
            }
            AuthRpc::RoleRevokePermission => {
                encode_response(member.role_revoke_permission(unary.decode()?).await?)
            }
            AuthRpc::Status => {
                unary.decode::<pb::AuthStatusRequest>()?;
                encode_response(member.auth_status().await?)
            }
            AuthRpc::UserList => {
                unary.decode::<pb::AuthUserListRequest>()?;
                encode_response(member.user_list().await?)
            }
            AuthRpc::RoleList => {
                unary.decode::<pb::AuthRoleListRequest>()?;
                encode_response(member.role_list().await?)
            }
        }
    }

    pub(super) async fn dispatch_stream(&self, upload: IncomingBody) -> Result<ResponseBody, RpcStatus> {
        let (member, api, metrics) = (&self.member, &self.api, self.api.metrics.clone());
        match self.route.rpc {
            Rpc::Watch => self.stream(upload, WhenUnread::Pause, async move |requests| {
                let responses = watch::stream(member.watch_stream(), self.room.account(), requests);
                Ok(stream_metrics::measure_sends(
                    metrics,
                    StreamApi::Watch,
                    stream_metrics::classify_watch_response,
                    responses,
                ))
            }),
            Rpc::LeaseKeepAlive => self.stream(upload, WhenUnread::Wait, async move |requests| {
                Ok(stream_metrics::measure_sends(
                    metrics,
                    StreamApi::KeepAlive,
                    |_| None,
                    lease::keep_alive(member.clone(), requests),
                ))
            }),
            Rpc::Snapshot => self.stream(upload, WhenUnread::End, async move |requests| {
                Ok(stream_metrics::measure_snapshot(metrics, maintenance::snapshot(member, requests).await?))
            }),
            Rpc::RangeStream => self.stream(upload, WhenUnread::End, move |requests| {
                kv::range_stream(member, self.room.clone(), requests)
            }),
            Rpc::Observe => {
                self.stream(upload, WhenUnread::Pause, move |requests| election::observe(member, requests))
            }
            Rpc::HealthWatch => {
                self.stream(upload, WhenUnread::Wait, move |requests| health::watch(api, requests))
            }
            other => unreachable!("{other:?} is a unary call"),
        }
        .await
    }
}
