// SPDX-License-Identifier: Apache-2.0
//! Takes in the store that this member has requested for a repair.
//!
//! Owns      which peer may send one, and its way to the task that waits for it.
//! Holds     a store that nothing waits for is refused before its first byte, or removed.
//! Never     verifies or installs a store.

use super::intake::{ReceivedStore, SnapshotSlot, snapshot_response};
use crate::peer::transport::{
    handshake::PeerRejection,
    wire::{FrameReader, Hello, Welcome, frame},
};
use cairn_core::MemberId;
use cairn_engine::Options;
use cairn_host::net::transport::{body::ResponseBody, upload::IncomingBody};
use http::{Response, StatusCode};
use parking_lot::Mutex;
use std::path::PathBuf;
use tokio::sync::mpsc::{self, error::SendError};
use tracing::warn;

/// The place where stores arrive. Raft snapshots go straight to its slot.
#[derive(Default)]
pub(crate) struct StoreInbox {
    pub slot: SnapshotSlot,
    expected: Mutex<Option<(MemberId, mpsc::Sender<ReceivedStore>)>>,
}

impl StoreInbox {
    /// Admits a store from `peer`, and from no other, until the result is dropped.
    pub(crate) fn expect(&self, peer: MemberId) -> mpsc::Receiver<ReceivedStore> {
        let (sender, stores) = mpsc::channel(1);
        *self.expected.lock() = Some((peer, sender));
        stores
    }

    /// Serves one connection of a transfer into `file`.
    pub(crate) async fn receive(
        &self,
        hello: &Hello,
        mut frames: FrameReader<IncomingBody>,
        file: PathBuf,
        options: Options,
    ) -> Result<Response<ResponseBody>, PeerRejection> {
        let from = MemberId(hello.from);
        let expected = self.expected.lock().clone();
        let Some((_, stores)) = expected.filter(|(peer, stores)| *peer == from && !stores.is_closed()) else {
            return Err(PeerRejection(StatusCode::FORBIDDEN, format!("{from} was not asked for a store")));
        };
        let mut intake = self.slot.open(hello.transfer, file, options).await?;
        let welcome = Welcome {
            cluster_id: hello.cluster_id,
            member_id: hello.to,
            protocol: hello.protocol(),
            position: None,
        };
        let (responses, body) = mpsc::channel(2);
        // The channel has room for both frames.
        responses.send(frame(&Welcome { position: Some(intake.position), ..welcome })).await.ok();
        tokio::spawn(async move {
            let receiver = match intake.fill(&mut frames).await {
                Ok(receiver) => receiver,
                // A transfer that broke off stays in the slot, and its sender knows that it has to continue.
                Err(error) => return warn!(%from, %error, "the transfer of a store ended early"),
            };
            responses.send(frame(&welcome)).await.ok();
            if let Err(SendError(store)) = stores.send(intake.keep(receiver)).await {
                store.discard().await;
            }
        });
        Ok(snapshot_response(body))
    }
}
