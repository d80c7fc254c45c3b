// SPDX-License-Identifier: Apache-2.0
//! The Maintenance service: status, alarms, hashes, snapshots and the like.
//!
//! It owns the fields of `Status` (MT-2), and the health service's state during a defragmentation (MT-4).

use super::{DetachedStream, ServiceResult, authorize, respond, respond_with_stream, service};
use crate::{
    ETCD_VERSION,
    api::{
        ApiState, UnhealthyReason,
        grpc::{
            status::{RpcStatus, UNKNOWN},
            stream_metrics::measure_snapshot,
        },
    },
    config::DaemonOptions,
};
use cairn_host::net::transport::body::WhenUnread;
use cairn_member::{Member, MemberStatus};
use cairn_proto::{errors, etcdserverpb::*};
use futures_util::{TryStreamExt as _, stream};
use std::time::Duration;
use tonic::{Request, Response};
use tracing::{info, warn};

pub(super) struct MaintenanceService;

service!(
    impl maintenance_server::Maintenance for MaintenanceService {
        type SnapshotStream = DetachedStream<SnapshotResponse>;

        async fn alarm(&self, request: Request<AlarmRequest>) -> ServiceResult<AlarmResponse> {
            respond(authorize(&request)?.member.alarm(request.into_inner()).await)
        }

        async fn status(&self, request: Request<StatusRequest>) -> ServiceResult<StatusResponse> {
            let call = authorize(&request)?;
            Ok(Response::new(status_response(call.api.options(), &call.member.status(), call.member.header())))
        }

        async fn defragment(&self, request: Request<DefragmentRequest>) -> ServiceResult<DefragmentResponse> {
            let call = authorize(&request)?;
            respond(defragment(&call.api, &call.member).await)
        }

        async fn hash(&self, request: Request<HashRequest>) -> ServiceResult<HashResponse> {
            let call = authorize(&request)?;
            respond(call.api.metrics.hash_seconds.time(call.member.hash()).await)
        }

        async fn hash_kv(&self, request: Request<HashKvRequest>) -> ServiceResult<HashKvResponse> {
            let call = authorize(&request)?;
            respond(call.api.metrics.hash_rev_seconds.time(call.member.hash_kv(request.into_inner())).await)
        }

        /// Streams the store to a client (SN-1 to SN-3). The member makes the messages.
        async fn snapshot(&self, request: Request<SnapshotRequest>) -> ServiceResult<DetachedStream<SnapshotResponse>> {
            let call = authorize(&request)?;
            catch_up(&call.api, &call.member).await?;
            let mut chunks = call.member.snapshot().await.map_err(RpcStatus::from)?;
            let chunks = stream::poll_fn(move |context| chunks.poll_recv(context)).err_into();
            respond_with_stream(WhenUnread::End, measure_snapshot(call.api.metrics.clone(), chunks))
        }

        async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> ServiceResult<MoveLeaderResponse> {
            let moved = authorize(&request)?.member.move_leader(request.into_inner().target_id).await;
            respond(moved.map(|()| MoveLeaderResponse::default()))
        }

        async fn downgrade(&self, request: Request<DowngradeRequest>) -> ServiceResult<DowngradeResponse> {
            respond(authorize(&request)?.member.downgrade(request.into_inner()).await)
        }
    }
);

fn status_response(options: &DaemonOptions, status: &MemberStatus, header: ResponseHeader) -> StatusResponse {
    let mut problems = Vec::new();
    if status.leader == 0 {
        problems.push(errors::STATUS_NO_LEADER.text.to_owned());
    }
    problems.extend(
        status
            .alarms
            .iter()
            .map(|alarm| format!("memberID:{} alarm:{} ", alarm.member_id, alarm.alarm().as_str_name())),
    );
    StatusResponse {
        header: Some(ResponseHeader { raft_term: status.applied_term, ..header }),
        version: ETCD_VERSION.into(),
        db_size: status.db_size,
        leader: status.leader,
        raft_index: status.committed_index,
        raft_term: status.applied_term,
        raft_applied_index: status.applied_index,
        errors: problems,
        db_size_in_use: status.db_size_in_use,
        is_learner: status.is_learner,
        storage_version: status.storage_version.map(|version| version.to_string()).unwrap_or_default(),
        db_size_quota: options.reported_quota(status.quota_bytes),
        downgrade_info: Some(DowngradeInfo {
            enabled: status.downgrade.is_some(),
            target_version: status.downgrade.map(|version| version.to_string()).unwrap_or_default(),
        }),
    }
}

/// Waits until the member has every acknowledged write. A member without a quorum sends what it has (SN-6).
async fn catch_up(api: &ApiState, member: &Member) -> Result<(), RpcStatus> {
    tokio::select! {
        result = member.catch_up() => Ok(result?),
        () = wait_until_leaderless(api, member) => Ok(()),
    }
}

/// An election is no loss of the quorum, so a member that has had a leader lately gets an election timeout for one.
async fn wait_until_leaderless(api: &ApiState, member: &Member) {
    let mut is_leaderless = *api.leaderless().borrow() && !member.has_leader();
    while !is_leaderless {
        tokio::time::sleep(Duration::from_millis(api.options().election_ms)).await;
        is_leaderless = !member.has_leader();
    }
}

pub(super) async fn defragment(api: &ApiState, member: &Member) -> Result<DefragmentResponse, RpcStatus> {
    let affects_health = api.options().gates.stop_grpc_on_defrag;
    if affects_health {
        api.set_unhealthy(UnhealthyReason::Defragmenting, true);
    }
    info!("starting defragment");
    api.metrics.defrag_inflight.set(1);
    let since = std::time::Instant::now();
    let result = member.defragment_store().await;
    api.metrics.defrag_inflight.set(0);
    api.metrics.defrag_seconds.observe(since.elapsed().as_secs_f64());
    if affects_health {
        api.set_unhealthy(UnhealthyReason::Defragmenting, false);
    }
    match &result {
        Ok(()) => info!("finished defragment"),
        Err(error) => warn!(%error, "failed to defragment"),
    }
    // The member's text is sent on without a code (MT-3).
    result
        .map(|()| DefragmentResponse { header: None })
        .map_err(|error| RpcStatus::new(UNKNOWN, error.to_string()))
}
