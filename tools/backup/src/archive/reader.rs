// SPDX-License-Identifier: Apache-2.0
//! Reads a point from a backup.
//!
//! Owns      the choice of the route, and what happens at an object with a fault.
//! Holds     1. the caller gets the point that it asked for, or an error. It never gets an older point in its place;
//!           2. every object with a fault is named. Another base or another writer's segment may take its place;
//!           3. an object that a running backup has joined or removed meanwhile is no fault;
//!           4. all objects of a point are from one history, and no segment beside them has another.
//! Never     writes to the target.

use super::{
    cache::ObjectCache,
    catalog::{LineCatalog, Route},
    chain::{ChainCheck, Fork},
    lines::{narrow, reaches},
    name::{ClusterHistory, LineId, ObjectId, ObjectName, Position},
    object::{self, ObjectContent, ObjectDecoder, ObjectFault, ObjectHeader},
    point::{RestorePoint, decode_change},
    refusal::no_single_line,
    times::{CLOCK_SKEW_MS_MAX, TimeBracket, TimeSearch, find_bracket},
};
use crate::{
    error::{BackupError, Result},
    files::Pairs,
    moment::{Moment, unknown_time},
    mutants::planted,
    storage::BackupStorage,
};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_core::mirror::MirrorChange;
use cairn_insight::{ChangeRecord, ClockStep, TimeMark, times::UnknownTime};
use cairn_mvcc::Revision;
use futures_util::{Stream, StreamExt as _, TryStreamExt as _, stream};
use std::{
    cell::{OnceCell, RefCell},
    mem,
    pin::pin,
    sync::Arc,
};

const OBJECTS_AT_ONCE: usize = 16;
/// The reader gives up after this many objects with a fault.
pub(super) const FAULTS_MAX: usize = 16;
/// How many times the reader may list the timeline again because an object has disappeared.
const LISTINGS_MAX: usize = 8;
/// How many of the newest objects the reader tries in search of an intact one.
const NEWEST_TRIED_MAX: usize = 8;

/// Which point a reader wants.
#[derive(Default)]
pub struct ReadOptions {
    pub decoder: ObjectDecoder,
    /// Without it, the one timeline that has the point is read.
    pub line: Option<LineId>,
    /// `None` means the newest point.
    pub goal: Option<Moment>,
    /// The timelines of this cluster come first.
    pub cluster: Option<ClusterHistory>,
    /// The time from which "ago" counts. By default it is that of this machine.
    pub now_ms: Option<i64>,
}

/// Why a point was not read.
pub enum ReadError {
    Object(ObjectId, ObjectFault),
    /// The marks put the time at this revision, which the route does not have.
    BeforeRoute(i64),
    /// The timeline has two histories of the point.
    Forked(Fork),
    Other(BackupError),
}

impl<E: Into<BackupError>> From<E> for ReadError {
    fn from(error: E) -> ReadError {
        ReadError::Other(error.into())
    }
}

/// What a route must have.
#[derive(Clone, Copy)]
pub(super) enum Target {
    /// The newest position of the timeline when it was first listed.
    Newest(Position),
    Revision(i64),
    Time(TimeBracket),
    /// The times in the timeline's object names do not cross this second.
    TimeOutside(i64),
}

impl Target {
    pub(super) fn is_before(self, at: Position) -> bool {
        match self {
            Target::Newest(_) => false,
            Target::Revision(revision) => at.revision > revision,
            Target::Time(bracket) => at > bracket.before,
            Target::TimeOutside(second) => at.time_ms > second.saturating_mul(1000),
        }
    }

    fn is_reached_by(self, end: Position) -> bool {
        match self {
            Target::Newest(newest) => end.includes(newest),
            Target::Revision(revision) => end.revision >= revision,
            Target::Time(bracket) => end.includes(bracket.after),
            Target::TimeOutside(_) => false,
        }
    }

    /// Returns the route of the newest base that leads to the target.
    pub(crate) fn route_in(self, objects: &LineCatalog) -> Option<Route> {
        let bases = objects.whole_bases().rev().filter(|(base, _)| !self.is_before(base.at));
        bases.map(|(base, parts)| objects.route(base, parts)).find(|route| self.is_reached_by(route.end))
    }
}

pub struct BackupReader {
    pub(super) storage: BackupStorage,
    decoder: Arc<ObjectDecoder>,
    cache: RefCell<ObjectCache>,
    pub line: LineId,
    /// Without those that have a fault.
    pub(super) objects: LineCatalog,
    /// The revision or the second to restore. `None` means the newest point.
    goal: Option<Moment>,
    /// The caller has named a point or a timeline.
    pub(super) is_chosen: bool,
    /// It becomes a revision if the marks put a time before the route that the names have led to.
    pub(super) target: Target,
    bracket: Option<TimeBracket>,
    /// The newest position of the timeline when it was first listed, also if its objects cannot be read.
    pub listed_end: Position,
    highest_revision: i64,
    /// The other timelines that have the goal.
    pub(super) other_lines: Vec<LineId>,
    /// Another timeline ends later than this one.
    pub(super) has_later_line: bool,
    /// The id in the objects that were read, if they have one.
    history_id: OnceCell<u64>,
    /// The id in the newest objects of the timeline, or 0.
    newest_history_id: u64,
    pub(super) faults: Vec<(ObjectId, ObjectFault)>,
}

impl BackupReader {
    /// Lists a backup, and chooses the timeline.
    ///
    /// # Errors
    /// If no timeline or several fit, or if a clock step makes the time ambiguous.
    pub async fn open(storage: BackupStorage, options: ReadOptions) -> Result<BackupReader> {
        let now_ms = options.now_ms.unwrap_or_else(|| jiff::Timestamp::now().as_millisecond());
        let goal = options.goal.map(|goal| goal.counted_from(now_ms));
        let mut lines = Vec::from_iter(storage.list_all().await?.lines);
        lines.retain(|(_, objects)| objects.newest().is_some());
        let ends = Vec::from_iter(lines.iter().filter_map(|(_, objects)| objects.newest()));
        let highest_revision = ends.iter().map(|end| end.revision).max().unwrap_or_default();
        let has_goal = |objects| lines.len() > 1 && goal.is_some_and(|goal| reaches(objects, goal));
        let mut other_lines =
            Vec::from_iter(lines.iter().filter(|(_, objects)| has_goal(objects)).map(|(line, _)| *line));
        narrow(&mut lines, &options, goal);
        let [(line, objects)] = match <[_; 1]>::try_from(lines) {
            Ok(only) => only,
            Err(lines) => return Err(no_single_line(&storage, options.line, &lines).await?),
        };
        other_lines.retain(|other| *other != line);
        let newest = objects.newest().expect("lines without a position were dropped");
        let target = match goal {
            Some(Moment::Revision(revision)) => Target::Revision(revision),
            Some(Moment::Second(second)) => {
                find_bracket(&objects, second)?.map_or(Target::TimeOutside(second), Target::Time)
            }
            _ => Target::Newest(newest),
        };
        let cache =
            if storage.is_remote() { ObjectCache::in_temporary_file() } else { ObjectCache::default() };
        let mut reader = BackupReader {
            storage,
            decoder: Arc::new(options.decoder),
            cache: RefCell::new(cache),
            line,
            objects,
            goal,
            is_chosen: goal.is_some() || options.line.is_some(),
            target,
            bracket: if let Target::Time(bracket) = target { Some(bracket) } else { None },
            listed_end: newest,
            highest_revision,
            other_lines,
            has_later_line: ends.iter().any(|end| end.time_ms > newest.time_ms),
            history_id: OnceCell::new(),
            newest_history_id: 0,
            faults: Vec::new(),
        };
        let clock_steps = reader.read_newest_headers().await?;
        if let Some((goal, bracket)) = options.goal.zip(reader.bracket) {
            goal.check_against_steps(&clock_steps, now_ms, Some(bracket.before.revision))?;
            bracket.check_leap(&reader.objects, &clock_steps)?;
            check_ago(goal, bracket, newest, now_ms)?;
        }
        Ok(reader)
    }

    /// Reads what only the end of the timeline knows: the id of its history, and the clock steps.
    async fn read_newest_headers(&mut self) -> Result<Vec<ClockStep>> {
        let segments = self.objects.segments.keys().rev().map(|segment| ObjectId::Segment(*segment));
        let ends = self.objects.whole_bases().rev().map(|(base, parts)| ObjectId::End(base, parts));
        let headers = [self.first_sound_header(segments).await?, self.first_sound_header(ends).await?];
        let mut clock_steps = Vec::new();
        for header in headers.into_iter().flatten() {
            self.newest_history_id = self.newest_history_id.max(header.history_id);
            clock_steps.extend(header.clock_steps);
        }
        Ok(clock_steps)
    }

    /// A fault here is reported only if the point needs that object.
    pub(super) async fn first_sound_header(
        &self,
        ids: impl Iterator<Item = ObjectId>,
    ) -> Result<Option<ObjectHeader>> {
        for id in ids.take(NEWEST_TRIED_MAX) {
            let name = ObjectName(self.line, id);
            let Some(object) = self.storage.get(name).await? else { continue };
            if let Ok((header, _)) = object::check(name, &object) {
                self.cache.borrow_mut().insert(id, &object);
                return Ok(Some(header));
            }
        }
        Ok(None)
    }

    /// Returns false if the timeline, or an object that was read, is from another history than the cluster's.
    pub fn may_be_of(&self, cluster: ClusterHistory) -> bool {
        let ids = [self.newest_history_id, self.history_id.get().copied().unwrap_or_default()];
        cluster.may_own(self.line) && ids.into_iter().all(|id| cluster.may_have_written(id))
    }

    /// Returns the highest revision in any timeline of the target. A restored cluster must begin above it.
    pub fn highest_revision(&self) -> i64 {
        if planted("bump-from-the-point") { 0 } else { self.highest_revision }
    }

    /// Returns the goal. A relative time has been resolved to an absolute second.
    pub fn goal(&self) -> Option<Moment> {
        self.goal
    }

    /// After a success, returns a warning for each faulty object.
    pub fn warnings(&self) -> Vec<String> {
        self.faults()
            .iter()
            .map(|fault| format!("Warning: {fault}. The point was read without it."))
            .collect()
    }

    /// Returns a sentence for each object with a fault.
    pub(super) fn faults(&self) -> Vec<String> {
        self.faults.iter().map(|(id, fault)| format!("{} {fault}", ObjectName(self.line, *id))).collect()
    }

    /// Finds the point, and runs `work` on it. If an object has a fault, runs it again on another route.
    pub async fn with_point<T>(
        &mut self,
        work: impl AsyncFn(&BackupReader, RestorePoint) -> Result<T, ReadError>,
    ) -> Result<T> {
        let mut listings = 0;
        while self.faults.len() < FAULTS_MAX {
            let Some(route) = self.target.route_in(&self.objects) else {
                // A listing is no picture of one moment: it may miss both a joined object and its segments.
                if listings > 0 {
                    break;
                }
                listings += 1;
                self.list_again().await?;
                continue;
            };
            match async { work(self, self.locate(route).await?).await }.await {
                Ok(done) => return Ok(done),
                Err(ReadError::Object(id, ObjectFault::Missing)) if listings < LISTINGS_MAX => {
                    listings += 1;
                    self.list_again().await?;
                    // If the listing no longer has it, a running backup has joined or removed it. That is no fault.
                    if self.objects.contains(id) {
                        self.exclude(id, ObjectFault::Missing);
                    }
                }
                Err(ReadError::Object(id, fault)) => self.exclude(id, fault),
                Err(ReadError::BeforeRoute(revision)) => self.target = Target::Revision(revision),
                Err(ReadError::Forked(fork)) => return Err(self.explain_fork(fork).await?),
                Err(ReadError::Other(error)) => return Err(error),
            }
        }
        Err(self.explain_failure().await?)
    }

    async fn list_again(&mut self) -> Result {
        self.objects = self.storage.list_line(self.line).await?;
        for (id, fault) in mem::take(&mut self.faults) {
            self.exclude(id, fault);
        }
        Ok(())
    }

    pub(super) fn exclude(&mut self, id: ObjectId, fault: ObjectFault) {
        match fault {
            // A run with the old keys may go on for a while beside one with the new.
            ObjectFault::WrongKey(_) => self.objects.remove_writer(id.writer()),
            _ => self.objects.remove(id),
        }
        self.faults.push((id, fault));
    }

    /// Reads what a route says about the point, except the keys of the base.
    pub(super) async fn locate(&self, mut route: Route) -> Result<RestorePoint, ReadError> {
        assert!(self.target.is_reached_by(route.end), "a route that ends at {} lacks the point", route.end);
        let revision = match self.target {
            Target::Revision(revision) => revision,
            Target::Time(bracket) => self.revision_of(&route, bracket).await?,
            Target::Newest(_) | Target::TimeOutside(_) => route.end.revision,
        };
        assert!(
            route.base.at.revision <= revision,
            "the base at {} lies after revision {revision}",
            route.base.at
        );
        // One segment beyond the point stays. It may have the point's revision, or show a doubt about the leases.
        let before_point =
            route.segments.iter().take_while(|segment| segment.to.revision <= revision).count();
        route.segments.truncate(before_point + 1);
        let end_id = ObjectId::End(route.base, route.parts);
        let (_, mut end) = self.read(end_id, CachePolicy::Store).await?;
        let state = end.batches.pop().and_then(|batch| batch.state).ok_or_else(|| no_content(end_id))?;
        // The end was just read, and the compacted parts have no change that the point must note.
        let ids = Vec::from_iter(route.objects().skip(1 + end.compacted_parts.min(route.parts) as usize));
        let mut progress =
            Progress::new("finding the point", ProgressUnit::Things("objects"), ids.len() as u64);
        let mut chain = ChainCheck::new(route.base.at, revision);
        let mut point =
            RestorePoint::new(route, revision, self.bracket.map(|bracket| bracket.limit()), state);
        let mut objects = pin!(self.read_all(ids, CachePolicy::Store));
        while let Some((id, header, content)) = objects.try_next().await? {
            chain.note(id, &header, &content);
            for batch in content.batches {
                point.note(batch).ok_or_else(|| no_content(id))?;
            }
            progress.tick_and_draw(1);
        }
        self.check_segments_beside(&point.route, chain).await?;
        Ok(point)
    }

    /// Completes a check that has seen the objects of the route.
    async fn check_segments_beside(&self, route: &Route, mut chain: ChainCheck) -> Result<(), ReadError> {
        let mut segments = pin!(self.read_each(chain.segments_beside(route, &self.objects)));
        while let Some((id, result)) = segments.next().await {
            match result {
                Ok((header, content)) => chain.note(id, &header, &content),
                // The point does not need this segment.
                Err(ReadError::Object(..)) => {}
                Err(error) => return Err(error),
            }
        }
        match chain.finish() {
            Some(fork) => Err(ReadError::Forked(fork)),
            None => Ok(()),
        }
    }

    /// Returns the revision that was current at a time, from the segments around it.
    async fn revision_of(&self, route: &Route, bracket: TimeBracket) -> Result<i64, ReadError> {
        let mut search = TimeSearch::new(route, bracket);
        loop {
            let ids = search.segments().iter().copied().map(ObjectId::Segment).collect();
            let mut objects = pin!(self.read_all(ids, CachePolicy::Store));
            while let Some((_, header, content)) = objects.try_next().await? {
                search.note(&header, content);
            }
            if !search.widen() {
                break;
            }
        }
        let revision = search.revision()?;
        if !search.has_earlier_write() {
            self.check_written_before(revision, route.base.at, bracket.second).await?;
        }
        if revision < route.base.at.revision { Err(ReadError::BeforeRoute(revision)) } else { Ok(revision) }
    }

    /// A base has the time of a member, which may be a little behind. So its revision may be from after `second`.
    async fn check_written_before(&self, revision: i64, base: Position, second: i64) -> Result {
        let ending_there = self.objects.segments.keys().filter(|segment| segment.to.revision == revision);
        let header = self.first_sound_header(ending_there.map(|segment| ObjectId::Segment(*segment))).await?;
        let written = match header {
            Some(header) => header.last.and_then(|last| last.second),
            None if revision == base.revision => Some((base.time_ms + CLOCK_SKEW_MS_MAX).div_euclid(1000)),
            None => None,
        };
        match written {
            Some(written) if written >= second => Err(unknown_time(
                UnknownTime::Before(TimeMark { second: written + 1, revision, ..Default::default() }),
                second,
            )),
            _ => Ok(()),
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
        let mut objects = pin!(self.read_all(ids, CachePolicy::Skip));
        let mut last = Revision::default();
        while let Some((id, _, content)) = objects.try_next().await? {
            if matches!(id, ObjectId::Segment(_)) {
                // A segment may begin before the base, and have changes that a compaction has removed from the base.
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
            progress.tick_and_draw(1);
        }
        Ok(())
    }

    /// Returns the revision of the point, and its pairs with the `wanted` keys.
    ///
    /// # Errors
    /// Also if the point is not from the history of `cluster`.
    pub async fn read_pairs(
        &mut self,
        cluster: Option<ClusterHistory>,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<(i64, Pairs)> {
        let read = async |reader: &BackupReader, point: RestorePoint| {
            let is_other_history = cluster.is_some_and(|cluster| !reader.may_be_of(cluster));
            if is_other_history && !planted("undo-from-any-history") {
                let address = &reader.storage.address;
                let text =
                    format!("{address} has that point only from another cluster, or from before a restore");
                let advice = format!("to take the keys from there, add --line={}", reader.line);
                return Err(BackupError::usage(text).and_line(advice).into());
            }
            let mut pairs = Pairs::new();
            let collect = async |records: Vec<_>| {
                let changes = records.iter().filter_map(decode_change);
                let live = changes.filter(|change| !change.delete && wanted(change.kv.key));
                pairs.extend(live.map(MirrorChange::of).map(|change| (change.kv.key.clone(), change.kv)));
                Ok(())
            };
            reader.changes(&point, point.revision, collect).await?;
            Ok((point.revision, pairs))
        };
        let found = self.with_point(read).await?;
        if let Some(cluster) = cluster {
            assert!(cluster.may_own(self.line), "the keys of {} are not for {cluster:?}", self.line);
        }
        Ok(found)
    }

    async fn read(
        &self,
        id: ObjectId,
        caching: CachePolicy,
    ) -> Result<(ObjectHeader, ObjectContent), ReadError> {
        let name = ObjectName(self.line, id);
        let cached = self.cache.borrow().get(id);
        let storage = self.storage.clone();
        let decoder = self.decoder.clone();
        // As a task it goes on while the caller works on an earlier object.
        let read = tokio::spawn(async move {
            let object = match cached {
                Some(object) => object,
                None => storage.get(name).await?.ok_or(ReadError::Object(id, ObjectFault::Missing))?,
            };
            let bytes = object.clone();
            let decoded =
                object::off_thread_if_large(object.len(), move || decoder.decode(name, &bytes)).await?;
            Ok::<_, ReadError>((object, decoded.map_err(|fault| ReadError::Object(id, fault))?))
        });
        let (object, (header, content)) = read.await??;
        if caching == CachePolicy::Store {
            self.cache.borrow_mut().insert(id, &object);
        }
        // An object from before the history had an id fits any other.
        if header.history_id != 0 {
            let first_history_id = *self.history_id.get_or_init(|| header.history_id);
            if header.history_id != first_history_id {
                return Err(ReadError::Object(id, ObjectFault::OtherHistory));
            }
        }
        Ok((header, content))
    }

    pub(super) fn read_all(
        &self,
        ids: Vec<ObjectId>,
        caching: CachePolicy,
    ) -> impl Stream<Item = Result<(ObjectId, ObjectHeader, ObjectContent), ReadError>> {
        let read = move |id| async move {
            let (header, content) = self.read(id, caching).await?;
            Ok((id, header, content))
        };
        stream::iter(ids).map(read).buffered(OBJECTS_AT_ONCE)
    }

    /// Reads objects in order, and continues after one with a fault.
    pub(super) fn read_each(
        &self,
        ids: Vec<ObjectId>,
    ) -> impl Stream<Item = (ObjectId, Result<(ObjectHeader, ObjectContent), ReadError>)> {
        let read = move |id| async move { (id, self.read(id, CachePolicy::Skip).await) };
        stream::iter(ids).map(read).buffered(OBJECTS_AT_ONCE)
    }
}

/// Whether the reader keeps a copy of an object that it has fetched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CachePolicy {
    /// The object will be read a second time.
    Store,
    Skip,
}

/// Refuses a time ago if the names show that the clock went back since, or that `now_ms` is from another clock.
fn check_ago(goal: Moment, bracket: TimeBracket, newest: Position, now_ms: i64) -> Result {
    if !matches!(goal, Moment::Ago(_)) || planted("clock-steps-ignored") {
        return Ok(());
    }
    match bracket.later_step() {
        Some(revision) => Err(goal.across_step(revision)),
        None if newest.time_ms > now_ms + CLOCK_SKEW_MS_MAX => Err(goal.across_step(newest.revision)),
        None => Ok(()),
    }
}

fn no_content(id: ObjectId) -> ReadError {
    ReadError::Object(id, ObjectFault::Unreadable("its content is not what its name says".to_owned()))
}
