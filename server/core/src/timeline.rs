// SPDX-License-Identifier: Apache-2.0
//! Which revision was current at which second.
//!
//! The leader stamps the first entry that it appends in each second of its clock. The state turns each stamp into a
//! mark. So the times cost no write of their own, and all members have the same.
//!
//! Owns      the bytes of a stamp, the marks, and their records in the tree of single values.
//! Holds     1. the seconds of the marks never fall, and their revisions rise;
//!           2. there are at most [`MARKS_MAX`] marks;
//!           3. a build without times ignores stamps and records, and gets the same keys, leases and users.
//! Never     reads a clock.

use crate::{
    Command,
    clock_steps::{ClockStep, ClockSteps, STEP_S_MAX},
    limits::entry::LimitEntry,
};
use bytes::Bytes;
use cairn_mvcc::{Batch, OpError, SmallTree};
use prost::Message;
use std::collections::VecDeque;

/// The maximum number of marks. A second without a new revision needs none. They take about 1 MB in the store.
pub(crate) const MARKS_MAX: usize = 1 << 18;
const MARKS_PER_RECORD: usize = 64;
const KEY_PREFIX: &[u8] = b"times/";

/// The key of the field 15,300 of `InternalRaftRequest`, which has eight bytes.
const STAMP_KEY: [u8; 3] = [0xa1, 0xbc, 0x07];

/// Returns the bytes of a request with a stamp before them, or `None` if its own first bytes must stay first.
pub(crate) fn stamped(second: i64, request: &[u8]) -> Option<Bytes> {
    (!request.is_empty() && !LimitEntry::is_in(request))
        .then(|| [&STAMP_KEY[..], &second.to_le_bytes(), request].concat().into())
}

/// Returns a stamped request that changes nothing in any build.
pub(crate) fn bare_stamp(second: i64) -> Bytes {
    stamped(second, &Command::LeaseCheckpoint(Default::default()).encode(0)).expect("it is no limit")
}

pub(crate) fn stamp_of(entry: &[u8]) -> Option<i64> {
    Some(i64::from_le_bytes(*entry.strip_prefix(&STAMP_KEY)?.first_chunk()?))
}

pub(crate) fn without_stamp(entry: &[u8]) -> &[u8] {
    entry.strip_prefix(&STAMP_KEY).and_then(|stamp| stamp.get(size_of::<i64>()..)).unwrap_or(entry)
}

/// The time of the revisions after `revision`, up to that of the next mark.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TimeMark {
    /// Unix time.
    pub second: i64,
    pub revision: i64,
    /// If false, they were written in this second or later: the leader kept no times, or its clock was behind.
    pub is_exact: bool,
}

/// Up to [`MARKS_PER_RECORD`] marks. Each number is the difference to the one before.
#[derive(Clone, PartialEq, Message)]
struct MarksRecord {
    #[prost(int64, repeated, tag = "1")]
    seconds: Vec<i64>,
    #[prost(int64, repeated, tag = "2")]
    revisions: Vec<i64>,
    #[prost(bool, repeated, tag = "3")]
    are_exact: Vec<bool>,
    #[prost(uint64, tag = "4")]
    term: u64,
    #[prost(uint64, tag = "5")]
    applied_term: u64,
}

/// What a stamp has changed in memory.
struct TimelineChange {
    /// How many of the first marks need not be stored again.
    unchanged: usize,
    has_new_step: bool,
}

/// The marks of a store.
#[derive(Default, PartialEq, Debug)]
pub struct Timeline {
    marks: VecDeque<TimeMark>,
    /// The number of the record that has the first mark.
    first_record: u64,
    /// The term of the entry that changed the marks last.
    term: u64,
    /// The newest term of which a build with times has applied an entry.
    applied_term: u64,
    steps: ClockSteps,
}

impl Timeline {
    /// Loads the marks among the pairs of the tree of single values.
    pub(crate) fn restore(pairs: &[(Bytes, Bytes)]) -> Result<Timeline, prost::DecodeError> {
        let mut timeline = Timeline { steps: ClockSteps::restore(pairs)?, ..Timeline::default() };
        for (key, value) in pairs {
            let Some(number) = key.strip_prefix(KEY_PREFIX).and_then(<[u8]>::first_chunk) else { continue };
            if timeline.marks.is_empty() {
                timeline.first_record = u64::from_be_bytes(*number);
            }
            let record = MarksRecord::decode(&value[..])?;
            let mut second = 0_i64;
            let mut revision = 0_i64;
            for ((seconds, revisions), is_exact) in
                record.seconds.iter().zip(record.revisions).zip(record.are_exact)
            {
                second = second.wrapping_add(*seconds);
                revision = revision.wrapping_add(revisions);
                timeline.marks.push_back(TimeMark { second, revision, is_exact });
            }
            timeline.term = record.term;
            timeline.applied_term = record.applied_term.max(record.term);
        }
        Ok(timeline)
    }

    /// Compares the marks with the store, which has applied an entry of `term` and has `revision`. A build without
    /// times may have applied entries since the last mark. Their revisions were then written in any later second.
    pub(crate) fn notice_missed_entries(&mut self, term: u64, revision: i64) {
        let Some(last) = self.marks.back_mut() else { return };
        if term > self.applied_term && revision > last.revision {
            last.is_exact = false;
        }
    }

    /// Takes note of the first entry of a leader, which has no request.
    pub(crate) fn begin_term(&mut self, term: u64, batch: &mut Batch<'_>) -> Result<(), OpError> {
        if self.marks.is_empty() || term <= self.applied_term {
            return Ok(());
        }
        self.applied_term = term;
        self.store((self.marks.len() - 1) / MARKS_PER_RECORD, batch)
    }

    /// Returns the marks in order, from the one that gives the time of `revision`, or else from the first.
    pub fn from_revision(&self, revision: i64) -> impl Iterator<Item = TimeMark> {
        self.marks
            .range(self.marks.partition_point(|mark| mark.revision < revision).saturating_sub(1)..)
            .copied()
    }

    /// Returns the marks in order, from the last one before `second`, or else from the first.
    pub fn from_second(&self, second: i64) -> impl Iterator<Item = TimeMark> {
        self.marks.range(self.marks.partition_point(|mark| mark.second < second).saturating_sub(1)..).copied()
    }

    pub(crate) fn newest_second(&self) -> Option<i64> {
        self.marks.back().map(|mark| mark.second)
    }

    /// Returns the steps back of the leader's clock. It says `second` now, at `revision`, which may show one more.
    pub fn clock_steps(&self, second: i64, revision: i64) -> Vec<ClockStep> {
        self.steps.steps.iter().copied().chain(self.step_to(second, revision)).collect()
    }

    fn step_to(&self, second: i64, revision: i64) -> Option<ClockStep> {
        ClockStep::between(self.newest_second()?, second, revision)
    }

    /// Takes note of a request of this term, before it is applied. Without a stamp, only the first of a term matters:
    /// it shows that the leader keeps no times.
    pub(crate) fn record(
        &mut self,
        stamp: Option<i64>,
        term: u64,
        batch: &mut Batch<'_>,
    ) -> Result<(), OpError> {
        if stamp.is_none() && (term == self.term || self.marks.is_empty()) {
            return Ok(());
        }
        let records_before = self.marks.len().div_ceil(MARKS_PER_RECORD);
        self.term = term;
        self.applied_term = term;
        let TimelineChange { unchanged, has_new_step } = self.apply(stamp, batch.revision());
        if has_new_step {
            self.steps.store(batch)?;
        }
        // There may be fewer marks than before. `store` then removes the records that have none left.
        let records_end = records_before.max(self.marks.len().div_ceil(MARKS_PER_RECORD));
        for number in unchanged / MARKS_PER_RECORD..records_end {
            self.store(number, batch)?;
        }
        if self.marks.len() > MARKS_MAX {
            batch.small_delete(SmallTree::Meta, &self.key_of(0))?;
            self.marks.drain(..MARKS_PER_RECORD);
            self.first_record += 1;
        }
        Ok(())
    }

    /// Leaves all revisions so far without a time. The newest mark remains, for the next ones.
    pub(crate) fn forget_past(&mut self, batch: &mut Batch<'_>) -> Result<(), OpError> {
        let record_count = self.marks.len().div_ceil(MARKS_PER_RECORD);
        let newest = self.marks.back().map(|newest| TimeMark { revision: batch.revision(), ..*newest });
        self.marks = VecDeque::from_iter(newest);
        (0..record_count).try_for_each(|number| self.store(number, batch))
    }

    /// Takes note of a stamp that follows `revision`, in memory alone. It is for models of a cluster.
    pub fn note_stamp(&mut self, second: i64, revision: i64) {
        self.apply(Some(second), revision);
    }

    fn apply(&mut self, stamp: Option<i64>, revision: i64) -> TimelineChange {
        // A mark without a revision goes next, but the clock has shown its second.
        let newest_second = self.newest_second();
        let mut has_new_step = false;
        if let Some((second, newest_second)) = stamp.zip(newest_second) {
            has_new_step = self.note_fall(newest_second, second, revision);
        }
        TimelineChange { unchanged: self.add(stamp, revision), has_new_step }
    }

    /// Records the seconds that come twice if the clock has fallen to `second`. Returns whether there are new ones.
    fn note_fall(&mut self, newest_second: i64, second: i64, revision: i64) -> bool {
        let Some(step) = ClockStep::between(newest_second, second, revision) else { return false };
        let Some(past) = self.marks_before_wrong_future(second) else { return self.steps.add_or_widen(step) };
        for step in ClockStep::from_far_ahead(self.marks[past].second..=newest_second, second, revision) {
            self.steps.add(step);
        }
        true
    }

    /// Changes the marks. Returns how many of the first ones need not be stored again.
    fn add(&mut self, stamp: Option<i64>, revision: i64) -> usize {
        self.marks.pop_back_if(|last| last.revision >= revision);
        if let Some(second) = stamp {
            self.forget_future(second);
        }
        let unchanged = self.marks.len().saturating_sub(1);
        match (stamp, self.marks.back()) {
            (Some(second), last) if last.is_none_or(|last| last.second <= second) => {
                self.marks.push_back(TimeMark { second, revision, is_exact: true });
            }
            (_, Some(&TimeMark { second, is_exact: true, .. })) => {
                self.marks.push_back(TimeMark { second, revision, is_exact: false });
            }
            _ => {}
        }
        unchanged
    }

    /// Forgets marks that lie far in the future, unless they are most of all. Otherwise time would stand still for
    /// years after one leader with a wrong date. A clock that says 1970 is outvoted.
    fn forget_future(&mut self, second: i64) {
        let Some(past) = self.marks_before_wrong_future(second) else { return };
        self.marks.truncate(past + 1);
        self.marks[past] =
            TimeMark { second: self.marks[past - 1].second, is_exact: false, ..self.marks[past] };
    }

    /// Returns how many marks lie up to `second`, if those after it are wrong.
    fn marks_before_wrong_future(&self, second: i64) -> Option<usize> {
        let past = self.marks.partition_point(|mark| mark.second <= second);
        let is_far = self.newest_second()?.saturating_sub(second) > STEP_S_MAX;
        (is_far && past > self.marks.len() / 2).then_some(past)
    }

    fn key_of(&self, record: usize) -> Vec<u8> {
        [KEY_PREFIX, &(self.first_record + record as u64).to_be_bytes()].concat()
    }

    /// Writes a record, or removes it if it has no marks.
    fn store(&self, number: usize, batch: &mut Batch<'_>) -> Result<(), OpError> {
        let mut record =
            MarksRecord { term: self.term, applied_term: self.applied_term, ..MarksRecord::default() };
        let mut second = 0;
        let mut revision = 0;
        for mark in self.marks.iter().skip(number * MARKS_PER_RECORD).take(MARKS_PER_RECORD) {
            record.seconds.push(mark.second.wrapping_sub(second));
            record.revisions.push(mark.revision - revision);
            record.are_exact.push(mark.is_exact);
            second = mark.second;
            revision = mark.revision;
        }
        if record.seconds.is_empty() {
            batch.small_delete(SmallTree::Meta, &self.key_of(number))?;
        } else {
            batch.small_put(SmallTree::Meta, &self.key_of(number), record.encode_to_vec().into())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_engine::{Db, InstallId, Options, sim::SimVfs};
    use cairn_mvcc::{PutOp, SCHEMA, Store};
    use std::{path::Path, sync::Arc};

    /// Makes one revision for each stamp and term. Checks that the store has the same marks as the memory.
    fn timeline_of(
        requests: impl IntoIterator<Item = (Option<i64>, u64)>,
    ) -> (Timeline, Vec<(Bytes, Bytes)>) {
        let (disk, mut options) = (SimVfs::new(), Options::default());
        disk.stop_recording();
        options.vfs = Arc::new(disk);
        let db = Db::create(Path::new("/d"), SCHEMA, InstallId(1), options).expect("a new store");
        let (mut store, mut timeline) = (Store::open(db).expect("opens"), Timeline::default());
        let mut batch = store.batch().expect("begins");
        for (stamp, term) in requests {
            timeline.record(stamp, term, &mut batch).expect("writes");
            let put = PutOp { key: "k".into(), value: Some(Bytes::new()), lease: Some(0), prev_kv: false };
            batch.put(&put, &|_| true).expect("applies");
        }
        batch.commit(1, 1).expect("commits");
        let pairs = store.reader().small_scan(SmallTree::Meta).expect("reads");
        assert!(Timeline::restore(&pairs).expect("decodes") == timeline);
        (timeline, pairs)
    }

    fn marks(requests: &[(Option<i64>, u64)]) -> Vec<(i64, i64, bool)> {
        let (timeline, _) = timeline_of(requests.iter().copied());
        timeline.from_revision(0).map(|mark| (mark.second, mark.revision, mark.is_exact)).collect()
    }

    fn stamps(seconds: &[i64]) -> Vec<(i64, i64, bool)> {
        marks(&Vec::from_iter(seconds.iter().map(|second| (Some(*second), 1))))
    }

    #[test]
    fn a_stamp_tells_the_time_of_all_requests_until_the_next() {
        assert_eq!(marks(&[(Some(10), 1), (None, 1), (Some(15), 1)]), [(10, 1, true), (15, 3, true)]);
    }

    #[test]
    fn the_revisions_of_a_leader_without_times_have_none() {
        let requests = [(Some(10), 1), (None, 2), (None, 3), (Some(20), 4)];
        assert_eq!(marks(&requests), [(10, 1, true), (10, 2, false), (20, 4, true)]);
    }

    #[test]
    fn time_stands_still_while_the_clock_is_behind() {
        assert_eq!(stamps(&[100, 90, 91, 101]), [(100, 1, true), (100, 2, false), (101, 4, true)]);
        let with_1970 = stamps(&[50_000, 50_001, 7, 50_002]);
        assert_eq!(with_1970, [(50_000, 1, true), (50_001, 2, true), (50_001, 3, false), (50_002, 4, true)]);
    }

    #[test]
    fn the_seconds_that_came_twice_are_known() {
        let steps = |seconds: &[i64], now: i64| {
            let (timeline, _) = timeline_of(seconds.iter().map(|second| (Some(*second), 1)));
            let steps = timeline.clock_steps(now, 99);
            Vec::from_iter(steps.iter().map(|step| (step.after_second, step.until_second, step.revision)))
        };
        assert_eq!(steps(&[100, 90, 91, 101], 101), [(90, 100, 2)]);
        assert_eq!(steps(&[100, 90, 150, 95], 150), [(90, 150, 2)]);
        assert_eq!(steps(&[100], 90), [(90, 100, 99)], "nothing was written since the step");
        assert_eq!(steps(&[50_000, 50_001, 7, 50_002], 50_002), [(7, 3607, 3)]);
        assert_eq!(steps(&[10, 11, 12, 900_000, 900_001, 13], 13), [(896_400, 900_001, 6), (13, 15, 6)]);
    }

    #[test]
    fn a_step_counts_also_if_nothing_was_written_before_it() {
        let mut timeline = Timeline::default();
        for (second, revision) in [(100, 1), (200, 2), (150, 2)] {
            timeline.note_stamp(second, revision);
        }
        assert_eq!(
            timeline.clock_steps(300, 2),
            [ClockStep { after_second: 150, until_second: 200, revision: 2 }]
        );
    }

    #[test]
    fn the_revisions_that_a_build_without_times_has_applied_have_none() {
        let is_exact_at_start = |term, revision| {
            let (mut timeline, _) = timeline_of([(Some(10), 3)]);
            timeline.notice_missed_entries(term, revision);
            timeline.marks[0].is_exact
        };
        assert!(is_exact_at_start(3, 9), "this build has applied the last term");
        assert!(is_exact_at_start(4, 1), "nothing was written");
        assert!(!is_exact_at_start(4, 9));
    }

    #[test]
    fn a_wrong_date_in_the_future_is_forgotten() {
        let after_it = stamps(&[10, 11, 12, 900_000, 900_001, 13]);
        assert_eq!(after_it[2..], [(12, 3, true), (12, 4, false), (13, 6, true)]);
        let over_records = stamps(&Vec::from_iter((0..300).chain(900_000..900_200).chain([300])));
        assert_eq!(over_records[300..], [(299, 301, false), (300, 501, true)]);
    }

    #[test]
    fn the_oldest_marks_make_room() {
        let seconds = MARKS_MAX as i64 + 1000;
        let (timeline, pairs) = timeline_of((0..seconds).map(|second| (Some(second), 1)));
        assert!((MARKS_MAX - MARKS_PER_RECORD..=MARKS_MAX).contains(&timeline.marks.len()));
        assert_eq!(timeline.from_second(i64::MAX).next().map(|mark| mark.second), Some(seconds - 1));
        assert!(pairs.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>() < 1 << 20);
    }

    #[test]
    fn a_build_without_times_reads_a_stamped_request_as_it_was() {
        let put =
            Command::Put(cairn_proto::etcdserverpb::PutRequest { key: "k".into(), ..Default::default() });
        let entry = stamped(-5, &put.encode(9)).expect("it takes a stamp");
        assert_eq!((stamp_of(&entry), stamp_of(&put.encode(9))), (Some(-5), None));
        assert_eq!((crate::command::request_id(&entry), Command::decode(entry).ok()), (Some(9), Some(put)));
        assert_eq!(Command::decode(bare_stamp(1)).ok(), Some(Command::LeaseCheckpoint(Default::default())));
        assert_eq!(stamped(1, &LimitEntry::Count(()).encode_by(1, None)), None);
    }
}
