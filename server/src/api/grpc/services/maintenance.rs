// SPDX-License-Identifier: Apache-2.0
//! The responses of Maintenance that the daemon makes itself.
//!
//! Owns      the fields of `RpcStatus` (MT-2), and the health service's state during a defragmentation (MT-4).
//! Never     touches a file.

use super::{
    message::RequestStream,
    status::{RpcStatus, UNKNOWN},
};
use crate::{
    ETCD_VERSION,
    api::{ApiState, UnhealthyReason},
    config::Config,
    member::{Member, MemberStatus},
};
use cairn_proto::{errors, etcdserverpb as pb};
use futures_util::{Stream, stream};

/// A snapshot waits through at most this many changes of the leader.
const CATCH_UP_ATTEMPTS: u32 = 3;

pub fn status(config: &Config, status: &MemberStatus, header: pb::ResponseHeader) -> pb::StatusResponse {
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
    pb::StatusResponse {
        header: Some(pb::ResponseHeader { raft_term: status.applied_term, ..header }),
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
        db_size_quota: config.effective_quota(),
        downgrade_info: Some(pb::DowngradeInfo {
            enabled: status.downgrade.is_some(),
            target_version: status.downgrade.map(|version| version.to_string()).unwrap_or_default(),
        }),
    }
}

/// Returns the quota as etcd reports it.
#[deprecated(note = "use `MemberConfig::effective_quota`")]
pub fn effective_quota(config: &Config) -> i64 {
    config.effective_quota()
}

/// Streams the store to a client (SN-1 to SN-3). The member makes the messages.
pub async fn snapshot(
    member: &Member,
    mut messages: RequestStream<pb::SnapshotRequest>,
) -> Result<impl Stream<Item = Result<pb::SnapshotResponse, RpcStatus>> + use<>, RpcStatus> {
    messages.only().await?;
    catch_up(member).await?;
    let chunks = member.snapshot().await?;
    Ok(stream::unfold(chunks, |mut chunks| async move {
        let chunk = chunks.recv().await?;
        Some((chunk.map_err(RpcStatus::from), chunks))
    }))
}

/// Waits until the member has every acknowledged write. A member without a quorum sends what it has (SN-6).
async fn catch_up(member: &Member) -> Result<(), RpcStatus> {
    for _ in 0..CATCH_UP_ATTEMPTS {
        match member.linearize().await {
            Err(errors::LEADER_CHANGED) => {}
            Err(errors::TIMEOUT) if !member.has_leader() => return Ok(()),
            result => return Ok(result?),
        }
    }
    Err(errors::LEADER_CHANGED.into())
}

pub async fn defragment(api: &ApiState, member: &Member) -> Result<pb::DefragmentResponse, RpcStatus> {
    let affects_health = api.config.gates.stop_grpc_on_defrag;
    if affects_health {
        api.set_unhealthy(UnhealthyReason::Defragmenting, true);
    }
    api.log.info("starting defragment", &[]);
    api.metrics.defrag_inflight.set(1);
    let since = std::time::Instant::now();
    let result = member.defragment().await;
    api.metrics.defrag_inflight.set(0);
    api.metrics.defrag_seconds.observe(since.elapsed().as_secs_f64());
    if affects_health {
        api.set_unhealthy(UnhealthyReason::Defragmenting, false);
    }
    match &result {
        Ok(()) => api.log.info("finished defragment", &[]),
        Err(error) => api.log.warn("failed to defragment", &[("error", error.as_str().into())]),
    }
    // The member's text is sent on without a code (MT-3).
    result.map(|()| pb::DefragmentResponse { header: None }).map_err(|error| RpcStatus::new(UNKNOWN, error))
}
