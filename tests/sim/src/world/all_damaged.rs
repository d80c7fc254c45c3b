// SPDX-License-Identifier: Apache-2.0
//! Cuts the power of all members at once, and damages the WAL of each.
//!
//! Owns      the choice of the damage, and the operator who joins the logs when no peer can help.
//! Holds     1. one block may be anywhere, also in the last batch. The member must then start with all that it had;
//!           2. a whole batch is lost with its parity only if a later block has the state of the log;
//!           3. the operator acts only after the members have had time to repair themselves, and is counted.
//! Never     damages more than one store.

use super::{
    StepError, World,
    logs::IntactLog,
    members::{DIR, WAL_DIR},
};
use crate::node::HostMutant;
use cairn_engine::{
    Error,
    inspect::Store,
    io::Vfs,
    wal::{EntryPool, Evidence, LogBase, LogInspector, LogPart, LogSurvey, salvage},
};
use std::{path::Path, sync::Arc};

const BLOCK_BYTES: u64 = 4096;
/// The damage is in one of this many newest batches, or else anywhere. The newest matter most.
const NEWEST_BATCHES: usize = 4;

impl World {
    pub(super) fn damage_all(&mut self) -> Result<(), StepError> {
        if self.hosts.iter().any(|host| host.node.is_none() || host.rotten) {
            return Ok(());
        }
        self.stats.all_damaged += 1;
        let loses_batches = self.rng.one_in(2);
        let damaged_store = self.rng.index(4 * self.hosts.len());
        for at in 0..self.hosts.len() {
            self.stop(at);
            self.hosts[at].vfs = self.hosts[at].vfs.after_power_loss();
            self.crash(at);
            self.forget_size(at);
            let loses_batch = loses_batches && !self.rng.one_in(3);
            self.damage_wal(at, loses_batch)?;
            if at == damaged_store {
                self.rot(at);
            }
        }
        Ok(())
    }

    fn damage_wal(&mut self, at: usize, loses_batch: bool) -> Result<(), Error> {
        let vfs = self.hosts[at].vfs.clone();
        let LogBase { index, term, install } = self.checkpoint_of(at)?;
        let evidence = Evidence { applied_index: index, applied_term: term, install };
        // The power failure may have taken the checkpoint that had made an earlier gap harmless.
        let Ok(log) = LogInspector::open(&vfs, Path::new(WAL_DIR), || Ok(Some(evidence))) else {
            return Ok(());
        };
        let mut batches = Vec::new();
        log.batches::<Error>(|segment, batch| {
            if !batch.records.is_empty() {
                let is_head = batch.offset == BLOCK_BYTES;
                let parity =
                    if is_head { 0 } else { batch.offset + batch.bytes.next_multiple_of(BLOCK_BYTES) };
                batches.push((segment.path.clone(), batch.offset, batch.bytes, parity));
            }
            Ok(())
        })?;
        if loses_batch {
            batches.pop();
        }
        let choices = if self.rng.one_in(2) { batches.len() } else { batches.len().min(NEWEST_BATCHES) };
        let Some((path, offset, bytes, parity)) = batches.iter().rev().nth(self.rng.index(choices.max(1)))
        else {
            return Ok(());
        };
        // Without both of its first blocks, the newest segment would prove nothing.
        let is_newest_head = *parity == 0 && log.segments.last().is_some_and(|newest| newest.path == *path);
        let both = [offset + self.rng.below(*bytes), parity + self.rng.below(56)];
        let places = if loses_batch && !is_newest_head { &both[..] } else { &both[self.rng.index(2)..][..1] };
        for place in places {
            vfs.flip(path, *place, 1 << self.rng.below(8));
        }
        self.note(format_args!("bytes {places:?} of {} of member {at} rot", path.display()));
        self.hosts[at].log_held = Some(IntactLog { last: log.last_index, hard_state: log.hard_state });
        Ok(())
    }

    fn checkpoint_of(&self, at: usize) -> Result<LogBase, Error> {
        let vfs: Arc<dyn Vfs> = Arc::new(self.hosts[at].vfs.clone());
        let store = Store::open(&vfs, Path::new(DIR), cairn_mvcc::SCHEMA)?;
        let meta = &store.slot().meta;
        Ok(LogBase {
            index: meta.applied_index,
            term: meta.applied_term,
            install: store.superblock().install,
        })
    }

    /// Lets a member whose log lacks entries wait for the checkpoint of a peer.
    pub(super) fn find_gap(&mut self, at: usize) {
        self.crash(at);
        self.forget_size(at);
        self.stats.gaps += 1;
        self.hosts[at].has_gap = true;
        if self.sabotage == Some(HostMutant::VotesDespiteAGap) {
            let base = self.checkpoint_of(at).expect("the store has opened");
            let cut = salvage(&self.hosts[at].vfs, Path::new(WAL_DIR), base).expect("no fault is armed");
            self.replace_log(at, &cut.part);
        }
    }

    /// Fills the gaps from all logs, as `cairnctl recover` does. Returns false if members wait and none can be helped.
    pub(super) fn join_logs(&mut self) -> bool {
        let waiting = Vec::from_iter((0..self.hosts.len()).filter(|at| self.hosts[*at].has_gap));
        if waiting.is_empty() {
            return true;
        }
        self.stats.needed_an_operator = 1;
        let mut pool = EntryPool::after(0);
        let read = self.hosts.iter().map(|host| pool.add(&host.vfs, Path::new(WAL_DIR)));
        let logs: Vec<LogSurvey> = read.collect::<Result<_, _>>().expect("every log proves its end");
        let mut has_helped = false;
        for at in waiting {
            let base = self.checkpoint_of(at).expect("the store has opened");
            if let Ok(part) = pool.complete(&logs[at], base) {
                self.replace_log(at, &part);
                has_helped = true;
            }
        }
        self.stats.without_a_copy = u64::from(!has_helped);
        has_helped
    }

    fn replace_log(&mut self, at: usize, part: &LogPart) {
        let vfs = self.hosts[at].vfs.clone();
        for file in vfs.list(Path::new(WAL_DIR)).expect("it is there") {
            vfs.remove(&file).expect("no fault is armed");
        }
        let mut options = self.swarm.wal_options(Arc::new(vfs));
        options.salt_seed = self.rng.next_u64();
        part.make_log(Path::new(WAL_DIR), options, part.base.install).expect("no fault is armed");
        self.hosts[at].has_gap = false;
        self.note(format_args!("member {at} has a new log up to {}", part.last_index()));
    }
}
