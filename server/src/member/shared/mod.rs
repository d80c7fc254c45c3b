// SPDX-License-Identifier: Apache-2.0
//! What the threads of a member and its handles share.
//!
//! Owns      the queues, the figures that are read without a queue, the clock, and the way in which the member ends.
//! Holds     1. `applied_index` rises only after the view with that index is published, so a reader that sees the
//!              index reads at least that view;
//!           2. the first failure is the reason for the end, and no request is answered as done after it.
//! Never     holds one of its locks while it takes another, with two exceptions: the state's thread takes the
//!           lessor's lock during its turn, and the locks of `auth` may be taken while another is held, because
//!           nothing else happens under them.

pub(super) mod inbox;

use super::{
    auth::passwords::Passwords,
    cluster::{news::Askers, removed::Removals, version::Versions},
    config::{Ended, Failure, FailureKind, Level, MemberConfig, Observer},
    disk::{
        datadir::DataDir,
        logwrite::{HungWrite, LogWrite},
        quota::Quota,
        space::Space,
    },
    peers::{Names, Peers},
    requests::{admission::Admission, hashing::Hashing, walks::Walks},
};
use crate::jwt::Jwt;
use cairn_core::{
    ClusterId, Command, EntryId, MemberId, Refusal,
    auth::cell::AuthCell,
    ids::RequestIds,
    lessor::Lessor,
    replica::{Committed, Input, Leadership, Proposal, log::EntryKind, message::PeerMessage},
    state::{Applied, Carried, ClusterView, members::is_learner},
    watch::Hub,
};
use cairn_engine::{Db, Error, Options, snapshot::Receiver, wal::Wal};
use cairn_mvcc::Reader;
use inbox::Inbox;
use std::{
    collections::BTreeMap,
    mem,
    panic::Location,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Waker,
    time::{Duration, Instant},
};
use tokio::{
    runtime::Handle,
    sync::{Notify, OwnedSemaphorePermit, oneshot, watch},
};

/// Where the outcome of a request goes.
pub(in crate::member) enum ReplyTo {
    Client {
        to: oneshot::Sender<Result<Applied, Refusal>>,
        units: u32,
        /// The runtime of the client's task.
        runtime: Handle,
    },
    /// To auto-compaction, which learns whether its request succeeded.
    Compaction(i64),
    /// Nowhere. The member made the request itself, and repeats it if necessary.
    Nobody,
}

pub(in crate::member) type Kept = Carried<ReplyTo>;
pub(in crate::member) type ReplicaInput = Input<Kept, ReadWaiter>;
pub(in crate::member) type ReadWaiter = oneshot::Sender<Result<(), Refusal>>;

/// Messages to the replica's thread.
pub(in crate::member) enum ReplicaMessage {
    Input(ReplicaInput),
    /// Messages from a peer, with their room in the queue. The room is free once the replica has taken them in.
    FromPeer {
        messages: Vec<PeerMessage>,
        room: OwnedSemaphorePermit,
    },
    /// Asks whether a snapshot that ends at this entry has to be installed.
    AskInstall {
        last: EntryId,
        to: oneshot::Sender<bool>,
    },
    /// Asks how much of the log each member is known to have, if this one leads.
    AskProgress(oneshot::Sender<Vec<(u64, u64)>>),
}

impl From<ReplicaInput> for ReplicaMessage {
    fn from(input: ReplicaInput) -> ReplicaMessage {
        ReplicaMessage::Input(input)
    }
}

/// Messages to the state's thread.
pub(in crate::member) enum StateMessage {
    Committed(Vec<Committed<Kept>>),
    /// Reads that are answered once this index is applied.
    Reads(u64, Vec<ReadWaiter>),
    Leadership(Leadership),
    /// A checkpoint was made, so a purge may continue.
    Wake,
}

/// Messages to the checkpointer.
pub(in crate::member) enum CheckpointMessage {
    /// A caller waits for a checkpoint.
    Checkpoint,
    /// A caller waits for a checkpoint that no crash can undo.
    CheckpointForGood(oneshot::Sender<()>),
    /// Fold everything, and give free space back.
    Defragment(oneshot::Sender<Result<(), String>>),
}

/// A wake-up without a message.
pub(in crate::member) type Signal = Inbox<()>;

/// Raft's figures for other threads. The replica's and the state's threads write them.
#[derive(Default)]
pub(in crate::member) struct RaftFigures {
    pub term: AtomicU64,
    pub leader: AtomicU64,
    /// When this member learned of the current leader, or of the last one.
    pub elected: Mutex<Option<Instant>>,
    pub leads: AtomicBool,
    /// This member is a learner.
    pub learns: AtomicBool,
    pub committed: AtomicU64,
    pub applied_index: AtomicU64,
    pub applied_term: AtomicU64,
    /// This member leads alone and has applied the first entry of its term. Nothing newer exists than what it has
    /// applied, so a linearizable read needs no round.
    pub reads_alone: AtomicBool,
    pub leader_changes: AtomicU64,
    pub proposals: AtomicU64,
    pub failed_proposals: AtomicU64,
    pub failed_read_indexes: AtomicU64,
    pub slow_read_indexes: AtomicU64,
    pub learners_promoted: AtomicU64,
    /// Refused promotions by the text of the refusal. There are only a few texts.
    pub promotions_refused: Mutex<BTreeMap<&'static str, u64>>,
}

pub(in crate::member) struct Shared {
    pub config: MemberConfig,
    pub observer: Arc<dyn Observer>,
    pub member_id: MemberId,
    pub cluster_id: ClusterId,
    pub started: Instant,
    pub db: Db,
    pub wal: Arc<Wal>,
    pub reader: Reader,
    pub walks: Walks,
    pub replica: Inbox<ReplicaMessage>,
    pub state: Inbox<StateMessage>,
    pub log: Signal,
    pub log_write: LogWrite,
    pub checkpointer: Inbox<CheckpointMessage>,
    pub catchup: Arc<Signal>,
    /// Signalled after each checkpoint.
    pub overlay_room: Signal,
    /// The overlay's size at which a checkpoint is due.
    pub overlay_bytes: u64,
    pub hub: Mutex<Hub>,
    pub lessor: Arc<Mutex<Lessor>>,
    /// Users and roles as they are applied here, and the tokens.
    pub auth: Arc<AuthCell>,
    pub passwords: Passwords,
    /// Set if tokens are JSON web tokens.
    pub jwt: Option<Jwt>,
    pub cluster: Mutex<Arc<ClusterView>>,
    pub versions: Versions,
    pub raft: RaftFigures,
    pub removals: Removals,
    pub askers: Askers,
    pub peers: Peers,
    pub hashing: Arc<Hashing>,
    /// The received store that replaces the current one once every part of the member has ended.
    pub received_store: Mutex<Option<Receiver>>,
    pub admission: Admission,
    pub quota: Quota,
    pub ids: RequestIds,
    /// Notified each time a revoke is applied.
    pub revoked: Notify,
    /// Everything up to this compact revision is purged.
    pub purged: watch::Sender<i64>,
    pub space: Space,
    /// The time by which a stop has to be over.
    pub stop_by: OnceLock<Instant>,
    /// The last checkpoint failed.
    pub checkpoint_failed: AtomicBool,
    /// The member is stopping, and takes no more requests.
    pub stopping: AtomicBool,
    pub ended: OnceLock<Ended>,
    pub ended_notify: Notify,
    /// The member leads and has applied everything before its term.
    pub ready: watch::Sender<bool>,
    /// A leader is known.
    pub led: watch::Sender<bool>,
    /// Keeps the directory locked while any part of the member is in use.
    pub dir: DataDir,
}

impl Shared {
    /// Returns the milliseconds since the member started. This is the only clock of the core.
    pub fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }

    #[track_caller]
    pub fn log(&self, level: Level, message: &str, fields: &[(&'static str, String)]) {
        self.observer.log(Location::caller(), level, message, fields);
    }

    pub fn hub(&self) -> MutexGuard<'_, Hub> {
        self.hub.lock().expect("a failure under the hub's lock ends the member")
    }

    pub fn lessor(&self) -> MutexGuard<'_, Lessor> {
        self.lessor.lock().expect("a failure under the lessor's lock ends the member")
    }

    pub fn cluster(&self) -> Arc<ClusterView> {
        self.cluster.lock().expect("nothing fails under this lock").clone()
    }

    /// Returns the URLs where this member listens for its peers.
    pub fn own_peer_urls(&self) -> Vec<String> {
        let cluster = self.cluster();
        let record = cluster.members.get(self.member_id.0).and_then(|member| member.raft_attributes.as_ref());
        record.map_or_else(|| self.config.peer_urls.clone(), |attributes| attributes.peer_urls.clone())
    }

    /// Returns the names that a plain request to another member carries.
    pub fn names_to(&self, to: u64) -> Names {
        Names { cluster: self.cluster_id, from: self.member_id, to: MemberId(to) }
    }

    /// Takes over the cluster as it was just applied.
    pub fn note_cluster(self: &Arc<Self>, cluster: &ClusterView) {
        let own = cluster.members.get(self.member_id.0);
        self.raft.learns.store(own.is_some_and(is_learner), Ordering::Release);
        let ends_by_itself = cluster.alarms.until_room().next().is_some();
        let known = Arc::new(cluster.clone());
        let before = mem::replace(&mut *self.cluster.lock().expect("nothing fails under this lock"), known);
        self.note_version(&before, cluster);
        self.quota.note_alarms(ends_by_itself);
        self.peers.follow(self);
    }

    pub fn is_ended(&self) -> bool {
        self.ended.get().is_some()
    }

    /// Returns whether the member ended because of a failure. Then nothing more is written.
    pub fn failed(&self) -> bool {
        matches!(self.ended.get(), Some(Ended::Failed(_) | Ended::Damaged(_)))
    }

    /// Returns whether a committed entry is not applied yet.
    pub fn applying(&self) -> bool {
        self.raft.committed.load(Ordering::Acquire) > self.raft.applied_index.load(Ordering::Acquire)
    }

    /// Returns the size that clients see: a high-water mark (QU-6). Space below it that became free still counts,
    /// even after a restart. Only a defragmentation lowers it.
    pub fn db_size(&self) -> u64 {
        self.db.size()
    }

    /// Logs a write of the log that hangs. Returns whether one has begun to hang since the last call.
    pub fn judge_log_write(&self) -> bool {
        let limit = Duration::from_millis(self.config.election_ms);
        if let Some(hung) = self.log_write.judge(Instant::now(), limit, || self.wal.segment_path()) {
            self.log(Level::Warn, "a write of the log hangs", &[("file", hung.file.display().to_string())]);
            return true;
        }
        false
    }

    /// Returns options for another store on the same file system as the member's own.
    pub fn engine_options(&self) -> Options {
        let mut options = Options::default();
        options.vfs = self.config.vfs.clone();
        options
    }

    /// Returns the file into which a snapshot is received.
    pub fn snapshot_file(&self) -> PathBuf {
        self.dir.member.join("incoming.tmp")
    }

    /// Ends the member, so that a received snapshot can replace its store.
    pub fn replace_store(&self, received: Receiver) {
        *self.received_store.lock().expect("nothing fails under this lock") = Some(received);
        self.end(Ended::Replaced);
    }

    /// Runs a call of the log that waits for the disk, and measures its time.
    pub fn writing_log<T>(&self, write: impl FnOnce(&Wal) -> T) -> T {
        self.log_write.begin(Instant::now());
        let done = write(&self.wal);
        if let Some(HungWrite { file, since }) = self.log_write.end() {
            let took = format!("{:?}", since.elapsed());
            let fields = [("file", file.display().to_string()), ("took", took)];
            self.log(Level::Warn, "a write of the log ended late", &fields);
        }
        done
    }

    /// Sends a request of the member itself through the log.
    pub fn propose_own(&self, command: Command, answer: ReplyTo) {
        let id = self.ids.draw();
        let data = command.encode(id);
        let leader_only = command.is_leaders();
        let carried = Carried { command: Some(command), by: None, answer };
        let proposal = Proposal { id, kind: EntryKind::Normal, leader_only, data, carried };
        // A closed queue means that the member ends.
        self.replica.push(Input::Propose(vec![proposal]).into()).ok();
    }

    /// Ends the member. The first reason stays.
    pub fn end(&self, why: Ended) {
        self.stopping.store(true, Ordering::Release);
        if self.ended.set(why).is_ok() {
            self.raft.reads_alone.store(false, Ordering::Release);
            self.peers.hang_up();
            self.ended_notify.notify_waiters();
            self.admission.close();
        }
        self.replica.close();
    }

    /// Ends the member because of a failure. No request is answered as done after it.
    pub fn fail(&self, why: impl Into<Failure>) {
        let why = why.into();
        let replaced = why.kind == FailureKind::StoreDamaged && self.others_go_on();
        self.end(if replaced { Ended::Damaged(why) } else { Ended::Failed(why) });
    }

    /// Ends the member because a call on its files failed. If the files were removed, that is the reason it gives.
    pub fn fail_on_files(&self, error: Error) {
        self.fail(self.files_gone().unwrap_or_else(|| error.into()));
    }

    /// Returns a failure if the files of the running member were removed.
    pub fn files_gone(&self) -> Option<Failure> {
        let file = self.dir.missing(&*self.config.vfs, &self.wal.segment_path())?;
        let text = format!(
            "{} was removed while the member ran: what it acknowledged since its last backup is lost; restore that, or \
             remove the member from its cluster and add it anew",
            file.display()
        );
        Some(Failure { kind: FailureKind::FilesGone, text })
    }

    /// Returns whether the other voters that are connected are a majority without this member. Then it may leave them
    /// for a while. So no more than a minority is ever without a store.
    pub fn others_go_on(&self) -> bool {
        let voters = self.cluster().members.voters_and_learners().0;
        let others = voters.iter().filter(|id| **id != self.member_id.0);
        others.filter(|id| self.peers.connected_since(**id).is_some()).count() > voters.len() / 2
    }

    /// Waits until the member has ended.
    pub async fn wait_ended(&self) -> Ended {
        loop {
            let notified = self.ended_notify.notified();
            if let Some(ended) = self.ended.get() {
                return ended.clone();
            }
            notified.await;
        }
    }
}

/// Wakes tasks. The caller holds no lock meanwhile.
pub(in crate::member) fn wake_all(wakers: Vec<Waker>) {
    wakers.into_iter().for_each(Waker::wake);
}

/// Starts a thread of the member. A panic in it ends the member, because its state is in doubt.
pub(in crate::member) fn spawn(
    shared: &Arc<Shared>,
    name: &'static str,
    run: impl FnOnce(&Arc<Shared>) + Send + 'static,
) -> std::io::Result<std::thread::JoinHandle<()>> {
    let shared = shared.clone();
    std::thread::Builder::new().name(name.to_owned()).spawn(move || {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| run(&shared)));
        if let Err(panic) = result {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
            shared.fail(Failure::other(format!("the {name} thread panicked: {text}; this is a bug")));
        }
    })
}

/// How long a thread waits when nothing is due.
pub(in crate::member) const IDLE: Duration = Duration::from_secs(1);
