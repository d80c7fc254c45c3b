// SPDX-License-Identifier: Apache-2.0
//! Brings the mirror up to a snapshot of the source. Only a snapshot has the compacted past and the password hashes.
//!
//! Owns      the snapshot's file, which has no name and so ends with the process, and its division into steps.
//! Holds     any snapshot continues any mirror of its cluster, also one that has fallen behind a compaction.
//! Never     has more than a few steps in memory. Behind a compaction it also holds the names of the keys.

use super::{
    sides::at_target,
    target::{STEP_BYTES, TargetCluster},
};
use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    image,
    json::Object,
    pairs::{PairPager, everything},
    report::EventReporter,
};
use bytes::Bytes;
use cairn_core::mirror::{LeapStep, MirrorChange, MirrorStep, RepeatStep, UsersStep};
use cairn_etcd::EtcdDatabase;
use cairn_proto::etcdserverpb::RangeRequest;
use prost::Message as _;
use std::{collections::BTreeSet, fs::File, mem::take, path::Path};
use tokio::sync::mpsc;

/// The most steps that are made and not sent yet.
const STEPS_WAITING_MAX: usize = 2;

pub(super) type SourceSnapshot = EtcdDatabase<File>;

/// Makes a file without a name, so that not even a killed run leaves it behind.
pub(crate) fn work_file(dir: &Path) -> Outcome<File> {
    tempfile::tempfile_in(dir)
        .map_err(|error| Failure::from(error).at(format_args!("--work-dir {}", dir.display())))
}

pub(super) async fn fetch(client: &Client, dir: &Path) -> Outcome<SourceSnapshot> {
    let file = work_file(dir)?;
    image::fetch(client, &file).await?;
    Ok(EtcdDatabase::open(file)?)
}

/// Returns the users and roles of a cluster, with the hashes of their passwords.
pub(super) async fn users(client: &Client, dir: &Path) -> Outcome<UsersStep> {
    Ok(fetch(client, dir).await?.users()?)
}

/// Returns whether users, passwords and roles are the same. Old versions of etcd store no options for a user.
pub(crate) fn same_users(one: &UsersStep, other: &UsersStep) -> bool {
    let [users, others] =
        [one, other].map(|side| side.users.iter().map(|user| (&user.name, &user.password, &user.roles)));
    users.eq(others) && one.roles == other.roles
}

/// Sends the revisions of the snapshot that the target lacks. `goal` is the source's revision, for the status.
pub(super) async fn send(
    snapshot: SourceSnapshot,
    target: &mut TargetCluster,
    goal: i64,
    report: &EventReporter,
) -> Outcome {
    let after = target.mirror_status.revision;
    let leaps = after < snapshot.compact_revision();
    let keys = if leaps { keys(target).await? } else { BTreeSet::new() };
    let (steps, mut made) = mpsc::channel(STEPS_WAITING_MAX);
    let cutter = StepSplitter {
        at: after,
        compact: snapshot.compact_revision(),
        stale: Vec::new(),
        changes: Vec::new(),
        bytes: 0,
        steps,
    };
    let cutting = tokio::task::spawn_blocking(move || cutter.cut(&snapshot, keys));
    while let Some(step) = made.recv().await {
        target.step(step).await?;
        let revision = target.mirror_status.revision;
        let goal = goal.max(revision);
        let fields = Object::new().field("revision", revision).field("lag", goal - revision);
        report.status("copying", fields, &format!("copying: revision {revision} of {goal}"))?;
    }
    cutting.await.map_err(|error| Failure::error(error.to_string()))?
}

async fn keys(target: &TargetCluster) -> Outcome<BTreeSet<Bytes>> {
    let request = RangeRequest { keys_only: true, ..everything(target.mirror_status.revision) };
    let mut pairs = PairPager::new(&target.client, request);
    let mut keys = BTreeSet::new();
    while let Some(pair) = pairs.next().await.map_err(at_target)? {
        keys.insert(pair.key);
    }
    Ok(keys)
}

/// Returns those of the target's keys whose pairs at `revision` the source has compacted away.
fn stale_keys(snapshot: &SourceSnapshot, revision: i64, mut keys: BTreeSet<Bytes>) -> Outcome<Vec<Bytes>> {
    if !keys.is_empty() {
        snapshot.changes::<Failure>(|change| {
            if change.revision.main <= revision {
                keys.remove(change.kv.key);
            }
            Ok(())
        })?;
    }
    Ok(keys.into_iter().collect())
}

/// Cuts changes into steps of whole revisions: leaps up to the compact revision, and repeats after it.
struct StepSplitter {
    /// The target's revision after the steps so far.
    at: i64,
    compact: i64,
    stale: Vec<Bytes>,
    changes: Vec<MirrorChange>,
    bytes: usize,
    steps: mpsc::Sender<MirrorStep>,
}

impl StepSplitter {
    fn cut(mut self, snapshot: &SourceSnapshot, keys: BTreeSet<Bytes>) -> Outcome {
        self.stale = stale_keys(snapshot, self.at, keys)?;
        let last = snapshot.changes::<Failure>(|change| {
            let revision = change.revision.main;
            if revision <= self.at {
                return Ok(());
            }
            let before = self.changes.last().map_or(revision, |before| before.kv.mod_revision);
            // No step is both a leap and a repeat, and no step ends inside a revision.
            let passes_compaction = self.at < self.compact && revision > self.compact;
            let is_full = self.bytes >= STEP_BYTES && before < revision;
            if passes_compaction {
                self.end_step(self.compact)?;
            } else if is_full {
                self.end_step(before)?;
            }
            let change = MirrorChange::of(change);
            self.bytes += change.encoded_len();
            self.changes.push(change);
            Ok(())
        })?;
        if self.at < last { self.end_step(last) } else { Ok(()) }
    }

    fn end_step(&mut self, to: i64) -> Outcome {
        assert!(to > self.at, "a step must advance the target: from {} to {to}", self.at);
        let changes = take(&mut self.changes);
        let step = if to <= self.compact {
            MirrorStep::Leap(LeapStep {
                to,
                stale: take(&mut self.stale),
                kept: changes,
                last: to == self.compact,
            })
        } else {
            MirrorStep::Repeat(RepeatStep { changes })
        };
        self.at = to;
        self.bytes = 0;
        self.steps.blocking_send(step).map_err(|_| Failure::transient("the copy was given up"))
    }
}
