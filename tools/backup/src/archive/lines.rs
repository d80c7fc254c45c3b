// SPDX-License-Identifier: Apache-2.0
//! Distinguishes the backup timelines of a target, and chooses one.
//!
//! Owns      that choice, and the name of a timeline's cluster.
//! Holds     a revision or a time never decides between clusters that ran side by side.
//! Never     reads the content of an object, so it needs no key.

use super::{
    catalog::LineCatalog,
    name::{ClusterHistory, LineId, ObjectId, ObjectName},
    object,
    reader::{ReadOptions, Target},
    times::time_brackets,
};
use crate::{error::Result, moment::Moment, storage::BackupStorage};

type Line = (LineId, LineCatalog);

/// Returns the name that the cluster had at the newest base, if it had one and that object is intact.
///
/// # Errors
/// If the target fails.
pub async fn cluster_name(
    storage: &BackupStorage,
    line: LineId,
    objects: &LineCatalog,
) -> Result<Option<String>> {
    let Some((base, parts)) = objects.whole_bases().next_back() else { return Ok(None) };
    let end = ObjectName(line, ObjectId::End(base, parts));
    let Some(bytes) = storage.get(end).await? else { return Ok(None) };
    let name = object::check(end, &bytes).map(|(header, _)| header.cluster_name).unwrap_or_default();
    Ok((!name.is_empty()).then(|| cairn_common::syntax::escape_bytes(name.as_bytes())))
}

/// Keeps the timelines that the options match.
pub(super) fn narrow(lines: &mut Vec<Line>, options: &ReadOptions, goal: Option<Moment>) {
    lines.retain(|(line, _)| options.line.is_none_or(|wanted| *line == wanted));
    let is_own = |line: LineId| options.cluster.is_some_and(|cluster| cluster.may_own(line));
    prefer(lines, |(line, _)| is_own(*line));
    if let Some(goal) = goal
        && lines.len() > 1
    {
        let reaching = Vec::from_iter(lines.iter().filter(|(_, objects)| reaches(objects, goal)));
        let ids = Vec::from_iter(reaching.iter().map(|(line, _)| *line));
        let periods = Vec::from_iter(reaching.iter().map(|(_, objects)| period(objects)));
        // The operator may mean a cluster that was lost just before the goal, while its copy ran on.
        let ran_beside = |objects: &LineCatalog| periods.iter().any(|other| overlap(period(objects), *other));
        prefer(lines, |(line, objects)| ids.contains(line) || (!is_own(*line) && ran_beside(objects)));
    }
    // A line that an older version began may be the cluster's too, but one with its name is.
    if let Some(ClusterHistory { history_id: Some(_), .. }) = options.cluster {
        prefer(lines, |(line, _)| line.is_named() && is_own(*line));
    }
}

/// Keeps the items that fit, unless none does.
fn prefer<T>(items: &mut Vec<T>, fits: impl Fn(&T) -> bool) {
    if items.iter().any(&fits) {
        items.retain(fits);
    }
}

pub(super) fn reaches(objects: &LineCatalog, goal: Moment) -> bool {
    let has_route = |target: Target| target.route_in(objects).is_some();
    match goal {
        Moment::Revision(revision) => has_route(Target::Revision(revision)),
        Moment::Second(second) => time_brackets(objects, second).into_iter().map(Target::Time).any(has_route),
        Moment::Ago(_) => unreachable!("the reader has counted it from now"),
    }
}

/// Returns the times of the oldest base and of the newest position, in Unix milliseconds.
fn period(objects: &LineCatalog) -> (i64, i64) {
    let last = objects.newest().unwrap_or_default().time_ms;
    (objects.bases.keys().next().map_or(last, |base| base.at.time_ms), last)
}

fn overlap(one: (i64, i64), other: (i64, i64)) -> bool {
    one.0 < other.1 && other.0 < one.1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layout::catalog::tests::line;

    /// Each timeline has one base and one segment. A revision is also its second.
    fn chosen(periods: &[(i64, i64)], revision: i64) -> Vec<u64> {
        let line_of = |((from, to), cluster_id): (&(i64, i64), u64)| {
            (LineId { cluster_id, number: 1 }, line(&[*from], &[(*from, *to)]))
        };
        let mut lines = Vec::from_iter(periods.iter().zip(0..).map(line_of));
        narrow(&mut lines, &ReadOptions::default(), Some(Moment::Revision(revision)));
        lines.iter().map(|(line, _)| line.cluster_id).collect()
    }

    #[test]
    fn a_goal_chooses_between_lines_that_followed_each_other() {
        assert_eq!(chosen(&[(1, 10), (20, 30)], 5), [0]);
        assert_eq!(chosen(&[(1, 10), (20, 30)], 25), [1]);
    }

    #[test]
    fn a_goal_does_not_choose_between_lines_that_ran_side_by_side() {
        assert_eq!(chosen(&[(1, 10), (8, 30), (40, 50)], 12), [0, 1]);
    }
}
