// SPDX-License-Identifier: Apache-2.0
//! The members of a run: their starts and crashes, their disks, and the turns of their threads.
//!
//! Owns      everything that survives a crash of a member.
//! Holds     a crash loses no more than a power failure may lose. The lost operations count as unknown.
//! Never     looks at a member's answers: the record checks those.

use super::{StepError, World, broken, clients::ExpectedReply, forced::LogBounds, logs, rot};
use crate::{
    net::InFlight,
    node::{ApplyRound, Node},
    swarm::{CrashMoment, InitialSize},
};
use cairn_core::{
    ClusterId, EntryId, LogIndex, MemberId, Term,
    boot::{BootConfig, BootError, StartMode},
    replica::{
        HostStatus, Input,
        message::{MessageKind, PeerMessage},
    },
};
use cairn_engine::{
    io::{Budget, Vfs},
    sim::{Fault, SimVfs},
};
use cairn_mvcc::PurgeProgress;
use std::{collections::BTreeMap, ops::Range, path::PathBuf, sync::Arc};

pub(super) const DIR: &str = "/data/member";
pub(super) const WAL_DIR: &str = "/data/member/wal";
const TOKEN: &str = "sim";
const TICK_MS: u64 = 100;
const ELECTION_MS: u64 = 10 * TICK_MS;

/// The machine of one member.
pub(super) struct Host {
    pub vfs: SimVfs,
    pub id: u64,
    /// A fault has happened since the member's last start. Another fault may be armed already.
    pub faulty: bool,
    pub boots: u64,
    pub node: Option<Node>,
    /// The member never returns: it was removed, or its machine is lost.
    pub gone: bool,
    /// The machine is lost, but the cluster still includes the member.
    pub lost: bool,
    /// The store is damaged, and this has not been noticed yet.
    pub rotten: bool,
    /// The damaged segments of its log, and the facts of the log before the damage, until the next start.
    pub log_rot: Vec<PathBuf>,
    pub log_held: Option<logs::IntactLog>,
    /// The log lacks entries after the checkpoint, so the member waits for the store of a peer.
    pub has_gap: bool,
    /// The log lost the member's promise, so a new member replaces this one. `replaced_by` is set once the new member
    /// is added.
    pub gave_up: bool,
    pub replaced_by: Option<u64>,
    /// The member starts with `--force-new-cluster`, until the operator removes the flag.
    pub is_forced: bool,
    /// The member is the only one left, and has not started since.
    pub is_left: bool,
    /// The newest entry that the member ever applied.
    pub applied: u64,
    pub paused_until_ms: u64,
    /// During this time, a write of the WAL hangs.
    pub hang_ms: Range<u64>,
    /// How many milliseconds its clock counts in a hundred.
    pub rate: u64,
    /// The last durable index of its log when it went down.
    pub durable: u64,
    /// The store's size, and the size in its newest slot.
    size: u64,
    size_saved: u64,
    next_tick_ms: u64,
    peer_urls: Vec<String>,
    start: StartMode,
}

/// Returns the input with which a host reports an unsent message to its replica.
pub(crate) fn not_sent<W, R>(message: Box<PeerMessage>) -> Input<W, R> {
    match message.kind() {
        Some(MessageKind::Propose) => Input::NotSent(message),
        _ => Input::Unreachable { peer: message.to },
    }
}

/// Returns the URLs where the member at this place listens for its peers.
pub(super) fn urls(at: usize) -> Vec<String> {
    vec![format!("http://member{at}:2380")]
}

impl Host {
    fn new(id: MemberId, peer_urls: Vec<String>, start: StartMode) -> Host {
        Host {
            vfs: SimVfs::new(),
            id: id.0,
            faulty: false,
            boots: 0,
            node: None,
            gone: false,
            lost: false,
            rotten: false,
            log_rot: Vec::new(),
            log_held: None,
            has_gap: false,
            gave_up: false,
            replaced_by: None,
            is_forced: false,
            is_left: false,
            applied: 0,
            paused_until_ms: 0,
            hang_ms: 0..0,
            rate: 100,
            durable: 0,
            size: 0,
            size_saved: 0,
            next_tick_ms: 0,
            peer_urls,
            start,
        }
    }

    /// Makes a host for one of the first members.
    pub(super) fn founder(at: usize, founders: usize) -> Host {
        let others = (0..founders).filter(|other| *other != at).map(urls).collect();
        Host::new(MemberId::at_bootstrap(&urls(at), TOKEN), urls(at), StartMode::New { others })
    }

    /// Returns whether neither store nor log are damaged, and the machine is not lost.
    pub(super) fn is_whole(&self) -> bool {
        !self.rotten && !self.lost && !rot::is_quarantined(self) && !logs::has_rotten_log(self)
    }

    /// Makes the member start like a newly added one without data.
    pub(super) fn rejoin(&mut self, cluster_id: ClusterId) {
        self.start = StartMode::Join { member_id: MemberId(self.id), cluster_id };
    }

    /// Makes a host for a member that was added to a running cluster.
    pub(super) fn joining(id: u64, peer_urls: Vec<String>, cluster_id: ClusterId) -> Host {
        let member_id = MemberId(id);
        Host::new(member_id, peer_urls, StartMode::Join { member_id, cluster_id })
    }
}

impl World {
    pub(super) fn boot(&mut self, at: usize) -> Result<(), StepError> {
        if !self.has_store(at)? {
            return Ok(());
        }
        let known = if self.hosts[at].is_left { self.log_bounds(at) } else { LogBounds::default() };
        let host = &mut self.hosts[at];
        host.boots += 1;
        let vfs: Arc<dyn Vfs> = Arc::new(host.vfs.clone());
        let config = BootConfig {
            dir: PathBuf::from(DIR),
            wal_dir: PathBuf::from(WAL_DIR),
            peer_urls: host.peer_urls.clone(),
            cluster_token: TOKEN.to_owned(),
            start: host.start.clone(),
            force_new_cluster: host.is_forced,
            heartbeat_ms: TICK_MS,
            election_ms: ELECTION_MS,
            pre_vote: true,
            lease_checkpoints: true,
            seed: self.rng.next_u64(),
            options: self.swarm.options(vfs.clone()),
            wal_options: self.swarm.wal_options(vfs),
        };
        // The ids of the member's own requests depend on the member and the boot.
        let own = ((at as u64) << 16) + host.boots;
        let booted = Node::boot(config, self.swarm.hub.clone(), own, self.sabotage);
        let node = booted.map_err(|e| {
            let why = format!("start: {e}");
            match e {
                BootError::LogDamaged(_) | BootError::LogGap { .. } => StepError::LogDamaged(why),
                e if e.is_of_store() => StepError::Damaged(why),
                _ => StepError::Failed(why),
            }
        })?;
        self.check_held(at, &node)?;
        self.check_forced(at, &node, known)?;
        let last = node.wal.last_index();
        let known = self.log.len() as u64;
        if self.founders == InitialSize::Of(1) && last < known {
            return broken(format!("the log ends at {last}, but {known} entries were applied"));
        }
        let size = node.db.size();
        let saved = self.hosts[at].size_saved;
        // After damage, the store may have started from an older checkpoint.
        if size < saved && !self.hosts[at].rotten {
            return broken(format!("the size is {size} after a start, and was {saved}"));
        }
        self.hosts[at].size = size;
        self.hosts[at].applied = self.hosts[at].applied.max(node.state.last_applied().index.0);
        let EntryId { index: LogIndex(index), term: Term(term) } = node.state.last_applied();
        self.note(format_args!("member {at} started: applied ({index}, {term}), log to {last}"));
        let id = node.id;
        let removed = node.has_applied_its_removal();
        self.hosts[at].node = Some(node);
        if id != self.hosts[at].id {
            return broken(format!("it started as {id:x}, and is {:x}", self.hosts[at].id));
        }
        if removed {
            self.note(format_args!("member {at} was removed, and waits to be told"));
        }
        self.check_users(at)
    }

    /// Ends the process. The results of its clients' operations stay unknown.
    pub(super) fn stop(&mut self, at: usize) {
        if let Some(node) = self.hosts[at].node.take() {
            self.hosts[at].durable = node.wal.durable().last_index;
        }
        self.hosts[at].hang_ms = 0..0;
        self.close_streams(at);
        self.unread.retain(|unread| unread.at != at);
        let before = self.ops.len();
        self.ops.retain(|_, op| op.at != at);
        self.stats.unknown += (before - self.ops.len()) as u64;
        self.network.forget(at);
    }

    pub(super) fn crash(&mut self, at: usize) {
        self.stats.crashes += 1;
        self.stop(at);
        self.drop_transfers(at);
        // The leader's clock determines the deadlines, and restarts with a new leader. So a lease may live longer,
        // but never shorter.
        let how = self.rng.below(3);
        let host = &mut self.hosts[at];
        // Data that was only in the cache may be lost, including the newest slot.
        if how != 0 || host.faulty || host.vfs.fault_fired() {
            host.size_saved = 0;
        }
        host.vfs = match how {
            0 => host.vfs.restarted(),
            1 => host.vfs.after_power_loss(),
            _ => host.vfs.after_some_power_loss(&mut self.rng),
        };
        host.vfs.stop_recording();
        host.faulty = false;
        // The log's earlier facts no longer apply either, because a start has already written to it.
        host.log_held = None;
        self.note(format_args!("crash of member {at} of kind {how}"));
    }

    /// Pauses the process. It continues later as if nothing had happened.
    pub(super) fn pause(&mut self, at: usize) {
        let for_ms = [200, 1_500, 6_000][self.rng.index(3)];
        self.hosts[at].paused_until_ms = self.now_ms + for_ms;
        self.stats.pauses += 1;
        self.note(format_args!("member {at} is paused for {for_ms} ms"));
    }

    /// Crashes the member if it is in the chosen state.
    fn crash_at(&mut self, at: usize, moment: CrashMoment) -> bool {
        let now = self.moment == Some(moment);
        if now {
            self.moment = None;
            self.stats.crashes_at[moment as usize] += 1;
            self.note(format_args!("{moment:?}"));
            self.crash(at);
        }
        now
    }

    /// Checks that the size has not fallen. Only a defragmentation (QU-5) or a new store lowers it.
    fn check_size(&mut self, at: usize) -> Result<(), StepError> {
        let size = self.node(at).db.size();
        let before = std::mem::replace(&mut self.hosts[at].size, size);
        if size < before { broken(format!("the size fell from {before} to {size}")) } else { Ok(()) }
    }

    /// Forgets the store's size, because the store may be another one.
    pub(super) fn forget_size(&mut self, at: usize) {
        self.hosts[at].size_saved = 0;
    }

    pub(super) fn arm(&mut self, at: usize) {
        let fault = Fault::ALL[self.rng.index(Fault::ALL.len())];
        let nth = 1 + self.rng.below(40);
        let host = &mut self.hosts[at];
        host.faulty |= host.vfs.fault_fired();
        host.vfs.arm(fault, nth);
        self.note(format_args!("member {at}: {fault:?} at call {nth}"));
    }

    /// Asks a voter to become the leader.
    pub(super) fn transfer_leadership(&mut self, at: usize) {
        let successor = self.rng.index(self.hosts.len());
        let Some(to) = self.hosts[successor].node.as_ref().map(|node| node.id) else { return };
        self.note(format_args!("member {at} is told to hand over to member {successor}"));
        self.node(at).push_input(Input::Transfer { to });
    }

    /// Makes the WAL of a leader hang: for a time that it may outlast, or for so long that it must hand over.
    pub(super) fn hang_log(&mut self, at: usize) {
        if !self.node(at).leadership.leads {
            return;
        }
        let for_ms = [1_500, 6_000][self.rng.index(2)];
        self.hosts[at].hang_ms = self.now_ms..self.now_ms + for_ms;
        self.note(format_args!("the log of member {at} hangs for {for_ms} ms"));
    }

    /// Reports a write that has hung for an election timeout, as the daemon does before each tick.
    fn report_host_status(&mut self, at: usize) {
        let hang_ms = &self.hosts[at].hang_ms;
        let has_hung_write = (hang_ms.start + ELECTION_MS..hang_ms.end).contains(&self.now_ms);
        self.node(at).push_input(Input::HostStatus(HostStatus { has_hung_write, ..HostStatus::default() }));
    }

    // ---- the threads ----

    pub(super) fn replica(&mut self, at: usize) -> Result<(), StepError> {
        let now_ms = self.clock(at);
        let host = &mut self.hosts[at];
        let tick = now_ms >= host.next_tick_ms;
        if tick {
            host.next_tick_ms = now_ms + TICK_MS;
            if self.learns_of_its_removal(at) {
                self.end_removed(at);
                return Ok(());
            }
            self.report_host_status(at);
        }
        let end = |node: &Node| (node.wal.last_index(), node.wal.term(node.wal.last_index()));
        let (last, term) = end(self.node(at));
        let turned = self.node(at).step_replica(now_ms, tick);
        self.send(at);
        turned?;
        self.stats.truncations += u64::from(self.node(at).wal.term(last) != term);
        if self.node(at).removed {
            self.end_removed(at);
            return Ok(());
        }
        self.see_leader(at)?;
        for (op, error) in std::mem::take(&mut self.node(at).refused) {
            self.note(format_args!("op {op} refused: {error}"));
            self.ops.remove(&op);
            self.stats.refused += 1;
        }
        for (op, _) in std::mem::take(&mut self.node(at).refused_reads) {
            self.ops.remove(&op);
        }
        for peer in std::mem::take(&mut self.node(at).behind) {
            self.begin_transfer(at, peer)?;
        }
        Ok(())
    }

    fn send(&mut self, from: usize) {
        for message in std::mem::take(&mut self.node(from).outbox) {
            let Some(to) = self.index_of(message.to) else { continue };
            let flight = InFlight { from, to, message: Box::new(message) };
            if let Some(message) = self.network.send(&mut self.rng, flight) {
                self.node(from).push_input(not_sent(message));
            }
        }
    }

    /// Returns the place of the running member with this id.
    pub(super) fn index_of(&self, id: u64) -> Option<usize> {
        self.hosts.iter().position(|host| host.node.as_ref().is_some_and(|node| node.id == id))
    }

    /// Delivers some messages. Members refuse messages from a removed member (CL-5).
    pub(super) fn deliver(&mut self) {
        for _ in 0..[1, 1, 4, 16][self.rng.index(4)] {
            let Some(InFlight { to, message, .. }) = self.network.next(&mut self.rng) else { return };
            let takes = |node: &&mut Node| !node.state.cluster().members.is_removed(message.from);
            if let Some(node) = self.hosts[to].node.as_mut().filter(takes) {
                node.push_input(Input::Received(message));
                self.stats.delivered += 1;
            }
        }
    }

    pub(super) fn sync(&mut self, at: usize) -> Result<(), StepError> {
        if self.hosts[at].hang_ms.contains(&self.now_ms) {
            return Ok(());
        }
        let has_space = self.node(at).sync()?;
        if !has_space {
            self.note(format_args!("member {at}: no room for the log"));
        }
        let node = self.node(at);
        if node.wal.durable().last_index > node.state.last_applied().index.0 {
            self.crash_at(at, CrashMoment::DurableNotApplied);
        }
        Ok(())
    }

    pub(super) fn step_state(&mut self, at: usize) -> Result<(), StepError> {
        let max = [1, 3, 1000][self.rng.index(3)];
        let now_ms = self.clock(at);
        let led = self.node(at).leads;
        let applied = self.node(at).state.last_applied().index.0;
        let was_removed = self.node(at).has_applied_its_removal();
        let turn = self.node(at).step_state(now_ms, max)?;
        let ApplyRound { entries, outcome, reads, ops } = turn;
        let index_of: BTreeMap<_, _> = ops.into_iter().map(|(index, op)| (op, index)).collect();
        let mut revisions = Vec::new();
        for committed in entries {
            revisions.extend(self.take_entry(committed.entry)?);
        }
        self.hosts[at].applied = self.node(at).state.last_applied().index.0;
        self.see_lead(at, led, applied);
        self.check_events(&outcome.events, &revisions)?;
        self.node(at).db.raise_size();
        self.check_size(at)?;
        if !outcome.answers.is_empty() && self.crash_at(at, CrashMoment::AppliedNotAnswered) {
            return Ok(());
        }
        for (op, result) in outcome.answers {
            if op != 0 {
                self.take_response(at, op, index_of[&op], result)?;
            }
        }
        for op in reads {
            let Some(op) = self.ops.remove(&op) else { continue };
            match op.want {
                ExpectedReply::Write => {}
                ExpectedReply::Range(range) => self.read_now(at, &range, op.after_revision)?,
                ExpectedReply::KeepAlive(id) => self.renew(at, id, op.began_ms)?,
            }
        }
        if self.crashes_at_removal && self.faults && !was_removed && self.node(at).has_applied_its_removal() {
            let retained = self.swarm.log_kept;
            let hold = self.held_by_transfers(at);
            self.node(at).checkpoint(Budget::bytes(u64::MAX), true, retained, hold)?;
            self.crash(at);
        }
        Ok(())
    }

    pub(super) fn checkpoint(&mut self, at: usize) -> Result<(), StepError> {
        let bytes = [1, 4 << 10, u64::MAX][self.rng.index(3)];
        let confirm = self.rng.one_in(3);
        let retained = self.swarm.log_kept;
        let hold = self.held_by_transfers(at);
        let done = self.node(at).checkpoint(Budget::bytes(bytes), confirm, retained, hold)?;
        self.stats.checkpoints += u64::from(done);
        self.note(format_args!("member {at}: checkpoint step of {bytes} bytes: done {done}"));
        self.check_size(at)?;
        if done {
            self.hosts[at].size_saved = self.hosts[at].size;
        } else if self.node(at).is_in_checkpoint() {
            self.crash_at(at, CrashMoment::InCheckpoint);
        }
        Ok(())
    }

    pub(super) fn purge(&mut self, at: usize) -> Result<(), StepError> {
        let entries = [1, 10, 1000][self.rng.index(3)];
        let progress = self.node(at).purge(entries, false)?;
        self.stats.purges += u64::from(matches!(progress, PurgeProgress::Done(_)));
        self.note(format_args!("member {at}: purge: {progress:?}"));
        if matches!(progress, PurgeProgress::More | PurgeProgress::AwaitsCheckpoint) {
            self.crash_at(at, CrashMoment::InCompaction);
        }
        Ok(())
    }

    pub(super) fn defragment(&mut self, at: usize) -> Result<(), StepError> {
        let retained = self.swarm.log_kept;
        let hold = self.held_by_transfers(at);
        self.node(at).defragment(retained, hold)?;
        let size = self.node(at).db.size();
        self.hosts[at].size = size;
        // The next start may use an older slot, which has another size.
        self.hosts[at].size_saved = 0;
        self.stats.defragmentations += 1;
        self.note(format_args!("member {at} defragmented: {size} bytes"));
        Ok(())
    }
}
