// SPDX-License-Identifier: Apache-2.0
//! The times that the leader's clock has shown twice.
//!
//! The marks of the timeline never decrease, so they record only what happened when a time came first.
//!
//! Owns      the steps back of the clock, and their record in the tree of single values.
//! Holds     1. a time that two revisions may share lies within a step;
//!           2. there are at most [`STEPS_MAX`] steps.
//! Never     reads a clock, or notices a step forward: that looks like a time without writes.

use bytes::Bytes;
use cairn_mvcc::{Batch, OpError, SmallTree};
use prost::Message;
use std::ops::RangeInclusive;

const RECORD_KEY: &[u8] = b"clock_steps";
const STEPS_MAX: usize = 256;
/// A clock that falls further was set ahead before, or will be again. So it does not show all the seconds in between.
pub(crate) const STEP_S_MAX: i64 = 3600;
/// The length of a step that only records where a clock has landed. A shorter one counts as clock skew.
const LANDING_S: i64 = 2;

/// The clock has shown the seconds after `after_second` and up to `until_second` twice, or will.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct ClockStep {
    #[prost(int64, tag = "1")]
    pub after_second: i64,
    #[prost(int64, tag = "2")]
    pub until_second: i64,
    /// The revision at which the clock went back.
    #[prost(int64, tag = "3")]
    pub revision: i64,
}

impl ClockStep {
    /// Returns the step of a clock that says `second`, if it has said `newest_second` before.
    pub(crate) fn between(newest_second: i64, second: i64, revision: i64) -> Option<ClockStep> {
        let until_second = newest_second.min(second.saturating_add(STEP_S_MAX));
        (second < newest_second).then_some(ClockStep { after_second: second, until_second, revision })
    }

    /// Returns the steps of a clock that says `second`, after it has been far ahead and has said all of `ahead`.
    pub(crate) fn from_far_ahead(ahead: RangeInclusive<i64>, second: i64, revision: i64) -> [ClockStep; 2] {
        let after_second = ahead.start().saturating_sub(STEP_S_MAX).max(second);
        [
            ClockStep { after_second, until_second: *ahead.end(), revision },
            ClockStep { after_second: second, until_second: second.saturating_add(LANDING_S), revision },
        ]
    }
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct ClockSteps {
    /// The oldest comes first.
    #[prost(message, repeated, tag = "1")]
    pub steps: Vec<ClockStep>,
}

impl ClockSteps {
    pub(crate) fn restore(pairs: &[(Bytes, Bytes)]) -> Result<ClockSteps, prost::DecodeError> {
        let stored = pairs.iter().find(|(key, _)| key == RECORD_KEY);
        stored.map_or(Ok(ClockSteps::default()), |(_, value)| ClockSteps::decode(&value[..]))
    }

    pub(crate) fn add(&mut self, step: ClockStep) {
        self.steps.push(step);
        if self.steps.len() > STEPS_MAX {
            // One wide step makes more times doubtful than two narrow ones, and never fewer.
            let second = self.steps.remove(1);
            let first = &mut self.steps[0];
            first.after_second = first.after_second.min(second.after_second);
            first.until_second = first.until_second.max(second.until_second);
        }
    }

    /// Adds the step of a clock that may only be on its way through the last one. Returns whether more seconds are
    /// doubtful now.
    pub(crate) fn add_or_widen(&mut self, step: ClockStep) -> bool {
        let covers =
            |last: &&mut ClockStep| (last.after_second..last.until_second).contains(&step.after_second);
        let Some(last) = self.steps.last_mut().filter(covers) else {
            self.add(step);
            return true;
        };
        let is_wider = step.until_second > last.until_second;
        last.until_second = last.until_second.max(step.until_second);
        is_wider
    }

    pub(crate) fn store(&self, batch: &mut Batch<'_>) -> Result<(), OpError> {
        batch.small_put(SmallTree::Meta, RECORD_KEY, self.encode_to_vec().into())?;
        Ok(())
    }
}
