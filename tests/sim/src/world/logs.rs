// SPDX-License-Identifier: Apache-2.0
//! Damages logs of a minority, and lets an operator replace members that cannot start with theirs.
//!
//! Owns      the choice of the damaged bytes, the facts of the log before the damage, and the steps from a member
//!           that does not start to a new voter.
//! Holds     1. only one member at a time has a damaged log, and none while a machine is lost or a store is damaged.
//!              So the others have everything that was acknowledged;
//!           2. the damage is distinguishable from a crash. A batch is damaged only if a later batch on the disk
//!              proves that it was durable. Bytes after the end of the log may change too;
//!           3. a member that starts with a damaged log has forgotten nothing: no entry, no term and no vote;
//!           4. a member that does not start never returns under its id. The operator removes it, and adds a new
//!              member, which catches up and votes.
//! Never     repairs a log.

use super::{StepError, World, broken, members::Host, members::WAL_DIR, members::urls};
use crate::node::Node;
use cairn_core::{MemberId, replica::conf::ChangeKind};
use cairn_engine::{
    Error,
    wal::{HardState, LogInspector, SegmentInfo},
};
use std::{
    ops::Range,
    path::{Path, PathBuf},
};

const BLOCK_BYTES: u64 = 4096;
/// The header and the first batch. Every segment with its final name has had both.
const HEAD_BLOCKS: u64 = 2;

/// The facts of a log before its damage.
pub(super) struct IntactLog {
    pub last: u64,
    pub hard_state: HardState,
}

/// The place of the damage.
struct DamageSite {
    path: PathBuf,
    blocks: Range<u64>,
}

/// Returns whether the log still has a damaged segment.
pub(super) fn has_rotten_log(host: &Host) -> bool {
    !host.gone && host.log_rot.iter().any(|path| host.vfs.contents(path).is_ok())
}

impl World {
    /// Changes bits in one block of the log, while the member is down.
    pub(super) fn rot_log(&mut self, at: usize) {
        let voters = self.model.voters();
        let minority = voters.len() >= 3 && voters.contains(&self.hosts[at].id);
        if !minority
            || !self.is_settled()
            || !self.hosts.iter().all(Host::is_whole)
            || !self.removals.is_empty()
        {
            return;
        }
        self.crash(at);
        // After a killed process, the cache may still hold data. This writes or loses that data first, because the
        // damage applies to the disk.
        let vfs = self.hosts[at].vfs.after_some_power_loss(&mut self.rng);
        vfs.stop_recording();
        self.hosts[at].vfs = vfs;
        self.forget_size(at);
        let Ok(inspector) = LogInspector::open(&self.hosts[at].vfs, Path::new(WAL_DIR), || Ok(None)) else {
            return;
        };
        let Some(DamageSite { path, blocks }) = self.damage_site(&inspector) else { return };
        let block = blocks.start + self.rng.below(blocks.end - blocks.start);
        for _ in 0..[1, 4, 16][self.rng.index(3)] {
            let offset = block * BLOCK_BYTES + self.rng.below(BLOCK_BYTES);
            let bit = self.rng.below(8);
            self.hosts[at].vfs.flip(&path, offset, 1 << bit);
        }
        self.note(format_args!("block {block} of {} of member {at} rots", path.display()));
        self.hosts[at].log_rot.push(path);
        self.hosts[at].log_held =
            Some(IntactLog { last: inspector.last_index, hard_state: inspector.hard_state });
        self.stats.logs_rotted += 1;
    }

    /// Chooses the place: the oldest segment, any sealed segment, any allowed part of the newest segment, or the
    /// newest allowed batch in it.
    fn damage_site(&mut self, inspector: &LogInspector) -> Option<DamageSite> {
        let (newest, sealed) = inspector.segments.split_last().expect("a log has a segment");
        let what = self.rng.below(4);
        if what < 2 && !sealed.is_empty() {
            let segment = if what == 0 { &sealed[0] } else { &sealed[self.rng.index(sealed.len())] };
            self.stats.logs_rotted_sealed += 1;
            return Some(self.site_in(segment, segment.end));
        }
        let mut batches = Vec::new();
        let walk = inspector.batches::<Error>(|segment, batch| {
            if segment.seq == newest.seq {
                batches.push((batch.batch_no, batch.durable_no, batch.offset, batch.bytes));
            }
            Ok(())
        });
        walk.ok()?;
        let durable = batches.iter().map(|(_, durable, ..)| *durable).max()?;
        let proven = batches.iter().rfind(|(no, ..)| *no <= durable);
        let blocks_of =
            |offset: u64, bytes: u64| offset / BLOCK_BYTES..(offset + bytes).div_ceil(BLOCK_BYTES);
        let last = proven.map(|(_, _, offset, bytes)| blocks_of(*offset, *bytes));
        if what == 3
            && let Some(last) = last.clone()
        {
            self.stats.logs_rotted_last += 1;
            return Some(DamageSite { path: newest.path.clone(), blocks: last });
        }
        let until = last.map_or(HEAD_BLOCKS, |last| last.end.max(HEAD_BLOCKS));
        self.stats.logs_rotted_newest += 1;
        Some(self.site_in(newest, until * BLOCK_BYTES))
    }

    /// Chooses a segment's blocks up to `end`. Sometimes chooses the blocks after its last batch.
    fn site_in(&mut self, segment: &SegmentInfo, end: u64) -> DamageSite {
        let behind = segment.end.div_ceil(BLOCK_BYTES)..segment.file_bytes / BLOCK_BYTES;
        let blocks =
            if behind.is_empty() || !self.rng.one_in(8) { 0..end.div_ceil(BLOCK_BYTES) } else { behind };
        DamageSite { path: segment.path.clone(), blocks }
    }

    /// Checks a member that started with a damaged log: it must still have everything that it had.
    pub(super) fn check_held(&mut self, at: usize, node: &Node) -> Result<(), StepError> {
        let Some(IntactLog { last, hard_state }) = self.hosts[at].log_held.take() else { return Ok(()) };
        let (_, now) = node.wal.state();
        let forgot = node.wal.last_index() < last
            || (now.term, now.vote) != (hard_state.term, hard_state.vote)
            || now.commit < hard_state.commit;
        if forgot {
            let ends = node.wal.last_index();
            return broken(format!(
                "it starts over a log that rotted, to {ends} with {now:?}, and had {last} with {hard_state:?}"
            ));
        }
        self.stats.logs_unharmed += 1;
        self.note(format_args!("what rotted in the log of member {at} was of no more use"));
        Ok(())
    }

    /// Marks a member as given up. Its promise may be lost, so it never returns.
    pub(super) fn give_up(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.log_rot.clear();
        host.gone = true;
        host.lost = true;
        host.gave_up = true;
        self.stats.logs_lost += 1;
        self.note(format_args!("member {at} is to be added anew"));
    }

    /// An operator asks this member for the next step to replace a member that was given up.
    pub(super) fn replace(&mut self, at: usize) -> Result<(), StepError> {
        let Some(host) = self.hosts.iter().find(|host| host.gave_up && !self.is_replaced(host)) else {
            return Ok(());
        };
        let learners = self.model.learners();
        let crowded = self.swarm.learners_max > 0 && learners.len() >= self.swarm.learners_max as usize;
        // A lost member must be removed before another one is added (SR-2).
        let lost = self.hosts.iter().find(|host| host.lost);
        let (kind, id, peer_urls) = match self.replacement(host) {
            _ if lost.is_some() => (ChangeKind::Remove, lost.map_or(0, |host| host.id), Vec::new()),
            Some(id) => (ChangeKind::Promote, id, Vec::new()),
            None if crowded => (ChangeKind::Promote, learners[0], Vec::new()),
            None => {
                let urls = urls(self.hosts.len());
                let id = MemberId::at_bootstrap(&urls, &self.now_ms.to_string()).0;
                (ChangeKind::AddLearner, id, urls)
            }
        };
        self.request_change(at, kind, id, peer_urls)
    }

    /// Returns the member that was added in place of this one, unless it was removed since.
    fn replacement(&self, host: &Host) -> Option<u64> {
        host.replaced_by.filter(|id| !self.model.is_removed(*id))
    }

    /// Returns whether another voter has replaced this member.
    pub(super) fn is_replaced(&self, host: &Host) -> bool {
        let voters = self.model.voters();
        !voters.contains(&host.id) && self.replacement(host).is_some_and(|id| voters.contains(&id))
    }

    /// Assigns a new member to the place of a member that was given up, if there is one.
    pub(super) fn replace_member(&mut self, id: u64) {
        let at = self.hosts.iter().position(|host| host.gave_up && self.replacement(host).is_none());
        if let Some(at) = at {
            self.hosts[at].replaced_by = Some(id);
        }
    }

    /// Counts the replaced members at the end. All that were given up must be replaced.
    pub(super) fn count_replaced(&mut self) -> Result<(), StepError> {
        let abandoned: Vec<bool> =
            self.hosts.iter().filter(|host| host.gave_up).map(|host| self.is_replaced(host)).collect();
        if abandoned.contains(&false) {
            return broken("a member whose log was damaged is not replaced".to_owned());
        }
        self.stats.logs_replaced += abandoned.len() as u64;
        Ok(())
    }
}
