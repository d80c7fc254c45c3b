// SPDX-License-Identifier: Apache-2.0
//! The end of a live migration: compares both sides, and opens Cairn for writes.
//!
//! Owns      the order of the last steps, and the fence at the source.
//! Holds     1. Cairn opens only at a revision at which both sides were equal, and which the source still had after
//!              the comparison. With `--compare-after`, that comparison follows the opening;
//!           2. a first comparison runs while clients write, so most differences show before anybody pauses;
//!           3. the fence is lifted if the cut-over fails before Cairn is asked to open.
//! Never     changes the source without `--fence`.

use super::{
    follow::Follower,
    sides::{at_source, at_target},
};
use crate::{
    failure::{Code, Failure, Outcome},
    flags::Values,
    json::Object,
    pairs::{Pairs, everything},
    source,
};
use cairn_core::mirror::Step;
use cairn_proto::etcdserverpb::{AlarmRequest, AlarmType, MemberListRequest, alarm_request::AlarmAction};
use std::time::{Duration, Instant};

/// The comparison begins after this share of the quiet time, and runs during the rest.
const QUIET_SHARE: u32 = 4;

pub struct CutOver {
    quiet_for: Duration,
    fence: bool,
    by_keys: bool,
    compares_after: bool,
    /// The last revision at which both sides were equal.
    equal_at: Option<i64>,
    /// How long the last comparison took.
    took: Duration,
    rehearsed: bool,
}

impl CutOver {
    /// Returns `None` without `--cut-over`.
    pub fn new(values: &Values) -> Outcome<Option<CutOver>> {
        if !values.switch("cut-over") {
            let idle = ["quiet-for", "fence", "compare-keys", "compare-after"]
                .into_iter()
                .find(|name| values.is_set(name));
            return idle
                .map_or(Ok(None), |name| Err(Failure::arguments(format!("--{name} needs --cut-over"))));
        }
        let (fence, by_keys) = (values.switch("fence"), values.switch("compare-keys"));
        if fence && values.is_set("quiet-for") {
            return Err(Failure::arguments("--fence does not wait: leave out --quiet-for"));
        }
        let quiet_for = if fence { Duration::ZERO } else { values.duration("quiet-for") };
        Ok(Some(CutOver {
            quiet_for,
            fence,
            by_keys,
            compares_after: values.switch("compare-after"),
            equal_at: None,
            took: Duration::ZERO,
            rehearsed: false,
        }))
    }

    /// Does what is due after a turn of the follower. Returns true once Cairn is open.
    pub async fn advance(&mut self, follower: &mut Follower<'_>) -> Outcome<bool> {
        if !self.rehearsed {
            self.rehearse(follower).await?;
            return Ok(false);
        }
        let paused_at = if self.fence { Instant::now() } else { follower.written_at };
        if paused_at.elapsed() < self.quiet_for / QUIET_SHARE {
            return Ok(false);
        }
        let settled = self.settle(follower).await;
        if settled != Ok(true) {
            let lifted = self.set_fence(follower, AlarmAction::Deactivate).await;
            lifted.map_err(|failure| {
                failure.at("the source may still be fenced (`alarm disarm` lifts that)")
            })?;
            return settled;
        }
        let revision = follower.revision();
        follower.target.step(Step::Open(())).await?;
        self.say_open(follower, revision, paused_at.elapsed())?;
        // Another attempt would find Cairn open, and report success.
        let confirmed = self.confirm(follower, revision).await;
        confirmed.map(|()| true).map_err(|failure| {
            Failure::new(failure.code, format!("after the opening: {failure}; Cairn stays open"))
        })
    }

    async fn rehearse(&mut self, follower: &mut Follower<'_>) -> Outcome {
        let revision = follower.revision();
        // Old versions of etcd do not hash at the compact revision.
        if revision > follower.target.standing.compact_revision {
            self.compare(follower, revision).await?;
        }
        self.rehearsed = true;
        let next = if self.fence { "fencing the source" } else { "waiting until the source's writers stop" };
        follower.report.event("ready", Object::new().raw("revision", revision), &format!("ready: {next}"))
    }

    /// Makes both sides equal, and compares them. Returns false if a write came between.
    async fn settle(&mut self, follower: &mut Follower<'_>) -> Outcome<bool> {
        if self.fence {
            self.set_fence(follower, AlarmAction::Activate).await?;
            follower.catch_up().await?;
        }
        let revision = follower.revision();
        let postponed = self.compares_after && revision > follower.target.standing.compact_revision;
        if !postponed && self.equal_at != Some(revision) {
            self.compare(follower, 0).await?;
        }
        if !postponed && self.equal_at != Some(revision) || follower.written_at.elapsed() < self.quiet_for {
            return Ok(false);
        }
        follower.copy_rest(true).await?;
        Ok(follower.source_revision().await? == revision)
    }

    /// Compares both sides at a revision. 0 means the target's, at which the source should be too.
    async fn compare(&mut self, follower: &mut Follower<'_>, asked: i64) -> Outcome {
        let revision = if asked == 0 { follower.revision() } else { asked };
        let began = Instant::now();
        let equal = if self.by_keys {
            let [mut from, mut to] = [&follower.source, &follower.target.client]
                .map(|side| Pairs::new(side, everything(revision)));
            Some(from.next_difference(&mut to).await?.is_none())
        } else {
            same_hash(follower, asked).await?
        };
        if equal == Some(false) {
            let mut text = format!(
                "source and target differ at revision {revision}: see `migrate verify --rev={revision}`"
            );
            if follower.target.standing.mirror.is_active() {
                text += "; Cairn stays closed, and --compare-keys cuts over if only the history differs";
            }
            return Err(Failure::new(Code::Different, text));
        }
        (self.equal_at, self.took) = (equal.map(|_| revision), began.elapsed());
        Ok(())
    }

    /// Under the alarm CORRUPT, etcd refuses every write and lets no lease expire.
    async fn set_fence(&self, Follower { source, .. }: &Follower<'_>, action: AlarmAction) -> Outcome {
        if !self.fence {
            return Ok(());
        }
        // Every run names the same member, so that it can lift the fence of an earlier one.
        let listed = source
            .soon(source.cluster().member_list(MemberListRequest::default()))
            .await
            .map_err(at_source)?;
        let member_id = listed.members.iter().map(|member| member.id).min().unwrap_or_default();
        let request = AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Corrupt as i32 };
        source.soon(source.maintenance().alarm(request)).await.map(drop).map_err(at_source)
    }

    fn say_open(&self, follower: &Follower<'_>, revision: i64, pause: Duration) -> Outcome {
        let pause_ms = pause.as_millis();
        let fields = Object::new().raw("revision", revision).raw("pause_ms", pause_ms);
        follower.report.event(
            "open",
            fields,
            &format!("Cairn is open at revision {revision}: writers paused for {pause_ms} ms"),
        )
    }

    /// Makes a postponed comparison, and checks that the source has stayed at the revision.
    async fn confirm(&mut self, follower: &mut Follower<'_>, revision: i64) -> Outcome {
        if self.equal_at != Some(revision) {
            self.compare(follower, revision).await?;
        }
        let (by, compare_ms) = (if self.by_keys { "keys" } else { "hashes" }, self.took.as_millis());
        let next = if self.fence { "the source stays fenced" } else { "stop the source now" };
        let fields = Object::new().raw("revision", revision).raw("compare_ms", compare_ms);
        follower.report.event(
            "equal",
            fields,
            &format!("the {by} are equal, compared in {compare_ms} ms; {next}"),
        )?;
        // The operator may have stopped the source already.
        match follower.source_revision().await {
            Ok(later) if later > revision => {
                let text = format!("the source took writes after revision {revision}, and Cairn lacks them");
                Err(Failure::new(Code::Different, text))
            }
            _ => Ok(()),
        }
    }
}

/// Returns whether the hashes are equal, or `None` if the source has moved on, so that they cover different revisions.
async fn same_hash(follower: &mut Follower<'_>, asked: i64) -> Outcome<Option<bool>> {
    let (from, to) =
        tokio::join!(source::hash(&follower.source, asked), source::hash(&follower.target.client, asked));
    let (from, mut to) = (from.map_err(at_source)?, to.map_err(at_target)?);
    if asked == 0 && follower.source_revision().await? != follower.revision() {
        return Ok(None);
    }
    if from.compact_revision > follower.target.standing.compact_revision {
        follower.target.step(Step::Compact(from.compact_revision)).await?;
        to = source::hash(&follower.target.client, 0).await.map_err(at_target)?;
    }
    Ok(Some(from.hash == to.hash))
}
