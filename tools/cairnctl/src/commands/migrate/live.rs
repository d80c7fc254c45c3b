// SPDX-License-Identifier: Apache-2.0
//! `migrate live` and `migrate force-open`.
//!
//! Owns      the attempts of a migration, and when it gives up.
//! Holds     all progress is in the target, so the same command continues after any interruption, on any machine.
//! Never     writes to a cluster that has data of its own.

use super::{
    cut_over::CutOver,
    follow::Follower,
    sides::{Sides, at_source},
    target::Target,
};
use crate::{
    commands::Call,
    failure::{Failure, Outcome},
    json::Object,
    pairs::{Pairs, everything},
    report::Report,
    source,
};
use cairn_core::mirror::{Leases, Phase, Step};
use cairn_proto::errors;
use std::{
    path::Path,
    time::{Duration, Instant},
};
use tokio::time::sleep;

/// The pause between two turns of the follower.
const TURN_PAUSE: Duration = Duration::from_millis(20);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The TTL of a lease whose keys arrived, but not the lease itself.
const UNKNOWN_TTL_S: i64 = 60;

struct Migration<'a> {
    sides: Sides,
    cut_over: Option<CutOver>,
    work_dir: &'a Path,
    report: Report,
    /// Whether both sides have answered once. Before that, a failure is most likely a wrong flag.
    begun: bool,
    failing_since: Option<Instant>,
}

pub async fn live(call: Call) -> Outcome {
    let values = &call.values;
    let (cut_over, report, sides) = (CutOver::new(values)?, Report::new(values)?, Sides::new(&call)?);
    let work_dir = Path::new(values.text("work-dir"));
    let mut migration = Migration { sides, cut_over, work_dir, report, begun: false, failing_since: None };
    while let Err(failure) = migration.attempt().await {
        if !migration.begun || !(failure.transient || failure.is(errors::COMPACTED)) {
            return Err(failure);
        }
        if migration.failing_since.get_or_insert_with(Instant::now).elapsed() >= values.duration("retry-for")
        {
            return Err(Failure::error(format!("{failure}; the same command continues from here")));
        }
        migration.report.status("retry", Object::new(), &format!("trying again: {failure}"))?;
        migration.sides.source.rotate();
        migration.sides.target.rotate();
        sleep(RETRY_PAUSE).await;
    }
    Ok(())
}

impl Migration<'_> {
    /// Runs until Cairn is open, or until something fails.
    async fn attempt(&mut self) -> Outcome {
        let (source, target) = self.sides.connect().await?;
        let id = source.now().await.map_err(at_source)?.cluster_id;
        let mut target = Target::new(target).await?;
        let mirror = target.standing.mirror;
        match mirror.phase() {
            Phase::Unused => target.begin(id).await?,
            _ if mirror.source != id => {
                let other = mirror.source;
                return Err(Failure::error(format!(
                    "the target has the data of cluster {other:x}, and --from is cluster {id:x}"
                )));
            }
            Phase::Open => {
                return self.report.event("over", Object::new(), "the migration is over: Cairn is open");
            }
            Phase::Copying | Phase::Following => {}
        }
        self.begun = true;
        let mut follower = Follower::new(&self.sides, source, target, self.work_dir, &self.report);
        loop {
            follower.turn().await?;
            if let Some(cut_over) = &mut self.cut_over
                && cut_over.advance(&mut follower).await?
            {
                return Ok(());
            }
            self.failing_since = None;
            sleep(TURN_PAUSE).await;
        }
    }
}

pub async fn force_open(call: Call) -> Outcome {
    if !call.arguments.is_empty() {
        return Err(Failure::arguments("migrate force-open takes no arguments: name Cairn with --endpoints"));
    }
    let (report, mut target) = (Report::new(&call.values)?, Target::new(call.client().await?).await?);
    match target.standing.mirror.phase() {
        Phase::Following => {}
        Phase::Copying => {
            return Err(Failure::error("this cluster has only a part of the keys: restore a backup instead"));
        }
        Phase::Unused | Phase::Open => {
            return Err(Failure::error("this cluster mirrors no other one, and is open"));
        }
    }
    // Leases arrive up to a second after their keys. A key without its lease would never expire.
    let (revision, known) = (target.standing.revision, source::lease_ids(&target.client).await?);
    let (mut pairs, mut leases) = (Pairs::new(&target.client, everything(revision)), Leases::default());
    while let Some(pair) = pairs.next().await? {
        if pair.lease != 0 && !known.contains(&pair.lease) {
            leases.granted.insert(pair.lease, UNKNOWN_TTL_S);
        }
    }
    target.step(Step::Leases(leases)).await?;
    target.step(Step::Open(())).await?;
    let text = format!("Cairn is open at revision {revision}: later writes of the source are lost");
    report.event("open", Object::new().raw("revision", revision), &text)
}
