// SPDX-License-Identifier: Apache-2.0
//! Says why a point cannot be read, and which one can.
//!
//! Owns      the text of that error, and the search for the nearest whole point.
//! Holds     a point is offered only after all its objects were read.
//! Never     restores that point in place of the one that was asked for.

use super::{
    catalog::{LineCatalog, Route},
    chain::Fork,
    lines::cluster_name,
    name::{LineId, ObjectId, ObjectName, Position},
    object::ObjectFault,
    reader::{BackupReader, CachePolicy, FAULTS_MAX, ReadError, Target},
};
use crate::{
    error::{BackupError, Result},
    moment::Moment,
    storage::BackupStorage,
};
use cairn_cli::progress::{Progress, ProgressUnit};
use futures_util::TryStreamExt as _;

pub(crate) async fn no_single_line(
    storage: &BackupStorage,
    wanted: Option<LineId>,
    lines: &[(LineId, LineCatalog)],
) -> Result<BackupError> {
    let address = &storage.address;
    if lines.is_empty() {
        let of_line = wanted.map(|line| format!(" of the line {line}")).unwrap_or_default();
        return Ok(BackupError::other(format!("{address} has no continuous backup{of_line}")));
    }
    let mut lines = Vec::from_iter(lines);
    lines.sort_by_key(|(_, objects)| objects.newest().unwrap_or_default().time_ms);
    let mut text = format!("{address} has several lines of history: choose one with --line");
    for (line, objects) in lines {
        text += &format!("\n  {line}  up to {}", objects.newest().unwrap_or_default().describe());
        if let Some(name) = cluster_name(storage, *line, objects).await? {
            text += &format!("\n    of cluster {name}");
        }
    }
    Ok(BackupError::usage(text))
}

impl BackupReader {
    pub(super) async fn explain_failure(&mut self) -> Result<BackupError> {
        let mut reasons = if self.faults.is_empty() { self.holes() } else { Vec::new() };
        let offer = self.nearest_whole_point().await?;
        reasons.extend(self.faults());
        let goal = match (self.target, self.goal()) {
            (Target::Revision(revision), _) => Moment::Revision(revision).to_string(),
            (_, Some(goal)) => goal.to_string(),
            (_, None) => "the newest point".to_owned(),
        };
        let text = format!("{goal} cannot be read from {}", self.storage.address);
        let mut error =
            if reasons.is_empty() { BackupError::other(text) } else { BackupError::damaged(text) };
        for reason in reasons {
            error = error.and_line(format_args!("  {reason}"));
        }
        error = error.and_line(match offer {
            Some(at) if self.target.is_before(at) => {
                format!("the oldest whole point is {}: use --to {}", at.describe(), at.revision)
            }
            Some(at) => {
                format!("the newest whole point before it is {}: use --to {}", at.describe(), at.revision)
            }
            None => "no point of this line can be read".to_owned(),
        });
        for line in &self.other_lines {
            error = error.and_line(format_args!("another line of history has that point: add --line={line}"));
        }
        Ok(error)
    }

    pub(super) async fn explain_fork(&mut self, fork: Fork) -> Result<BackupError> {
        let [one, other] = fork.writers;
        let mut error = BackupError::damaged(format!(
            "{}/{} has two histories of revision {}: two copies of a member have written it",
            self.storage.address, self.line, fork.revision
        ));
        if let Some(revision) = self.revision_before_fork(fork).await? {
            error = error.and_line(format_args!(
                "the newest point that they share is revision {revision}: use --to {revision}"
            ));
        }
        error = error.and_line("a copy that ran on has a later timeline, which `cairnctl backup list` shows");
        if one != other {
            error = error.and_line(format_args!(
                "to keep one copy's writes, move all objects with -{one:08x} or all with -{other:08x} in their paths \
                 out of the target"
            ));
        }
        Ok(error)
    }

    /// A check reaches back only to its base, so the route to an earlier revision may show an earlier fork.
    async fn revision_before_fork(&mut self, mut fork: Fork) -> Result<Option<i64>> {
        loop {
            let revision = fork.revision - 1;
            self.target = Target::Revision(revision);
            let Some(route) = self.target.route_in(&self.objects) else { return Ok(None) };
            match self.locate(route).await {
                Ok(_) => return Ok(Some(revision)),
                Err(ReadError::Forked(earlier)) => {
                    assert!(earlier.revision <= revision, "the search for a fork ends");
                    fork = earlier;
                }
                Err(ReadError::Object(..) | ReadError::BeforeRoute(_)) => return Ok(None),
                Err(ReadError::Other(error)) => return Err(error),
            }
        }
    }

    /// Returns the route of the newest whole base before the target.
    fn last_early_route(&self) -> Option<Route> {
        let (base, parts) = self.objects.whole_bases().rfind(|(base, _)| !self.target.is_before(base.at))?;
        Some(self.objects.route(base, parts))
    }

    /// Names what the listing lacks on the way to the target.
    fn holes(&self) -> Vec<String> {
        let line = self.line;
        let route = self.last_early_route();
        let mut holes = Vec::new();
        for (base, objects) in &self.objects.bases {
            if self.target.is_before(base.at) || route.as_ref().is_some_and(|route| *base <= route.base) {
                continue;
            }
            holes.push(match objects.missing_part() {
                Some(number) => {
                    format!("{} {}", ObjectName(line, ObjectId::Part(*base, number)), ObjectFault::Missing)
                }
                None => format!("{line}/{base} has no end: it is unfinished, or that object is missing"),
            });
        }
        let Some(Route { end, .. }) = route else { return holes };
        let next =
            self.objects.segments.keys().find(|segment| segment.to > end && !end.includes(segment.from));
        holes.extend(next.map(|next| match next.from {
            Position { revision, index: 0, .. } => {
                format!("the changes from revision {} to {revision} were never saved, or are missing", end.revision)
            }
            Position { revision, index, .. } => format!(
                "{line}/changes/{revision:019}-{index}-* is missing, or has expired: it has the changes up to revision \
                 {revision}"
            ),
        }));
        holes
    }

    /// Returns the newest point before the target whose objects are all intact, or else the oldest one after it.
    async fn nearest_whole_point(&mut self) -> Result<Option<Position>> {
        while self.faults.len() < FAULTS_MAX {
            let oldest = || {
                let (base, parts) = self.objects.whole_bases().next()?;
                Some(Route { base, parts, segments: Vec::new(), end: base.at })
            };
            let Some(route) = self.last_early_route().or_else(oldest) else { break };
            let ids = Vec::from_iter(route.objects());
            let mut progress =
                Progress::new("checking another point", ProgressUnit::Things("objects"), ids.len() as u64);
            let checked = self
                .read_all(ids, CachePolicy::Skip)
                .map_ok(|_| progress.tick_and_draw(1))
                .try_collect::<()>()
                .await;
            match checked {
                Ok(()) => return Ok(Some(route.end)),
                Err(ReadError::Object(id, fault)) => self.exclude(id, fault),
                Err(ReadError::BeforeRoute(_) | ReadError::Forked(_)) => unreachable!("no point was located"),
                Err(ReadError::Other(error)) => return Err(error),
            }
        }
        Ok(None)
    }
}
