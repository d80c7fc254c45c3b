// SPDX-License-Identifier: Apache-2.0
//! Builds the shared state of a member, and starts its threads.

use crate::{
    peer::{replication::membership::update_cluster, table::Peers},
    raft::{linearizer::Linearizer, preloader::Preloader, proposer::Proposer},
    scheduling::{admission::AdmissionQueue, disk_reads::DiskReadPool, fair_semaphore::FairSemaphore},
    service::{
        authorizer::Authorizer, backups::BackupTracker, leader_clock::LeaderClock,
        lease_forwarder::LeaseForwarder, lease_memory::LeaseMemoryGuard, passwords::PasswordHasher,
        reads::StoreReader, slices::SliceHasher,
    },
    settings::{live::LiveSettings, options::MemberOptions},
    state::{
        ClusterState, HubLock, LeaseTable, Lifecycle, LocalProposal, RaftStatus, ReadWaiter, ThreadQueues,
        shared::SharedState, threads::spawn,
    },
    storage::{disk::files::MemberDisk, open::OpenMember},
    types::{
        MemberClock,
        observer::{EndReason, MemberFailure, Observer},
        start_error::StartError,
    },
};
use cairn_core::{
    boot::{BootError, BootedMember, draw},
    ids::RequestIds,
    replica::{Input, Replica},
    state::State,
    watch::{Hub, HubOptions},
};
use cairn_engine::without_advice;
use cairn_scheduler::stage::StagePool;
use std::{
    io,
    sync::Arc,
    thread::JoinHandle,
    time::{Instant, SystemTime, UNIX_EPOCH},
};
use tokio::{
    runtime::Handle,
    sync::{Notify, watch},
};
use tracing::{info, warn};

/// The maximum number of lists of a lease's keys that are made at a time. As many more may begin for clients that have
/// none.
const KEY_LISTS_MAX: usize = 4;

type MemberReplica = Replica<LocalProposal, ReadWaiter>;

pub(super) fn start(opened: OpenMember, observer: Arc<dyn Observer>) -> Result<Arc<SharedState>, StartError> {
    let failed = |text: String| StartError::Ended(MemberFailure::other(text));
    let passwords = PasswordHasher::new(opened.options.auth.bcrypt_cost)
        .map_err(|error| failed(format!("cannot draw random bytes: {error}")))?;
    let forced = opened.booted.forced;
    let (shared, state, replica) = build_shared(opened, observer, passwords)?;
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
        warn!(error, advice = "check the disk", "an old segment of the log is damaged, and nothing needs it");
    }
    update_cluster(&shared, &state);
    let is_removed = state.cluster().members.is_removed(shared.member_id.0);
    let threads = start_threads(&shared, state, replica)
        .map_err(|error| failed(format!("cannot start a thread: {error}")))?;
    *shared.threads.lock() = threads;
    if is_removed {
        // The member had learned of its removal before it ended (CL-4).
        shared.life.end(EndReason::Removed);
    }
    Ok(shared)
}

/// Returns the shared state, and the two machines that threads will own.
fn build_shared(
    opened: OpenMember,
    observer: Arc<dyn Observer>,
    passwords: PasswordHasher,
) -> Result<(Arc<SharedState>, State, MemberReplica), StartError> {
    let OpenMember { options, dir, overlay_bytes, space, booted, jwt } = opened;
    let BootedMember { member_id, cluster_id, db, wal, mut state, lessor, replica, .. } = booted;
    let options = Arc::new(options);
    let clock = MemberClock(Instant::now());
    let reader = state.reader();
    let revision = reader.revision().map_err(|error| BootError::State(error.into()))?;
    let history = state.history();
    let admission = Arc::<AdmissionQueue>::default();
    let queues = Arc::<ThreadQueues>::default();
    let raft = Arc::new(RaftStatus::default());
    raft.set_applied(state.last_applied());
    let peers = Peers::new(
        Handle::current(),
        options.dialer.clone(),
        options.known_peers.clone(),
        options.named_peers.clone(),
    );
    let peers = Arc::new(peers);
    let settings = Arc::new(LiveSettings::new(options.clone()));
    let cluster =
        Arc::new(ClusterState::new(member_id, cluster_id, raft.clone(), peers.clone(), settings.clone()));
    let life = Arc::new(Lifecycle::new(cluster.clone(), admission.clone(), queues.clone()));
    let disk = Arc::new(MemberDisk::new(settings, admission.clone(), dir, db, wal, overlay_bytes, space));
    let disk_reads = DiskReadPool::new(clock);
    let linearizer = Arc::new(Linearizer {
        options: options.clone(),
        cluster: cluster.clone(),
        life: life.clone(),
        queues: queues.clone(),
    });
    let auth = Arc::new(Authorizer {
        options: options.clone(),
        clock,
        cluster: cluster.clone(),
        linearizer: linearizer.clone(),
        users: state.auth_cell(),
        jwt: jwt.map(Arc::new),
    });
    let wall_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let proposer = Arc::new(Proposer {
        options: options.clone(),
        observer: observer.clone(),
        cluster: cluster.clone(),
        life: life.clone(),
        queues: queues.clone(),
        linearizer: linearizer.clone(),
        auth: auth.clone(),
        admission,
        ids: Arc::new(RequestIds::new(member_id, wall_ms)),
        reader: reader.clone(),
        preloader: Arc::new(Preloader::new(clock, reader.clone(), disk_reads.clone())),
        pacer: disk.pacer.clone(),
    });
    let reads = Arc::new(StoreReader {
        observer: observer.clone(),
        cluster: cluster.clone(),
        life: life.clone(),
        reader,
        clock,
        disk_reads,
        scans: Default::default(),
        hashing: Default::default(),
        purged: watch::Sender::new(state.store_mut().purged_revision()),
    });
    let shared = SharedState {
        hub: HubLock::new(new_hub(&options, revision)),
        leases: LeaseTable { lessor, revoked: Notify::new() },
        lease_forwarder: LeaseForwarder::new(options.clone(), cluster.clone()),
        lease_memory: LeaseMemoryGuard::new(options.request_memory_bytes_max, auth.clone(), reads.clone()),
        key_lists: FairSemaphore::new(KEY_LISTS_MAX, KEY_LISTS_MAX),
        backups: Arc::new(BackupTracker::new(cluster.clone(), proposer.clone(), history.clone())),
        leader_clock: Arc::new(LeaderClock::new(cluster.clone(), proposer.clone(), history.clone())),
        slices: SliceHasher::new(reads.clone()),
        timeline: state.timeline(),
        limits: state.limits_cell(),
        compaction_clients: Default::default(),
        journal: Default::default(),
        threads: Default::default(),
        options,
        observer,
        member_id,
        cluster_id,
        clock,
        raft,
        peers,
        queues,
        history,
        passwords,
        reads,
        linearizer,
        proposer,
        auth,
        cluster,
        life,
        disk,
    };
    Ok((Arc::new(shared), state, replica))
}

fn new_hub(options: &MemberOptions, revision: i64) -> Hub {
    let progress_interval_ms = options.progress_interval.as_millis() as u64;
    let hub_options =
        HubOptions { progress_interval_ms, seed: draw(options.seed, 4), ..HubOptions::default() };
    // The events exist once in the hub, and once more in the response.
    let old_bytes_max = usize::try_from(options.request_memory_bytes_max / 2).unwrap_or(usize::MAX);
    Hub::new(revision, hub_options).with_old_bytes_max(old_bytes_max)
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
    let catch_up = shared.clone();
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
    crate::raft::log::start(shared);
    crate::raft::apply::start(shared, state);
    crate::raft::replica::start(shared, replica);
    Ok(threads)
}
