// SPDX-License-Identifier: Apache-2.0
//! The peer that is asked for its store.
//!
//! Owns      whether it sends one, and the wait for a checkpoint that is new enough.
//! Holds     1. the store goes to the URLs that the cluster has for the member, never to the address of the caller;
//!           2. a member whose data differ from those of the majority sends none.
//! Never     sends one member two stores at a time.

use super::protocol::{CHECKPOINT_TIMEOUT, Requester, TransferFailure};
use crate::{
    peer::{
        replication::{greeting::make_welcome, snapshot},
        transport::{
            handshake::{PeerRejection, frame_response},
            wire::{Hello, frame},
        },
    },
    state::{CheckpointMessage, shared::SharedState},
};
use cairn_core::{LogIndex, MemberId};
use cairn_host::net::transport::body::ResponseBody;
use cairn_proto::etcdserverpb::AlarmType;
use http::{Response, StatusCode};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};

const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Responds to a member of the cluster that requests a store.
pub(crate) async fn serve_request(shared: &Arc<SharedState>, hello: &Hello) -> Response<ResponseBody> {
    let peer = MemberId(hello.from);
    let wanted = LogIndex(hello.wanted);
    let requester = Requester::of(hello);
    if shared.cluster.view().members.get(peer.0).is_none() {
        let text = format!("{peer} is no member of this cluster");
        return PeerRejection(StatusCode::FORBIDDEN, text).into();
    }
    // No other program may ask in the name of a running member. One that has not asked also refuses the transfer.
    if requester == Requester::WithoutStore && shared.peers.connected_since(peer.0).is_some() {
        let text = format!("member {peer} runs");
        return PeerRejection(StatusCode::CONFLICT, text).into();
    }
    let (responses, body) = mpsc::channel(2);
    // The channel has room for both frames.
    responses.send(frame(&make_welcome(shared, hello))).await.ok();
    if let Some(transfer) = TransferGuard::begin(shared, peer) {
        tokio::spawn(async move {
            if let Err(failure) = transfer.run(wanted, requester).await {
                // The requester may be gone.
                responses.send(frame(&failure)).await.ok();
            }
        });
    }
    frame_response(body)
}

/// Marks a peer as being sent a store until this is dropped, however the transfer ends.
struct TransferGuard {
    shared: Arc<SharedState>,
    peer: MemberId,
}

impl TransferGuard {
    /// Returns `None` if the peer is already being sent a store.
    fn begin(shared: &Arc<SharedState>, peer: MemberId) -> Option<TransferGuard> {
        let begins = shared.peers.repairing.lock().insert(peer);
        begins.then(|| TransferGuard { shared: shared.clone(), peer })
    }

    async fn run(self, wanted: LogIndex, requester: Requester) -> Result<(), TransferFailure> {
        let shared = &self.shared;
        if may_differ(shared) {
            let error = "the alarm CORRUPT says that its data may differ".to_owned();
            return Err(TransferFailure { error, is_damaged: true });
        }
        let is_behind = timeout(CHECKPOINT_TIMEOUT, await_checkpoint(shared, wanted)).await.is_err();
        // A member with a gap in its log may be able to use an older store.
        if is_behind && requester == Requester::Running {
            let error = format!("it has no checkpoint with entry {} yet", wanted.0);
            return Err(TransferFailure { error, is_damaged: false });
        }
        let sent = snapshot::send(shared.clone(), self.peer, Some(wanted)).await;
        sent.map_err(|error| TransferFailure {
            error: error.to_string(),
            is_damaged: error.damage().is_some(),
        })
    }
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.shared.peers.repairing.lock().remove(&self.peer);
    }
}

/// Checksums keep corruption from spreading. They cannot show data that differ, which are the alarm's other cause.
fn may_differ(shared: &SharedState) -> bool {
    // A comparison without a majority names no member.
    let blames_any = shared.cluster.view().alarms.is_on(0, AlarmType::Corrupt);
    let is_for_damage = shared.life.damage.has_raised_alarm.load(Ordering::Acquire);
    blames_any || (shared.cluster.has_corrupt_alarm() && !is_for_damage)
}

/// Waits until the newest checkpoint holds the entry `wanted`.
async fn await_checkpoint(shared: &Arc<SharedState>, wanted: LogIndex) {
    loop {
        let db = shared.disk.db.clone();
        let newest = move || db.snapshot().map(|snapshot| snapshot.header().meta.applied_index);
        match tokio::task::spawn_blocking(newest).await {
            Ok(Ok(index)) if index < wanted.0 && !shared.life.is_ended() => {
                shared.queues.checkpointer.extend([CheckpointMessage::Checkpoint]);
                sleep(CHECKPOINT_POLL_INTERVAL).await;
            }
            // The checkpoint is new enough, or the transfer that follows reports the error.
            _ => return,
        }
    }
}
