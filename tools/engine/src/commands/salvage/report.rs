// SPDX-License-Identifier: Apache-2.0
//! What `surgery salvage` says about the loss, and about the next steps.
//!
//! Owns      the fields of that report, its text, and the exit code.
//! Never     leaves out a lost key.

use cairn_common::text::shell_word;
use cairn_engine::inspect::{HiddenKeys, Store};
use cairn_mvcc::{KeyLoss, StoreLoss};
use serde::ser::SerializeMap as _;
use serde::{Serialize, Serializer};

use super::lockout::{LOGIN_FILE, Lockout};
use super::{LOST_LEASE_TTL_S, REPORT_FILE};
use crate::bytes::{escaped, put};
use crate::cli;
use crate::commands::damage::{KeyRange, TreeKey};
use crate::commands::founding::NewCluster;
use crate::commands::join::records_of;
use crate::commands::requests::{self, RequestRow};
use crate::commands::surgery::LostEntries;
use crate::commands::{CheckpointReport, next_step};
use crate::outcome::{Outcome, Soundness};
use crate::output::{Column, FactList, Output, StreamingTable, left, right};
use cairn_common::text::grouped;

const COLUMNS: &[Column] = &[left("STATE"), right("LOST REVISION"), right("KEPT REVISION"), left("KEY")];

#[derive(Serialize)]
pub(super) struct SalvageReport {
    pub operation: &'static str,
    pub from: String,
    pub to: String,
    pub checkpoint: CheckpointReport,
    pub applied_entries: u64,
    pub unreadable_revisions: Vec<(i64, i64)>,
    pub keys: Vec<AffectedKey>,
    pub key_ranges: Vec<KeyRange>,
    pub lost_records: Vec<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost: Option<LostEntries>,
    pub skipped_requests: Vec<RequestRow>,
    pub regranted_leases: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lockout: Option<Lockout>,
    /// Other members may have acknowledged later writes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_be_behind: bool,
    /// `None` for a `Database`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub new_cluster: Option<NewCluster>,
    pub start_flags: Vec<String>,
}

#[derive(Serialize)]
pub(super) struct AffectedKey {
    #[serde(flatten, serialize_with = "as_key")]
    key: Vec<u8>,
    state: &'static str,
    lost_revision: Option<i64>,
    kept_revision: Option<i64>,
}

fn as_key<S: Serializer>(key: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    let mut map = serializer.serialize_map(Some(1))?;
    put(&mut map, "key", key)?;
    map.end()
}

impl AffectedKey {
    fn new((key, KeyLoss { lost_revision, kept_revision }): (Vec<u8>, KeyLoss)) -> AffectedKey {
        let state = match (lost_revision, kept_revision) {
            (_, None) => "lost",
            (Some(_), Some(_)) => "stale",
            (None, Some(_)) => "may be stale",
        };
        AffectedKey { key, state, lost_revision, kept_revision }
    }
}

impl SalvageReport {
    /// Returns the report of a store alone, without a WAL.
    pub(super) fn new(
        args: &cli::SurgeryArgs,
        base: &Store,
        loss: StoreLoss,
        new_cluster: Option<NewCluster>,
    ) -> Outcome<Self> {
        let range = |keys: HiddenKeys| KeyRange {
            low: TreeKey::Bytes(keys.low),
            high: keys.high.map(TreeKey::Bytes),
        };
        Ok(SalvageReport {
            operation: "salvage",
            from: args.place.dir.display().to_string(),
            to: args.to.display().to_string(),
            checkpoint: CheckpointReport::from_store(base)?,
            applied_entries: 0,
            unreadable_revisions: loss.revisions,
            keys: loss.keys.into_iter().map(AffectedKey::new).collect(),
            key_ranges: loss.key_ranges.into_iter().map(range).collect(),
            lost_records: loss.small_trees.into_iter().map(records_of).collect(),
            lost: None,
            skipped_requests: Vec::new(),
            regranted_leases: Vec::new(),
            lockout: None,
            may_be_behind: false,
            new_cluster,
            start_flags: Vec::new(),
        })
    }

    fn losses_in_store(&self) -> usize {
        self.keys.len() + self.key_ranges.len() + self.lost_records.len()
    }

    pub(super) fn print(&self, output: &mut Output) -> Outcome {
        let may_lack_entries = self.lost.is_some() || self.may_be_behind;
        let loss_count = self.losses_in_store() as u64 + u64::from(may_lack_entries);
        let verdict = Soundness::from_damages(loss_count);
        if output.json {
            return output.json(self).map(|()| verdict);
        }
        if !self.keys.is_empty() {
            let mut table = StreamingTable::new(COLUMNS);
            let number =
                |revision: Option<i64>| revision.map_or("-".to_owned(), |revision| revision.to_string());
            for AffectedKey { key, state, lost_revision, kept_revision } in &self.keys {
                table.row(
                    output,
                    vec![(*state).into(), number(*lost_revision), number(*kept_revision), escaped(key)],
                )?;
            }
            table.end(output)?;
            output.line("")?;
        }
        if !self.skipped_requests.is_empty() {
            output.line("These requests follow a lost entry, and were not applied:")?;
            let mut table = StreamingTable::new(requests::COLUMNS);
            self.skipped_requests.iter().try_for_each(|request| table.row(output, request.cells()))?;
            table.end(output)?;
            output.line("")?;
        }
        self.facts().print(output)?;
        output.line("")?;
        if self.lockout.is_some() {
            output.line("A lost record may have restricted access. So authentication is on, and no")?;
            output.line("earlier user has a role. Grant roles again, or turn it off, with:")?;
            let file = shell_word(&format!("{}/member/{LOGIN_FILE}", self.to));
            output.line(&format!("  cairnctl --user \"$(cat {file})\" ...\n"))?;
        }
        if self.new_cluster.is_some() {
            let flags = Vec::from_iter(self.start_flags.iter().map(|flag| shell_word(flag)));
            output.line("Check the URLs below, and add the old member's other flags, such as TLS:")?;
            output.line(&format!("  cairn {}\n", flags.join(" \\\n    ")))?;
        }
        let result = if verdict == Soundness::Sound { "only history is lost" } else { "with losses" };
        output.line(&format!("salvaged to {}, {result}: {}", self.to, next_step(&self.to)))?;
        Ok(verdict)
    }

    fn facts(&self) -> FactList {
        let mut facts = FactList::default();
        let CheckpointReport { seq, revision, .. } = self.checkpoint;
        facts.add("checkpoint", format!("{seq} of {}, at revision {revision}", self.from));
        for (first, last) in &self.unreadable_revisions {
            facts.add("unreadable", format!("records of the revisions {first} to {last}"));
        }
        facts.add("lost or stale keys", format!("{} in the checkpoint", grouped(self.keys.len() as u64)));
        for KeyRange { low, high } in &self.key_ranges {
            let high = high.as_ref().map_or("the end".to_owned(), TreeKey::describe);
            facts.add("may lack more keys", format!("from {} to {high}", low.describe()));
        }
        for records in &self.lost_records {
            facts.add("lost records", *records);
        }
        for lease in &self.regranted_leases {
            facts.add("granted again", format!("lease {lease}, with a TTL of {LOST_LEASE_TTL_S} s"));
        }
        facts.add("WAL entries applied", grouped(self.applied_entries));
        if self.applied_entries > 0 && self.losses_in_store() > 0 {
            facts.add("", "those that depend on a loss may have had another effect");
        }
        if let Some(lost) = self.lost {
            facts.add("lost", lost.describe());
            facts.add("", "any key may be stale, because an unreadable entry does not name its keys");
            if !self.skipped_requests.is_empty() {
                facts.add("", "`engine wal dump --requests --data` has the values of the others");
            }
        }
        if self.may_be_behind {
            facts.add("may be lost", "later writes that other members have acknowledged");
            facts.add("  advice", "if their directories are left, run cairnctl recover with all");
        }
        for user in self.lockout.iter().flat_map(|lockout| &lockout.suspended) {
            user.add_to(&mut facts);
        }
        if let Some(cluster) = &self.new_cluster {
            cluster.facts(&mut facts);
        }
        facts.add("this report", format!("{}/member/{REPORT_FILE}", self.to));
        facts
    }
}
