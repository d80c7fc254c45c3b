// SPDX-License-Identifier: Apache-2.0
//! Stops a cluster whose majority has lost committed entries, as after a return to snapshots of its disks.
//!
//! The stop is an alarm CORRUPT whose id stands for the intact member. So it outlasts restarts and elections, and
//! members of the previous release refuse the same writes.
//!
//! Owns      the alarm, and the question of a starting member whether it is the intact one.
//! Holds     1. the alarm is raised only for a voter whose history is that of the leader;
//!           2. while it is on, no store is sent to that voter, and only an operator removes it.
//! Never     compares entries: the replica does.

use crate::state::{ReplicaMessage, shared::SharedState};
use cairn_common::alarms::revert_alarm_id;
use cairn_core::{
    Command, MemberId, RpcError,
    admission::ClientId,
    replica::message::{CommitMark, PeerMessage},
};
use cairn_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use std::{collections::BTreeMap, sync::Arc};
use tokio::{sync::oneshot, task::JoinHandle};
use tracing::{error, warn};

/// Raises the alarm for the followers that the replica reports.
#[derive(Default)]
pub(super) struct RevertGuard {
    /// The last mark that was logged for each peer. The replica repeats its report after each heartbeat.
    logged: BTreeMap<u64, CommitMark>,
    proposal: Option<JoinHandle<()>>,
}

impl RevertGuard {
    pub(super) fn on_diverged(&mut self, shared: &Arc<SharedState>, peer: MemberId, mark: CommitMark) {
        let is_intact = shared.cluster.view().shares_history(peer.0, mark.restore_id);
        let logged = self.logged.insert(peer.0, mark);
        if logged != Some(mark) {
            let advice = if is_intact {
                "the disks of a majority were reverted: keep that member's data, and run `cairnctl doctor`"
            } else {
                "it is a learner, or its data are from before a restore: replace that member"
            };
            error!(
                "remote-peer-id" = %peer,
                index = mark.index,
                term = mark.term,
                advice,
                "a member has committed an entry that the leader lacks, and gets no more entries"
            );
        }
        let is_proposing = self.proposal.as_ref().is_some_and(|proposal| !proposal.is_finished());
        if is_intact && !is_proposing {
            self.proposal = begin_stop(shared, peer);
        }
    }
}

/// Returns the task that raises the alarm, unless that is on.
fn begin_stop(shared: &Arc<SharedState>, intact: MemberId) -> Option<JoinHandle<()>> {
    if shared.cluster.has_stopped_for(intact) {
        return None;
    }
    let proposer = shared.clone();
    Some(shared.peers.runtime.spawn(async move {
        if let Err(error) = propose_alarm(&proposer, intact, AlarmAction::Activate).await {
            warn!(error = error.text, "failed to raise the alarm CORRUPT; the next heartbeat retries it");
        }
    }))
}

/// Adds to the marks of this member which history they are from. The replica does not know that.
pub(super) fn name_history(shared: &SharedState, messages: &mut [PeerMessage]) {
    for mark in messages.iter_mut().filter_map(|message| message.commit_mark.as_mut()) {
        mark.restore_id = shared.cluster.view().history_of(shared.member_id.0);
    }
}

/// Ends the stop for a member that an operator has removed.
pub(crate) async fn end_stop(shared: &SharedState, removed: MemberId) {
    if !shared.cluster.has_stopped_for(removed) {
        return;
    }
    if let Err(error) = propose_alarm(shared, removed, AlarmAction::Deactivate).await {
        warn!(
            error = error.text,
            advice = "run `cairnctl alarm disarm`",
            "failed to clear the alarm CORRUPT"
        );
    }
}

/// Stops the cluster if a starting peer has committed an entry of this history that this member has lost. Returns
/// whether it has.
pub(crate) async fn stop_if_lost(shared: &Arc<SharedState>, peer: MemberId, mark: CommitMark) -> bool {
    if !shared.cluster.view().shares_history(peer.0, mark.restore_id) {
        return false;
    }
    let (to, decision) = oneshot::channel();
    // If the member ends, the sender is dropped with the message.
    shared.queues.replica.push(ReplicaMessage::CheckCommit { mark, to }).ok();
    let is_lost = decision.await.unwrap_or(false);
    if is_lost {
        // The peer will show its mark only to a leader that it knows.
        begin_stop(shared, peer);
    }
    is_lost
}

async fn propose_alarm(shared: &SharedState, intact: MemberId, action: AlarmAction) -> Result<(), RpcError> {
    let member_id = revert_alarm_id(intact.0);
    let request = AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Corrupt as i32 };
    shared.proposer.propose_as_member(ClientId::default(), Command::Alarm(request)).await.map(drop)
}
