// SPDX-License-Identifier: Apache-2.0
//! Damages stores of a minority, and lets their members get new ones.
//!
//! Owns      the choice of the damaged bytes, and the steps from a found damage to a store from a peer.
//! Holds     1. only one member at a time has a damaged store, and none while a machine is lost. So the others have
//!              everything that was acknowledged;
//!           2. no operator repairs anything. A member that finds damage sets its store aside, and a start without a
//!              store asks a peer for one;
//!           3. found damage and unread damage are both counted, so the counts show how much a run has tested.
//! Never     decides whether a peer's store fits: the core does.

use super::{StepError, World, broken, members::DIR, members::Host, members::WAL_DIR};
use crate::node::HostMutant;
use cairn_core::repair::{KnownLog, StoreFit};
use cairn_core::{LogIndex, Term, repair};
use cairn_engine::{
    Error, InstallId,
    io::{Budget, Vfs as _},
    snapshot::SnapshotReceiver,
};
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

const PAGE_BYTES: u64 = 4096;

impl World {
    /// Changes bits in written pages, while the member is down.
    pub(super) fn rot(&mut self, at: usize) {
        let voters = self.model.voters();
        let minority = voters.len() >= 3 && voters.contains(&self.hosts[at].id);
        let all_whole = self.hosts.iter().all(Host::is_whole);
        if !minority || !all_whole || !self.removals.is_empty() {
            return;
        }
        self.crash(at);
        let path = repair::store_file(Path::new(DIR));
        let bytes = self.hosts[at].vfs.contents(&path).expect("a member that ran has a store");
        let used: Vec<u64> = (0..bytes.len() as u64 / PAGE_BYTES)
            .filter(|page| {
                let page = &bytes[(page * PAGE_BYTES) as usize..][..PAGE_BYTES as usize];
                page.iter().any(|byte| *byte != 0)
            })
            .collect();
        for _ in 0..[1, 4, 16][self.rng.index(3)] {
            let page = used[self.rng.index(used.len())];
            let offset = page * PAGE_BYTES + self.rng.below(PAGE_BYTES);
            let bit = self.rng.below(8);
            self.hosts[at].vfs.flip(&path, offset, 1 << bit);
            self.note(format_args!("byte {offset} of the store of member {at} rots"));
        }
        self.hosts[at].rotten = true;
        self.forget_size(at);
        self.stats.rotted += 1;
    }

    /// A member checks its whole store for damage.
    pub(super) fn scrub(&mut self, at: usize) -> Result<(), StepError> {
        self.node(at).scrub()?;
        if std::mem::take(&mut self.hosts[at].rotten) {
            self.stats.rot_unmet += 1;
            self.note(format_args!("what rotted in the store of member {at} is not in use"));
        }
        Ok(())
    }

    /// Returns whether a member failed because it read damaged data.
    pub(super) fn finds_rot(&self, at: usize, at_start: bool, reason: &str) -> bool {
        let named = format!("{} is damaged", repair::store_file(Path::new(DIR)).display());
        self.hosts[at].rotten && (at_start || reason.contains(&named))
    }

    pub(super) fn quarantine(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.rotten = false;
        repair::quarantine(&host.vfs, Path::new(DIR)).expect("no fault is armed after a crash");
        self.forget_size(at);
        self.stats.rot_found += 1;
        self.note(format_args!("member {at} sets its store aside"));
    }

    /// Returns whether the member can start. If its store was set aside or its log has a gap, it first asks a peer.
    pub(super) fn has_store(&mut self, at: usize) -> Result<bool, StepError> {
        if !is_quarantined(&self.hosts[at]) && !self.hosts[at].has_gap {
            return Ok(true);
        }
        let runs = |from: &usize| *from != at && self.hosts[*from].node.is_some() && !self.is_paused(*from);
        let reached: Vec<usize> =
            (0..self.hosts.len()).filter(runs).filter(|from| !self.network.is_cut(*from, at)).collect();
        if reached.is_empty() {
            return Ok(false);
        }
        let from = reached[self.rng.index(reached.len())];
        let vfs = self.hosts[at].vfs.clone();
        let known = KnownLog::read(&vfs, Path::new(WAL_DIR))?;
        let Ok(mut receiver) = self.copy(from, at)? else { return Ok(false) };
        let received = receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ())?;
        let index = received.meta().applied_index;
        let term = received.meta().applied_term;
        match known.fit_store(LogIndex(index), Term(term), InstallId(self.rng.next_u64())) {
            StoreFit::Install(install) => {
                self.hosts[at].has_gap = false;
                let cut = self.faults && self.rng.one_in(4);
                if cut {
                    self.arm(at);
                }
                received.install(&repair::store_file(Path::new(DIR)), install)?;
                self.stats.repaired += 1;
                self.note(format_args!("member {at} has the store of {from} as of {index}"));
                if self.sabotage == Some(HostMutant::RepairedWithoutItsLog) {
                    self.forget_log(at);
                }
                Ok(true)
            }
            StoreFit::TooOld { wanted } => {
                self.note(format_args!("the store of {from} ends at {index}, before {wanted}"));
                let retained = self.swarm.log_kept;
                let hold = self.held_by_transfers(from);
                // If the disk of the peer failed, that member notices this at its next own step.
                drop(self.node(from).checkpoint(Budget::UNBOUNDED, false, retained, hold));
                Ok(false)
            }
            StoreFit::Foreign => broken(format!("the store of {from} is of another history")),
        }
    }

    /// Copies the newest checkpoint of `from` next to the place of the store of `at`. Returns an error if `from`
    /// cannot provide one.
    fn copy(&mut self, from: usize, at: usize) -> Result<Result<SnapshotReceiver, Error>, StepError> {
        let options = self.swarm.options(Arc::new(self.hosts[at].vfs.clone()));
        let snapshot = match self.node(from).db.snapshot() {
            Ok(snapshot) => snapshot,
            Err(error) => return Ok(Err(error)),
        };
        let mut receiver = SnapshotReceiver::new(&PathBuf::from(DIR).join("incoming.tmp"), options)?;
        let mut stream = snapshot.resume(receiver.position());
        loop {
            match stream.next() {
                Ok(Some(bytes)) => receiver.push(bytes)?,
                Ok(None) => return Ok(Ok(receiver)),
                Err(error) => return Ok(Err(error)),
            }
        }
    }

    /// Makes an operator's mistake: removes the store and the log, with everything that the member promised. The
    /// member then starts again under its id.
    fn forget_log(&mut self, at: usize) {
        let vfs = &self.hosts[at].vfs;
        let names = vfs.list(Path::new(WAL_DIR)).expect("it is there");
        names.iter().chain([&repair::store_file(Path::new(DIR))]).for_each(|name| {
            vfs.remove(name).expect("no fault is armed");
        });
        self.hosts[at].rejoin(self.cluster_id);
    }
}

/// Returns whether the store was set aside and not replaced yet.
pub(super) fn is_quarantined(host: &Host) -> bool {
    repair::is_quarantined(&host.vfs, Path::new(DIR)).expect("names are in memory")
}
