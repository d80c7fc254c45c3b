// SPDX-License-Identifier: Apache-2.0
//! Builds the parts of a member, and starts its threads.
//!
//! Owns      which part uses which.
//! Holds     a part uses only parts that were built before it, and no part knows the `Member`.
//! Never     serves a request.

use crate::{
    peer::{
        replication::{membership::update_cluster, snapshot::start_transfer},
        table::Peers,
    },
    raft::{
        linearizer::Linearizer, log::LogParts, preloader::Preloader, proposer::Proposer,
        replica::ReplicaParts,
    },
    scheduling::{admission::AdmissionQueue, disk_reads::DiskReadPool},
    service::{
        authorizer::Authorizer,
        backups::BackupTracker,
        history::HistoryHandler,
        kv::KvHandler,
        leader_clock::LeaderClock,
        lease::{KeyListPermits, LeaseHandler},
        lease_forwarder::LeaseForwarder,
        lease_memory::LeaseMemoryGuard,
        limits::LimitHandler,
        maintenance::MaintenanceHandler,
        membership::MembershipHandler,
        passwords::PasswordHasher,
        quota::QuotaEnforcer,
        reads::StoreReader,
        slices::SliceHasher,
        users::AuthHandler,
        version::VersionHandler,
        watch_catchup::CatchUpParts,
        write_memory::WriteMemoryGuard,
    },
    settings::live::LiveSettings,
    state::{
        ClusterState, HubLock, LeaseTable, Lifecycle, LocalProposal, RaftStatus, ReadWaiter, ThreadQueues,
        shared::SharedState, threads::spawn,
    },
    storage::{
        comparison::checker::CorruptionChecker, disk::files::MemberDisk, full_disk::FullDiskMonitor,
        open::OpenMember,
    },
    types::{
        MemberClock,
        observer::{EndReason, MemberFailure, Observer},
        start_error::StartError,
    },
};
use cairn_core::{
    boot::{BootError, BootedMember, draw},
    history::History,
    ids::RequestIds,
    replica::{Input, Replica},
    state::State,
    timeline::Timeline,
    watch::{Hub, HubOptions},
};
use cairn_engine::without_advice;
use cairn_scheduler::stage::StagePool;
use std::{
    io,
    sync::{Arc, Mutex},
    thread::JoinHandle,
    time::{Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
};
use tracing::{info, warn};

/// The parts that serve requests. Each holds only the parts that it uses.
pub(crate) struct MemberParts {
    pub linearizer: Arc<Linearizer>,
    pub auth: Arc<Authorizer>,
    pub kv: Arc<KvHandler>,
    pub leases: Arc<LeaseHandler>,
    pub users: Arc<AuthHandler>,
    pub membership: Arc<MembershipHandler>,
    pub maintenance: Arc<MaintenanceHandler>,
    pub history: Arc<HistoryHandler>,
    pub limiter: Arc<LimitHandler>,
    pub versions: Arc<VersionHandler>,
    pub checker: Arc<CorruptionChecker>,
    pub full_disk: Arc<FullDiskMonitor>,
    pub threads: parking_lot::Mutex<Vec<JoinHandle<()>>>,
    /// The last field, because it keeps the directory locked.
    pub shared: Arc<SharedState>,
}

/// Builds a part from clones of the variables that have the names of its fields.
macro_rules! part {
    ($type:ident: $($field:ident),*) => {
        Arc::new($type { $($field: $field.clone()),* })
    };
}

impl MemberParts {
    /// Builds the parts, and starts the threads.
    pub(crate) fn start(opened: OpenMember, observer: Arc<dyn Observer>) -> Result<MemberParts, StartError> {
        let failed = |text: String| StartError::Ended(MemberFailure::other(text));
        let passwords = PasswordHasher::new(opened.options.auth.bcrypt_cost)
            .map_err(|error| failed(format!("cannot draw random bytes: {error}")))?;
        let forced = opened.booted.forced;
        let (shared, state, replica) = build_shared(opened, observer)?;
        if let Some(commit) = forced {
            info!(
                "cluster-id" = %shared.cluster_id,
                "local-member-id" = %shared.member_id,
                "commit-index" = commit,
                "forcing restart member"
            );
        }
        for damage in shared.disk.wal.repaired_at_open() {
            warn!(error = without_advice(damage), advice = "check the disk", "repaired a block of the WAL");
        }
        if let Some(lost) = shared.disk.wal.lost_end_of_copy() {
            warn!(
                "original-last-index" = lost.last_index,
                advice = "repeat recent writes, above all any revocation of access",
                "this WAL is a copy, and lacks the last writes of its original"
            );
        }
        for damage in shared.disk.wal.passed_over() {
            let error = without_advice(damage);
            warn!(
                error,
                advice = "check the disk",
                "an old segment of the log is damaged, and nothing needs it"
            );
        }
        update_cluster(&shared, &state);
        let is_removed = state.cluster().members.is_removed(shared.member_id.0);
        let timeline = state.timeline();
        let history = state.history();
        let threads = start_threads(&shared, state, replica)
            .map_err(|error| failed(format!("cannot start a thread: {error}")))?;
        if is_removed {
            // The member had learned of its removal before it ended (CL-4).
            shared.life.end(EndReason::Removed);
        }
        Ok(MemberParts::new(shared, Arc::new(passwords), &timeline, &history, threads))
    }

    #[rustfmt::skip]
    fn new(
        shared: Arc<SharedState>,
        passwords: Arc<PasswordHasher>,
        timeline: &Arc<Mutex<Timeline>>,
        history: &Arc<Mutex<History>>,
        threads: Vec<JoinHandle<()>>,
    ) -> MemberParts {
        let SharedState {
            options, observer, clock, cluster, life, queues, auth, reads, proposer, leases, limits, disk, ..
        } = &*shared;
        let linearizer = &proposer.linearizer;
        let quota = part!(QuotaEnforcer: options, cluster, life, queues, proposer, disk);
        let memory = part!(WriteMemoryGuard: options, auth, reads);
        let lease_memory = Arc::new(LeaseMemoryGuard::new(options.request_memory_bytes_max, auth.clone(), reads.clone()));
        let forwarder = Arc::new(LeaseForwarder::new(options.clone(), cluster.clone()));
        let limiter = part!(LimitHandler: clock, cluster, linearizer, auth, proposer, limits);
        let membership = part!(MembershipHandler: options, cluster, life, queues, linearizer, auth, proposer);
        let key_lists = KeyListPermits::default();
        let slices = Arc::new(SliceHasher::new(reads.clone()));
        let backups = Arc::new(BackupTracker::new(cluster.clone(), proposer.clone(), history.clone()));
        let leader_clock = Arc::new(LeaderClock::new(cluster.clone(), proposer.clone(), history.clone()));
        MemberParts {
            kv: part!(KvHandler:
                options, observer, cluster, life, linearizer, auth, reads, proposer, quota, memory, lease_memory),
            leases: part!(LeaseHandler:
                options, observer, clock, cluster, life, linearizer, auth, reads, proposer, quota, leases, forwarder,
                key_lists),
            users: part!(AuthHandler: options, cluster, linearizer, auth, reads, proposer, passwords),
            maintenance: part!(MaintenanceHandler: cluster, queues, auth, reads, proposer, disk),
            history: part!(HistoryHandler: shared, linearizer, reads, timeline, history, backups, leader_clock),
            versions: part!(VersionHandler: options, cluster, life, queues, linearizer, auth, reads, proposer, limiter),
            checker: part!(CorruptionChecker: options, observer, cluster, life, linearizer, reads, proposer, slices),
            full_disk: part!(FullDiskMonitor: options, cluster, life, proposer, membership, disk),
            linearizer: linearizer.clone(),
            auth: auth.clone(),
            threads: parking_lot::Mutex::new(threads),
            limiter, membership, shared,
        }
    }
}

type MemberReplica = Replica<LocalProposal, ReadWaiter>;

/// Builds the parts that the threads use too. Returns them with the two machines that threads will own.
#[rustfmt::skip]
fn build_shared(
    opened: OpenMember,
    observer: Arc<dyn Observer>,
) -> Result<(Arc<SharedState>, State, MemberReplica), StartError> {
    let OpenMember { options, dir, overlay_bytes, space, booted, jwt } = opened;
    let BootedMember { member_id, cluster_id, db, wal, mut state, lessor, replica, .. } = booted;
    let options = Arc::new(options);
    let jwt = jwt.map(Arc::new);
    let clock = MemberClock(Instant::now());
    let reader = state.reader();
    let users = state.auth_cell();
    let limits = state.limits_cell();
    let revision = reader.revision().map_err(|error| BootError::State(error.into()))?;
    let progress_interval_ms = options.progress_interval.as_millis() as u64;
    let hub_options = HubOptions { progress_interval_ms, seed: draw(options.seed, 4), ..HubOptions::default() };
    let wall_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let ids = Arc::new(RequestIds::new(member_id, wall_ms));
    let admission = Arc::<AdmissionQueue>::default();
    let queues = Arc::<ThreadQueues>::default();

    let raft = Arc::new(RaftStatus::default());
    raft.set_applied(state.last_applied());
    let peers = Peers::new(Handle::current(), options.known_peers.clone(), options.named_peers.clone());
    let peers = Arc::new(peers);
    let settings = Arc::new(LiveSettings::new(options.clone()));
    let cluster = Arc::new(ClusterState::new(member_id, cluster_id, raft.clone(), peers.clone(), settings.clone()));
    let life = Arc::new(Lifecycle::new(cluster.clone(), admission.clone(), queues.clone()));
    let linearizer = part!(Linearizer: options, cluster, life, queues);
    let auth = part!(Authorizer: options, clock, cluster, linearizer, users, jwt);
    let disk_reads = DiskReadPool::new(clock);
    let preloader = Arc::new(Preloader::new(clock, reader.clone(), disk_reads.clone()));
    let disk = Arc::new(MemberDisk::new(settings, admission.clone(), dir, db, wal, overlay_bytes, space));
    let pacer = &disk.pacer;
    let proposer = part!(Proposer:
        options, observer, cluster, life, queues, linearizer, auth, admission, ids, reader, preloader, pacer);
    let reads = Arc::new(StoreReader {
        observer: observer.clone(), cluster: cluster.clone(), life: life.clone(), reader, clock, disk_reads,
        scans: Default::default(),
        hashing: Default::default(),
        purged: watch::Sender::new(state.store_mut().purged_revision()),
    });
    // The events exist once in the hub, and once more in the response.
    let old_bytes_max = usize::try_from(options.request_memory_bytes_max / 2).unwrap_or(usize::MAX);
    let shared = SharedState {
        hub: Arc::new(HubLock::new(Hub::new(revision, hub_options).with_old_bytes_max(old_bytes_max))),
        leases: Arc::new(LeaseTable { lessor, revoked: Notify::new() }),
        compaction_clients: Default::default(),
        journal: Default::default(),
        options, observer, member_id, cluster_id, clock, raft, peers, queues,
        reads, proposer, auth, limits, cluster, life, disk,
    };
    Ok((Arc::new(shared), state, replica))
}

fn start_threads(
    shared: &Arc<SharedState>,
    state: State,
    mut replica: MemberReplica,
) -> io::Result<Vec<JoinHandle<()>>> {
    let runtime = Handle::current();
    let queues = shared.queues.clone();
    replica.read_log_in_background(move |read| {
        let queues = queues.clone();
        runtime.spawn_blocking(move || {
            read();
            // Any input makes the replica settle.
            queues.replica.extend([Input::Propose(Vec::new()).into()]);
        });
    });
    let checkpointer = shared.clone();
    let catch_up = catch_up_parts(shared);
    let spawn_worker = |name, pool: &Arc<StagePool>, thread| {
        let pool = pool.clone();
        spawn(shared, name, move || pool.work(thread))
    };
    let threads = vec![
        spawn(shared, "checkpointer", move || crate::storage::upkeep::checkpointer::run(&checkpointer))?,
        spawn(shared, "catchup", move || crate::service::watch_catchup::run(&catch_up))?,
        spawn_worker("storage-0", shared.queues.log.pool(), 0)?,
        spawn_worker("storage-1", shared.queues.log.pool(), 1)?,
        spawn_worker("replica", shared.queues.replica.pool(), 0)?,
    ];
    crate::raft::log::start(log_parts(shared));
    crate::raft::apply::start(shared, state);
    crate::raft::replica::start(replica_parts(shared), replica);
    Ok(threads)
}

fn catch_up_parts(shared: &SharedState) -> CatchUpParts {
    CatchUpParts {
        clock: shared.clock,
        hub: shared.hub.clone(),
        reader: shared.reads.reader.clone(),
        signal: shared.queues.catchup.clone(),
        cluster: shared.cluster.clone(),
        life: shared.life.clone(),
    }
}

fn log_parts(shared: &SharedState) -> LogParts {
    LogParts {
        observer: shared.observer.clone(),
        raft: shared.raft.clone(),
        queues: shared.queues.clone(),
        life: shared.life.clone(),
        disk: shared.disk.clone(),
    }
}

fn replica_parts(shared: &Arc<SharedState>) -> ReplicaParts {
    let sender = shared.clone();
    ReplicaParts {
        options: shared.options.clone(),
        observer: shared.observer.clone(),
        clock: shared.clock,
        raft: shared.raft.clone(),
        peers: shared.peers.clone(),
        queues: shared.queues.clone(),
        admission: shared.proposer.admission.clone(),
        cluster: shared.cluster.clone(),
        life: shared.life.clone(),
        send_snapshot: Box::new(move |peer| start_transfer(&sender, peer)),
        disk: shared.disk.clone(),
    }
}
