// SPDX-License-Identifier: Apache-2.0
//! One running member: the threads that drive the core, and the handle that services use.
//!
//! Owns      the order of start and stop, and the queues between the threads.
//! Holds     1. a write is answered only after it is durable and applied;
//!           2. a read without [`Member::linearize`] may be old, but is never inconsistent;
//!           3. a member that fails reports the reason once, and answers no later request as done.
//! Never     decides what a request means: `cairn-core` does.

mod auth;
mod cluster;
mod compat;
pub mod config;
mod disk;
mod limits;
pub mod peers;
mod requests;
mod shared;
pub mod stages;
mod threads;

pub use auth::{AuthConfig, Caller, TokenKind};
pub use cairn_core::{
    AutoCompaction, ClusterId, MemberId, RpcError, boot::StartMode, command::CommandKind, state::LeaseChanges,
};
pub use cluster::compare::{AtStart, CompareConfig};
pub use cluster::events::CompactionGuard;
pub use config::{EndReason, FailureKind, MemberFailure, MemberStatus, Observer, RequestKind, StartError};
pub use disk::logwrite::HungWrite;
pub use disk::space::DiskShortage;
pub(crate) use limits::paced;
pub use peers::PeerStats;
pub(crate) use requests::admission::AdmissionMetrics;
pub use requests::reads::{RangeChunks, TxnResult};
pub use requests::watch::WatchStream;

use crate::{member::stages::RequestStage, process::failpoints::pass, security::jwt::JwtProvider};
use auth::passwords::PasswordHasher;
use cairn_core::{
    EntryId, LogIndex, RETRY_ELSEWHERE, Term,
    admission::ClientId,
    boot::{BootConfig, BootError, BootedMember, boot, draw},
    ids::RequestIds,
    repair,
    replica::Input,
    watch::{Hub, HubOptions},
};
use cairn_engine::{Error as EngineError, InstallId, Stopwatch, failpoints::failpoint, io::Vfs};
use cairn_proto::{errors, etcdserverpb as pb};
use cluster::compare;
use disk::{
    datadir::DataDir,
    reserve::ReserveFiles,
    reserved::ReservedVfs,
    slow,
    space::{self, DiskSpace},
};
use peers::Peers;
use shared::{
    Access, Leases, MemberDisk, RaftStatus, ReadWaiter, Reads, ReplyTo, SNAPSHOT_FILE, SharedState, Writes,
    spawn,
};
use std::{
    path::PathBuf,
    sync::{Arc, Mutex, atomic::Ordering},
    thread::JoinHandle,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{
    runtime::Handle,
    sync::{Notify, oneshot, watch as watch_channel},
};
use tracing::{debug, info, warn};

#[doc(hidden)]
pub use crate::compat::aliases::member::*;
#[doc(hidden)]
#[expect(deprecated, reason = "released")]
pub use compat::Level;

/// How long a stop waits for requests under way. The SD rules bound the whole stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The part of a stop that is kept for the end of the log and the last checkpoint.
const FOLD_TIMEOUT: Duration = Duration::from_secs(2);

/// Some space is freed only by further checkpoints. An idle member makes them once that space is this part of its
/// quota.
const TIDY_PART: u64 = 8;

/// An open data directory, and the parts of the member that work in it.
struct OpenMember {
    config: config::MemberConfig,
    dir: DataDir,
    overlay_bytes: u64,
    space: DiskSpace,
    booted: BootedMember<ReplyTo, ReadWaiter>,
    jwt: Option<JwtProvider>,
}

/// The clock with which the engine measures how long its locks are held.
#[derive(Debug)]
struct LockClock(Instant);

impl Stopwatch for LockClock {
    fn now_ns(&self) -> u64 {
        u64::try_from(self.0.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

fn open(config: config::MemberConfig) -> Result<OpenMember, StartError> {
    let jwt = match &config.auth.tokens {
        TokenKind::Jwt(keys) => Some(JwtProvider::open(keys.clone())?),
        TokenKind::Simple | TokenKind::None => None,
    };
    let dir = DataDir::take(&config)?;
    let mut options = config.options.clone();
    options.stopwatch = Some(Arc::new(LockClock(Instant::now())));
    options.lazy_space_map = true;
    if let Some(quota) = config.quota() {
        options.tidy_bytes = options.tidy_bytes.min(quota / TIDY_PART);
    }
    let mut wal_options = config.wal_options.clone();
    wal_options.entries_kept = config.catch_up_entries;
    let reserve_bytes = space::reserve_bytes(&*config.options.vfs, &dir.member);
    space::fit(reserve_bytes, &mut options, &mut wal_options);
    remove_partial_snapshot(&*options.vfs, &dir)?;
    let reserves = Arc::new(ReserveFiles::open(options.vfs.clone(), &dir, reserve_bytes));
    options.vfs = Arc::new(ReservedVfs::new(options.vfs, reserves.clone(), &dir));
    wal_options.vfs = options.vfs.clone();
    let overlay_bytes = options.overlay_bytes;
    let booted = boot(BootConfig {
        dir: dir.member.clone(),
        wal_dir: dir.wal.clone(),
        options,
        wal_options,
        ..config.boot.clone()
    })
    .map_err(start_error)?;
    reserves.started();
    let space = DiskSpace::new(reserve_bytes, reserves, &dir);
    Ok(OpenMember { config, dir, overlay_bytes, space, booted, jwt })
}

/// Removes the part of a snapshot that an earlier process received beside its store. No transfer continues it.
fn remove_partial_snapshot(vfs: &dyn Vfs, dir: &DataDir) -> Result<(), StartError> {
    let partial = dir.member.join(SNAPSHOT_FILE);
    let remove = || {
        let is_left = vfs.exists(&partial)? && vfs.exists(&repair::store_file(&dir.member))?;
        if is_left { vfs.remove(&partial) } else { Ok(()) }
    };
    remove().map_err(|source| StartError::Access { dir: dir.member.clone(), source })
}

/// Returns the error of a failed boot. The engine's advice for a full disk needs a running member, so it is replaced.
fn start_error(error: BootError) -> StartError {
    let BootError::Engine(EngineError::NoSpace { file }) = &error else { return error.into() };
    let text = format!(
        "no space left on the device for {}, and no reserve is left: free some space there (4 MiB is enough), or \
         enlarge the disk, then start the member again",
        file.display()
    );
    StartError::Ended(MemberFailure { kind: FailureKind::DiskFull, text })
}

/// A running member. Clones share it.
#[derive(Clone)]
pub struct Member {
    shared: Arc<SharedState>,
    threads: Arc<Mutex<Vec<JoinHandle<()>>>>,
    /// The caller that this handle works for.
    caller: Caller,
    /// Whose turn its writes and long reads take.
    client: ClientId,
}

impl Member {
    /// Opens or makes the data directory, and returns when the member is ready to serve.
    ///
    /// # Errors
    /// One line that says what, where, and what to do; nothing was overwritten.
    pub async fn start(
        config: impl Into<config::MemberConfig>,
        observer: Arc<dyn Observer>,
    ) -> Result<Member, StartError> {
        let member = Member::open(config, observer).await?;
        member.publish_itself().await?;
        Ok(member)
    }

    /// Opens or makes the data directory, and returns when the member runs. It then talks to its peers, and may not
    /// have a leader yet.
    ///
    /// # Errors
    /// As [`Member::start`].
    pub async fn open(
        config: impl Into<config::MemberConfig>,
        observer: Arc<dyn Observer>,
    ) -> Result<Member, StartError> {
        compat::forward_lines(&observer);
        let mut config = config.into();
        config.options.vfs = Arc::new(slow::TimedVfs::new(config.options.vfs.clone()));
        let task = tokio::task::spawn_blocking(move || open(config));
        let opened = match task.await {
            Ok(opened) => opened?,
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        };
        let startup_check = compare::StartupCheck::new(&opened);
        if let Some(startup_check) = startup_check {
            startup_check.check().await?;
        }
        Member::run(opened, observer, Handle::current())
    }

    /// Returns when the member is ready to serve: it has a leader, has applied its log and has published its name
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
        let mut led = self.shared.life.led.subscribe();
        tokio::select! {
            // The sender lives as long as the member.
            _ = led.wait_for(|led| *led) => {}
            reason = self.shared.wait_ended() => return Err(ended(reason).await),
        }
        pass!("beforePublishing");
        while let Err(error) = self.publish().await {
            if let Some(reason) = self.shared.life.ended.get() {
                return Err(ended(reason.clone()).await);
            }
            warn!(error = error.text, "failed to publish local member to cluster through raft");
            // A follower without room cannot catch up. It still has its reads and its status to offer.
            if self.shared.disk.space.is_short() && self.is_published() {
                warn!("the disk is full: this member serves what it has");
                return Ok(());
            }
        }
        info!(
            "local-member-id" = %self.shared.member_id,
            name = self.shared.config.name,
            "client-urls" = self.shared.config.advertise_client.join(","),
            "cluster-id" = %self.shared.cluster_id,
            "published local member to cluster through raft"
        );
        Ok(())
    }

    fn run(opened: OpenMember, observer: Arc<dyn Observer>, runtime: Handle) -> Result<Member, StartError> {
        let OpenMember { config, dir, overlay_bytes, space, booted, jwt } = opened;
        let BootedMember { member_id, cluster_id, forced, db, wal, mut state, lessor, replica } = booted;
        let wall_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
        let reader = state.reader();
        let purged = state.store_mut().purged_revision();
        let hub_options = HubOptions {
            progress_interval_ms: config.progress_interval.as_millis() as u64,
            seed: draw(config.seed, 4),
            ..HubOptions::default()
        };
        let revision = reader.revision().map_err(|e| BootError::State(e.into()))?;
        let EntryId { index: LogIndex(applied_index), term: Term(applied_term) } = state.last_applied();
        let passwords = PasswordHasher::new(config.auth.bcrypt_cost)
            .map_err(|e| StartError::Ended(MemberFailure::other(format!("cannot draw random bytes: {e}"))))?;
        let stats = RaftStatus::default();
        stats.applied_index.store(applied_index, Ordering::Relaxed);
        stats.applied_term.store(applied_term, Ordering::Relaxed);
        let peers = Peers::new(runtime, config.known_peers.clone(), config.named_peers.clone());
        let shared = Arc::new(SharedState {
            config,
            observer,
            member_id,
            cluster_id,
            started: Instant::now(),
            hub: Mutex::new(Hub::new(revision, hub_options)),
            raft: stats,
            peers,
            queues: Default::default(),
            reads: Reads {
                reader,
                walks: Default::default(),
                hashing: Default::default(),
                purged: watch_channel::Sender::new(purged),
            },
            writes: Writes {
                admission: Default::default(),
                ids: RequestIds::new(member_id, wall_ms),
                compaction_clients: Default::default(),
            },
            leases: Leases { lessor, revoked: Notify::new() },
            auth: Access { users: state.auth_cell(), passwords, jwt },
            limits: state.limits_cell(),
            cluster: Default::default(),
            life: Default::default(),
            disk: MemberDisk::new(dir, db, wal, overlay_bytes, space),
        });
        if let Some(commit) = forced {
            info!(
                "cluster-id" = %cluster_id,
                "local-member-id" = %member_id,
                "commit-index" = commit,
                "forcing restart member"
            );
        }
        for damage in shared.disk.wal.passed_over() {
            warn!(error = %damage, "an old segment of the log is damaged, and nothing needs it");
        }
        shared.update_cluster(state.cluster());
        let is_removed = state.cluster().members.is_removed(member_id.0);
        let mut threads = Vec::new();
        let mut start = |thread: std::io::Result<JoinHandle<()>>| match thread {
            Ok(handle) => {
                threads.push(handle);
                Ok(())
            }
            Err(e) => Err(StartError::Ended(MemberFailure::other(format!("cannot start a thread: {e}")))),
        };
        start(spawn(&shared, "log", threads::log::run))?;
        start(spawn(&shared, "checkpointer", threads::checkpointer::run))?;
        start(spawn(&shared, "catchup", threads::catchup::run))?;
        start(spawn(&shared, "state", |shared| threads::state::run(shared, state)))?;
        start(spawn(&shared, "replica", |shared| threads::replica::run(shared, replica)))?;
        if is_removed {
            // The member had learned of its removal before it ended (CL-4).
            shared.end(EndReason::Removed);
        }
        Ok(Member {
            shared,
            threads: Arc::new(Mutex::new(threads)),
            caller: Caller::Nobody,
            client: ClientId::default(),
        })
    }

    /// Lets the requests of this handle wait in the queues of a client.
    pub(crate) fn for_client(self, client: ClientId) -> Member {
        Member { client, ..self }
    }

    /// Replaces the store by the snapshot that was received, after [`Ended::Replaced`]. This member has ended. A
    /// member that is opened now begins where the snapshot ends.
    ///
    /// # Errors
    /// If the snapshot was not installed. The old store is still there.
    pub async fn install(self) -> Result<(), MemberFailure> {
        self.join().await;
        let received = self.shared.disk.received_store.lock().expect("nothing fails under this lock").take();
        let Some(mut receiver) = received else {
            return Err(MemberFailure::other("there is no snapshot to install"));
        };
        let store = self.shared.disk.dir.member.join("engine.db");
        let id = InstallId(draw(self.shared.config.seed, self.shared.now_ms()));
        let installing = move || {
            let received = receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ())?;
            failpoint("applyBeforeOpenSnapshot");
            received.install(&store, id)?;
            failpoint("applyAfterOpenSnapshot");
            Ok::<_, cairn_engine::Error>(())
        };
        let installed = tokio::task::spawn_blocking(installing).await;
        installed.map_err(|e| MemberFailure::other(e.to_string()))?.map_err(MemberFailure::from)
    }

    /// Sets the store aside, after [`Ended::Damaged`]. Returns where it is now.
    ///
    /// # Errors
    /// If the file cannot be renamed.
    pub async fn quarantine_own_store(self) -> Result<PathBuf, MemberFailure> {
        self.join().await;
        repair::quarantine(&*self.shared.config.options.vfs, &self.shared.disk.dir.member)
            .map_err(MemberFailure::from)
    }

    /// Hands leadership to the voter that has been connected for the longest time (SD-6). If it does not, returns the
    /// reason as a sentence.
    pub async fn hand_over(&self) -> Result<(), &'static str> {
        let shared = &self.shared;
        if !shared.raft.leads.load(Ordering::Acquire) {
            return Err("skipped leadership transfer; local server is not leader");
        }
        let voters = shared.cluster().members.voters_and_learners().0;
        let connected = voters.iter().filter_map(|id| Some((shared.peers.connected_since(*id)?, *id)));
        let Some((_, to)) = connected.min() else {
            return Err("skipped leadership transfer for single voting member cluster");
        };
        self.move_leader(to).await.map_err(|error| {
            debug!(error = error.text, "the new leader did not take over");
            "leadership transfer failed"
        })
    }

    /// Refuses a data directory that etcd made, before anything is written into it.
    ///
    /// # Errors
    /// [`StartError::MadeByEtcd`], or an error if the directory cannot be read.
    pub fn check_owner(config: &(impl Clone + Into<config::MemberConfig>)) -> Result<(), StartError> {
        DataDir::check_owner(&config.clone().into())
    }

    /// Stops the member. It takes no new requests, and answers those under way as far as a few seconds allow. Then it
    /// seals the log, and makes a last checkpoint with everything.
    pub async fn stop(&self) {
        self.stop_by(Instant::now() + STOP_TIMEOUT + FOLD_TIMEOUT).await;
    }

    /// As [`Member::stop`], but leaves to the next start what is not done by `deadline`.
    pub async fn stop_by(&self, deadline: Instant) {
        // The first deadline counts.
        let deadline = *self.shared.life.stop_by.get_or_init(|| deadline);
        self.shared.life.stopping.store(true, Ordering::Release);
        while self.shared.raft.proposals.load(Ordering::Relaxed) > 0 || self.shared.is_applying() {
            if Instant::now() + FOLD_TIMEOUT > deadline || self.shared.is_ended() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        self.shared.end(EndReason::Stopped);
        self.join().await;
    }

    /// Waits until the member has ended, by [`Member::stop`] or for another reason.
    pub async fn ended(&self) -> EndReason {
        self.shared.wait_ended().await
    }

    /// Returns a receiver of the log's hanging write, which has waited longer than an election timeout. It gets the
    /// current value and each change. Meanwhile a member that is alone still answers reads, but is not ready.
    pub fn hung_write(&self) -> watch_channel::Receiver<Option<HungWrite>> {
        self.shared.disk.log_write.hung()
    }

    /// Returns a receiver of a lasting shortage of room on the disk. It gets the current value and each change.
    /// During a shortage the member refuses writes that take room.
    pub fn shortage(&self) -> watch_channel::Receiver<Option<DiskShortage>> {
        self.shared.disk.space.shortage()
    }

    async fn join(&self) {
        let threads = std::mem::take(&mut *self.threads.lock().expect("nothing fails under this lock"));
        let join = move || threads.into_iter().for_each(|t| t.join().expect("a thread catches its panics"));
        tokio::task::spawn_blocking(join).await.expect("joining does not panic");
    }

    /// Waits until everything that was answered before this call is visible here (KV-24).
    ///
    /// # Errors
    /// If there is no leader to ask, or the leader changed meanwhile (KV-25).
    pub async fn linearize(&self) -> Result<(), RpcError> {
        let shared = &self.shared;
        // A leader that is alone has applied everything that was ever answered.
        if shared.raft.reads_alone.load(Ordering::Acquire) {
            return Ok(());
        }
        stages::enter(RequestStage::Raft);
        let (waiter, receiver) = oneshot::channel();
        if shared.queues.replica.push(Input::Read(vec![waiter]).into()).is_err() {
            return Err(RETRY_ELSEWHERE);
        }
        let outcome = match tokio::time::timeout(self.read_timeout(), receiver).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(errors::STOPPED),
            Err(_) => Err(errors::TIMEOUT),
        };
        stages::enter(RequestStage::Apply);
        if outcome.is_err() {
            shared.raft.failed_read_indexes.fetch_add(1, Ordering::Relaxed);
        }
        outcome.map_err(|error| self.read_error(error))
    }

    /// Returns the full header for an answer that is given now (HDR-3).
    pub fn header(&self) -> pb::ResponseHeader {
        self.header_at(self.shared.reads.reader.revision().unwrap_or_default())
    }

    fn header_at(&self, revision: i64) -> pb::ResponseHeader {
        pb::ResponseHeader {
            cluster_id: self.shared.cluster_id.0,
            member_id: self.shared.member_id.0,
            revision,
            raft_term: self.shared.raft.term.load(Ordering::Relaxed),
        }
    }

    /// Returns whether this member is a learner, which serves almost no requests (LR-2).
    pub fn is_learner(&self) -> bool {
        self.shared.raft.learns.load(Ordering::Acquire)
    }

    pub fn has_leader(&self) -> bool {
        self.shared.raft.leader.load(Ordering::Relaxed) != 0
    }

    /// Pretends that there is no leader. A member that is alone never loses its own.
    #[cfg(test)]
    pub fn forget_leader(&self) {
        self.shared.raft.leader.store(0, Ordering::Relaxed);
    }
}
