// SPDX-License-Identifier: Apache-2.0
//! The start and the stop of a member, and what may happen to its store between the two.
//!
//! No thread runs while the store is replaced, quarantined or removed.

use super::{Member, start};
use crate::{
    peer::{replication::repair::replace_damaged_store, transport::snapshot::intake::ReceivedStore},
    settings::options::MemberOptions,
    state::{CheckpointMessage, shared::SharedState},
    storage::{
        comparison::startup_check::StartupCheck,
        damage,
        disk::{files::StoreReplacement, replaced::ReplacementMarker, slow, unsynced::UnsyncedVfs},
        open,
    },
    types::{
        observer::{EndReason, MemberFailure, Observer},
        start_error::StartError,
    },
};
use cairn_core::{MemberId, RpcError, boot::draw, data_dir_owner, repair};
use cairn_engine::{InstallId, failpoints::failpoint, without_advice};
use cairn_host::process::failpoints::pass;
use std::{
    path::PathBuf,
    sync::{Arc, atomic::Ordering},
    time::{Duration, Instant},
};
use tokio::sync::oneshot;
use tracing::{info, warn};

/// How long a stop waits for requests under way. The SD rules bound the whole stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The part of a stop that is kept for the end of the WAL and the last checkpoint.
const FOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// The positions show where the write is stuck: before this member's WAL, before the commit, or before the apply.
fn log_failed_publication(shared: &SharedState, error: RpcError) {
    let raft = &shared.raft;
    warn!(
        error = error.text,
        health = raft.health().name(),
        "leader-id" = %MemberId(raft.leader.load(Ordering::Relaxed)),
        "last-index" = shared.disk.wal.last_index(),
        "commit-index" = raft.committed.load(Ordering::Relaxed),
        "applied-index" = raft.applied_index.load(Ordering::Relaxed),
        "failed to publish local member to cluster through raft"
    );
}

impl Member {
    /// Opens the member, and returns when it is ready to serve.
    ///
    /// # Errors
    /// As [`Member::open`] and [`Member::publish_itself`].
    pub async fn start(options: MemberOptions, observer: Arc<dyn Observer>) -> Result<Member, StartError> {
        let member = Member::open(options, observer).await?;
        member.publish_itself().await?;
        Ok(member)
    }

    /// Opens or creates the data directory, and returns when the member runs. It then talks to its peers, and may not have
    /// a leader yet.
    ///
    /// # Errors
    /// One line that says what, where, and what to do; nothing was overwritten.
    pub async fn open(mut options: MemberOptions, observer: Arc<dyn Observer>) -> Result<Member, StartError> {
        if options.flags.skips_syncs {
            options.boot.options.vfs = Arc::new(UnsyncedVfs(options.boot.options.vfs.clone()));
        }
        options.boot.options.vfs = Arc::new(slow::TimedVfs::new(options.boot.options.vfs.clone()));
        let task = tokio::task::spawn_blocking(move || open::open(options));
        let opened = match task.await {
            Ok(opened) => opened?,
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        };
        let startup_check = StartupCheck::new(&opened);
        if let Some(startup_check) = startup_check {
            startup_check.check().await?;
        }
        let shared = start::start(opened, observer)?;
        let marker = ReplacementMarker::new(&shared.options, &shared.disk.dir);
        if marker.exists() {
            tokio::spawn(damage::clear_old_alarm(shared.clone(), marker));
        }
        tokio::spawn(damage::monitor(&shared));
        Ok(Member::new(shared))
    }

    /// Returns when the member is ready to serve: it has a leader, has applied its Raft log and has published its name
    /// (CL-13).
    ///
    /// # Errors
    /// If the member ended meanwhile.
    pub async fn publish_itself(&self) -> Result<(), StartError> {
        let ended = async |reason: EndReason| {
            self.join().await;
            StartError::Ended(match reason {
                EndReason::Failed(reason) => reason,
                reason => return StartError::Again(reason),
            })
        };
        let mut knows_leader = self.shared.life.knows_leader.subscribe();
        tokio::select! {
            // The sender lives as long as the member.
            _ = knows_leader.wait_for(|is_known| *is_known) => {}
            reason = self.shared.life.wait_ended() => return Err(ended(reason).await),
        }
        pass!("beforePublishing");
        while let Err(error) = self.publish().await {
            if let Some(reason) = self.shared.life.ended.get() {
                return Err(ended(reason.clone()).await);
            }
            log_failed_publication(&self.shared, error);
            // A follower without room cannot catch up. It still has its reads and its status to offer.
            if self.shared.disk.space.is_short() && self.is_published() {
                warn!("the disk is full: this member serves what it has");
                self.shared.journal.catch_up();
                self.begin_serving();
                return Ok(());
            }
        }
        self.shared.journal.catch_up();
        if self.shared.options.boot.force_new_cluster {
            // Otherwise the next start would talk to the old members until it has replayed their removal.
            let (sender, durable) = oneshot::channel();
            self.shared.queues.checkpointer.extend([CheckpointMessage::DurableCheckpoint(sender)]);
            if durable.await.is_err() {
                warn!("failed to make a checkpoint of the new cluster; keep the old members stopped");
            }
        }
        self.begin_serving();
        info!(
            "local-member-id" = %self.shared.member_id,
            name = self.shared.options.name,
            "client-urls" = self.shared.options.advertise_client.join(","),
            "cluster-id" = %self.shared.cluster_id,
            "published local member to cluster through raft"
        );
        Ok(())
    }

    fn begin_serving(&self) {
        self.shared.life.is_published.store(true, Ordering::Release);
        tokio::spawn(crate::peer::forwarding::monitor::run(&self.shared));
    }

    /// Replaces the store by the snapshot that was received, after [`EndReason::Replaced`]. This member has ended. A
    /// member that is opened now begins where the snapshot ends.
    ///
    /// # Errors
    /// If the snapshot was not installed. The old store is still there.
    pub async fn install(self) -> Result<(), MemberFailure> {
        // No thread may write the old store while the new one takes its name.
        self.join().await;
        let received = self.shared.disk.received_store.lock().take();
        match received {
            Some(StoreReplacement::Snapshot(store)) => self.install_snapshot(store).await,
            Some(StoreReplacement::Repair(store, damage)) => {
                let SharedState { options, disk, .. } = &*self.shared;
                // If it does not fit, the member starts on its old store again.
                replace_damaged_store(options, &disk.dir, store, Some(&without_advice(&damage))).await?;
                Ok(())
            }
            None => Err(MemberFailure::other("there is no snapshot to install")),
        }
    }

    async fn install_snapshot(&self, received: ReceivedStore) -> Result<(), MemberFailure> {
        let mut receiver = received.receiver;
        let store = self.shared.disk.dir.member.join("engine.db");
        let id = InstallId(draw(self.shared.options.seed, self.shared.now_ms()));
        let installing = move || {
            let received = receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ())?;
            failpoint("applyBeforeOpenSnapshot");
            received.install(&store, id)?;
            failpoint("applyAfterOpenSnapshot");
            Ok::<_, cairn_engine::Error>(())
        };
        let installed = tokio::task::spawn_blocking(installing).await;
        installed.map_err(|e| MemberFailure::other(e.to_string()))??;
        ReplacementMarker::new(&self.shared.options, &self.shared.disk.dir).create();
        Ok(())
    }

    /// Quarantines the store, after [`EndReason::Damaged`]. Returns where it is now.
    ///
    /// # Errors
    /// If the file cannot be renamed.
    pub async fn quarantine_own_store(self) -> Result<PathBuf, MemberFailure> {
        self.join().await;
        repair::quarantine(&*self.shared.options.boot.options.vfs, &self.shared.disk.dir.member)
            .map_err(MemberFailure::from)
    }

    /// Empties the data directory, after [`EndReason::Removed`].
    ///
    /// # Errors
    /// If the disk fails. The next start finishes the work.
    pub async fn abandon_own_data(self) -> Result<(), MemberFailure> {
        self.join().await;
        let dir = &self.shared.disk.dir;
        Ok(data_dir_owner::abandon(&*self.shared.options.boot.options.vfs, &dir.member, &dir.wal)?)
    }

    /// Stops the member. It takes no new requests, and answers those under way as far as a few seconds allow. Then it
    /// seals the WAL, and makes a last checkpoint with everything.
    pub async fn stop(&self) {
        self.stop_by(Instant::now() + STOP_TIMEOUT + FOLD_TIMEOUT).await;
    }

    /// As [`Member::stop`], but leaves to the next start what is not done by `deadline`.
    pub async fn stop_by(&self, deadline: Instant) {
        // The first deadline counts.
        let deadline = *self.shared.life.stop_by.get_or_init(|| deadline);
        self.shared.life.stopping.store(true, Ordering::Release);
        while self.shared.raft.proposals.load(Ordering::Relaxed) > 0 || self.shared.is_applying() {
            if Instant::now() + FOLD_TIMEOUT > deadline || self.shared.life.is_ended() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        self.shared.life.end(EndReason::Stopped);
        self.join().await;
    }

    /// Waits until the member has ended, by [`Member::stop`] or for another reason.
    pub async fn ended(&self) -> EndReason {
        self.shared.life.wait_ended().await
    }

    /// Publishes the member's name. A leader also decides the version of a new cluster before it serves clients.
    async fn publish(&self) -> Result<(), RpcError> {
        self.publish_attributes().await?;
        let cluster = &self.shared.cluster;
        if cluster.leads() && cluster.view().version.is_none() {
            self.decide_version().await;
        }
        Ok(())
    }

    async fn join(&self) {
        assert!(self.shared.life.is_ended(), "the threads of a member run until it has ended");
        let threads = std::mem::take(&mut *self.shared.threads.lock());
        let join = move || threads.into_iter().for_each(|t| t.join().expect("a thread catches its panics"));
        tokio::task::spawn_blocking(join).await.expect("joining does not panic");
    }
}
