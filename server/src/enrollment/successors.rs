// SPDX-License-Identifier: Apache-2.0
//! The listed members that have served a cluster which was recovered or restored later than this member's.
//!
//! Old volumes that return after a recovery can form the abandoned cluster again. It must not get clients while the
//! recovered members restart, so their silence is not enough to forget them.
//!
//! Owns      the rule by which such a member is recognized and forgotten, and the file that has their peer URLs.
//! Holds     1. a member without a leader counts only if it names this cluster as one that it has succeeded. So a stray
//!              volume with a high revision stops nothing;
//!           2. the file names this member's cluster, and means nothing to a later store in the same directory.

use cairn_engine::io::{ReplaceOptions, replace_file};
use cairn_host::process::StoreState;
use cairn_restore::BUMP_STEP;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fs, io, path::Path};

const FILE: &str = "member/successors";
/// A recovery skips at least twice as many revisions, but the abandoned cluster may have gone on for a while.
const REVISION_LEAD_MIN: u64 = BUMP_STEP.get() / 2;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(super) struct Successors {
    /// The cluster of this member, in hexadecimal.
    cluster_id: String,
    peer_urls: BTreeSet<String>,
}

impl Successors {
    #[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
    pub(super) fn read(data_dir: &Path, cluster_id: String) -> Successors {
        let stored = fs::read(data_dir.join(FILE)).ok();
        let stored = stored.and_then(|json| serde_json::from_slice::<Successors>(&json).ok());
        let own = stored.filter(|stored| stored.cluster_id == cluster_id);
        own.unwrap_or(Successors { cluster_id, peer_urls: BTreeSet::new() })
    }

    #[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
    pub(super) fn write(&self, data_dir: &Path) -> io::Result<()> {
        replace_file(&data_dir.join(FILE), &serde_json::to_vec(self)?, ReplaceOptions::default())
    }

    pub(super) fn first(&self) -> Option<&String> {
        self.peer_urls.first()
    }

    /// Adds the survivor of a recovery, which has named this member's cluster as a predecessor of its own.
    pub(super) fn add(&mut self, url: &str) {
        self.peer_urls.insert(url.to_owned());
    }

    /// Takes note of what the member at `url` says about its store.
    pub(super) fn observe(&mut self, url: &str, store: &StoreState, own_revision: i64) {
        match store {
            StoreState::Unknown { .. } => {}
            StoreState::Open { cluster_id, revision, has_leader, .. } if *cluster_id != self.cluster_id => {
                if *has_leader && *revision >= own_revision.saturating_add_unsigned(REVISION_LEAD_MIN) {
                    self.add(url);
                }
            }
            StoreState::Open { .. } | StoreState::Empty => self.peer_urls.retain(|own| own != url),
        }
    }

    /// Forgets all members but those at `urls`.
    pub(super) fn retain(&mut self, urls: &[String]) {
        self.peer_urls.retain(|own| urls.contains(own));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const URL: &str = "https://m0:2380";
    const RECOVERED: i64 = 1_000_000_005;

    fn open(cluster_id: &str, revision: i64, has_leader: bool) -> StoreState {
        StoreState::Open { cluster_id: cluster_id.to_owned(), term: 1, index: 1, revision, has_leader }
    }

    fn after(answers: &[StoreState]) -> Successors {
        let mut successors = Successors { cluster_id: "own".to_owned(), peer_urls: BTreeSet::new() };
        answers.iter().for_each(|store| successors.observe(URL, store, 90));
        successors
    }

    #[test]
    fn a_recovered_cluster_counts_until_its_member_has_no_data_or_joins_this_one() {
        let recovered = || open("other", RECOVERED, true);
        let silent = StoreState::Unknown { reason: "it is about to stop".to_owned() };
        for (answers, counts) in [
            (vec![recovered()], true),
            (vec![recovered(), silent, open("other", RECOVERED, false)], true),
            (vec![recovered(), StoreState::Empty], false),
            (vec![recovered(), open("own", 90, false)], false),
            (vec![open("other", RECOVERED, false)], false),
            (vec![open("other", 50_000, true)], false),
        ] {
            assert_eq!(after(&answers).first().is_some(), counts, "{answers:?}");
        }
    }

    #[test]
    fn the_file_counts_only_for_the_cluster_that_wrote_it() {
        let data_dir = tempfile::tempdir().expect("a directory");
        fs::create_dir(data_dir.path().join("member")).expect("ours");
        let written = after(&[open("other", RECOVERED, true)]);
        written.write(data_dir.path()).expect("it is written");
        assert_eq!(Successors::read(data_dir.path(), "own".to_owned()), written);
        assert_eq!(Successors::read(data_dir.path(), "later".to_owned()).first(), None);
    }
}
