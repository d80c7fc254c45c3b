// SPDX-License-Identifier: Apache-2.0
//! Keeps the mirror level with the source, over one connection to each.
//!
//! Owns      the choice between snapshot and watch, and the copies of leases, users and compactions.
//! Holds     1. the users arrive before the keys, so the target never shows protected data without a login;
//!           2. the watch begins before the snapshot, so one snapshot is enough however fast the source compacts;
//!           3. the target has the lease `FIRST_COPY_LEASE` until it has all keys and leases for the first time.
//! Never     survives a failure: `live` creates a new one, which continues from the target's status.

use super::{
    copy::{self, SourceSnapshot},
    live::MigrationContext,
    sides::{at_source, at_target},
    spool::ChangeSpool,
    target::TargetCluster,
};
use crate::{
    connect::{Client, FIRST_KEY},
    failure::{Failure, Outcome},
    json::Object,
    pairs::everything,
    source::{self, ChangeWatcher},
};
use cairn_core::mirror::{FIRST_COPY_LEASE, LeasesStep, MirrorStep, RepeatStep};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

/// Above this lag a snapshot is faster than a watch: etcd sends at most 10,000 past revisions per second.
const WATCHED_LAG_MAX: i64 = 50_000;
/// How often leases, users and the compact revision are compared.
const REST_EVERY: Duration = Duration::from_secs(1);
/// The target is `following` if it gets the source's revisions within this time, if both are near.
const FOLLOWING_DELAY_MAX: Duration = Duration::from_secs(2);
/// A turn that keeps up has a read and a watch's response at the source, and about as many steps at the target.
const CALLS_PER_TURN: u32 = 2;
/// How many snapshots may be copied in a row without reaching `following`.
const SNAPSHOTS_MAX: u32 = 5;

pub(super) struct SourceFollower<'a> {
    pub context: &'a MigrationContext<'a>,
    pub source: Client,
    pub target: TargetCluster,
    /// When the source's revision was last seen to change.
    pub written_at: Instant,
    spool: Option<ChangeSpool>,
    /// Whether the watch began at a past revision. The source serves such a watch slowly until it has caught up.
    watches_history: bool,
    /// The granted TTLs of the leases that this follower has sent.
    leases: BTreeMap<i64, i64>,
    rest_at: Option<Instant>,
    /// How long the last turn and the one before it took to copy the source's revisions.
    delays: [Duration; 2],
    /// The shortest time that a linearizable read of the source has taken.
    source_latency: Option<Duration>,
    reported_following: bool,
}

impl<'a> SourceFollower<'a> {
    pub(super) fn new(context: &'a MigrationContext<'a>, source: Client, target: TargetCluster) -> Self {
        SourceFollower {
            context,
            source,
            target,
            written_at: Instant::now(),
            spool: None,
            watches_history: false,
            leases: BTreeMap::new(),
            rest_at: None,
            delays: [Duration::MAX; 2],
            source_latency: None,
            reported_following: false,
        }
    }

    pub(super) fn revision(&self) -> i64 {
        self.target.mirror_status.revision
    }

    pub(crate) fn lease_ids(&self) -> BTreeSet<i64> {
        self.leases.keys().copied().collect()
    }

    /// Returns whether the target is far behind and getting closer, so that waiting shortens the pause.
    pub(crate) fn is_gaining(&self) -> bool {
        let [last, before] = self.delays;
        last > self.following_delay_max() && last < before
    }

    /// Returns how long a turn may take while the target keeps up. No turn is faster than its calls.
    fn following_delay_max(&self) -> Duration {
        let latencies = self.source_latency.unwrap_or_default() + self.target.latency.unwrap_or_default();
        FOLLOWING_DELAY_MAX + CALLS_PER_TURN * latencies
    }

    /// Copies everything that the source has now, and shows the lag.
    pub(super) async fn advance(&mut self) -> Outcome {
        let began = Instant::now();
        self.catch_up().await?;
        self.delays = [began.elapsed(), self.delays[0]];
        let due = self.rest_at.is_none_or(|at| at.elapsed() >= REST_EVERY);
        if due {
            self.target.check_closed().await?;
            self.copy_rest(false).await?;
        }
        let follows = self.delays[0] <= self.following_delay_max()
            && self.spool.as_ref().is_some_and(|spool| !spool.has_ended());
        if !due && follows == self.reported_following {
            return Ok(());
        }
        let goal = self.source_revision().await?;
        if follows {
            self.context.snapshot_count.set(0);
        }
        self.show_lag(follows, goal)
    }

    fn show_lag(&mut self, follows: bool, goal: i64) -> Outcome {
        let revision = self.revision();
        let lag = goal - revision;
        let (name, words) = if follows { ("following", "following") } else { ("behind", "catching up") };
        let fields =
            Object::new().field("revision", revision).field("lag", lag).field("leases", self.leases.len());
        let text = format!("{words}: revision {revision}, lag {lag}");
        let has_changed = follows != self.reported_following;
        self.reported_following = follows;
        // A status may be left out, and a change of the state must not be.
        if has_changed {
            self.context.report.event(name, fields, &text)
        } else {
            self.context.report.status(name, fields, &text)
        }
    }

    pub(crate) async fn source_revision(&mut self) -> Outcome<i64> {
        let began = Instant::now();
        let header = self.source.now().await.map_err(at_source)?;
        self.source_latency = Some(began.elapsed().min(self.source_latency.unwrap_or(Duration::MAX)));
        Ok(header.revision)
    }

    /// Copies the revisions that the source has now.
    pub(super) async fn catch_up(&mut self) -> Outcome {
        let goal = self.source_revision().await?;
        let revision = self.revision();
        if goal < revision {
            return Err(Failure::error(format!(
                "the source is at revision {goal} and the target at {revision}: if the source was\n\
                 restored from a backup, begin again with an empty cluster"
            )));
        }
        if goal > revision {
            self.written_at = Instant::now();
        }
        let is_outrun = self.watches_history && goal - revision > WATCHED_LAG_MAX;
        if is_outrun && self.spool.as_ref().is_some_and(ChangeSpool::is_empty) {
            self.spool = None;
        }
        // After a failure the spool is gone, together with the changes that it had handed out.
        let mut spool = match self.spool.take() {
            Some(spool) => spool,
            None => self.watch(goal).await?,
        };
        let began = Instant::now();
        // A watch that has ended is read to its end, because its failure comes last.
        while self.revision() < goal || spool.has_ended() {
            let changes = spool.next(self.revision()).await?;
            let Some(first) = changes.first() else { continue };
            // A compaction can remove a deletion that old versions of etcd have not sent yet.
            if first.kv.mod_revision != self.revision() + 1 {
                return Err(at_source(Failure::transient("the watch left out a revision")));
            }
            self.target.step(MirrorStep::Repeat(RepeatStep { changes })).await?;
            self.written_at = Instant::now();
            if began.elapsed() > self.following_delay_max() {
                self.show_lag(false, goal.max(self.revision()))?;
            }
        }
        self.spool = Some(spool);
        Ok(())
    }

    /// Begins to watch the source. Also copies a snapshot if a watch cannot close the gap.
    async fn watch(&mut self, goal: i64) -> Outcome<ChangeSpool> {
        let revision = self.revision();
        let dir = self.context.work_dir;
        let reason = if revision == 1 {
            Some("")
        } else if source::is_compacted(&self.source, FIRST_KEY, revision).await.map_err(at_source)? {
            Some(": it has compacted revisions that Cairn lacks")
        } else if goal - revision > WATCHED_LAG_MAX {
            Some(": Cairn is far behind")
        } else {
            None
        };
        self.watches_history = reason.is_none();
        let Some(reason) = reason else {
            let changes =
                ChangeWatcher::after(&self.source, everything(revision)).await.map_err(at_source)?;
            return Ok(ChangeSpool::start(changes, dir));
        };
        // The same member makes the snapshot afterwards, so the watch begins no later than the snapshot ends.
        let spool = ChangeSpool::start(ChangeWatcher::from_now(&self.source).await.map_err(at_source)?, dir);
        self.copy_snapshot(goal, reason).await?;
        Ok(spool)
    }

    async fn copy_snapshot(&mut self, goal: i64, reason: &str) -> Outcome {
        let MigrationContext { report, snapshot_count, .. } = self.context;
        if snapshot_count.get() >= SNAPSHOTS_MAX {
            return Err(Failure::error(format!(
                "Cairn is still behind after {SNAPSHOTS_MAX} snapshots, because the source writes or\n\
                 compacts too fast: let it keep more history, or slow its writers"
            )));
        }
        let fields = Object::new().field("revision", self.revision());
        report.event("snapshot", fields, &format!("copying a snapshot of the source{reason}"))?;
        if self.revision() == 1 {
            // While this lease exists, `migrate force-open` refuses the half-copied cluster.
            let granted = BTreeMap::from([(FIRST_COPY_LEASE, 1)]);
            self.target.step(MirrorStep::Leases(LeasesStep { granted, ended: Vec::new() })).await?;
        }
        let snapshot = self.copy_users().await?;
        copy::send(snapshot, &mut self.target, goal, report).await?;
        snapshot_count.set(snapshot_count.get() + 1);
        let revision = self.revision();
        report.event(
            "copied",
            Object::new().field("revision", revision),
            &format!("copied up to revision {revision}"),
        )
    }

    /// Copies what has no revision for the last time. Returns whether the source has stayed the same meanwhile.
    pub(crate) async fn copy_last(&mut self) -> Outcome<bool> {
        self.copy_rest(true).await?;
        let mirror_status = self.target.mirror_status;
        let revision = self.source_revision().await?;
        let (auth, leases) =
            tokio::try_join!(source::auth_state(&self.source), source::lease_ids(&self.source))
                .map_err(at_source)?;
        let same_revision = revision == mirror_status.revision;
        let same_auth =
            auth.is_none_or(|auth| auth == (mirror_status.auth_enabled, mirror_status.auth_revision));
        let same_leases = leases == self.lease_ids();
        Ok(same_revision && same_auth && same_leases)
    }

    /// Copies what has no revision: users, leases and the compact revision. etcd 3.4 does not report whether its users
    /// changed, so they are copied again only the `last` time.
    async fn copy_rest(&mut self, last: bool) -> Outcome {
        let mirror_status = self.target.mirror_status;
        let auth = source::auth_state(&self.source).await.map_err(at_source)?;
        let needs_users = match auth {
            Some(auth) => auth != (mirror_status.auth_enabled, mirror_status.auth_revision),
            None => last,
        };
        if needs_users {
            self.copy_users().await?;
        }
        self.copy_leases(last).await?;
        let compaction = source::compaction_between(
            &self.source,
            FIRST_KEY,
            mirror_status.compact_revision.max(1),
            mirror_status.revision,
        );
        if let Some(revision) = compaction.await.map_err(at_source)? {
            self.target.step(MirrorStep::Compact(revision)).await?;
        }
        self.rest_at = Some(Instant::now());
        Ok(())
    }

    /// Copies users and roles from a new snapshot, and returns it.
    async fn copy_users(&mut self) -> Outcome<SourceSnapshot> {
        let snapshot = copy::fetch(&self.source, self.context.work_dir).await.map_err(at_source)?;
        self.target.step(MirrorStep::Users(snapshot.users()?)).await?;
        // The step has ended all tokens.
        self.target.client = self.context.sides.target.connect_to_one().await.map_err(at_target)?;
        Ok(snapshot)
    }

    /// A client may revoke a lease and grant its id again between two copies. So the `last` one asks for every TTL.
    async fn copy_leases(&mut self, last: bool) -> Outcome {
        let present = source::lease_ids(&self.target.client).await.map_err(at_target)?;
        let wanted = source::lease_ids(&self.source).await.map_err(at_source)?;
        self.leases.retain(|id, _| wanted.contains(id) && present.contains(id));
        let ids = wanted.into_iter().filter(|id| last || !self.leases.contains_key(id));
        let mut granted = source::lease_ttls(&self.source, ids).await.map_err(at_source)?;
        granted.retain(|id, ttl_s| self.leases.get(id).copied() != Some(*ttl_s));
        self.leases.extend(&granted);
        let ended: Vec<i64> = present.into_iter().filter(|id| !self.leases.contains_key(id)).collect();
        if granted.is_empty() && ended.is_empty() {
            return Ok(());
        }
        self.target.step(MirrorStep::Leases(LeasesStep { granted, ended })).await
    }
}
