// SPDX-License-Identifier: Apache-2.0
//! The end of a live migration: stops the source's writes, compares both sides, and opens Cairn.
//!
//! Owns      the order of the last steps.
//! Holds     1. Cairn opens only while the fence holds, or after the operator has said that the writers are stopped;
//!           2. Cairn opens only at a revision at which both sides were equal, and which the source still had after
//!              the comparison. With `--compare-after`, that comparison follows the opening;
//!           3. a first comparison runs while clients write, so most differences show before anybody pauses.
//! Never     lifts the fence: `abort` does, after any failure.

use super::{
    abort::ActionsTaken,
    audit::{self, EqualityProof, StateAtOpen},
    fence::{self, OtherMembers, fence_id},
    follow::SourceFollower,
    live::MigrationContext,
    sides::{any_member, at_source, at_target},
    target::TargetCluster,
};
use crate::{
    connect::Client,
    failure::{Failure, FailureCode, Outcome},
    flags::FlagValues,
    json::Object,
    pairs::{PairPager, everything},
    source,
};
use cairn_core::mirror::{MirrorStep, OTHER_SOURCE};
use cairn_proto::errors;
use std::time::{Duration, Instant};

/// Without a fence, the comparison begins after this share of the quiet time, and runs during the rest.
const QUIET_SHARE: u32 = 4;
/// How often the first comparison is tried. A compaction of the source can prevent it.
const REHEARSALS_MAX: u32 = 5;
/// How often one run fences the source. Each time pauses its writers.
const FENCES_MAX: u32 = 10;
/// How often the last copy is made under one fence. Users and roles can change under it.
const LAST_COPIES_MAX: u32 = 3;
/// How often the check for late writes is tried.
const LATE_CHECKS_MAX: u32 = 3;

pub(super) struct CutOver {
    quiet_for: Duration,
    pub fences: bool,
    by_keys: bool,
    compares_after: bool,
    /// The last revision at which both sides were equal.
    equal_at: Option<i64>,
    /// How long the last comparison took.
    took: Duration,
    rehearsal_count: u32,
    fence_count: u32,
    /// Set when the cut-over is ready. With `--writers-stopped`, no client may write after this revision.
    ready_at: Option<i64>,
}

impl CutOver {
    /// Returns `None` without `--cut-over`.
    pub(super) fn new(values: &FlagValues) -> Outcome<Option<CutOver>> {
        if !values.switch("cut-over") {
            let idle = ["quiet-for", "fence", "writers-stopped", "compare-keys", "compare-after"]
                .into_iter()
                .find(|name| values.is_set(name));
            return match idle {
                Some(name) => Err(Failure::arguments(format!("--{name} needs --cut-over"))),
                None => Ok(None),
            };
        }
        let fences = !values.switch("writers-stopped");
        if !fences && values.switch("fence") {
            return Err(Failure::arguments("--writers-stopped raises no fence: leave out --fence"));
        }
        let is_fence_false = values.is_set("fence") && !values.switch("fence");
        let waits = !fences || values.is_set("quiet-for") || is_fence_false;
        Ok(Some(CutOver {
            quiet_for: if waits { values.duration("quiet-for") } else { Duration::ZERO },
            fences,
            by_keys: values.switch("compare-keys"),
            compares_after: values.switch("compare-after"),
            equal_at: None,
            took: Duration::ZERO,
            rehearsal_count: 0,
            fence_count: 0,
            ready_at: None,
        }))
    }

    /// Does what is due after a turn of the follower. Returns true once Cairn is open.
    pub(super) async fn advance(
        &mut self,
        follower: &mut SourceFollower<'_>,
        actions: &mut ActionsTaken,
    ) -> Outcome<bool> {
        if follower.is_gaining() {
            return Ok(false);
        }
        let Some(ready_at) = self.ready_at else {
            self.rehearse(follower).await?;
            return Ok(false);
        };
        let paused_at = if self.fences {
            self.settle_fenced(follower, actions).await?
        } else {
            self.settle_unfenced(follower, ready_at).await?
        };
        let Some(paused_at) = paused_at else { return Ok(false) };
        assert!(!self.fences || actions.fence.in_use, "Cairn opens only under the fence");
        assert!(self.equal_at.is_some(), "Cairn opens only after a comparison");
        let mirror_status = follower.target.mirror_status;
        let opening = StateAtOpen {
            revision: mirror_status.revision,
            auth: (mirror_status.auth_enabled, mirror_status.auth_revision),
            leases: follower.lease_ids(),
            fenced: self.fences,
        };
        let requested_before = actions.opening;
        // This comes before the request, so that an interruption during it leaves the fence in place.
        actions.opening = true;
        let opened = follower.target.step(MirrorStep::Open(())).await;
        // A refusal, such as for an alarm at the target, is certain. A missing answer is not.
        let is_refused =
            opened.as_ref().is_err_and(|failure| !failure.transient && !failure.is(OTHER_SOURCE));
        if is_refused {
            actions.opening = requested_before;
        }
        opened?;
        report_open(follower.context, opening.revision, paused_at.elapsed())?;
        // The operator may have stopped the source by now, so another attempt could wait for long.
        self.confirm(follower, &opening).await.map_err(|failure| Failure { transient: false, ..failure })?;
        Ok(true)
    }

    async fn rehearse(&mut self, follower: &mut SourceFollower<'_>) -> Outcome {
        let revision = follower.revision();
        self.rehearsal_count += 1;
        match self.compare(follower, revision).await {
            // The source has compacted the revision. Old versions of etcd do not hash at the compact revision either.
            Err(failure) if failure.is(errors::COMPACTED) && self.rehearsal_count < REHEARSALS_MAX => {
                return Ok(());
            }
            Err(failure) if failure.is(errors::COMPACTED) => {
                follower.context.skip("history before the pause", "the source has compacted it")?;
            }
            other => other?,
        }
        self.ready_at = Some(follower.source_revision().await?);
        let next = match (self.fences, self.quiet_for.is_zero()) {
            (true, true) => "fencing the source",
            (true, false) => "waiting until the source's writers stop, then fencing it",
            (false, _) => "checking that the source is quiet",
        };
        let fields = Object::new().field("revision", revision);
        follower.context.report.event("ready", fields, &format!("ready: {next}"))
    }

    /// Fences the source, and makes both sides equal. Returns when the pause began, or `None` if it is too early.
    async fn settle_fenced(
        &mut self,
        follower: &mut SourceFollower<'_>,
        actions: &mut ActionsTaken,
    ) -> Outcome<Option<Instant>> {
        if follower.written_at.elapsed() < self.quiet_for {
            return Ok(None);
        }
        self.fence_count += 1;
        if self.fence_count > FENCES_MAX {
            return Err(Failure::error(format!("the cut-over failed under the fence {FENCES_MAX} times")));
        }
        let context = follower.context;
        let source = follower.source.clone();
        let others = OtherMembers::connect(&context.sides.source, &source).await.map_err(at_source)?;
        let id = fence_id(follower.target.cluster_id().await?);
        // The writers do not have to wait for what is copied before the fence.
        follower.catch_up().await?;
        let paused_at = Instant::now();
        actions.fence.raise(&source, id).await.map_err(at_source)?;
        report_fenced(context, &others).await?;
        for _ in 0..LAST_COPIES_MAX {
            follower.catch_up().await?;
            let is_compared = self.compare_last(follower).await?;
            if !is_compared {
                continue;
            }
            let is_unchanged = follower.copy_last().await?;
            if is_unchanged {
                // An alarm NOSPACE may have broken the fence since it was raised.
                fence::check(&source).await.map_err(at_source)?;
                return Ok(Some(paused_at));
            }
        }
        Err(at_source(Failure::transient(
            "it keeps changing under the fence: stop changes of users and roles",
        )))
    }

    /// Makes both sides equal while the source is quiet. Returns when the pause began, or `None` if it is too early.
    async fn settle_unfenced(
        &mut self,
        follower: &mut SourceFollower<'_>,
        ready_at: i64,
    ) -> Outcome<Option<Instant>> {
        if follower.revision() > ready_at {
            let written = source::last_write(&follower.source, ready_at).await.map_err(at_source)?;
            if written > ready_at {
                return Err(Failure::error(format!(
                    "a client wrote revision {written} to the source: stop that client, or\n\
                     leave out --writers-stopped"
                )));
            }
            // Only leases have ended.
            self.ready_at = Some(follower.revision());
        }
        if follower.written_at.elapsed() < self.quiet_for / QUIET_SHARE {
            return Ok(None);
        }
        let is_compared = self.compare_last(follower).await?;
        if !is_compared || follower.written_at.elapsed() < self.quiet_for {
            return Ok(None);
        }
        let is_unchanged = follower.copy_last().await?;
        Ok(is_unchanged.then_some(follower.written_at))
    }

    /// Makes the last comparison, unless it is postponed. Returns false if the source has moved on.
    async fn compare_last(&mut self, follower: &mut SourceFollower<'_>) -> Outcome<bool> {
        let revision = follower.revision();
        // Cairn never opens without any comparison.
        let postponed = self.compares_after
            && self.equal_at.is_some()
            && revision > follower.target.mirror_status.compact_revision;
        if !postponed && self.equal_at != Some(revision) {
            self.compare(follower, 0).await?;
        }
        Ok(postponed || self.equal_at == Some(revision))
    }

    /// Compares both sides at a revision. 0 means the target's, at which the source should be too.
    async fn compare(&mut self, follower: &mut SourceFollower<'_>, requested: i64) -> Outcome {
        let revision = if requested == 0 { follower.revision() } else { requested };
        let began = Instant::now();
        let equal = if self.by_keys {
            let mut from = PairPager::new(&follower.source, everything(revision));
            let mut to = PairPager::new(&follower.target.client, everything(revision));
            Some(from.next_difference(&mut to).await?.is_none())
        } else {
            same_hash(follower, requested).await?
        };
        if equal == Some(false) {
            let text = format!(
                "source and target differ at revision {revision}: see `migrate verify --rev={revision}`\n\
                 If only the history differs, --compare-keys cuts over."
            );
            return Err(Failure::new(FailureCode::Different, text));
        }
        self.equal_at = if equal == Some(true) { Some(revision) } else { None };
        self.took = began.elapsed();
        Ok(())
    }

    /// Makes a postponed comparison, and checks that the source has taken no write since the opening.
    async fn confirm(&mut self, follower: &SourceFollower<'_>, opening: &StateAtOpen) -> Outcome {
        let context = follower.context;
        let revision = opening.revision;
        let mut equality = if self.by_keys { EqualityProof::Keys } else { EqualityProof::Hashes };
        if self.equal_at != Some(revision) {
            let began = Instant::now();
            equality =
                audit::compare(&follower.source, &follower.target.client, revision, self.by_keys).await?;
            self.took = began.elapsed();
        }
        check_late_writes(context, opening).await?;
        let by = equality.subject();
        let compare_ms = self.took.as_millis();
        let next = if self.fences { "the source stays fenced" } else { "stop the source now" };
        let fields = Object::new().field("revision", revision).field("compare_ms", compare_ms);
        context.report.event(
            "equal",
            fields,
            &format!("the {by} are equal, compared in {compare_ms} ms; {next}"),
        )
    }
}

/// Checks the source after the opening, through any member. The operator may be stopping the members one by one.
async fn check_late_writes(context: &MigrationContext<'_>, opening: &StateAtOpen) -> Outcome {
    let mut attempts = 0;
    loop {
        attempts += 1;
        let source = match any_member(&context.sides.source).await {
            Err(failure) if failure.transient => {
                return context.skip("late writes", "the source no longer answers");
            }
            response => response.map_err(at_source)?.0,
        };
        match audit::check_source(context, &source, opening).await {
            Err(failure) if failure.transient && attempts < LATE_CHECKS_MAX => {}
            checked => return checked,
        }
    }
}

/// Ends a run that finds Cairn open: compares again, and fences a source that could still take writes.
pub(super) async fn repeat(
    cut_over: Option<&CutOver>,
    context: &MigrationContext<'_>,
    (source, target): (&Client, &TargetCluster),
    actions: &mut ActionsTaken,
) -> Outcome {
    // Without --cut-over, nothing tells whether the history was ever equal.
    let by_keys = cut_over.is_none_or(|cut_over| cut_over.by_keys);
    let (opening, equality) = audit::repeat_comparison(context, source, target, by_keys).await?;
    // The comparison comes first: a source with newer writes may be in use again, and then must not be fenced.
    if cut_over.is_some_and(|cut_over| cut_over.fences) && !fence::holds(source).await.map_err(at_source)? {
        let others = OtherMembers::connect(&context.sides.source, source).await.map_err(at_source)?;
        // A fence with the usual id would claim to have stood since the opening.
        let raised = actions.fence.raise(source, fence_id(!target.cluster_id().await?)).await;
        raised.map_err(|failure| {
            let advice = "If an older fence is still listed, end it with `etcdctl alarm disarm`.";
            Failure::error(format!("source: {failure}\n{advice}"))
        })?;
        report_fenced(context, &others).await?;
    }
    audit::check_source(context, source, &opening).await?;
    audit::report_over(context, opening.revision, equality)
}

/// Probes the other members of a fenced source, and says how many refuse writes.
async fn report_fenced(context: &MigrationContext<'_>, others: &OtherMembers) -> Outcome {
    let checked = 1 + others.check().await.map_err(at_source)?;
    let voters = others.voters;
    let rest = if checked < voters { "; the others get the fence by their log" } else { "" };
    let fields = Object::new().field("checked", checked).field("members", voters);
    context.report.event(
        "fenced",
        fields,
        &format!("fenced: {checked} of {voters} members refuse writes{rest}"),
    )
}

fn report_open(context: &MigrationContext<'_>, revision: i64, pause: Duration) -> Outcome {
    let pause_ms = pause.as_millis();
    let fields = Object::new().field("revision", revision).field("pause_ms", pause_ms);
    let text = format!("Cairn is open at revision {revision}: writers paused for {pause_ms} ms");
    context.report.event("open", fields, &text)
}

/// Returns whether the hashes are equal, or `None` if the source has moved on, so that they cover different revisions.
async fn same_hash(follower: &mut SourceFollower<'_>, requested: i64) -> Outcome<Option<bool>> {
    let (from, to) = tokio::join!(
        source::hash(&follower.source, requested),
        source::hash(&follower.target.client, requested)
    );
    let from = from.map_err(at_source)?;
    let mut to = to.map_err(at_target)?;
    if requested == 0 && follower.source_revision().await? != follower.revision() {
        return Ok(None);
    }
    if from.compact_revision > follower.target.mirror_status.compact_revision {
        follower.target.step(MirrorStep::Compact(from.compact_revision)).await?;
        to = source::hash(&follower.target.client, 0).await.map_err(at_target)?;
    }
    Ok(Some(from.hash == to.hash))
}
