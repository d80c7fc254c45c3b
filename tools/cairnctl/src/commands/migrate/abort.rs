// SPDX-License-Identifier: Apache-2.0
//! What a live migration does when it fails or is interrupted.
//!
//! Owns      the decision to lift the fence, and the last line, which names the state and the next command.
//! Holds     the fence is lifted only if Cairn is certainly not open. So both sides never take writes at once.
//! Never     reports from memory: it asks both sides again, through any endpoint that answers.

use super::{
    fence::{self, Fence},
    sides::{ClusterPair, any_member},
    target::TargetCluster,
};
use crate::failure::{Failure, FailureCode, Outcome};
use cairn_core::mirror::MirrorPhase;
use std::time::Duration;
use tokio::time::sleep;

/// How often the source is asked to lift the fence. It may be electing a leader.
const LIFT_ATTEMPTS_MAX: u32 = 3;
const LIFT_PAUSE: Duration = Duration::from_secs(1);

/// What this run has done that an early end has to take into account.
#[derive(Default)]
pub(super) struct ActionsTaken {
    pub fence: Fence,
    /// Whether Cairn was asked to open, or was found open. A request without an answer may still be executed.
    pub opening: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TargetState {
    /// It is no mirror of this source.
    Unrelated,
    Closed,
    Open,
    Unknown,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SourceState {
    Unfenced,
    Lifted,
    Fenced,
    Unknown,
}

pub(crate) struct AbortState {
    target: TargetState,
    source: SourceState,
}

impl AbortState {
    pub(super) const UNKNOWN: AbortState =
        AbortState { target: TargetState::Unknown, source: SourceState::Unknown };

    /// Lifts the fence if that is safe. With `adopts`, that includes the fence of an earlier run that was killed.
    pub(super) async fn settle(sides: &ClusterPair, actions: &mut ActionsTaken, adopts: bool) -> AbortState {
        // The fence remembers a request without an answer, and the list of alarms shows the result of any other.
        actions.fence.await_request().await.ok();
        let (target, id) = query_target(sides).await.unwrap_or((TargetState::Unknown, 0));
        // The target may still execute a request to open that got no response.
        let target =
            if actions.opening && target == TargetState::Closed { TargetState::Unknown } else { target };
        let lifts = !actions.opening && target != TargetState::Open;
        // An earlier run may have opened Cairn, so its fence goes only if the target reports that it is closed.
        let adopts = adopts && target == TargetState::Closed;
        let left = if adopts { Some(fence::fence_id(id)) } else { None };
        let mut source = query_source(sides, &mut actions.fence, lifts, left).await;
        for _ in 1..LIFT_ATTEMPTS_MAX {
            if source.is_ok() || !lifts || !actions.fence.in_use {
                break;
            }
            sleep(LIFT_PAUSE).await;
            source = query_source(sides, &mut actions.fence, lifts, left).await;
        }
        AbortState { target, source: source.unwrap_or(SourceState::Unknown) }
    }

    /// Adds the state and the next command to the failure that ends the migration.
    pub(super) fn explain(&self, failure: Failure) -> Failure {
        let target = match self.target {
            TargetState::Unrelated => "Nothing was copied",
            TargetState::Closed => "Cairn is closed",
            TargetState::Open => "Cairn is open",
            TargetState::Unknown => "Cairn may be open",
        };
        let source = match self.source {
            SourceState::Unfenced => "the source is not fenced",
            SourceState::Lifted => "the fence is lifted",
            SourceState::Fenced => "the source is fenced",
            SourceState::Unknown => "the source may be fenced",
        };
        let way_back = match (self.target, self.source) {
            (TargetState::Open, _) | (_, SourceState::Unfenced | SourceState::Lifted) => "",
            _ => "`etcdctl alarm disarm` lifts a fence. That is safe only while Cairn is closed.\n",
        };
        let next = match failure.code {
            FailureCode::Different => "run `cairnctl migrate verify`",
            _ => "run the same command again",
        };
        Failure::new(failure.code, format!("{failure}\n{way_back}{target}, and {source}: {next}"))
    }
}

/// Returns the state and the cluster id of the target.
async fn query_target(sides: &ClusterPair) -> Outcome<(TargetState, u64)> {
    let (source, target) = tokio::join!(any_member(&sides.source), any_member(&sides.target));
    let (client, header) = target?;
    let mirror = match TargetCluster::new(client).await {
        Ok(target) => target.mirror_status.mirror,
        Err(failure) if failure.text.ends_with(super::target::NOT_CAIRN) => Default::default(),
        Err(failure) => return Err(failure),
    };
    let state = match mirror.phase() {
        _ if source.is_ok_and(|(_, source)| source.cluster_id != mirror.source) => TargetState::Unrelated,
        MirrorPhase::Unused => TargetState::Unrelated,
        MirrorPhase::Copying | MirrorPhase::Following => TargetState::Closed,
        MirrorPhase::Open => TargetState::Open,
    };
    Ok((state, header.cluster_id))
}

async fn query_source(
    sides: &ClusterPair,
    fence: &mut Fence,
    lifts: bool,
    left: Option<u64>,
) -> Outcome<SourceState> {
    let (source, _) = any_member(&sides.source).await?;
    let lifted = if lifts { fence.lift(&source, left).await? } else { false };
    Ok(if !fence::corrupt_ids(&source).await?.is_empty() {
        SourceState::Fenced
    } else if fence.unanswered {
        SourceState::Unknown
    } else if lifted {
        SourceState::Lifted
    } else {
        SourceState::Unfenced
    })
}
