// SPDX-License-Identifier: Apache-2.0
//! The receiving end of a snapshot.
//!
//! Owns      the verification of a received store, and the question to the replica whether it is still needed.
//! Holds     1. a received store replaces the old one only after the replica has agreed and every thread of the member
//!              has ended. The steps are: verify, sync, rename, sync the directory. Then the member starts as after a
//!              crash;
//!           2. a member whose WAL hangs does not end for a snapshot. It could not start again, and it still forwards.
//! Never     waits for the disk on the connection's thread.

use crate::{
    peer::{
        replication::greeting::make_welcome,
        table::InFlightGuard,
        transport::{
            handshake::PeerRejection,
            snapshot::{
                error::TransferError,
                intake::{SnapshotIntake, snapshot_response},
            },
            wire::{FrameReader, Hello, Welcome, frame},
        },
    },
    state::{ReplicaMessage, shared::SharedState},
    storage::disk::files::StoreReplacement,
    types::observer::PeerTime,
};
use cairn_core::{MemberId, replica::Health};
use cairn_engine::{failpoints::failpoint, snapshot::SnapshotReceiver};
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use http::{Response, StatusCode};
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::{Duration, Instant},
};
use tokio::{
    sync::{mpsc, oneshot},
    task::spawn_blocking,
};
use tracing::{info, warn};

/// Time for the last answer to leave.
const FAREWELL: Duration = Duration::from_millis(100);

/// Receives a snapshot.
pub(crate) async fn receive(
    shared: &Arc<SharedState>,
    hello: &Hello,
    frames: FrameReader<IncomingBody>,
) -> Response<ResponseBody> {
    let file = shared.disk.snapshot_file();
    let options = shared.disk.engine_options();
    let is_for_repair = hello.wanted != 0;
    if is_for_repair {
        return shared.peers.incoming.receive(hello, frames, file, options).await.unwrap_or_else(Into::into);
    }
    if shared.raft.health() == Health::DiskHung {
        return PeerRejection(StatusCode::CONFLICT, "the disk of the receiver hangs".to_owned()).into();
    }
    let mut intake = match shared.peers.incoming.slot.open(hello.transfer, file, options).await {
        Ok(intake) => intake,
        Err(rejection) => return rejection.into(),
    };
    let (responses, body) = mpsc::channel(2);
    let position = Some(intake.position);
    // The channel has room for the first frame.
    responses.send(frame(&Welcome { position, ..make_welcome(shared, hello) })).await.ok();
    let last_frame = frame(&make_welcome(shared, hello));
    let shared = shared.clone();
    let from = MemberId(hello.from);
    tokio::spawn(async move {
        shared.life.snapshots_arriving.fetch_add(1, Relaxed);
        info!(from = %from, "receiving database snapshot");
        let counters = shared.peers.counters_of(from);
        let under_way = InFlightGuard::begin(&counters.snapshots_receiving);
        let since = Instant::now();
        let received = receive_store(&shared, &mut intake, frames).await;
        shared.observer.installing(matches!(received, Ok(Some(_))));
        drop(under_way);
        match received {
            Ok(received) => {
                counters.snapshots_received.fetch_add(1, Relaxed);
                shared.observer.peer_timed(from.0, PeerTime::SnapshotReceived, since.elapsed().as_secs_f64());
                // The sender may be gone. If not, it gets the answer before this member ends.
                responses.send(last_frame).await.ok();
                tokio::time::sleep(FAREWELL).await;
                if let Some(receiver) = received {
                    shared.replace_store(StoreReplacement::Snapshot(intake.keep(receiver)));
                }
            }
            Err(error) => {
                counters.snapshot_receive_failures.fetch_add(1, Relaxed);
                warn!(from = %from, %error, "failed to receive database snapshot");
            }
        }
        shared.life.snapshots_arriving.fetch_sub(1, Relaxed);
    });
    snapshot_response(body)
}

/// Receives and verifies a store. Returns `None` if the replica does not need it.
async fn receive_store(
    shared: &Arc<SharedState>,
    intake: &mut SnapshotIntake,
    mut frames: FrameReader<IncomingBody>,
) -> Result<Option<SnapshotReceiver>, TransferError> {
    let mut receiver = intake.fill(&mut frames).await?;
    shared.observer.installing(true);
    let verifying = move || {
        failpoint("raftBeforeSaveSnap");
        let meta = receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ()).map(|received| {
            let meta = received.meta();
            (meta.applied_index, meta.applied_term)
        });
        failpoint("raftAfterSaveSnap");
        (receiver, meta)
    };
    let (receiver, meta) = spawn_blocking(verifying).await?;
    let (index, term) = meta?;
    wait_for_disk(shared).await?;
    // The log may have caught up during the transfer, so only the replica knows whether the store is still needed.
    let (to, decision) = oneshot::channel();
    if shared.queues.replica.push(ReplicaMessage::CheckSnapshot { last: (index, term).into(), to }).is_err() {
        return Err(TransferError::MemberEnds);
    }
    let must_install = decision.await.map_err(|_| TransferError::MemberEnds)?;
    if !must_install {
        spawn_blocking(move || receiver.abandon()).await??;
        return Ok(None);
    }
    info!("applied-index" = index, "a snapshot takes the place of the store");
    Ok(Some(receiver))
}

/// Waits for a WAL that has begun to hang during the transfer.
async fn wait_for_disk(shared: &SharedState) -> Result<(), TransferError> {
    let mut hung_write = shared.disk.log_write.hung();
    tokio::select! {
        _ = hung_write.wait_for(Option::is_none) => Ok(()),
        _ = shared.life.wait_ended() => Err(TransferError::MemberEnds),
    }
}
