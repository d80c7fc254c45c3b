// SPDX-License-Identifier: Apache-2.0
//! Maintains the objects of a timeline: finds the base from which the chain can be restored, and removes what retention
//! gives up.
//!
//! Owns      when a base is due, and which objects are read back.
//! Holds     1. a base counts only if it and all segments after it are for this run's keys, and none is known to be
//!              damaged. One of another copy of the command counts like one of this copy;
//!           2. retention does not wait for a write, so it makes room in a full target.
//! Never     holds up the segments, or removes a damaged object.

use super::{
    BackupWriter,
    start::ChainStart,
    status::{BackupEvent, Trouble},
};
use crate::{
    archive::{
        catalog::{LineCatalog, Route},
        name::{BaseId, LineId, ObjectId, ObjectName, Position},
        object::{self, ObjectFault, ObjectHeader},
        retention::LiveBytes,
    },
    error::Result,
    mutants::planted,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The timeline is listed this often, so that an object that was lost leads to a new base.
const SURVEY_EVERY: Duration = Duration::from_secs(600);
/// Each survey reads back objects that are chosen by chance, until it has read this many or this much.
const READ_BACK_OBJECTS: usize = 16;
const READ_BACK_BYTES: usize = 1 << 20;
/// The pauses after the first failure and after many.
const RETRY_PAUSE_MIN: Duration = Duration::from_secs(1);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(60);
/// If no first segment is saved within this time, the target may be full.
const FIRST_SEGMENT_TIMEOUT: Duration = Duration::from_secs(5);
/// A base is due once the segments after the last one are this many times its size. That bounds the time of a restore.
const SEGMENTS_PER_BASE: u64 = 4;
const BASE_BYTES_MIN: u64 = 16 << 20;

/// The newest base from which the chain can be restored.
#[derive(Clone, Copy)]
struct ChainBase {
    id: BaseId,
    /// How many more bytes of segments may follow it.
    bytes_left: u64,
}

pub(super) struct LineKeeper<'b> {
    pub backup: &'b BackupWriter,
    pub line: LineId,
    pub damaged: BTreeSet<ObjectId>,
    /// Whether each run of the command that was looked at has the keys of this one.
    has_same_keys: BTreeMap<u32, bool>,
    has_join_failed: bool,
    rng: fastrand::Rng,
    /// The headers of the ends that were read.
    ends: BTreeMap<BaseId, ObjectHeader>,
}

impl<'b> LineKeeper<'b> {
    pub(super) fn new(backup: &'b BackupWriter, start: &ChainStart) -> LineKeeper<'b> {
        LineKeeper {
            backup,
            line: start.line,
            has_same_keys: BTreeMap::from([(backup.options.writer, true)]),
            has_join_failed: false,
            rng: fastrand::Rng::with_seed(backup.options.writer.into()),
            damaged: BTreeSet::new(),
            ends: BTreeMap::new(),
        }
    }

    /// Ends only if the output cannot be written.
    pub(super) async fn run(mut self) -> Result {
        let status = &self.backup.status;
        self.wait_for_first_segment().await?;
        let mut pause = RETRY_PAUSE_MIN;
        loop {
            let surveyed = self.survey().await;
            status.set_error(Trouble::Base, surveyed.as_ref().err())?;
            let Ok(base) = surveyed else {
                sleep(pause).await;
                pause = (pause * 2).min(RETRY_PAUSE_MAX);
                continue;
            };
            pause = RETRY_PAUSE_MIN;
            let bytes_max = status.chain().segment_bytes + base.bytes_left;
            let due = status
                .wait_for(|chain| chain.segment_bytes > bytes_max || self.is_old(base.id, chain.confirmed));
            // Without a reason to look earlier, the next survey comes after this time.
            timeout(SURVEY_EVERY, due).await.ok();
        }
    }

    async fn wait_for_first_segment(&mut self) -> Result {
        let status = &self.backup.status;
        let mut limit = FIRST_SEGMENT_TIMEOUT;
        while timeout(limit, status.wait_for(|chain| chain.saved.is_some())).await.is_err() {
            let thinned =
                async { self.thin(&mut self.backup.storage.list_line(self.line).await?).await }.await;
            status.set_error(Trouble::Base, thinned.as_ref().err())?;
            limit = (limit * 2).min(SURVEY_EVERY);
        }
        Ok(())
    }

    /// Each run of the command adds a jitter of up to 10 % to `--base-every`.
    /// So two runs seldom make a base at the same time.
    fn is_old(&self, base: BaseId, now: Position) -> bool {
        let jitter = 0.1 * f64::from(self.backup.options.writer) / f64::from(u32::MAX);
        let every = self.backup.options.base_every.mul_f64(1.0 + jitter);
        now.time_ms.abs_diff(base.at.time_ms) >= every.as_millis() as u64
    }

    /// Lists the timeline, makes a base if one is due, thins the timeline, and joins segments.
    async fn survey(&mut self) -> Result<ChainBase> {
        // This comes before the listing, so that the listing has each segment that `chain` counts as saved.
        let chain = self.backup.status.chain();
        let mut objects = self.backup.storage.list_line(self.line).await?;
        for (id, bytes) in &objects.stumps {
            self.note_damage(*id, &ObjectFault::Truncated(*bytes as usize))?;
        }
        let known = self.find_base(&objects, chain.saved.unwrap_or_default()).await?;
        self.backup.status.set_base(known.map(|base| base.id.at))?;
        let fresh = known.filter(|base| base.bytes_left > 0 && !self.is_old(base.id, chain.confirmed));
        let base = match fresh {
            Some(base) => Ok(base),
            None => self.save_base(&mut objects).await,
        };
        // The base may have failed because the target is full, so retention runs before that error is returned.
        let thinned = self.thin(&mut objects).await;
        let base = base?;
        thinned?;
        self.join_or_report(&objects).await?;
        Ok(base)
    }

    /// A failure is no trouble, because every point can be restored all the same.
    async fn join_or_report(&mut self, objects: &LineCatalog) -> Result {
        let joined = self.join(objects).await;
        let had_failed = self.has_join_failed;
        self.has_join_failed = joined.is_err();
        match joined {
            Err(error) if !had_failed => self.backup.status.report(BackupEvent::JoinFailed(&error)),
            _ => Ok(()),
        }
    }

    async fn save_base(&mut self, objects: &mut LineCatalog) -> Result<ChainBase> {
        let (id, bytes) = self.backup.save_base(self.line, objects).await?;
        self.backup.status.report_base(id.at, bytes)?;
        Ok(ChainBase { id, bytes_left: segment_bytes_max(bytes) })
    }

    /// Returns the newest base from which a restore reaches `saved`.
    async fn find_base(&mut self, objects: &LineCatalog, saved: Position) -> Result<Option<ChainBase>> {
        let mut sound = objects.without(self.damaged.iter().copied());
        let route = loop {
            let Some(route) = sound.routes().rev().find(|route| route.end.includes(saved)) else {
                return Ok(None);
            };
            match self.find_other_keys(&route).await? {
                Some(writer) => sound.remove_writer(writer),
                None => break route,
            }
        };
        let backup = self.backup;
        let Some(end) = self.read_end(route.base, route.parts).await? else { return Ok(None) };
        backup.clock_steps_of_base.borrow_mut().clone_from(&end.clock_steps);
        if !self.read_back(&route).await? {
            return Ok(None);
        }
        let segment_bytes: u64 = route.segments.iter().map(|segment| sound.segments[segment]).sum();
        let bytes_left = segment_bytes_max(sound.bases[&route.base].bytes).saturating_sub(segment_bytes);
        Ok(Some(ChainBase { id: route.base, bytes_left }))
    }

    /// Returns a run of the command on the route whose objects are for other keys, or do not record their keys.
    async fn find_other_keys(&mut self, route: &Route) -> Result<Option<u32>> {
        for id in route.objects() {
            if !self.has_same_keys.contains_key(&id.writer()) {
                let Some((header, _)) = self.read_checked(id).await? else { return Ok(Some(id.writer())) };
                let is_same = self.backup.options.encoder.has_recipients_of(&header);
                self.has_same_keys.insert(id.writer(), is_same || planted("base-of-other-keys-continued"));
            }
            if !self.has_same_keys[&id.writer()] {
                return Ok(Some(id.writer()));
            }
        }
        Ok(None)
    }

    /// Reads some objects of a route. Returns false if one has a fault.
    async fn read_back(&mut self, route: &Route) -> Result<bool> {
        let mut ids = self.rng.choose_multiple(route.objects(), READ_BACK_OBJECTS);
        self.rng.shuffle(&mut ids);
        let mut bytes = 0;
        for id in ids {
            match self.read_checked(id).await? {
                Some((_, object_bytes)) => bytes += object_bytes,
                None if self.damaged.contains(&id) => return Ok(false),
                // Another copy may have joined it. If it is lost, the next listing shows that.
                None => {}
            }
            if bytes >= READ_BACK_BYTES {
                break;
            }
        }
        Ok(true)
    }

    async fn read_end(&mut self, base: BaseId, parts: u32) -> Result<Option<&ObjectHeader>> {
        if !self.ends.contains_key(&base)
            && let Some((header, _)) = self.read_checked(ObjectId::End(base, parts)).await?
        {
            self.ends.insert(base, header);
        }
        Ok(self.ends.get(&base))
    }

    /// Returns the header and the size of an object, or `None` if it is gone or damaged.
    pub(crate) async fn read_checked(&mut self, id: ObjectId) -> Result<Option<(ObjectHeader, usize)>> {
        let name = ObjectName(self.line, id);
        let Some(object) = self.backup.storage.get(name).await? else { return Ok(None) };
        let bytes = object.len();
        match object::checked_header(name, object).await? {
            Ok(header) => Ok(Some((header, bytes))),
            Err(fault) => self.note_damage(id, &fault).map(|()| None),
        }
    }

    pub(crate) fn note_damage(&mut self, id: ObjectId, fault: &ObjectFault) -> Result {
        let is_new = self.damaged.insert(id);
        if !is_new {
            return Ok(());
        }
        self.backup.status.report(BackupEvent::Fault { name: ObjectName(self.line, id), fault })
    }

    async fn thin(&mut self, objects: &mut LineCatalog) -> Result {
        let policy = self.backup.options.thinning;
        // A later base for other keys must not take the place of the one that this run's keys can read.
        if let Some(own) = self.backup.status.chain().base {
            objects
                .bases
                .retain(|base, _| base.at <= own || self.has_same_keys.get(&base.writer) != Some(&false));
        }
        let mut live_bytes = LiveBytes::new();
        for base in policy.old_bases(objects) {
            let parts = objects.bases[&base].end.expect("an old base is whole");
            let reported = self.read_end(base, parts).await?.and_then(|header| header.live_bytes);
            live_bytes.extend(reported.map(|bytes| (base, bytes.unsigned_abs())));
        }
        // The window must not begin with a damaged base, while the sound one before it goes.
        for id in self.damaged.iter().filter(|id| !matches!(id, ObjectId::Segment(_))) {
            objects.remove(*id);
        }
        let expired = policy.expired(objects, &live_bytes);
        let names = expired.iter().map(|id| ObjectName(self.line, *id));
        let (ends, others): (Vec<_>, Vec<_>) = names.partition(|name| matches!(name.1, ObjectId::End(..)));
        // The ends go first. After a kill in between, the rest is a base without an end, and none that lacks a part.
        self.backup.storage.delete(&ends).await?;
        self.backup.storage.delete(&others).await?;
        for id in &expired {
            objects.remove(*id);
        }
        self.ends.retain(|base, _| objects.bases.contains_key(base));
        if expired.is_empty() {
            return Ok(());
        }
        self.backup.status.report(BackupEvent::Removed { bases: ends.len(), objects: expired.len() })
    }
}

fn segment_bytes_max(base_bytes: u64) -> u64 {
    SEGMENTS_PER_BASE * base_bytes.max(BASE_BYTES_MIN)
}
