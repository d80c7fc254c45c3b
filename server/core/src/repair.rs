// SPDX-License-Identifier: Apache-2.0
//! Replaces a store with the store of a peer, because it is corrupt or because the WAL has lost entries after it.
//!
//! Owns      the place for a corrupt store, the content of the WAL next to it, and the check that the WAL continues
//!           from another store.
//! Holds     1. the WAL stays, with everything that this member promised and acknowledged. So the member never votes
//!              twice, and no entry that it helped to commit is lost;
//!           2. a new store is accepted only if the WAL continues from it, or if it contains everything in the WAL;
//!           3. the corrupt file keeps another name until the next corruption. The member never serves data from it.
//! Never     asks a peer, or checks that a received store is whole: the receiver of a snapshot does.

use crate::{LogIndex, Term, marks::hit, mutants::planted, state::members::REMOVED};
use cairn_engine::{Error, InstallId, Result, inspect::Store, io::Vfs, wal::LogSurvey};
use cairn_mvcc::{InspectedStore, SCHEMA, SmallTree};
use cairn_proto::membershippb::Member;
use prost::Message as _;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

const STORE: &str = "engine.db";
const QUARANTINE_FILE: &str = "engine.db.damaged";

/// Returns the path of a member's store.
pub fn store_file(dir: &Path) -> PathBuf {
    dir.join(STORE)
}

/// Returns the path where a corrupt store is kept.
pub fn quarantine_file(dir: &Path) -> PathBuf {
    dir.join(QUARANTINE_FILE)
}

/// Returns whether the error reports corruption of the store itself. Corruption of the WAL, or of a file that will
/// become a store, does not count.
pub fn is_of_store(error: &Error) -> bool {
    matches!(error, Error::Corrupt(damage) if damage.file.file_name().is_some_and(|name| name == STORE))
}

/// Returns whether the store in `dir` was set aside and not replaced yet.
///
/// # Errors
/// If the directory cannot be read.
pub fn is_quarantined(vfs: &dyn Vfs, dir: &Path) -> Result<bool> {
    let exists = |path: PathBuf| vfs.exists(&path).map_err(|e| Error::io("look for", &path, None, e));
    Ok(!exists(store_file(dir))? && exists(quarantine_file(dir))?)
}

/// Sets the store in `dir` aside, and replaces an older one that was set aside. No process may have the store open.
/// Returns the path of the file.
///
/// # Errors
/// If the rename or the sync fails. The next start finds the store under either name.
pub fn quarantine(vfs: &dyn Vfs, dir: &Path) -> Result<PathBuf> {
    let store = store_file(dir);
    let quarantined = quarantine_file(dir);
    vfs.rename(&store, &quarantined).map_err(|e| Error::io("rename", &store, None, e))?;
    vfs.sync_dir(dir).map_err(|e| Error::io("sync", dir, None, e))?;
    Ok(quarantined)
}

/// Returns the members that the store in `dir` still names, even if it is corrupt or set aside. The list is empty if
/// the store cannot be read.
pub fn recorded_members(vfs: &Arc<dyn Vfs>, dir: &Path) -> Vec<Member> {
    let read = |path: PathBuf| {
        let store = Store::open_file(vfs, path, SCHEMA).ok()?;
        InspectedStore::new(store.view()).ok()?.small_scan(SmallTree::Member).ok()
    };
    let records = read(store_file(dir)).or_else(|| read(quarantine_file(dir))).unwrap_or_default();
    let living = records.into_iter().filter(|(_, value)| value != REMOVED);
    living.filter_map(|(_, value)| Member::decode(value).ok()).collect()
}

/// Facts about the WAL of a member without a store.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KnownLog {
    pub member_id: u64,
    /// The id of the store that the entries belong to.
    install: InstallId,
    /// The index of the first entry, or `last + 1` for an empty WAL. It is higher if the WAL has lost its end.
    first: u64,
    last: u64,
    commit: u64,
    /// The first index of each term, in ascending order.
    terms: Vec<(LogIndex, Term)>,
}

/// How a peer's store fits this member's WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StoreFit {
    /// Install the store under this id. If it is the id in the WAL, the entries after the store count. With another id
    /// the WAL restarts after the store, and keeps its term and vote.
    Install(InstallId),
    /// The WAL begins later. The member needs a store that contains this entry.
    TooOld { wanted: u64 },
    /// This member knows that another entry is committed at the end of that store.
    Foreign,
}

impl KnownLog {
    /// Reads the whole WAL in `wal_dir`.
    ///
    /// # Errors
    /// If corruption hides the end of the WAL: this member then cannot know what it promised.
    pub fn read(vfs: &dyn Vfs, wal_dir: &Path) -> Result<KnownLog> {
        let LogSurvey { member_id, end, first_index, terms, lost_end, .. } =
            LogSurvey::read_own(vfs, wal_dir)?;
        // A copy that ends before its original needs a store with the entries in between.
        let lost_to = lost_end.map(|lost| lost.last_index).filter(|index| *index > end.last_index);
        Ok(KnownLog {
            member_id,
            install: end.base.install,
            first: lost_to.map_or(first_index, |index| index + 1),
            last: end.last_index,
            commit: end.hard_state.commit,
            terms: terms.into_iter().map(|(index, term)| (LogIndex(index), Term(term))).collect(),
        })
    }

    /// Returns the entry that a store must contain so that the WAL continues from it.
    pub fn wanted(&self) -> u64 {
        self.first - 1
    }

    fn term(&self, index: u64) -> Option<Term> {
        if index > self.last {
            return None;
        }
        let run = self.terms.iter().rev().find(|(from, _)| *from <= LogIndex(index));
        run.map(|(_, term)| *term)
    }

    /// Decides how a store fits whose last entry is `applied`, of this term. `other` is an id that no store of this
    /// member has had.
    pub fn fit_store(&self, LogIndex(applied): LogIndex, term: Term, other: InstallId) -> StoreFit {
        // A gap may end in entries that only this member had, and no store ever reaches those. Once an earlier index is
        // committed in a later term, neither they nor the entries after them can be committed.
        // The entries that a copy lacks have the term of its last one, or else it would have missed an election.
        let is_superseded = self.term(self.wanted().min(self.last)).is_some_and(|ours| ours < term);
        if (self.commit + 1..self.wanted()).contains(&applied) && is_superseded {
            return StoreFit::Install(other);
        }
        if applied < self.wanted() && !planted("repair-takes-an-old-store") {
            return StoreFit::TooOld { wanted: self.wanted() };
        }
        if planted("repair-drops-the-log") {
            return StoreFit::Install(other);
        }
        match self.term(applied) {
            Some(ours) if ours == term => {
                hit("repair-under-the-log");
                StoreFit::Install(self.install)
            }
            // The entries of the log from here on were never committed. Those in the store are.
            Some(_) if applied > self.commit => StoreFit::Install(other),
            Some(_) => StoreFit::Foreign,
            None => {
                hit("repair-behind-the-log");
                StoreFit::Install(other)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: InstallId = InstallId(1);
    const OTHER: InstallId = InstallId(2);

    fn log() -> KnownLog {
        // Entries 11 to 20: up to 15 of term 2, then of term 4. Committed up to 17.
        KnownLog {
            member_id: 7,
            install: OURS,
            first: 11,
            last: 20,
            commit: 17,
            terms: vec![(LogIndex(10), Term(2)), (LogIndex(16), Term(4))],
        }
    }

    #[test]
    fn the_log_goes_on_from_every_store_that_it_reaches_and_matches() {
        for (applied, term, fit) in [
            (9, 2, StoreFit::TooOld { wanted: 10 }),
            (10, 2, StoreFit::Install(OURS)),
            (15, 2, StoreFit::Install(OURS)),
            (16, 4, StoreFit::Install(OURS)),
            (20, 4, StoreFit::Install(OURS)),
            (21, 4, StoreFit::Install(OTHER)),
            (500, 9, StoreFit::Install(OTHER)),
        ] {
            assert_eq!(
                log().fit_store(LogIndex(applied), Term(term), OTHER),
                fit,
                "{applied} of term {term}"
            );
        }
    }

    #[test]
    fn a_store_that_ends_inside_a_gap_fits_only_if_a_later_term_has_replaced_the_gap() {
        let log = KnownLog { commit: 5, ..log() };
        assert_eq!(log.fit_store(LogIndex(7), Term(2), OTHER), StoreFit::TooOld { wanted: 10 });
        assert_eq!(log.fit_store(LogIndex(7), Term(3), OTHER), StoreFit::Install(OTHER));
    }

    #[test]
    fn a_copy_waits_for_its_lost_entries_only_until_a_later_term_has_replaced_them() {
        let copy = KnownLog { first: 101, ..log() };
        assert_eq!(copy.fit_store(LogIndex(30), Term(4), OTHER), StoreFit::TooOld { wanted: 100 });
        assert_eq!(copy.fit_store(LogIndex(30), Term(5), OTHER), StoreFit::Install(OTHER));
    }

    #[test]
    fn another_entry_where_one_is_committed_is_of_another_history() {
        assert_eq!(log().fit_store(LogIndex(15), Term(4), OTHER), StoreFit::Foreign);
        assert_eq!(log().fit_store(LogIndex(17), Term(5), OTHER), StoreFit::Foreign);
        assert_eq!(
            log().fit_store(LogIndex(18), Term(5), OTHER),
            StoreFit::Install(OTHER),
            "only what is committed is sure"
        );
    }
}
