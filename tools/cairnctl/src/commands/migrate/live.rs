// SPDX-License-Identifier: Apache-2.0
//! `migrate live` and `migrate force-open`.
//!
//! Owns      the attempts of a migration, and when it gives up.
//! Holds     1. all progress is in the target, so the same command continues after any interruption, on any machine;
//!           2. every failure, SIGINT and SIGTERM pass through `abort`, which deals with the fence.
//! Never     writes to a cluster that has data of its own.

use super::{
    abort::{AbortState, ActionsTaken},
    cut_over::{self, CutOver},
    follow::SourceFollower,
    sides::{ClusterPair, at_source},
    target::TargetCluster,
};
use crate::{
    commands::Invocation,
    connect::{Client, Connector},
    failure::{Failure, Outcome},
    json::Object,
    pairs::{PairPager, everything},
    report::EventReporter,
    source,
};
use cairn_cli::signals::StopSignals;
use cairn_core::mirror::{FIRST_COPY_LEASE, LeasesStep, MirrorPhase, MirrorStep, OTHER_SOURCE, OUT_OF_TURN};
use cairn_proto::errors;
use std::{
    cell::Cell,
    path::Path,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// The pause between two turns of the follower.
const STEP_PAUSE: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// A command that only follows leaves the target to another one for this long.
const YIELD_PAUSE: Duration = Duration::from_secs(2);
/// This many more signals cut the ending short. A wrapper such as `timeout` may pass one Ctrl-C on twice.
const SIGNALS_TO_GIVE_UP: u32 = 3;
/// The TTL of a lease whose keys arrived, but not the lease itself.
const UNKNOWN_TTL_S: i64 = 60;

/// What all parts of a migration share.
pub(super) struct MigrationContext<'a> {
    pub sides: ClusterPair,
    pub work_dir: &'a Path,
    pub report: EventReporter,
    /// How many snapshots were copied since the target last followed the source.
    pub snapshot_count: Cell<u32>,
}

impl MigrationContext<'_> {
    /// Says what could not be compared, and why.
    pub(super) fn skip(&self, what: &str, reason: &str) -> Outcome {
        report_skipped(&self.report, what, reason)
    }
}

pub(crate) fn report_skipped(report: &EventReporter, what: &str, reason: &str) -> Outcome {
    report.event("skipped", Object::new().optional("what", what), &format!("not compared: {what}: {reason}"))
}

struct LiveMigration<'a> {
    context: MigrationContext<'a>,
    cut_over: Option<CutOver>,
    actions: ActionsTaken,
    /// Whether both sides have answered once. Before that, a failure is most likely a wrong flag.
    begun: bool,
    failing_since: Option<Instant>,
}

pub(super) async fn live(call: Invocation) -> Outcome {
    let values = &call.values;
    let cut_over = CutOver::new(values)?;
    let report = EventReporter::new(values)?;
    let sides = ClusterPair::new(&call).await?;
    let mut signals = StopSignals::catch()?;
    let work_dir = Path::new(values.text("work-dir"));
    let context = MigrationContext { sides, work_dir, report, snapshot_count: Cell::new(0) };
    let mut migration = LiveMigration {
        context,
        cut_over,
        actions: ActionsTaken::default(),
        begun: false,
        failing_since: None,
    };
    let failure = tokio::select! {
        ended = migration.run(values.duration("retry-for")) => match ended {
            Ok(()) => return Ok(()),
            Err(failure) => failure,
        },
        signal = signals.recv() => Failure::new(signal.into(), "interrupted"),
    };
    let more_signals = async {
        for _ in 0..SIGNALS_TO_GIVE_UP {
            signals.recv().await;
        }
    };
    let ending = tokio::select! {
        ending = migration.end() => ending,
        () = more_signals => AbortState::UNKNOWN,
    };
    Err(ending.explain(failure))
}

impl LiveMigration<'_> {
    /// Makes attempts until one succeeds, or until they have failed for `retry_for`.
    async fn run(&mut self, retry_for: Duration) -> Outcome {
        // Before the migration has begun, each endpoint gets one attempt: the first may be frozen.
        let ClusterPair { source, target } = &self.context.sides;
        let endpoint_count = source.endpoints.len().max(target.endpoints.len());
        let mut first_attempts = 0;
        while let Err(failure) = self.attempt().await {
            // The mirror refuses a step with OTHER_SOURCE after another command has opened it.
            let may_pass = failure.transient || failure.is(errors::COMPACTED) || failure.is(OTHER_SOURCE);
            if !may_pass {
                return Err(failure);
            }
            if !self.begun {
                first_attempts += 1;
                if first_attempts >= endpoint_count {
                    return Err(failure);
                }
            }
            let failing_since = *self.failing_since.get_or_insert_with(Instant::now);
            if failing_since.elapsed() >= retry_for {
                return Err(Failure::error(failure.text));
            }
            self.context.report.status("retry", Object::new(), &format!("trying again: {failure}"))?;
            // The source's writers go on while this command waits for a side.
            if self.actions.fence.in_use && !self.actions.opening {
                self.end().await;
            }
            self.context.sides.source.rotate();
            self.context.sides.target.rotate();
            let yields = self.cut_over.is_none() && failure.is(OUT_OF_TURN);
            sleep(if yields { YIELD_PAUSE } else { RETRY_PAUSE }).await;
        }
        Ok(())
    }

    async fn end(&mut self) -> AbortState {
        // A command that only follows may run beside a cut-over, and must not lift the cut-over's fence.
        let adopts = self.cut_over.as_ref().is_some_and(|cut_over| cut_over.fences);
        AbortState::settle(&self.context.sides, &mut self.actions, adopts).await
    }

    /// Runs until Cairn is open, or until something fails.
    async fn attempt(&mut self) -> Outcome {
        let (source, target) = self.context.sides.connect().await?;
        let id = source.now().await.map_err(at_source)?.cluster_id;
        let mut target = TargetCluster::new(target).await?;
        target.is_cutting_over = self.cut_over.is_some();
        let mirror = target.mirror_status.mirror;
        match mirror.phase() {
            MirrorPhase::Unused => target.begin(id).await?,
            _ if mirror.source != id => {
                let other = mirror.source;
                return Err(Failure::error(format!(
                    "the target has the data of cluster {other:x}, and --from is cluster {id:x}"
                )));
            }
            MirrorPhase::Open => {
                self.actions.opening = true;
                let cut_over = self.cut_over.as_ref();
                return cut_over::repeat(cut_over, &self.context, (&source, &target), &mut self.actions)
                    .await;
            }
            MirrorPhase::Copying | MirrorPhase::Following => {}
        }
        if !self.begun {
            warn_of_cairn_source(&source).await;
        }
        self.begun = true;
        let mut follower = SourceFollower::new(&self.context, source, target);
        loop {
            follower.advance().await?;
            if let Some(cut_over) = &mut self.cut_over {
                let is_open = cut_over.advance(&mut follower, &mut self.actions).await?;
                if is_open {
                    return Ok(());
                }
            }
            self.failing_since = None;
            sleep(STEP_PAUSE).await;
        }
    }
}

/// The mirror copies only what etcd has too. Only Cairn answers a request for facts.
async fn warn_of_cairn_source(source: &Client) {
    if source.facts().await.is_ok() {
        eprintln!(
            "Warning: the source is Cairn, and its limits and cluster settings are not copied.\n\
             Compare `cairnctl limit list` and `cairnctl setting list` on both sides."
        );
    }
}

pub(crate) async fn force_open(call: Invocation) -> Outcome {
    if !call.arguments.is_empty() {
        return Err(Failure::arguments("migrate force-open takes no arguments: name Cairn with --endpoints"));
    }
    let report = EventReporter::new(&call.values)?;
    let mut target = TargetCluster::new(Connector::new(&call.values)?.connect_to_one().await?).await?;
    let known = source::lease_ids(&target.client).await?;
    match target.mirror_status.mirror.phase() {
        MirrorPhase::Following if !known.contains(&FIRST_COPY_LEASE) => {}
        MirrorPhase::Following | MirrorPhase::Copying => {
            return Err(Failure::error("this cluster has only a part of the keys: restore a backup instead"));
        }
        MirrorPhase::Unused | MirrorPhase::Open => {
            return Err(Failure::error("this cluster mirrors no other one, and is open"));
        }
    }
    // Leases arrive up to a second after their keys. A key without its lease would never expire.
    let revision = target.mirror_status.revision;
    let mut pairs = PairPager::new(&target.client, everything(revision));
    let mut leases = LeasesStep::default();
    while let Some(pair) = pairs.next().await? {
        if pair.lease != 0 && !known.contains(&pair.lease) {
            leases.granted.insert(pair.lease, UNKNOWN_TTL_S);
        }
    }
    target.step(MirrorStep::Leases(leases)).await?;
    target.step(MirrorStep::Open(())).await?;
    let text = format!("Cairn is open at revision {revision}: later writes of the source are lost");
    report.event("open", Object::new().field("revision", revision), &text)
}
