// SPDX-License-Identifier: Apache-2.0
//! Chooses the function that answers each method.
//!
//! Owns      the handler of each route.
//! Holds     every unary handler begins with `Asked::decode`, which refuses a caller without the permission.
//! Never     does the work itself.

use super::{
    Call, auth, election, health, kv, lease, lock, maintenance,
    previous::PreviousPairs,
    routes::{AuthRpc, Rpc},
    sending,
    status::Status,
    unary::{Answer, Asked, Framed, whole},
    watch,
};
use crate::{
    metrics::StreamApi,
    transport::{
        body::{Body, WhenUnread},
        upload::Upload,
    },
};
use cairn_proto::{errors, etcdserverpb as pb, health::HealthListRequest};

impl Call {
    /// Answers a unary call. The futures of rare calls are on the heap, so that they do not make this one larger.
    pub(super) async fn answer(&self, asked: &mut Asked) -> Result<Framed, Status> {
        let (member, room) = (&self.member, &self.room);
        match self.route.rpc {
            Rpc::Range => {
                let r: pb::RangeRequest = asked.decode()?;
                if member.is_learner() && !r.serializable {
                    return Err(errors::NOT_SUPPORTED_FOR_LEARNER.into());
                }
                kv::range(member, room, self.encoding, r).await?.framed()
            }
            Rpc::Txn => {
                let request = asked.decode_txn(self.front.config.max_txn_ops)?;
                kv::txn(member, room, self.encoding, request).await?.framed()
            }
            Rpc::Compact => {
                let r: pb::CompactionRequest = asked.decode()?;
                let _asked = member.note_asker(r.revision, &self.remote.address);
                whole(member.compact(r).await?)
            }
            Rpc::Put => {
                let request = asked.decode()?;
                let share = PreviousPairs::default().of_put(&request).reserve(member, room).await;
                Answer::with(member.put(request).await?, share).framed()
            }
            Rpc::DeleteRange => {
                let request = asked.decode()?;
                let share = PreviousPairs::default().of_delete(&request).reserve(member, room).await;
                Answer::with(member.delete_range(request).await?, share).framed()
            }
            Rpc::LeaseGrant => whole(member.lease_grant(asked.decode()?).await?),
            Rpc::LeaseRevoke => whole(member.lease_revoke(asked.decode()?).await?),
            Rpc::Auth(rpc) => Box::pin(self.answer_auth(rpc, asked)).await,
            _ => Box::pin(self.answer_rare(asked)).await,
        }
    }

    async fn answer_rare(&self, asked: &mut Asked) -> Result<Framed, Status> {
        let (member, front, metrics) = (&self.member, &self.front, &self.front.metrics);
        match self.route.rpc {
            Rpc::LeaseTimeToLive => whole(member.lease_time_to_live(asked.decode()?).await?),
            Rpc::LeaseLeases => {
                asked.decode::<pb::LeaseLeasesRequest>()?;
                whole(member.leases().await?)
            }
            Rpc::MemberList => whole(member.member_list(asked.decode()?).await?),
            Rpc::MemberAdd => whole(member.member_add(asked.decode()?).await?),
            Rpc::MemberRemove => whole(member.member_remove(asked.decode()?).await?),
            Rpc::MemberUpdate => whole(member.member_update(asked.decode()?).await?),
            Rpc::MemberPromote => whole(member.member_promote(asked.decode()?).await?),
            Rpc::Alarm => whole(member.alarm(asked.decode()?).await?),
            Rpc::Downgrade => whole(member.downgrade(asked.decode()?).await?),
            Rpc::Mirror => whole(member.mirror(asked.decode()?).await?),
            Rpc::ChangeLimit => whole(member.change_limit(asked.decode()?).await?),
            Rpc::ListLimits => {
                asked.decode::<cairn_core::limits::ListRequest>()?;
                whole(member.list_limits().await?)
            }
            Rpc::HashKv => whole(metrics.hash_rev_seconds.time(member.hash_kv(asked.decode()?)).await?),
            Rpc::Hash => {
                asked.decode::<pb::HashRequest>()?;
                whole(metrics.hash_seconds.time(member.hash()).await?)
            }
            Rpc::Status => {
                asked.decode::<pb::StatusRequest>()?;
                whole(maintenance::status(&front.config, &member.status(), member.header()))
            }
            Rpc::Defragment => {
                asked.decode::<pb::DefragmentRequest>()?;
                whole(maintenance::defragment(front, member).await?)
            }
            Rpc::MoveLeader => {
                member.move_leader(asked.decode::<pb::MoveLeaderRequest>()?.target_id).await?;
                whole(pb::MoveLeaderResponse::default())
            }
            Rpc::Lock => whole(lock::lock(front, member, asked.decode()?).await?),
            Rpc::Campaign => whole(election::campaign(front, member, asked.decode()?).await?),
            Rpc::Unlock => whole(lock::unlock(member, asked.decode()?).await?),
            Rpc::Proclaim => whole(election::proclaim(member, asked.decode()?).await?),
            Rpc::Leader => whole(election::leader(member, asked.decode()?).await?),
            Rpc::Resign => whole(election::resign(member, asked.decode()?).await?),
            Rpc::HealthCheck => whole(health::check(front, asked.decode()?)?),
            Rpc::HealthList => {
                asked.decode::<HealthListRequest>()?;
                whole(health::list(front))
            }
            other => unreachable!("{other:?} is a frequent call or a stream"),
        }
    }

    async fn answer_auth(&self, rpc: AuthRpc, asked: &mut Asked) -> Result<Framed, Status> {
        let member = &self.member;
        match rpc {
            AuthRpc::Authenticate => whole(auth::authenticate(self, asked.decode()?).await?),
            AuthRpc::Enable => whole(member.auth_enable(asked.decode()?).await?),
            AuthRpc::Disable => whole(member.auth_disable(asked.decode()?).await?),
            AuthRpc::UserAdd => whole(member.user_add(asked.decode()?).await?),
            AuthRpc::UserGet => whole(member.user_get(asked.decode()?).await?),
            AuthRpc::UserDelete => whole(member.user_delete(asked.decode()?).await?),
            AuthRpc::UserChangePassword => whole(member.user_change_password(asked.decode()?).await?),
            AuthRpc::UserGrantRole => whole(member.user_grant_role(asked.decode()?).await?),
            AuthRpc::UserRevokeRole => whole(member.user_revoke_role(asked.decode()?).await?),
            AuthRpc::RoleAdd => whole(member.role_add(asked.decode()?).await?),
            AuthRpc::RoleGet => whole(member.role_get(asked.decode()?).await?),
            AuthRpc::RoleDelete => whole(member.role_delete(asked.decode()?).await?),
            AuthRpc::RoleGrantPermission => whole(member.role_grant_permission(asked.decode()?).await?),
            AuthRpc::RoleRevokePermission => whole(member.role_revoke_permission(asked.decode()?).await?),
            AuthRpc::Status => {
                asked.decode::<pb::AuthStatusRequest>()?;
                whole(member.auth_status().await?)
            }
            AuthRpc::UserList => {
                asked.decode::<pb::AuthUserListRequest>()?;
                whole(member.user_list().await?)
            }
            AuthRpc::RoleList => {
                asked.decode::<pb::AuthRoleListRequest>()?;
                whole(member.role_list().await?)
            }
        }
    }

    pub(super) async fn answer_stream(&self, upload: Upload) -> Result<Body, Status> {
        let (member, front, metrics) = (&self.member, &self.front, self.front.metrics.clone());
        match self.route.rpc {
            Rpc::Watch => self.stream(upload, WhenUnread::Pause, async move |m| {
                let responses = watch::stream(member.watch_stream(), self.room.account(), m);
                Ok(sending::measured(metrics, StreamApi::Watch, sending::of_watch, responses))
            }),
            Rpc::LeaseKeepAlive => self.stream(upload, WhenUnread::Wait, async move |m| {
                Ok(sending::measured(
                    metrics,
                    StreamApi::KeepAlive,
                    |_| None,
                    lease::keep_alive(member.clone(), m),
                ))
            }),
            Rpc::Snapshot => self.stream(upload, WhenUnread::End, async move |m| {
                Ok(sending::of_snapshot(metrics, maintenance::snapshot(member, m).await?))
            }),
            Rpc::RangeStream => {
                self.stream(upload, WhenUnread::End, move |m| kv::range_stream(member, self.room.clone(), m))
            }
            Rpc::Observe => self.stream(upload, WhenUnread::Pause, move |m| election::observe(member, m)),
            Rpc::HealthWatch => self.stream(upload, WhenUnread::Wait, move |m| health::watch(front, m)),
            other => unreachable!("{other:?} is a unary call"),
        }
        .await
    }
}
