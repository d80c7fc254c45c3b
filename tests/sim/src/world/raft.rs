// SPDX-License-Identifier: Apache-2.0
//! Checks Raft's promises in the logs of the members.
//!
//! Owns      the leader of each term, and every inspected log entry.
//! Holds     1. election safety: a term has one leader;
//!           2. leader completeness: the leader's log has every entry of earlier terms that any member applied;
//!           3. log matching: entries with the same index and term are equal, and follow equal entries;
//!           4. applied entries are durable at a majority of the voters.
//! Never     asks a replica: it reads the logs.

use super::{StepError, World, broken};
use cairn_core::replica::log::RaftLog;
use std::collections::BTreeMap;

/// The most entries of a log in one inspection.
pub(super) const INSPECTED_MAX: u64 = 40;

/// What the checks have seen so far.
#[derive(Default)]
pub(super) struct RaftHistory {
    /// The leader of each term.
    leaders: BTreeMap<u64, usize>,
    /// By index and term: the term of the previous entry, and the digest of this one.
    entries: BTreeMap<(u64, u64), (u64, u64)>,
    /// The voters before the newest change of the membership.
    pub voters_before: Vec<u64>,
}

pub(crate) fn digest(term: u64, data: &[u8]) -> u64 {
    data.iter().fold(term, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01b3))
}

impl World {
    pub(super) fn see_leader(&mut self, at: usize) -> Result<(), StepError> {
        let leadership = self.node(at).leadership;
        if !leadership.leads {
            return Ok(());
        }
        match self.raft.leaders.get(&leadership.term) {
            Some(known) if *known == at => return Ok(()),
            Some(known) => return broken(format!("leads term {} like member {known}", leadership.term)),
            None => {}
        }
        self.raft.leaders.insert(leadership.term, at);
        self.stats.elections += 1;
        self.note(format_args!("member {at} leads term {}", leadership.term));
        // A leader may learn of its votes late. Its log need not have entries that later leaders committed.
        let last = self.log.partition_point(|entry| entry.term < leadership.term) as u64;
        let Some(newest) = last.checked_sub(1).map(|at| self.log[at as usize].term) else { return Ok(()) };
        let has = self.node(at).wal.term(last);
        if has == Some(newest) {
            return Ok(());
        }
        broken(format!("leads, but has term {has:?} at {last}, where entry of term {newest} was applied"))
    }

    /// Checks that an entry is durable at a majority when it is applied for the first time. The majority may be of
    /// the current voters, or of the previous ones.
    pub(super) fn check_majority(&self, index: u64, term: u64) -> Result<(), StepError> {
        let has = |id: &&u64| {
            let Some(host) = self.hosts.iter().find(|host| host.id == **id) else { return false };
            match &host.node {
                Some(node) => {
                    let gone = node.wal.first_index() > index;
                    let durable = node.wal.durable().last_index >= index;
                    durable && (gone || node.wal.term(index) == Some(term))
                }
                None => host.durable >= index,
            }
        };
        let most = |voters: &[u64]| 2 * voters.iter().filter(has).count() > voters.len();
        let now = self.model.voters();
        let before = &self.raft.voters_before;
        if index <= self.promised || most(&now) || most(before) {
            return Ok(());
        }
        broken(format!("entry {index} of term {term} is applied, and no majority has it"))
    }

    /// Compares the newest entries of a log with all earlier inspections.
    pub(super) fn inspect(&mut self, at: usize, entries_max: u64) -> Result<(), StepError> {
        let wal = self.node(at).wal.clone();
        let first = wal.first_index();
        let last = wal.last_index();
        let from = first.max((last + 1).saturating_sub(entries_max));
        let mut before = wal.term(from - 1);
        let mut next = from;
        while next <= last {
            let read = RaftLog::entries(&*wal, next, last + 1, usize::MAX).map_err(|e| e.to_string())?;
            for entry in read {
                let found = (before.unwrap_or_default(), digest(entry.term, &entry.data));
                // The log may no longer know the term of the entry before its first one.
                if before.is_some() {
                    let known = *self.raft.entries.entry((entry.index, entry.term)).or_insert(found);
                    if known != found {
                        let index = entry.index;
                        let term = entry.term;
                        return broken(format!(
                            "entry {index} of term {term} is not the same on two members"
                        ));
                    }
                    self.stats.matched += 1;
                }
                before = Some(entry.term);
                next = entry.index + 1;
            }
        }
        Ok(())
    }
}
