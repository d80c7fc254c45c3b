// SPDX-License-Identifier: Apache-2.0
//! `History.Base`: sends the whole store to a continuous backup, while writes continue.
//!
//! Owns      the thread that reads the store, and the size of its messages.
//! Holds     1. a base shows one moment;
//!           2. it shares the permits and the pace of images, and ends when its caller has gone.
//! Never     stops a writer, or changes what the page cache holds.

use super::{
    history::{CapturedState, change_record},
    image::PERMITS,
    leader_clock::RECENT,
};
use crate::{handle::Member, scheduling::pacing::spawn_background, state::shared::SharedState};
use cairn_core::{RpcError, mirror::HALF_COPIED};
use cairn_engine::io::uncached;
use cairn_etcd::SaveError;
use cairn_insight::{BaseResponse, ChangeBatch, EventKind, StateUpdate};
use cairn_mvcc::InspectedStore;
use cairn_proto::errors;
use std::mem;
use tokio::{sync::mpsc, task::spawn_blocking};
use tracing::warn;

/// A message ends with the change that takes it past this size.
const MESSAGE_BYTES: usize = 256 << 10;
const MESSAGES_WAITING_MAX: usize = 4;

pub(crate) type BaseMessages = mpsc::Receiver<Result<BaseResponse, RpcError>>;
type BaseSender = mpsc::Sender<Result<BaseResponse, RpcError>>;

impl Member {
    pub async fn base(&self) -> Result<BaseMessages, RpcError> {
        let permit = PERMITS.clone().acquire_owned().await.map_err(|_| errors::STOPPED)?;
        self.shared.linearizer.catch_up().await?;
        self.shared.leader_clock.refresh(RECENT).await;
        let member = self.clone();
        let shared = self.shared.clone();
        let mirror = shared.cluster.view().mirror;
        let captured = spawn_blocking(move || member.capture(None)).await.map_err(|_| errors::STOPPED)?;
        let CapturedState { stored, state, history_id, .. } =
            captured.map_err(|error| failed(&shared, error.into()))?;
        if mirror.is_half_copied(state.revision, state.leases.iter().map(|lease| lease.id)) {
            return Err(HALF_COPIED);
        }
        let name = shared.label_of(shared.member_id.0);
        shared.journal.record(EventKind::Snapshot, &format!("{name} began a base for a backup"));
        let (sender, messages) = mpsc::channel(MESSAGES_WAITING_MAX);
        let sending = move || {
            let _permit = permit;
            if let Err(error) = uncached(|| send(&shared, &stored, state, history_id, &sender))
                && !sender.is_closed()
            {
                // This fails only if the caller has gone.
                drop(sender.blocking_send(Err(failed(&shared, error))));
            }
        };
        spawn_background("base", sending).map_err(|_| errors::REQUEST_TOO_MANY_REQUESTS)?;
        Ok(messages)
    }
}

fn failed(shared: &SharedState, error: SaveError) -> RpcError {
    warn!(%error, "failed to send a base to a backup");
    shared.reads.backup_error(error)
}

fn send(
    shared: &SharedState,
    stored: &InspectedStore,
    state: StateUpdate,
    history_id: u64,
    sender: &BaseSender,
) -> Result<(), SaveError> {
    let mut pace = shared.disk.pacer.pace();
    let mut send = |batch, is_last| {
        let response = BaseResponse {
            cluster_id: shared.cluster_id.0,
            batch: Some(batch),
            is_last,
            history_id: Some(history_id),
        };
        pace.rest();
        pace.wait(|| sender.blocking_send(Ok(response)).map_err(|_| SaveError::Unwanted))
    };
    send(ChangeBatch { state: Some(state), ..Default::default() }, false)?;
    let mut batch = ChangeBatch::default();
    let mut bytes = 0;
    stored.kept_changes(|change| {
        bytes += change.kv.encoded_len();
        batch.changes.push(change_record(change));
        if bytes < MESSAGE_BYTES {
            return Ok(());
        }
        bytes = 0;
        send(mem::take(&mut batch), false)
    })?;
    send(batch, true)
}
