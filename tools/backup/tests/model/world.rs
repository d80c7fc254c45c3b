// SPDX-License-Identifier: Apache-2.0
//! One seed: clusters, their backups and one target, and all that befalls them.
//!
//! Owns      the events, and how likely each is. `CAIRN_TRACE=1` prints them.
//! Holds     all chance comes from the seed.

use crate::{
    Counts,
    clock::TrueTime,
    cluster::{Connection, Member, SharedHistory, Site},
    history::{History, State},
    target::Target,
};
use age::x25519::Identity;
use cairn_backup::{
    archive::{name::LineId, object::ObjectEncoder, retention::ThinningPolicy},
    writer::{BackupEvent, BackupWriter, WriterOptions},
};
use fastrand::Rng;
use futures_util::FutureExt as _;
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    sync::OnceLock,
    time::Duration,
};
use tokio::{
    task::{JoinHandle, spawn_local, unconstrained},
    time::{Instant, sleep},
};

const EVENTS: usize = 150;
const SITES_MAX: usize = 3;
const BACKUPS_MAX: usize = 3;
pub(crate) const KEEP_FOR: Duration = Duration::from_secs(600);
/// A backup lists its timeline within this time, and then saves a base if it must.
const SURVEY_TIME: Duration = Duration::from_secs(700);
const DAY_MS: i64 = 86_400_000;
const CLOCK_STEPS_MS: [i64; 7] = [3_000, 20_000, 60_000, 600_000, 7_200_000, 30 * DAY_MS, 20_000 * DAY_MS];

#[derive(Clone, Copy, Debug)]
enum Event {
    Writes,
    Wait,
    StartBackup,
    StopBackup,
    Days,
    SetClock,
    Compaction,
    MemberRestart,
    Fork,
    TargetTrouble,
    Damage,
    Restore,
    Undo,
    CheckWindow,
    CheckHealth,
}

/// Each event with its weight.
const WEIGHTS: &[(Event, u32)] = &[
    (Event::Writes, 60),
    (Event::Wait, 14),
    (Event::StartBackup, 16),
    (Event::StopBackup, 4),
    (Event::Days, 4),
    (Event::SetClock, 4),
    (Event::Compaction, 6),
    (Event::MemberRestart, 4),
    (Event::Fork, 5),
    (Event::TargetTrouble, 3),
    (Event::Damage, 4),
    (Event::Restore, 22),
    (Event::Undo, 14),
    (Event::CheckWindow, 5),
    (Event::CheckHealth, 1),
];

/// Two keys of age. Their bytes decide nothing.
#[expect(deprecated, reason = "most keys of age are classic ones")]
pub(crate) fn identities() -> &'static [Identity; 2] {
    static IDENTITIES: OnceLock<[Identity; 2]> = OnceLock::new();
    IDENTITIES.get_or_init(|| [Identity::generate(), Identity::generate()])
}

/// A point that a backup has reported.
#[derive(Clone)]
pub(crate) struct SavedPoint {
    pub line: LineId,
    pub history: SharedHistory,
    pub revision: i64,
    /// When the history had it last.
    pub true_ms: i64,
}

/// What the backups have reported.
#[derive(Default)]
pub(crate) struct Notes {
    counts: Counts,
    pub points: Vec<SavedPoint>,
    /// Each timeline with a history that a backup has saved into it.
    chains: Vec<(LineId, SharedHistory)>,
}

impl Notes {
    /// Returns the histories in the timeline of a point that no id distinguishes from its own.
    pub(crate) fn same_family_in(&self, point: &SavedPoint) -> Vec<SharedHistory> {
        let family = point.history.borrow().family;
        let chains = self
            .chains
            .iter()
            .filter(|(line, history)| *line == point.line && history.borrow().family == family);
        chains.map(|(_, history)| history.clone()).collect()
    }
}

struct RunningBackup {
    site: usize,
    key: Option<usize>,
    writer: Rc<BackupWriter>,
    task: JoinHandle<()>,
    chain: Rc<RefCell<Option<(LineId, SharedHistory)>>>,
}

impl RunningBackup {
    /// Returns the newest point of its chain.
    fn point(&self) -> Option<SavedPoint> {
        let (line, history) = self.chain.borrow().clone()?;
        let progress = self.writer.progress();
        let revision = progress.borrow().base().and(Some(progress.borrow().point.revision))?;
        let true_ms =
            history.borrow().log.iter().rfind(|entry| entry.index <= progress.borrow().point.index)?.true_ms;
        Some(SavedPoint { line, history, revision, true_ms })
    }
}

impl Drop for RunningBackup {
    fn drop(&mut self) {
        // A task keeps its panic to itself, but a failed assertion of the writer must fail the seed.
        if let Some(Err(error)) = unconstrained(&mut self.task).now_or_never()
            && error.is_panic()
            && !std::thread::panicking()
        {
            std::panic::resume_unwind(error.into_panic());
        }
        self.task.abort();
    }
}

pub(crate) struct World {
    pub rng: Rng,
    pub time: TrueTime,
    pub target: Target,
    pub notes: Rc<RefCell<Notes>>,
    sites: Vec<Rc<RefCell<Site>>>,
    backups: Vec<RunningBackup>,
    families: usize,
    /// A seed with every kind of trouble would refuse most questions. So each has only some.
    has_damage: bool,
    has_wrong_clocks: bool,
    has_keys: bool,
}

fn trace(time: TrueTime, text: impl FnOnce() -> String) {
    static IS_ON: OnceLock<bool> = OnceLock::new();
    if *IS_ON.get_or_init(|| std::env::var_os("CAIRN_TRACE").is_some()) {
        println!("{} {}", time.now_ms(), text());
    }
}

impl World {
    pub(crate) async fn play(seed: u64) -> Result<Counts, String> {
        let mut rng = Rng::with_seed(seed);
        let mut world = World {
            time: TrueTime::begin(),
            target: Target::new(rng.fork()),
            notes: Rc::default(),
            sites: Vec::new(),
            backups: Vec::new(),
            families: 0,
            has_damage: rng.bool(),
            has_wrong_clocks: rng.u8(..3) > 0,
            has_keys: rng.u8(..4) == 0,
            rng,
        };
        world.found_cluster();
        let events = Vec::from_iter(WEIGHTS.iter().flat_map(|(event, weight)| (0..*weight).map(|_| *event)));
        for _ in 0..EVENTS {
            // No two events share a millisecond, so their order is known from their times.
            world.wait_ms(1..50).await;
            let event = events[world.rng.usize(..events.len())];
            let site = world.rng.usize(..world.sites.len());
            trace(world.time, || format!("{event:?} at site {site}"));
            world.perform(event, site).await.inspect_err(|_| world.trace_all())?;
            // Only a panic ends a backup that nobody has stopped. The drop passes it on.
            world.backups.retain(|backup| !backup.task.is_finished());
            world.note_points();
        }
        world.count("seeds");
        *world.notes.borrow_mut().counts.entry("days".to_owned()).or_default() += world.time.elapsed_days();
        Ok(world.notes.take().counts)
    }

    pub(crate) fn count(&self, what: impl Into<String>) {
        *self.notes.borrow_mut().counts.entry(what.into()).or_default() += 1;
    }

    async fn perform(&mut self, event: Event, site: usize) -> Result<(), String> {
        let history = self.history_at(site);
        match event {
            Event::Writes => self.write(site).await,
            Event::Wait => self.wait_ms(1_000..150_000).await,
            Event::StartBackup => self.start_backup(site),
            Event::StopBackup => self.stop_backup().await,
            Event::Days => {
                self.backups.clear();
                self.wait_ms(3_600_000..40 * DAY_MS as u64).await;
            }
            Event::SetClock if self.has_wrong_clocks => self.set_clock(site).await,
            Event::Compaction => history.borrow_mut().compact(&mut self.rng),
            Event::MemberRestart => self.restart_member(site),
            Event::Fork => self.fork(site).await?,
            Event::TargetTrouble => self.trouble_target(),
            Event::Damage if self.has_damage => {
                let harm = self.target.objects().damage();
                trace(self.time, || harm);
            }
            Event::SetClock | Event::Damage => self.target.objects().add_foreign(),
            Event::Restore => drop(self.restore_any().await?),
            Event::Undo => self.undo(history).await?,
            Event::CheckWindow => self.restore_in_window().await?,
            Event::CheckHealth => self.check_health().await?,
        }
        Ok(())
    }

    async fn wait_ms(&mut self, range: std::ops::Range<u64>) {
        sleep(Duration::from_millis(self.rng.u64(range))).await;
    }

    fn history_at(&self, site: usize) -> SharedHistory {
        self.sites[site].borrow().members[0].history.clone()
    }

    fn note_points(&mut self) {
        let mut notes = self.notes.borrow_mut();
        notes.points.extend(self.backups.iter().filter_map(RunningBackup::point));
    }

    async fn write(&mut self, site: usize) {
        for _ in 0..self.rng.u8(1..8) {
            let member = self.rng.usize(..2);
            self.sites[site].borrow().members[member].history.borrow_mut().write(&mut self.rng);
            self.wait_ms(1..2_500).await;
        }
    }

    /// Sets a clock forth or back. Mostly someone sets it right again soon.
    async fn set_clock(&mut self, site: usize) {
        let history = self.history_at(site);
        let size_ms = CLOCK_STEPS_MS[self.rng.usize(..CLOCK_STEPS_MS.len())] + self.rng.i64(0..1000);
        let may_go_back = history.borrow().clock_ms() - size_ms > DAY_MS;
        let by_ms = if may_go_back && self.rng.bool() { -size_ms } else { size_ms };
        trace(self.time, || format!("the clock is set by {by_ms}"));
        history.borrow_mut().set_clock(by_ms);
        if self.rng.u8(..3) > 0 {
            self.wait_ms(1..50).await;
            self.write(site).await;
            self.wait_ms(1..20_000).await;
            trace(self.time, || "the clock is set right".to_owned());
            history.borrow_mut().set_clock(-by_ms);
        }
    }

    fn restart_member(&mut self, site: usize) {
        let member = &mut self.sites[site].borrow_mut().members[self.rng.usize(..2)];
        *member = Member::start(&member.history, &mut self.rng);
        member.down_until_ms = self.time.now_ms() + self.rng.i64(0..30_000);
    }

    fn trouble_target(&mut self) {
        let mut objects = self.target.objects();
        match self.rng.u8(..3) {
            0 => objects.away_until = Instant::now() + Duration::from_secs(self.rng.u64(1..200)),
            1 => objects.failure_period = 20,
            _ => objects.failure_period = u32::MAX,
        }
    }

    fn next_family(&mut self) -> usize {
        self.families += 1;
        self.families
    }

    /// All founded clusters have one id, as those of a package with default settings do.
    fn found_cluster(&mut self) {
        let history = History::begin(self.time, 1, self.next_family(), 1, State::default());
        let history = Rc::new(RefCell::new(history));
        let members = [(); 2].map(|()| Member::start(&history, &mut self.rng));
        self.sites.push(Rc::new(RefCell::new(Site { members, rng: self.rng.fork() })));
    }

    /// Gives the first `members` of a site another history. Its backups continue.
    fn replace_history(&mut self, site: usize, members: usize, history: History) {
        let history = Rc::new(RefCell::new(history));
        for member in &mut self.sites[site].borrow_mut().members[..members] {
            *member = Member::start(&history, &mut self.rng);
        }
    }

    async fn fork(&mut self, site: usize) -> Result<(), String> {
        let old = self.history_at(site);
        let family = self.next_family();
        let kind = ["founding", "snapshot", "split", "restore", "older disk"][self.rng.usize(..5)];
        trace(self.time, || kind.to_owned());
        self.count(format!("fork: {kind}"));
        match kind {
            "founding" if self.sites.len() < SITES_MAX => self.found_cluster(),
            "founding" => {
                self.replace_history(site, 2, History::begin(self.time, 1, family, 1, State::default()))
            }
            "snapshot" => self.replace_history(site, 2, old.borrow().through_snapshot(family)),
            // One member is forced to be a cluster, and the other comes back all the same.
            "split" => self.replace_history(site, 1, old.borrow().fork(family)),
            "restore" => {
                let Some(restored) = self.restore_any().await? else { return Ok(()) };
                let history =
                    History::begin(self.time, self.rng.u64(2..), family, restored.revision, restored.state);
                self.replace_history(site, 2, history);
            }
            _ => self.reset_disks(site).await,
        }
        Ok(())
    }

    /// Resets the machines to older disks. The cluster does not know that, so only its next backup can notice.
    async fn reset_disks(&mut self, site: usize) {
        let old = self.history_at(site);
        let line = LineId::of_history(old.borrow().cluster_id, old.borrow().id);
        // The newest segment is the only witness, and it must be there.
        if self.target.objects().damaged_lines.contains(&line) {
            return;
        }
        self.backups.retain(|backup| backup.site != site);
        // A disk from before a step of the clock has no record of that step.
        let step_ms = old.borrow().clock.steps.last().map_or(0, |step| step.true_ms);
        let last = old.borrow().log.len() - 1;
        let first = old.borrow().log.partition_point(|entry| entry.true_ms <= step_ms).min(last);
        let place = self.rng.usize(first..=last);
        self.replace_history(site, 2, old.borrow().copy_up_to(place));
        self.write(site).await;
        self.start_backup(site);
        let is_starting =
            |backup: &RunningBackup| backup.chain.borrow().is_none() && !backup.task.is_finished();
        while self.backups.last().is_some_and(is_starting) {
            self.wait_ms(1_000..1_001).await;
        }
    }

    fn start_backup(&mut self, site: usize) {
        // A second copy at one site is the exception.
        let copies_max = if self.rng.u8(..6) == 0 { 2 } else { 1 };
        if self.backups.iter().filter(|backup| backup.site == site).count() >= copies_max {
            return;
        }
        if self.backups.len() == BACKUPS_MAX {
            self.backups.remove(0);
        }
        let key = if self.has_keys { [None, Some(0), Some(1)][self.rng.usize(..3)] } else { None };
        let chain: Rc<RefCell<_>> = Rc::default();
        let connection =
            Connection { site: self.sites[site].clone(), member: Cell::new(0), answered: Rc::default() };
        let handler = self.event_handler(connection.answered.clone(), chain.clone());
        let writer = BackupWriter::new(
            Box::new(connection),
            self.target.far(),
            self.draw_options(key),
            Box::new(handler),
        );
        let writer = Rc::new(writer);
        let task = spawn_local(run_as_a_service(writer.clone()));
        self.backups.push(RunningBackup { site, key, writer, task, chain });
    }

    fn draw_options(&mut self, key: Option<usize>) -> WriterOptions {
        let recipients = Vec::from_iter(key.map(|key| identities()[key].to_public().to_string()));
        let mut options = WriterOptions::new(ObjectEncoder::new(&recipients).expect("keys of age"));
        options.may_be_unencrypted = true;
        options.writer = self.rng.u32(..);
        options.interval = Duration::from_secs(self.rng.u64(2..=3));
        options.base_every = Duration::from_secs([100, 400, 21_600][self.rng.usize(..3)]);
        options.buffer_bytes = [2_000, 1 << 20][self.rng.usize(..2)];
        options.thinning = ThinningPolicy { window: KEEP_FOR, days: 2 };
        options.join_count = self.rng.usize(2..12);
        options
    }

    fn event_handler(
        &self,
        answered: Rc<RefCell<Option<SharedHistory>>>,
        chain: Rc<RefCell<Option<(LineId, SharedHistory)>>>,
    ) -> impl Fn(BackupEvent<'_>) -> cairn_backup::Result + use<> {
        let notes = self.notes.clone();
        let time = self.time;
        move |event| {
            trace(time, || format!("  {event:?}"));
            let name = match event {
                BackupEvent::Following { line, .. } => {
                    let history = answered.borrow().clone().expect("a member has answered");
                    notes.borrow_mut().chains.push((line, history.clone()));
                    chain.replace(Some((line, history)));
                    "following"
                }
                BackupEvent::NewLine(_) => "new line",
                BackupEvent::BaseSaved { .. } => "base",
                BackupEvent::CompactionGap { .. } => "gap",
                BackupEvent::ObjectsLost => "objects lost",
                BackupEvent::Fault { .. } => "fault",
                BackupEvent::Removed { .. } => "removed",
                BackupEvent::Joined { .. } => "joined",
                _ => return Ok(()),
            };
            *notes.borrow_mut().counts.entry(format!("event: {name}")).or_default() += 1;
            Ok(())
        }
    }

    /// Stops a backup by a signal, or kills it.
    async fn stop_backup(&mut self) {
        if self.backups.is_empty() {
            return;
        }
        let backup = self.backups.remove(self.rng.usize(..self.backups.len()));
        if self.rng.bool() {
            sleep(backup.writer.stop()).await;
        }
    }

    /// Lets all backups run without a new trouble. Then each must be healthy, and must restore.
    async fn check_health(&mut self) -> Result<(), String> {
        self.target.objects().failure_period = u32::MAX;
        self.target.objects().away_until = Instant::now();
        sleep(SURVEY_TIME).await;
        for backup in &self.backups {
            let point = backup.point().ok_or("a backup has no point, and nothing holds it up")?;
            if point.revision != point.history.borrow().last().revision {
                return Err(format!("a backup stays at revision {}", point.revision));
            }
            // The retention of a copy with other keys may just have removed this one's base.
            if self.backups.iter().all(|other| other.site != backup.site || other.key == backup.key) {
                self.restore_healthy(&point, backup.key).await?;
            }
        }
        Ok(())
    }

    fn trace_all(&self) {
        for name in self.target.objects().names() {
            trace(self.time, || name.to_string());
        }
        for (line, history) in &self.notes.borrow().chains {
            trace(self.time, || format!("{line}: {}", history.borrow().describe()));
        }
    }
}

/// A service manager starts the command again if its first contact fails.
async fn run_as_a_service(writer: Rc<BackupWriter>) {
    loop {
        match writer.find_start().await {
            Ok(start) => return writer.follow(start).await.expect("the handler of events never fails"),
            Err(_) => sleep(Duration::from_secs(5)).await,
        }
    }
}
