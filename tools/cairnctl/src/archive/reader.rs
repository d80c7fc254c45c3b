// SPDX-License-Identifier: Apache-2.0
//! Reads a point from a backup.
//!
//! Owns      the choice of the line and the route, and what happens at an object with a fault.
//! Holds     1. the caller gets the point that it asked for, or a failure. It never gets an older point in its place;
//!           2. every object with a fault is named. Another base or another writer's segment may take its place;
//!           3. a failure offers a point only after all objects of that point were read.
//! Never     writes to the target.

use super::{
    catalog::{LineCatalog, Route},
    name::{LineId, ObjectId, ObjectName, Position},
    object::{ObjectContent, ObjectDecoder, ObjectFault},
    point::{RestorePoint, decode_change},
    storage::BackupStorage,
};
use crate::{
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagSpec, FlagValues, text},
    moment::{Moment, local_time, unknown_time},
};
use cairn_engine_tool::progress::{Progress, ProgressUnit};
use cairn_insight::{ChangeRecord, TimeMark, times::revision_at};
use cairn_mvcc::Revision;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use std::{pin::pin, sync::Arc};

/// The flags of all commands that read a backup.
pub const READ_FLAGS: &[FlagSpec] = &[
    text("identity-file", "", "File with the secret age key of an encrypted backup"),
    text("line", "", "Which line of history to read, if `backup list` shows several"),
];

const OBJECTS_AT_ONCE: usize = 16;
/// The reader gives up after this many objects with a fault.
const FAULTS_MAX: usize = 16;
/// The clocks of the leader and of the member that a backup reads from may differ by this much.
const CLOCK_SKEW_MS_MAX: i64 = 5_000;

/// Why a point was not read.
pub enum ReadError {
    Object(ObjectId, ObjectFault),
    Other(Failure),
}

impl<E: Into<Failure>> From<E> for ReadError {
    fn from(error: E) -> ReadError {
        ReadError::Other(error.into())
    }
}

pub struct BackupReader {
    storage: BackupStorage,
    decoder: Arc<ObjectDecoder>,
    pub line: LineId,
    objects: LineCatalog,
    /// The newest position of the line before any object was found faulty.
    newest: Position,
    /// The revision or the second to restore. `None` means the newest point.
    goal: Option<Moment>,
    /// A sentence for each object with a fault.
    pub faults: Vec<String>,
}

impl BackupReader {
    /// Lists a backup, and chooses the line for `goal`.
    pub async fn open(address: &str, values: &FlagValues, goal: Option<Moment>) -> Outcome<BackupReader> {
        let decoder = Arc::new(ObjectDecoder::new(values.explicit("identity-file"))?);
        let wanted = values.explicit("line").map(|line| line.parse::<LineId>()).transpose();
        let wanted = wanted
            .map_err(|_| Failure::arguments("--line takes an id as `cairnctl backup list` shows it"))?;
        let storage = BackupStorage::open(address, false)?;
        let goal = goal.map(|goal| goal.counted_from(jiff::Timestamp::now().as_millisecond()));
        let lines = storage.list(wanted).await?.lines.into_iter();
        let mut lines =
            Vec::from_iter(lines.filter_map(|(line, objects)| Some((line, objects.newest()?, objects))));
        if lines.iter().any(|(_, newest, objects)| reaches(objects, *newest, goal)) && goal.is_some() {
            lines.retain(|(_, newest, objects)| reaches(objects, *newest, goal));
        }
        match <[_; 1]>::try_from(lines) {
            Ok([(line, newest, objects)]) => {
                Ok(BackupReader { storage, decoder, line, objects, newest, goal, faults: Vec::new() })
            }
            Err(lines) if lines.is_empty() => Err(Failure::error(format!(
                "{address} has no continuous backup{}",
                wanted.map(|line| format!(" of the line {line}")).unwrap_or_default()
            ))),
            Err(lines) => {
                let describe = |(line, newest, _): &(LineId, Position, _)| {
                    format!("\n  {line}  up to {}", describe(*newest))
                };
                let lines = String::from_iter(lines.iter().map(describe));
                Err(Failure::arguments(format!(
                    "{address} has several lines of history: choose one with --line{lines}"
                )))
            }
        }
    }

    pub fn goal(&self) -> Option<Moment> {
        self.goal
    }

    /// Finds the point, and runs `work` on it. If an object has a fault, runs it again on another route.
    pub async fn with_point<T>(
        &mut self,
        work: impl AsyncFn(&BackupReader, RestorePoint) -> Result<T, ReadError>,
    ) -> Outcome<T> {
        while let Some(route) = self.next_route() {
            match async { work(self, self.locate(route).await?).await }.await {
                Ok(done) => {
                    self.faults
                        .iter()
                        .for_each(|fault| eprintln!("Warning: {fault}. Other objects took its place."));
                    return Ok(done);
                }
                Err(ReadError::Object(id, fault)) => self.exclude(id, &fault),
                Err(ReadError::Other(failure)) => return Err(failure),
            }
        }
        Err(self.refusal().await?)
    }

    fn next_route(&self) -> Option<Route> {
        let mut routes = self.objects.routes().rev().take_while(|_| self.faults.len() < FAULTS_MAX);
        routes.find(|route| begins_by(route, self.goal) && ends_after(route, self.newest, self.goal))
    }

    fn exclude(&mut self, id: ObjectId, fault: &ObjectFault) {
        self.faults.push(format!("{} {fault}", ObjectName(self.line, id)));
        self.objects.remove(id);
    }

    /// Reads what a route says about the point, except the keys of the base.
    async fn locate(&self, mut route: Route) -> Result<RestorePoint, ReadError> {
        let (revision, until_ms) = match self.goal {
            Some(Moment::Revision(revision)) => (revision, i64::MAX),
            Some(Moment::Second(second)) => (self.revision_of(&route, second).await?, second * 1000),
            _ => (route.end.revision, i64::MAX),
        };
        let before_point =
            route.segments.iter().take_while(|segment| segment.to.revision <= revision).count();
        route.segments.truncate(before_point + 1);
        let end_id = ObjectId::End(route.base, route.parts);
        let mut end = self.read(end_id).await?;
        let state = end.batches.pop().and_then(|batch| batch.state).ok_or_else(|| no_content(end_id))?;
        let ids = Vec::from_iter(route.objects().skip(1 + end.compacted_parts.min(route.parts) as usize));
        let mut progress =
            Progress::new("finding the point", ProgressUnit::Things("objects"), ids.len() as u64);
        let (mut point, mut objects) =
            (RestorePoint::new(route, revision, until_ms, state), pin!(self.read_all(ids)));
        while let Some((id, content)) = objects.try_next().await? {
            content
                .batches
                .into_iter()
                .try_for_each(|batch| point.note(batch))
                .ok_or_else(|| no_content(id))?;
            progress.tick(1);
        }
        Ok(point)
    }

    /// Returns the revision that was current at `second`, from the segments around that time.
    async fn revision_of(&self, route: &Route, second: i64) -> Result<i64, ReadError> {
        let before = |ms: i64| route.segments.iter().take_while(|segment| segment.to.time_ms < ms).count();
        let (first, last) =
            (before(second * 1000 - CLOCK_SKEW_MS_MAX), before(second * 1000 + CLOCK_SKEW_MS_MAX));
        let near = &route.segments[first..route.segments.len().min(last + 1)];
        let mut objects = pin!(self.read_all(near.iter().copied().map(ObjectId::Segment).collect()));
        let mut marks: Vec<TimeMark> = Vec::new();
        while let Some((_, content)) = objects.try_next().await? {
            for mark in content.batches.into_iter().flat_map(|batch| batch.marks) {
                if marks.last().is_none_or(|last| last.revision < mark.revision) {
                    marks.push(mark);
                }
            }
        }
        let earliest = route.segments[..first]
            .iter()
            .map(|segment| segment.to.revision)
            .fold(route.base.at.revision, i64::max);
        let newest = near.iter().map(|segment| segment.to.revision).fold(earliest, i64::max);
        match revision_at(&marks, second, newest) {
            Ok(revision) => Ok(revision.max(earliest)),
            // Nothing was written between the earlier segments and the first mark.
            Err(_)
                if newest == earliest
                    || marks
                        .first()
                        .is_some_and(|mark| mark.second > second && mark.revision <= earliest) =>
            {
                Ok(earliest)
            }
            Err(unknown) => Err(unknown_time(unknown, second).into()),
        }
    }

    /// Passes on the changes that a store at the point has after a compaction at `compact`, in order.
    pub async fn changes(
        &self,
        point: &RestorePoint,
        compact: i64,
        mut each: impl AsyncFnMut(Vec<ChangeRecord>) -> Result<(), ReadError>,
    ) -> Result<(), ReadError> {
        let ids = Vec::from_iter(point.route.objects().skip(1));
        let mut progress =
            Progress::new("reading the backup", ProgressUnit::Things("objects"), ids.len() as u64);
        let (mut objects, mut last) = (pin!(self.read_all(ids)), Revision::default());
        while let Some((id, content)) = objects.try_next().await? {
            if matches!(id, ObjectId::Segment(_)) {
                last = last.max(Revision::new(point.route.base.at.revision, i64::MAX));
            }
            let mut records = Vec::new();
            for record in content.batches.into_iter().flat_map(|batch| batch.changes) {
                let change = decode_change(&record).ok_or_else(|| no_content(id))?;
                if change.revision > last && change.revision.main <= point.revision {
                    last = change.revision;
                    if point.survives(&change, compact) {
                        records.push(record);
                    }
                }
            }
            each(records).await?;
            progress.tick(1);
        }
        Ok(())
    }

    async fn read(&self, id: ObjectId) -> Result<ObjectContent, ReadError> {
        let (name, decoder, storage) =
            (ObjectName(self.line, id), self.decoder.clone(), self.storage.clone());
        // As a task it goes on while the caller works on an earlier object.
        let read = tokio::spawn(async move {
            let object = storage.get(name).await?.ok_or(ReadError::Object(id, ObjectFault::Missing))?;
            let decoded = tokio::task::spawn_blocking(move || decoder.decode(name, &object)).await?;
            decoded.map_err(|fault| ReadError::Object(id, fault))
        });
        read.await?
    }

    fn read_all(
        &self,
        ids: Vec<ObjectId>,
    ) -> impl Stream<Item = Result<(ObjectId, ObjectContent), ReadError>> {
        stream::iter(ids).map(async |id| Ok((id, self.read(id).await?))).buffered(OBJECTS_AT_ONCE)
    }

    /// Says why the goal cannot be reached, and offers the nearest point that can.
    async fn refusal(&mut self) -> Outcome<Failure> {
        let holes = if self.faults.is_empty() { self.holes() } else { Vec::new() };
        let offer = self.nearest_whole_point().await?;
        let goal = self.goal.map_or("the newest point".to_owned(), |goal| goal.to_string());
        let mut text = format!("{goal} cannot be read from {}", self.storage.address);
        for reason in holes.iter().chain(&self.faults) {
            text += &format!("\n  {reason}");
        }
        let code = if holes.is_empty() && self.faults.is_empty() {
            FailureCode::Error
        } else {
            FailureCode::Different
        };
        Ok(Failure::new(code, text).and_line(match offer {
            Some(at) if self.goal.is_some_and(|goal| is_after(at, goal)) => {
                format!("the oldest whole point is {}: use --to {}", describe(at), at.revision)
            }
            Some(at) => {
                format!("the newest whole point before it is {}: use --to {}", describe(at), at.revision)
            }
            None => "no point of this line can be read".to_owned(),
        }))
    }

    /// Names what the listing lacks on the way to the goal.
    fn holes(&self) -> Vec<String> {
        let is_early = |at: Position| self.goal.is_none_or(|goal| !is_after(at, goal));
        let route = self.objects.routes().rev().find(|route| is_early(route.base.at));
        let newer_bases = self
            .objects
            .bases
            .iter()
            .filter(|(base, _)| route.as_ref().is_none_or(|route| **base > route.base));
        let mut holes = Vec::new();
        for (base, objects) in newer_bases.filter(|(base, _)| is_early(base.at)) {
            holes.push(match objects.missing_part() {
                Some(number) => format!(
                    "{} {}",
                    ObjectName(self.line, ObjectId::Part(*base, number)),
                    ObjectFault::Missing
                ),
                None => {
                    format!("{}/{base} has no end: it is unfinished, or that object is missing", self.line)
                }
            });
        }
        let Some(Route { end, .. }) = route else { return holes };
        if let Some(next) =
            self.objects.segments.keys().find(|segment| segment.to > end && !end.includes(segment.from))
        {
            let name = format!("{}/changes/{:019}-{}-*", self.line, next.from.revision, next.from.index);
            holes.push(match next.from.index {
                0 => format!(
                    "the changes from revision {} to {} were never saved, or are missing",
                    end.revision, next.from.revision
                ),
                _ => format!(
                    "{name} is missing, or has expired: it has the changes up to revision {}",
                    next.from.revision
                ),
            });
        }
        holes
    }

    /// Returns the newest point before the goal whose objects are all sound, or else the oldest one after it.
    async fn nearest_whole_point(&mut self) -> Outcome<Option<Position>> {
        while self.faults.len() < FAULTS_MAX {
            let earlier = self
                .objects
                .routes()
                .filter(|route| begins_by(route, self.goal))
                .max_by_key(|route| route.end);
            let oldest = || {
                self.objects.routes().next().map(|route| Route {
                    segments: Vec::new(),
                    end: route.base.at,
                    ..route
                })
            };
            let Some(route) = earlier.or_else(oldest) else { break };
            let ids = Vec::from_iter(route.objects());
            let mut progress =
                Progress::new("checking another point", ProgressUnit::Things("objects"), ids.len() as u64);
            let checked = self.read_all(ids).map_ok(|_| progress.tick(1)).try_collect::<()>().await;
            match checked {
                Ok(()) => return Ok(Some(route.end)),
                Err(ReadError::Object(id, fault)) => self.exclude(id, &fault),
                Err(ReadError::Other(failure)) => return Err(failure),
            }
        }
        Ok(None)
    }
}

fn no_content(id: ObjectId) -> ReadError {
    ReadError::Object(id, ObjectFault::Unreadable("its content is not what its name says".to_owned()))
}

pub fn describe(at: Position) -> String {
    format!("revision {} of {}", at.revision, local_time(at.time_ms.div_euclid(1000)))
}

fn is_after(at: Position, goal: Moment) -> bool {
    match goal {
        Moment::Revision(revision) => at.revision > revision,
        Moment::Second(second) => at.time_ms > second * 1000,
        Moment::Ago(_) => unreachable!("the reader has counted it from now"),
    }
}

fn begins_by(route: &Route, goal: Option<Moment>) -> bool {
    goal.is_none_or(|goal| !is_after(route.base.at, goal))
}

fn ends_after(route: &Route, newest: Position, goal: Option<Moment>) -> bool {
    match goal {
        Some(Moment::Revision(revision)) => route.end.revision >= revision,
        Some(Moment::Second(second)) => route.end.time_ms >= second * 1000,
        _ => route.end.includes(newest),
    }
}

fn reaches(objects: &LineCatalog, newest: Position, goal: Option<Moment>) -> bool {
    objects.routes().rev().any(|route| begins_by(&route, goal) && ends_after(&route, newest, goal))
}
