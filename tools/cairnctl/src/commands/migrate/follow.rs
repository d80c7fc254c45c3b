// SPDX-License-Identifier: Apache-2.0
//! Keeps the mirror level with the source, over one connection to each.
//!
//! Owns      the choice between snapshot and watch, and the copies of leases, users and compactions.
//! Holds     the users arrive before the keys, so the target never shows protected data without a login.
//! Never     outlives a failure: `live` makes a new one, which continues from the target's standing.

use super::{
    copy::{self, Snapshot},
    sides::{Sides, at_source, at_target},
    target::{STEP_BYTES, Target},
};
use crate::{
    connect::{Client, FIRST_KEY},
    failure::{Failure, Outcome},
    json::Object,
    pairs::everything,
    report::Report,
    source::{self, Changes},
};
use cairn_core::mirror::{Leases, Repeat, Step};
use std::{
    collections::BTreeSet,
    path::Path,
    time::{Duration, Instant},
};

/// Above this lag a snapshot is faster than a watch: etcd sends at most 10,000 past revisions a second.
const WATCHED_LAG_MAX: i64 = 50_000;
/// How often leases, users and the compact revision are compared.
const REST_EVERY: Duration = Duration::from_secs(1);

pub struct Follower<'a> {
    pub source: Client,
    pub target: Target,
    pub report: &'a Report,
    /// When the source's revision was last seen to change.
    pub written_at: Instant,
    sides: &'a Sides,
    work_dir: &'a Path,
    changes: Option<Changes>,
    /// The leases that this follower has sent.
    leases: BTreeSet<i64>,
    rest_at: Option<Instant>,
}

impl<'a> Follower<'a> {
    pub fn new(
        sides: &'a Sides,
        source: Client,
        target: Target,
        work_dir: &'a Path,
        report: &'a Report,
    ) -> Self {
        Follower {
            source,
            target,
            report,
            written_at: Instant::now(),
            sides,
            work_dir,
            changes: None,
            leases: BTreeSet::new(),
            rest_at: None,
        }
    }

    pub fn revision(&self) -> i64 {
        self.target.standing.revision
    }

    /// Copies everything that the source has now, and shows the lag.
    pub async fn turn(&mut self) -> Outcome {
        self.catch_up().await?;
        if self.rest_at.is_some_and(|at| at.elapsed() < REST_EVERY) {
            return Ok(());
        }
        self.copy_rest(false).await?;
        let revision = self.revision();
        let lag = self.source_revision().await? - revision;
        let fields = Object::new().raw("revision", revision).raw("lag", lag).raw("leases", self.leases.len());
        self.report.status("following", fields, &format!("following: revision {revision}, lag {lag}"))
    }

    pub async fn source_revision(&self) -> Outcome<i64> {
        Ok(self.source.now().await.map_err(at_source)?.revision)
    }

    /// Copies the revisions that the source has now.
    pub async fn catch_up(&mut self) -> Outcome {
        let (goal, revision) = (self.source_revision().await?, self.revision());
        if goal < revision {
            return Err(Failure::error(format!(
                "the source is at revision {goal} and the target at {revision}: if the source was restored from a \
                 backup, begin again with an empty cluster"
            )));
        }
        if goal > revision {
            self.written_at = Instant::now();
        }
        let mut changes = match self.changes.take().filter(|_| goal - revision <= WATCHED_LAG_MAX) {
            Some(changes) => changes,
            None => self.watch(goal).await?,
        };
        while self.revision() < goal {
            let changes = changes.next(STEP_BYTES).await.map_err(at_source)?;
            self.target.step(Step::Repeat(Repeat { changes })).await?;
        }
        self.changes = Some(changes);
        Ok(())
    }

    /// Begins to watch the source. Copies a snapshot first if a watch cannot close the gap.
    async fn watch(&mut self, goal: i64) -> Outcome<Changes> {
        let revision = self.revision();
        let compacted = source::is_compacted(&self.source, FIRST_KEY, revision).await.map_err(at_source)?;
        if revision == 1 || compacted || goal - revision > WATCHED_LAG_MAX {
            self.report.event(
                "snapshot",
                Object::new().raw("revision", revision),
                "copying a snapshot of the source",
            )?;
            let snapshot = self.copy_users().await?;
            copy::send(snapshot, &mut self.target, goal, self.report).await?;
            let revision = self.revision();
            self.report.event(
                "copied",
                Object::new().raw("revision", revision),
                &format!("copied up to revision {revision}"),
            )?;
        }
        Changes::after(&self.source, everything(self.revision())).await.map_err(at_source)
    }

    /// Copies what has no revision: users, leases and the compact revision. etcd 3.4 does not tell whether its users
    /// changed, so they are copied again only the `last` time.
    pub async fn copy_rest(&mut self, last: bool) -> Outcome {
        let standing = self.target.standing;
        let auth = source::auth_state(&self.source).await.map_err(at_source)?;
        if auth.map_or(last, |auth| auth != (standing.auth_enabled, standing.auth_revision)) {
            self.copy_users().await?;
        }
        self.copy_leases().await?;
        let compaction = source::compaction_between(
            &self.source,
            FIRST_KEY,
            standing.compact_revision.max(1),
            standing.revision,
        );
        if let Some(revision) = compaction.await.map_err(at_source)? {
            self.target.step(Step::Compact(revision)).await?;
        }
        self.rest_at = Some(Instant::now());
        Ok(())
    }

    /// Copies users and roles from a new snapshot, and returns it.
    async fn copy_users(&mut self) -> Outcome<Snapshot> {
        let snapshot = copy::fetch(&self.source, self.work_dir).await?;
        self.target.step(Step::Users(snapshot.users()?)).await?;
        // The step has ended all tokens.
        self.target.client = self.sides.target.connect().await.map_err(at_target)?;
        Ok(snapshot)
    }

    async fn copy_leases(&mut self) -> Outcome {
        let present = source::lease_ids(&self.target.client).await.map_err(at_target)?;
        let wanted = source::lease_ids(&self.source).await.map_err(at_source)?;
        self.leases.retain(|id| wanted.contains(id) && present.contains(id));
        let granted = source::lease_ttls(&self.source, &wanted - &self.leases).await.map_err(at_source)?;
        self.leases.extend(granted.keys());
        let ended: Vec<i64> = present.difference(&self.leases).copied().collect();
        if granted.is_empty() && ended.is_empty() {
            return Ok(());
        }
        self.target.step(Step::Leases(Leases { granted, ended })).await
    }
}
