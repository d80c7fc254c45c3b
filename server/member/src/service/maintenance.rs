// SPDX-License-Identifier: Apache-2.0
//! Alarms, hashes, defragmentations and erasures.

use crate::{
    handle::Member,
    peer::client::hashes::HashKind,
    raft::outcome::untracked,
    state::CheckpointMessage,
    storage::disk::set_aside::find_copies,
    types::{DefragmentError, ErasureError},
};
use cairn_core::{Command, RpcError, state::ApplyResult};
use cairn_insight::{EraseResponse, diagnosis::FENCE_MARK};
use cairn_mvcc::HashDone;
use cairn_proto::{errors, etcdserverpb as pb};
use tokio::sync::oneshot;

impl Member {
    pub async fn alarm(&self, request: pb::AlarmRequest) -> Result<pb::AlarmResponse, RpcError> {
        if request.action == pb::alarm_request::AlarmAction::Get as i32 {
            self.shared.auth.check_known(&self.client).await?;
        } else {
            self.shared.auth.check_root_now(&self.client).await?;
        }
        if request.action == pb::alarm_request::AlarmAction::Activate as i32 {
            self.check_alarm(&request)?;
        }
        let is_read = request.action == pb::alarm_request::AlarmAction::Get as i32;
        let proposal = self.shared.proposer.propose(&self.client, Command::Alarm(request));
        let result = if is_read { untracked(proposal).await } else { proposal.await };
        match result? {
            ApplyResult::Alarm { revision, alarms } => {
                Ok(pb::AlarmResponse { header: Some(self.shared.cluster.header_at(revision)), alarms })
            }
            other => unreachable!("an alarm came to {other:?}"),
        }
    }

    /// Refuses to raise an alarm that no member could raise. An alarm that an earlier build accepted can still be
    /// ended.
    fn check_alarm(&self, request: &pb::AlarmRequest) -> Result<(), RpcError> {
        if pb::AlarmType::try_from(request.alarm).is_err() {
            return Err(errors::UNKNOWN_METHOD);
        }
        // Member 0 stands for a member that cannot be named (AL-1).
        let is_member =
            request.member_id == 0 || self.shared.cluster.view().members.get(request.member_id).is_some();
        let is_fence = request.alarm() == pb::AlarmType::Corrupt && request.member_id >> 32 == FENCE_MARK;
        if is_member || is_fence { Ok(()) } else { Err(errors::MEMBER_NOT_FOUND) }
    }

    /// Returns the hash of the current revision. etcd hashes its whole file here, for its own tests.
    pub async fn hash(&self) -> Result<pb::HashResponse, RpcError> {
        let done = self.shared.reads.hash_store(self.client.id, 0, false).await?;
        Ok(pb::HashResponse { header: Some(self.shared.cluster.header_at(done.revision)), hash: done.hash })
    }

    pub async fn hash_kv(&self, request: pb::HashKvRequest) -> Result<pb::HashKvResponse, RpcError> {
        let done = self.shared.reads.hash_store(self.client.id, request.revision, false).await?;
        Ok(pb::HashKvResponse {
            header: Some(self.shared.cluster.header_at(done.revision)),
            hash: done.hash,
            compact_revision: done.compact_revision,
            hash_revision: done.hash_revision,
        })
    }

    /// Returns a hash for a peer, which may say which kind it wants.
    pub(crate) async fn hash_for_peer(
        &self,
        revision: i64,
        which: Option<HashKind>,
    ) -> Result<HashDone, RpcError> {
        match which {
            None => self.shared.reads.hash_store(self.client.id, revision, false).await,
            Some(HashKind::Fresh) => self.shared.reads.hash_store(self.client.id, revision, true).await,
            Some(HashKind::Remembered) => {
                let hashes = self.shared.reads.reader.compaction_hashes();
                let done = hashes.into_iter().find(|done| done.hash_revision == revision);
                done.ok_or(errors::COMPACTED)
            }
        }
    }

    /// Removes every trace of compacted values from this member's files.
    pub async fn erase(&self) -> Result<EraseResponse, ErasureError> {
        // The caller may have made the compaction at another member.
        self.shared.linearizer.catch_up().await.map_err(ErasureError::Member)?;
        let header = self.shared.cluster.header_at(self.shared.reads.reader.revision().unwrap_or_default());
        let stopped = || ErasureError::Member(errors::STOPPED);
        let (to, done) = oneshot::channel();
        self.shared.queues.checkpointer.push(CheckpointMessage::Erase(to)).map_err(|_| stopped())?;
        let compact_revision = done.await.map_err(|_| stopped())??;
        let disk = self.shared.disk.clone();
        let search = move || find_copies(&disk.dir.member, &disk.dir.wal);
        let copies = tokio::task::spawn_blocking(search).await.map_err(|_| stopped())?;
        let copies =
            copies.map_err(ErasureError::Engine)?.iter().map(|path| path.display().to_string()).collect();
        Ok(EraseResponse { member_id: header.member_id, compact_revision, revision: header.revision, copies })
    }

    /// Folds the changes in memory into the tree file, and gives the free space at its end back (MT-3). Readers and
    /// writers continue meanwhile.
    pub async fn defragment_store(&self) -> Result<(), DefragmentError> {
        let (to, done) = oneshot::channel();
        if self.shared.queues.checkpointer.push(CheckpointMessage::Defragment(to)).is_err() {
            return Err(DefragmentError::Stopped);
        }
        done.await.unwrap_or(Err(DefragmentError::Stopped))
    }
}
