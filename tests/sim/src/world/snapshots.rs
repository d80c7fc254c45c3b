// SPDX-License-Identifier: Apache-2.0
//! Snapshots on their way from one member to another.
//!
//! Owns      both ends of each transfer.
//! Holds     1. a transfer that was interrupted continues from the same place;
//!           2. crashes interrupt the install at each of its steps;
//!           3. a snapshot may arrive again later, when its receiver already has more.
//! Never     decides whether a snapshot is needed or installed: the replicas do.

use super::{StepError, World, members::DIR};
use cairn_core::replica::Input;
use cairn_engine::{
    Error, InstallId,
    sim::Fault,
    snapshot::{Snapshot, SnapshotReceiver},
};
use std::{path::PathBuf, sync::Arc};

/// The size of a snapshot's frames. They are small, so a transfer takes many steps.
const FRAME_BYTES: u64 = 16 << 10;

pub(super) struct SnapshotTransfer {
    from: usize,
    to: usize,
    /// The id of the receiver.
    peer: u64,
    snapshot: Snapshot,
    receiver: SnapshotReceiver,
}

/// A whole snapshot that arrives again later.
pub(super) struct LateSnapshot {
    to: usize,
    /// The index of its last entry.
    index: u64,
    pieces: Vec<Vec<u8>>,
}

/// The result of receiving some pieces.
enum ReceiveProgress {
    More,
    Whole,
    Failed(Error),
}

impl SnapshotTransfer {
    fn piece(&mut self, pieces: u64) -> ReceiveProgress {
        self.receiver.broken_off();
        let mut stream = self.snapshot.resume(self.receiver.position());
        // The first piece identifies the transfer that the others belong to.
        for _ in 0..=pieces {
            match stream.next() {
                Ok(None) => return ReceiveProgress::Whole,
                Ok(Some(bytes)) => {
                    if let Err(error) = self.receiver.push(bytes) {
                        return ReceiveProgress::Failed(error);
                    }
                }
                Err(error) => return ReceiveProgress::Failed(error),
            }
        }
        if self.receiver.is_complete() { ReceiveProgress::Whole } else { ReceiveProgress::More }
    }
}

impl World {
    pub(super) fn begin_transfer(&mut self, from: usize, peer: u64) -> Result<(), StepError> {
        let Some(to) = self.index_of(peer).filter(|to| !self.transfers.iter().any(|t| t.to == *to)) else {
            self.node(from).push_input(Input::SnapshotEnded { peer, installed: false });
            return Ok(());
        };
        let snapshot = self.node(from).db.snapshot()?.in_frames_of(FRAME_BYTES);
        let options = self.swarm.options(Arc::new(self.hosts[to].vfs.clone()));
        let receiver = match SnapshotReceiver::new(&PathBuf::from(DIR).join("incoming.tmp"), options) {
            Ok(receiver) => receiver,
            Err(error) => {
                self.node(from).push_input(Input::SnapshotEnded { peer, installed: false });
                self.note(format_args!("member {to} cannot receive: {error}"));
                return Ok(());
            }
        };
        self.stats.snapshots += 1;
        let meta = &snapshot.header().meta;
        self.note(format_args!("member {from} sends {to} its state of {}", meta.applied_index));
        self.transfers.push(SnapshotTransfer { from, to, peer, snapshot, receiver });
        Ok(())
    }

    /// Returns the index after which a sender's log must keep its entries, because of the snapshots that it is
    /// sending.
    pub(super) fn held_by_transfers(&self, at: usize) -> u64 {
        let sent = self.transfers.iter().filter(|transfer| transfer.from == at);
        sent.map(|transfer| transfer.snapshot.header().meta.applied_index).min().unwrap_or(u64::MAX)
    }

    /// Ends the transfers of a member that went down.
    pub(super) fn drop_transfers(&mut self, at: usize) {
        for transfer in self.transfers.extract_if(.., |t| t.from == at || t.to == at) {
            if let Some(node) = &mut self.hosts[transfer.from].node {
                node.push_input(Input::SnapshotEnded { peer: transfer.peer, installed: false });
            }
        }
    }

    /// Continues the transfer to this member by some frames.
    pub(super) fn transfer(&mut self, to: usize) -> Result<(), StepError> {
        let Some(at) = self.transfers.iter().position(|transfer| transfer.to == to) else {
            return self.bring_late(to);
        };
        let SnapshotTransfer { from, .. } = self.transfers[at];
        if self.network.is_cut(from, to) || self.is_paused(from) {
            return Ok(());
        }
        let pieces = [1, 4, 1000][self.rng.index(3)];
        let piece = self.transfers[at].piece(pieces);
        let frames = self.transfers[at].receiver.position().frames;
        self.note(format_args!("member {to} has {frames} frames of the snapshot"));
        match piece {
            ReceiveProgress::More => Ok(()),
            ReceiveProgress::Failed(error) => {
                let transfer = self.transfers.remove(at);
                self.end_transfer(&transfer, false);
                self.note(format_args!("the snapshot for member {to} broke off: {error}"));
                Ok(())
            }
            ReceiveProgress::Whole => {
                let mut transfer = self.transfers.remove(at);
                self.keep_for_later(&transfer);
                let installed = self.install(to, &mut transfer.receiver);
                self.end_transfer(&transfer, matches!(installed, Ok(true)));
                installed.map(drop)
            }
        }
    }

    fn end_transfer(&mut self, transfer: &SnapshotTransfer, installed: bool) {
        if let Some(node) = &mut self.hosts[transfer.from].node {
            node.push_input(Input::SnapshotEnded { peer: transfer.peer, installed });
        }
    }

    /// Sometimes keeps a finished snapshot, because a sender that was disconnected may send all of it again.
    fn keep_for_later(&mut self, transfer: &SnapshotTransfer) {
        if !self.faults || self.late.is_some() || self.rng.one_in(2) {
            return;
        }
        let mut stream = transfer.snapshot.stream();
        let mut pieces = Vec::new();
        let whole = loop {
            match stream.next() {
                Ok(Some(bytes)) => pieces.push(bytes.to_vec()),
                ended => break ended.is_ok(),
            }
        };
        let index = transfer.snapshot.header().meta.applied_index;
        self.late = whole.then_some(LateSnapshot { to: transfer.to, index, pieces });
    }

    /// Delivers a late snapshot that ends before the start of the receiver's log.
    fn bring_late(&mut self, to: usize) -> Result<(), StepError> {
        let begins = self.node(to).wal.first_index();
        let Some(late) = self.late.take_if(|late| late.to == to && late.index + 1 < begins) else {
            return Ok(());
        };
        let options = self.swarm.options(Arc::new(self.hosts[to].vfs.clone()));
        let received = SnapshotReceiver::new(&PathBuf::from(DIR).join("incoming.tmp"), options).and_then(
            |mut receiver| late.pieces.iter().try_for_each(|piece| receiver.push(piece)).map(|()| receiver),
        );
        self.note(format_args!("member {to} is sent the state of {} again", late.index));
        match received {
            Ok(mut receiver) => {
                self.stats.snapshots_late += 1;
                self.install(to, &mut receiver).map(drop)
            }
            Err(error) => {
                self.note(format_args!("member {to} cannot receive: {error}"));
                Ok(())
            }
        }
    }

    /// Installs a snapshot: verify, sync, rename, sync the directory. The member then starts over the new store, as
    /// after a crash.
    fn install(&mut self, to: usize, receiver: &mut SnapshotReceiver) -> Result<bool, StepError> {
        // Sometimes a disk operation of the install fails, and the member fails with it.
        if self.faults && self.rng.one_in(4) {
            let fault =
                [Fault::Name, Fault::SyncOnce, Fault::SyncRevertsCache, Fault::Write][self.rng.index(4)];
            let nth = 1 + self.rng.below(4);
            self.hosts[to].faulty |= self.hosts[to].vfs.fault_fired();
            self.hosts[to].vfs.arm(fault, nth);
            self.note(format_args!("member {to}: {fault:?} at call {nth} of the install"));
        }
        let received = receiver.verify(cairn_mvcc::SCHEMA, &mut |_| ())?;
        let index = received.meta().applied_index;
        let term = received.meta().applied_term;
        let now_ms = self.clock(to);
        if !self.node(to).snapshot_received(now_ms, index, term)? {
            self.note(format_args!("member {to} has no need of the state of {index}"));
            return Ok(true);
        }
        self.stop(to);
        self.forget_size(to);
        let id = InstallId(self.rng.next_u64());
        let path = PathBuf::from(DIR).join("engine.db");
        let installed = received.install(&path, id);
        let fired = self.hosts[to].vfs.fault_fired();
        if self.rng.one_in(4) {
            self.crash(to);
        }
        self.hosts[to].faulty |= fired;
        self.stats.installs_cut += u64::from(installed.is_err());
        installed?;
        self.stats.installs += 1;
        self.note(format_args!("member {to} installed the state of {index}"));
        Ok(true)
    }
}
