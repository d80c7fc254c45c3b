// SPDX-License-Identifier: Apache-2.0
//! Decides from the record of a history whether an answer of the reader is right.
//!
//! Owns      the meaning of "right" for a revision, a time and a time ago.
//! Holds     1. a time stands for a true moment at which the leader's clock has passed it;
//!           2. if the backup has saved two such moments with different keys, no answer is right.
//! Never     uses a mark, or the name of an object.

use crate::{
    clock::Passage,
    cluster::SKEW_MS_MAX,
    history::{Entry, History},
};
use cairn_backup::{files::Pairs, moment::Moment};
use cairn_insight::AccessRules;
use std::{collections::BTreeMap, ops::RangeInclusive};

/// A cluster notes each step back up to this size. After a larger one it cannot tell a leap from a pause.
const NOTED_STEP_MS_MAX: i64 = 3_590_000;

pub(crate) struct Question {
    pub goal: Option<Moment>,
    pub true_ms: i64,
    /// The last entry that the timeline had by then. It is 0 if the timeline has lost objects, which may have recorded
    /// a step.
    pub saved_index: u64,
    /// The revisions after which the timeline had no changes.
    pub last_revisions: Vec<i64>,
}

#[derive(Debug)]
pub(crate) struct Answer {
    pub revision: i64,
    pub pairs: Pairs,
    /// The leases and the access rules, unless only keys were asked for, or the reader has reported a doubt.
    pub state: Option<(BTreeMap<i64, i64>, AccessRules)>,
}

pub(crate) fn check(history: &History, question: &Question, answer: &Answer) -> Result<(), String> {
    if answer.revision > history.last().revision || answer.pairs != history.pairs_at(answer.revision) {
        return Err(format!("revision {} has other keys", answer.revision));
    }
    let mut moments = match question.goal {
        Some(Moment::Revision(revision)) if revision != answer.revision => {
            return Err("another revision".to_owned());
        }
        None | Some(Moment::Revision(_)) => vec![i64::MIN..=i64::MAX],
        Some(Moment::Second(second)) => moments_of(history, question, second * 1000)?,
        Some(Moment::Ago(seconds)) => moments_ago(history, question, seconds)?,
    };
    let mut steps_back = history.clock.steps.iter().filter(|step| step.by_ms < 0);
    let is_at_a_step_back =
        steps_back.any(|step| revision_before(history, step.true_ms) == Some(answer.revision));
    if is_at_a_step_back || question.last_revisions.contains(&answer.revision) {
        // No later mark tells the time. So that of the member counts, which may be a little ahead.
        for moment in &mut moments {
            *moment = moment.start().saturating_sub(SKEW_MS_MAX)..=*moment.end();
        }
        if let Some(Moment::Second(second)) = question.goal {
            let passages = history.clock.passages(second * 1000 - SKEW_MS_MAX, question.true_ms);
            moments.extend(passages.iter().map(|passage| passage.true_ms..=passage.true_ms + SKEW_MS_MAX));
        }
    }
    let has_revision = |entry: &&Entry| entry.revision == answer.revision;
    let mut fitting = moments
        .iter()
        .filter(|moment| current_in(history, moment).any(|entry| has_revision(&entry)))
        .peekable();
    if fitting.peek().is_none() {
        return Err(format!("revision {} was not current at any of {moments:?}", answer.revision));
    }
    let Some((leases, access)) = &answer.state else { return Ok(()) };
    // The time of a whole state is that of a member, which may be a little off.
    let widened = |moment: &RangeInclusive<i64>| {
        moment.start().saturating_sub(SKEW_MS_MAX)..=moment.end().saturating_add(SKEW_MS_MAX)
    };
    let mut entries = fitting.flat_map(|moment| current_in(history, &widened(moment))).filter(has_revision);
    if entries.any(|entry| entry.state.leases == *leases && entry.state.access == *access) {
        return Ok(());
    }
    Err(format!("revision {} has other leases or users: {leases:?}, at {moments:?}", answer.revision))
}

/// Returns the entries that were the last one just before some moment of a true time.
fn current_in<'h>(history: &'h History, true_ms: &RangeInclusive<i64>) -> std::slice::Iter<'h, Entry> {
    let count_before = |true_ms: i64| history.log.partition_point(|entry| entry.true_ms < true_ms).max(1);
    history.log[count_before(*true_ms.start()) - 1..count_before(*true_ms.end())].iter()
}

fn revision_before(history: &History, true_ms: i64) -> Option<i64> {
    current_in(history, &(true_ms..=true_ms)).next().map(|entry| entry.revision)
}

/// Returns the true time up to which the timeline surely has the history.
fn saved_ms(history: &History, question: &Question) -> i64 {
    history.log.iter().rfind(|entry| entry.index <= question.saved_index).map_or(0, |entry| entry.true_ms)
}

/// Returns the true moments that a time may stand for.
fn moments_of(
    history: &History,
    question: &Question,
    time_ms: i64,
) -> Result<Vec<RangeInclusive<i64>>, String> {
    let mut passages = history.clock.passages(time_ms, question.true_ms + SKEW_MS_MAX);
    let saved = history.log[0].true_ms..saved_ms(history, question);
    let shown: Vec<Passage> =
        passages.iter().copied().filter(|each| !each.is_leap && saved.contains(&each.true_ms)).collect();
    for pair in shown.windows(2) {
        let [first, second] = [pair[0].true_ms, pair[1].true_ms];
        let mut steps = history.clock.steps.iter().filter(|step| (first..=second).contains(&step.true_ms));
        let is_noted = steps.all(|step| step.by_ms >= -NOTED_STEP_MS_MAX);
        if is_noted && revision_before(history, first) != revision_before(history, second) {
            return Err(format!("the clock has shown {time_ms} twice: {shown:?}"));
        }
    }
    // After a step back that is too large to be noted, a later leap may be taken for the time.
    let is_unnoted_after = |passage: &Passage| {
        history
            .clock
            .steps
            .iter()
            .any(|step| step.true_ms > passage.true_ms && step.by_ms < -NOTED_STEP_MS_MAX)
    };
    if !shown.iter().all(is_unnoted_after) {
        passages.retain(|passage| !passage.is_leap);
    }
    Ok(passages.iter().map(|passage| passage.true_ms..=passage.true_ms).collect())
}

fn moments_ago(
    history: &History,
    question: &Question,
    seconds: i64,
) -> Result<Vec<RangeInclusive<i64>>, String> {
    let then_ms = question.true_ms - seconds * 1000;
    // A step forward looks like a pause, and a line tells nothing of a step after its end.
    let known = history.log[0].true_ms..saved_ms(history, question);
    let mut steps = history.clock.steps.iter().filter(|step| step.true_ms >= then_ms - 1000);
    if steps.any(|step| step.by_ms > 0 || !known.contains(&step.true_ms)) {
        let second = history.clock.at(question.true_ms).div_euclid(1000) - seconds;
        return moments_of(history, question, second * 1000);
    }
    // A time means the start of its second.
    Ok(vec![then_ms - 1000..=then_ms])
}
