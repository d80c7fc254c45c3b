// SPDX-License-Identifier: Apache-2.0
//! Finds a member of etcd that has skipped a write, which it may begin to do after it was hashed.
//!
//! Owns      that verdict, and the file that keeps its evidence: the last positions of the other members.
//! Holds     a restart loses at most the last second of evidence, because the only healthy member may be down by then.

use super::{
    Takeover,
    compare::Verdict,
    in_thread,
    progress::RunningPosition,
    survey::{ClusterSurvey, name_of},
};
use cairn_engine::io::{FileAccess, ReplaceOptions, TempName, replace_file};
use cairn_proto::etcdserverpb as pb;
use cairn_takeover::{DataDirs, DatabasePosition, Layout, Result, TakeoverError};
use prost::Message;
use std::{
    collections::BTreeMap, convert::Infallible, io::ErrorKind, os::unix::fs::MetadataExt as _, time::Duration,
};
use tokio::time::sleep;
use tracing::warn;

const SAVE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, PartialEq, Message)]
struct SavedPositions {
    /// When this member's database was last written. The rest is void if etcd has run on it since, or after a restore.
    #[prost(int64, tag = "1")]
    database_modified_ns: i64,
    #[prost(btree_map = "uint64, message", tag = "2")]
    positions: BTreeMap<u64, RunningPosition>,
    #[prost(uint64, repeated, tag = "3")]
    equal_ids: Vec<u64>,
}

impl ClusterSurvey {
    fn reported_position(&self, member: &pb::Member) -> Option<DatabasePosition> {
        self.answer_of(member)?.as_ref().ok()?.position
    }

    /// Returns whether a member has had the hash of this one's history, in this process or an earlier one.
    fn was_equal(&self, id: u64) -> bool {
        match self.verdict_on(id) {
            Some(Verdict::Same | Verdict::SameAsOthers) => true,
            Some(Verdict::Differs(_) | Verdict::AuthDiffers | Verdict::Behind) => false,
            Some(Verdict::Incomparable | Verdict::Failed(_)) | None => {
                self.equal_before_restart.contains(&id)
            }
        }
    }

    /// A member from another history accuses nobody. One that is not compared yet does, until its verdict comes.
    fn may_accuse(&self, member: &pb::Member) -> bool {
        self.was_equal(member.id) || (self.verdict_on(member.id).is_none() && self.is_up(member))
    }

    /// Describes another member with more revisions than the entries after this one's position can have made.
    fn find_skipped_writes(&self, member: &pb::Member) -> Option<String> {
        let bound = self.answer_of(member).and_then(|answer| answer.as_ref().ok()?.committed_bound);
        let last_answer = self.positions.get(&member.id).map(|running| running.applied);
        let known = [self.reported_position(member), bound, last_answer];
        self.members.iter().filter(|other| other.id != member.id && self.may_accuse(other)).find_map(
            |other| {
                let running = self.positions.get(&other.id).map(|running| running.committed);
                let ahead = self.reported_position(other).or(running)?;
                let own = known.into_iter().flatten().find(|own| own.cannot_reach(ahead))?;
                let [own, ahead] =
                    [own, ahead].map(|at| format!("revision {} at index {}", at.revision, at.index));
                Some(format!("it has {own}, and {} has {ahead}", name_of(other)))
            },
        )
    }

    pub(crate) fn has_skipped_writes(&self, id: u64) -> bool {
        self.members.iter().any(|member| member.id == id && self.find_skipped_writes(member).is_some())
    }

    /// Returns the swapped members that have skipped writes.
    pub(crate) fn skipping_ids(&self) -> Vec<u64> {
        let swapped = self.members.iter().filter(|member| self.stage_of(member).is_some());
        swapped.map(|member| member.id).filter(|id| self.has_skipped_writes(*id)).collect()
    }

    /// Repeats what another member says about this one, which cannot see its own skipped writes.
    pub(crate) fn accusation_obstacle(&self, own_id: u64) -> Option<String> {
        let text = "another member reports that this one has skipped writes: see `cairnctl status` there";
        self.reports().any(|(_, report)| report.skipping_ids.contains(&own_id)).then(|| text.to_owned())
    }

    pub(crate) fn skipping_obstacle(&self) -> Option<String> {
        self.members.iter().filter(|member| self.is_up(member)).find_map(|member| {
            let how = self.find_skipped_writes(member)?;
            Some(format!(
                "{} has skipped writes ({how}): with etcd on all members, replace the one that `etcdctl endpoint \
                 hashkv --cluster` shows to be wrong. If writes have stopped, swapping the other members resumes them",
                name_of(member)
            ))
        })
    }

    fn positions_to_save(&self, database_modified_ns: i64) -> SavedPositions {
        let equal_ids = self.positions.keys().copied().filter(|id| self.was_equal(*id)).collect();
        SavedPositions { database_modified_ns, positions: self.positions.clone(), equal_ids }
    }
}

/// Two restores of one snapshot can have the same revision, index and term, so only the file tells them apart.
#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
fn database_modified_ns(dirs: &DataDirs) -> i64 {
    let file = dirs.etcd_database().metadata();
    file.map_or(0, |file| file.mtime().wrapping_mul(1_000_000_000).wrapping_add(file.mtime_nsec()))
}

impl Takeover {
    /// Takes over what an earlier process has seen.
    #[allow(clippy::disallowed_methods, reason = "no member runs yet")]
    pub(super) fn load_positions(&self) -> Result<()> {
        let path = Layout::of(&self.dirs).positions_file();
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            bytes => bytes.map_err(TakeoverError::io(&path))?,
        };
        let damage =
            |_| std::io::Error::other("it is corrupt: delete it while all other members are running");
        let saved = SavedPositions::decode(&bytes[..]).map_err(damage).map_err(TakeoverError::io(&path))?;
        if saved.database_modified_ns == database_modified_ns(&self.dirs) {
            self.survey.send_modify(|survey| {
                survey.positions = saved.positions;
                survey.equal_before_restart = saved.equal_ids;
            });
        }
        Ok(())
    }

    /// Saves the positions whenever they change, until the caller drops this future.
    #[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
    pub(super) async fn keep_saving_positions(&self) -> Infallible {
        let dirs = self.dirs.clone();
        let modified_ns = in_thread(move || database_modified_ns(&dirs)).await;
        let mut saved = self.survey.borrow().positions_to_save(modified_ns);
        loop {
            sleep(SAVE_INTERVAL).await;
            let current = self.survey.borrow().positions_to_save(modified_ns);
            if current == saved {
                continue;
            }
            let dirs = self.dirs.clone();
            let content = current.encode_to_vec();
            let options = ReplaceOptions {
                access: FileAccess::Shared,
                temp_name: TempName::Extension("positions.tmp"),
                ..Default::default()
            };
            let save = move || replace_file(&Layout::of(&dirs).positions_file(), &content, options);
            if let Err(error) = in_thread(save).await {
                warn!(%error, "cannot save the positions of etcd's members: restart only while all of them run");
            }
            saved = current;
        }
    }
}
