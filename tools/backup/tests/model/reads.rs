// SPDX-License-Identifier: Apache-2.0
//! What an operator asks of the target: restores and `undo`, and what must succeed.
//!
//! Owns      the choice of each question, and how a reader answers it.
//! Holds     1. a healthy backup restores with the key that it runs with;
//!           2. a timeline that has lost nothing has every point of its window;
//!           3. a restored cluster begins above every revision that the target knows.
//! Never     decides whether an answer is right: `oracle` does.

use crate::{
    cluster::SharedHistory,
    history::State,
    oracle::{self, Answer, Question},
    world::{KEEP_FOR, SavedPoint, World, identities},
};
use cairn_backup::{
    BackupError,
    archive::{
        name::{ClusterHistory, LineId, ObjectId},
        object::ObjectDecoder,
        point::RestorePoint,
        reader::{BackupReader, ReadError, ReadOptions},
        rebuild::rebuild,
    },
    files::Pairs,
    load::StoreLoader,
    moment::Moment,
};
use cairn_core::mirror::MirrorChange;
use cairn_engine::{Db, InstallId, Options, sim::SimVfs};
use cairn_mvcc::{InspectedStore, SCHEMA};
use cairn_restore::bump_by_clock;
use std::{path::Path, rc::Rc, sync::Arc, time::UNIX_EPOCH};

/// Retention cannot tell a step forward up to this size from time that has passed.
const UNNOTICED_STEP_MS_MAX: i64 = 90_000;

pub(crate) struct Restored {
    answer: Answer,
    /// Where a cluster on it would begin.
    pub revision: i64,
    pub state: State,
}

fn options(goal: Option<Moment>, keys: &[usize]) -> ReadOptions {
    let decoder = ObjectDecoder::with_identities(
        keys.iter().map(|key| Box::new(identities()[*key].clone()) as _).collect(),
    );
    let mut options = ReadOptions { goal, decoder, ..ReadOptions::default() };
    // Only `undo` asks for a time ago here, with the clock of its cluster.
    options.now_ms = Some(0);
    options
}

async fn build_store(reader: &BackupReader, point: RestorePoint) -> Result<Restored, ReadError> {
    let disk = SimVfs::new();
    disk.stop_recording();
    let mut options = Options::default();
    options.vfs = Arc::new(disk);
    let db = Db::create(Path::new("/d"), SCHEMA, InstallId(1), options)?;
    let rebuilt =
        rebuild(reader, &point, StoreLoader::new(db.clone(), point.state.compact_revision)?).await?;
    let mut pairs = Pairs::new();
    InspectedStore::new(db.view())?.kept_changes::<BackupError>(|change| {
        let MirrorChange { kv, delete, .. } = MirrorChange::of(change);
        if delete {
            pairs.remove(&kv.key);
        } else {
            pairs.insert(kv.key.clone(), kv);
        }
        Ok(())
    })?;
    let state = State { pairs: Rc::new(pairs.clone()), leases: rebuilt.leases, access: point.access };
    let exact = (!rebuilt.is_in_doubt).then(|| (state.leases.clone(), state.access.clone()));
    Ok(Restored {
        answer: Answer { revision: point.revision, pairs, state: exact },
        revision: point.revision
            + bump_by_clock(point.revision, reader.highest_revision(), UNIX_EPOCH).get() as i64,
        state,
    })
}

fn kind_of(goal: Option<Moment>) -> &'static str {
    match goal {
        None => "of the newest point",
        Some(Moment::Revision(_)) => "by revision",
        Some(Moment::Second(_)) => "by time",
        Some(Moment::Ago(_)) => "ago",
    }
}

impl World {
    /// Returns a revision or a time near something that has happened in a history.
    fn draw_goal(&mut self, history: &SharedHistory) -> Moment {
        let history = history.borrow();
        let reach = if self.rng.bool() { history.log.len() } else { history.log.len().min(20) };
        let entry = &history.log[history.log.len() - 1 - self.rng.usize(..reach)];
        let distance = [0, 3, 200][self.rng.usize(..3)];
        match self.rng.u8(..5) {
            0 | 1 => Moment::Revision(entry.revision),
            _ => Moment::Second(
                history.clock.at(entry.true_ms) / 1000 + self.rng.i64(-distance..=distance + 1),
            ),
        }
    }

    fn question(&self, line: LineId, goal: Option<Moment>) -> Question {
        let objects = self.target.objects();
        let saved_index = if objects.damaged_lines.contains(&line) { 0 } else { objects.end_of(line).index };
        Question {
            goal,
            true_ms: self.time.now_ms(),
            saved_index,
            last_revisions: objects.last_revisions(line),
        }
    }

    /// Restores from the timeline of a history. The inner error is a refusal.
    async fn restore(
        &self,
        point: &SavedPoint,
        goal: Option<Moment>,
        keys: &[usize],
    ) -> Result<Result<Restored, BackupError>, String> {
        let question = self.question(point.line, goal);
        let mut options = options(goal, keys);
        options.line = Some(point.line);
        let highest = self.highest_revision();
        let restored =
            async { BackupReader::open(self.target.near(), options).await?.with_point(build_store).await };
        let restored = match restored.await {
            Ok(restored) => restored,
            refusal => return Ok(refusal),
        };
        if restored.revision <= highest {
            return Err(format!("a restore begins at {}, and the target knows {highest}", restored.revision));
        }
        let mut checked = oracle::check(&point.history.borrow(), &question, &restored.answer);
        for other in self.notes.borrow().same_family_in(point) {
            checked = checked
                .or_else(|error| oracle::check(&other.borrow(), &question, &restored.answer).or(Err(error)));
        }
        checked.map_err(|error| format!("restore of {} to {goal:?}: {error}", point.line))?;
        Ok(Ok(restored))
    }

    fn highest_revision(&self) -> i64 {
        let objects = self.target.objects();
        let ends = objects.names().filter_map(|name| match name.1 {
            ObjectId::Segment(segment) => Some(segment.to.revision),
            _ => None,
        });
        ends.max().unwrap_or_default()
    }

    /// Restores any point of any history that has a backup.
    pub(crate) async fn restore_any(&mut self) -> Result<Option<Restored>, String> {
        let Some(point) = self.rng.choice(&self.notes.borrow().points).cloned() else { return Ok(None) };
        let goal = if self.rng.u8(..6) == 0 { None } else { Some(self.draw_goal(&point.history)) };
        let restored = self.restore(&point, goal, &[0, 1]).await?.ok();
        let verdict = if restored.is_some() { "equal" } else { "refused" };
        self.count(format!("restore {}: {verdict}", kind_of(goal)));
        if restored.as_ref().is_some_and(|restored| restored.answer.state.is_none()) {
            self.count("restore with a doubt");
        }
        Ok(restored)
    }

    /// Reads keys as `undo --from` does at a cluster, while backups continue.
    pub(crate) async fn undo(&mut self, history: SharedHistory) -> Result<(), String> {
        let goal =
            if self.rng.u8(..4) == 0 { Moment::Ago(self.rng.i64(1..400)) } else { self.draw_goal(&history) };
        let cluster =
            ClusterHistory { cluster_id: history.borrow().cluster_id, history_id: Some(history.borrow().id) };
        let mut options = options(Some(goal), &[0, 1]);
        options.cluster = Some(cluster);
        options.now_ms = Some(history.borrow().clock_ms());
        let question = self.question(LineId::of_history(cluster.cluster_id, history.borrow().id), Some(goal));
        let read = async {
            BackupReader::open(self.target.far(), options).await?.read_pairs(Some(cluster), |_| true).await
        };
        let Ok((revision, pairs)) = read.await else {
            self.count(format!("undo {}: refused", kind_of(Some(goal))));
            return Ok(());
        };
        self.count(format!("undo {}: equal", kind_of(Some(goal))));
        let checked = oracle::check(&history.borrow(), &question, &Answer { revision, pairs, state: None });
        checked.map_err(|error| format!("undo at {cluster:?} to {goal:?}: {error}"))
    }

    /// The point of a backup that reports no trouble must restore with its key.
    pub(crate) async fn restore_healthy(&self, point: &SavedPoint, key: Option<usize>) -> Result<(), String> {
        // A backup finds altered bytes only by chance.
        if self.target.objects().altered_lines.contains(&point.line) {
            return Ok(());
        }
        let restored = self.restore(point, Some(Moment::Revision(point.revision)), key.as_slice()).await?;
        restored.map_err(|refusal| format!("a healthy backup does not restore: {refusal}"))?;
        self.count("healthy backup restored");
        Ok(())
    }

    /// The oldest point that a backup has reported within the window of retention must restore.
    pub(crate) async fn restore_in_window(&self) -> Result<(), String> {
        let is_promised = |point: &&SavedPoint| {
            let history = point.history.borrow();
            let steps = history
                .clock
                .steps
                .iter()
                .filter(|step| step.true_ms >= point.true_ms - UNNOTICED_STEP_MS_MAX);
            let unnoticed_ms: i64 =
                steps.map(|step| step.by_ms).filter(|ms| (0..=UNNOTICED_STEP_MS_MAX).contains(ms)).sum();
            let is_young =
                self.time.now_ms() - point.true_ms + unnoticed_ms + 5_000 < KEEP_FOR.as_millis() as i64;
            is_young && !self.target.objects().damaged_lines.contains(&point.line)
        };
        let Some(point) = self.notes.borrow().points.iter().find(is_promised).cloned() else { return Ok(()) };
        let restored = self.restore(&point, Some(Moment::Revision(point.revision)), &[0, 1]).await?;
        restored.map_err(|refusal| format!("a point within the window does not restore: {refusal}"))?;
        self.count("point within the window restored");
        Ok(())
    }
}
