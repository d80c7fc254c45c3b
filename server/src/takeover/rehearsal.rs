// SPDX-License-Identifier: Apache-2.0
//! Runs the checks of a takeover, and a trial conversion, beside the running etcd.
//!
//! Owns      the order of the checks, and their results.
//! Holds     each check is the code that a swapped member runs.
//! Never     writes outside its scratch directory, listens, or takes part in an agreement.

use super::{
    Stage, Takeover, check_files,
    compare::Verdict,
    data_dirs,
    forward::client_dialers,
    members_of,
    mirror::save_snapshot,
    own_origin,
    prerequisites::check_token_keys,
    survey::{ClusterSurvey, name_of},
    swap_plan::{PlannedSwap, plan_swaps},
};
use crate::config::DaemonOptions;
use backon::{ConstantBuilder, Retryable as _};
use cairn_client::{Channel, ConnectionOptions, Endpoint};
use cairn_common::text::counted;
use cairn_etcd::{Release, ReplayError};
use cairn_member::peer::transport::dialer::PeerDialer;
use cairn_takeover::{DataDirs, EtcdFiles, TakeoverError, outer_wal_dir};
use serde::Serialize;
use std::{
    error::Error,
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(100);
/// A read of etcd's WAL fails if etcd appends to it at the wrong moment.
const LOG_READS_MAX: usize = 20;
/// An obstacle counts once it has lasted this long. That allows for a compaction, or a try with each certificate.
const OBSTACLE_TIME: Duration = Duration::from_secs(7);
const TRIAL_SUCCESS: &str = "the converted store has etcd's hash";
const FOREIGN_SNAPSHOT: &str = "the snapshot has other data than this member's etcd: save a new one from this member, \
                                and compare the members with `etcdctl endpoint hashkv --cluster`";

/// What was found, or an obstacle with its remedy. [`Rehearsal::record`] prints either.
type CheckResult = Result<String, Box<dyn Error>>;

/// Why a rehearsal cannot begin.
#[derive(Debug, thiserror::Error)]
enum FilesError {
    #[error("{0} is Cairn's already")]
    OfCairn(PathBuf),
    #[error("{0} has no files of etcd that this user can read: give etcd's own flags, as its user")]
    NotOfEtcd(PathBuf),
    #[error("{0} is sealed: finish that takeover, or run `cairn takeover undo`")]
    Sealed(PathBuf),
    #[error(
        "cannot get a snapshot from this member ({}): save one with `etcdctl snapshot save FILE`, and add \
         --snapshot=FILE. A learner gives none, and needs no rehearsal",
        .0.join("; ")
    )]
    NoSnapshot(Vec<String>),
    #[error("{path}: {damage}: try a new snapshot of this member, and replace the member if that fails too")]
    Damaged { path: PathBuf, damage: String },
    #[error(transparent)]
    Open(TakeoverError),
}

#[derive(Serialize)]
pub(crate) struct Check {
    pub name: &'static str,
    pub passed: bool,
    pub detail: String,
}

#[derive(Serialize)]
pub(crate) struct Estimate {
    pub etcd_bytes: u64,
    pub store_bytes: u64,
    pub conversion_s: f64,
    /// It leaves out the time that the operator's tool takes to restart a member.
    pub write_pause_s: f64,
}

#[derive(Default, Serialize)]
pub(crate) struct RehearsalReport {
    pub go: bool,
    pub checks: Vec<Check>,
    pub estimate: Option<Estimate>,
    pub swaps: Vec<PlannedSwap>,
    /// What the rehearsal cannot check.
    pub reminders: Vec<String>,
}

pub(crate) struct Rehearsal<'a> {
    pub options: &'a DaemonOptions,
    pub dialer: &'a PeerDialer,
    pub scratch: &'a Path,
    pub snapshot: Option<PathBuf>,
    pub on_check: &'a dyn Fn(&Check),
    pub report: RehearsalReport,
}

impl Rehearsal<'_> {
    pub(crate) async fn run(mut self) -> RehearsalReport {
        let dirs = data_dirs(self.options);
        match self.open_files(&dirs).await {
            Ok(files) => self.check_member(dirs, files).await,
            Err(obstacle) => self.record("files", Err(obstacle.into())),
        }
        self.report.go = self.report.checks.iter().all(|check| check.passed);
        self.report
    }

    fn record(&mut self, name: &'static str, result: CheckResult) {
        let passed = result.is_ok();
        let check = Check { name, passed, detail: result.unwrap_or_else(|obstacle| obstacle.to_string()) };
        (self.on_check)(&check);
        self.report.checks.push(check);
    }

    async fn open_files(&self, dirs: &DataDirs) -> Result<EtcdFiles, FilesError> {
        if dirs.is_of_cairn() {
            return Err(FilesError::OfCairn(dirs.data.clone()));
        }
        if !dirs.is_of_etcd() {
            return Err(FilesError::NotOfEtcd(dirs.data.clone()));
        }
        if !matches!(dirs.read_seal(), Ok(None)) {
            return Err(FilesError::Sealed(dirs.data.clone()));
        }
        let snapshot = match &self.snapshot {
            Some(snapshot) => snapshot.clone(),
            None => self.download_snapshot().await?,
        };
        let open = async || dirs.open_with_snapshot(&snapshot);
        let retries = ConstantBuilder::new().with_delay(POLL).with_max_times(LOG_READS_MAX);
        open.retry(retries).sleep(sleep).await.map_err(|error| match error {
            TakeoverError::Damaged { path, damage } => FilesError::Damaged { path, damage },
            error => FilesError::Open(error),
        })
    }

    async fn download_snapshot(&self) -> Result<PathBuf, FilesError> {
        let path = self.scratch.join("snapshot.db");
        let listened = self.options.listen_client.iter().map(ToString::to_string);
        let urls = Vec::from_iter(listened.chain(self.options.advertise_client.clone()));
        let mut causes = Vec::new();
        for dialer in client_dialers(self.options, self.dialer) {
            for url in &urls {
                let mut options = ConnectionOptions::default();
                options.keep_alive_interval = Some(OBSTACLE_TIME);
                let channel = Channel::new(vec![Endpoint::new(url)], Arc::new(dialer.clone()), options);
                match async { save_snapshot(channel, File::create(&path)?).await }.await {
                    Ok(_) => return Ok(path),
                    Err(status) => causes.push(status.message().to_owned()),
                }
            }
        }
        causes.dedup();
        Err(FilesError::NoSnapshot(causes))
    }

    async fn check_member(&mut self, dirs: DataDirs, files: EtcdFiles) {
        let checked = check_files(&dirs, &files, &self.options.flags);
        let own = members_of(&files.summary).into_iter().find(|member| member.id == files.summary.member_id);
        let name = own.as_ref().map_or("this member".to_owned(), name_of);
        let success = format!("tables and WAL of {name} are readable, and the disk has room");
        self.record("files", described(checked, &success));
        self.record("layout", described(dirs.check_layout(), "data and WAL stay on their volumes"));
        self.report.reminders.extend(wal_reminder(&dirs));

        if self.options.force_new_cluster && files.summary.members.len() > 1 {
            self.record(
                "flags",
                Err("--force-new-cluster would split this member from the others: remove it".into()),
            );
        }
        if !self.options.flags.take_over_etcd {
            self.record("flags", Err("--take-over-etcd=false refuses the directory: remove it".into()));
        }
        if let Err(error) = check_token_keys(self.options) {
            self.record("flags", Err(error.into()));
        }

        let scratch = DataDirs { data: self.scratch.to_owned(), wal: None, ..dirs };
        let mut takeover =
            Takeover::new(self.options, self.dialer, scratch, Some(files), None, Stage::Copying);
        // Here the member's own etcd runs too.
        let members = takeover.survey.borrow().members.clone();
        takeover.options.named_peers.extend(members.into_iter().flat_map(|member| member.peer_urls));
        let takeover = Arc::new(takeover);
        tokio::select! {
            () = self.check_cluster(&takeover) => {}
            () = takeover.clone().keep_surveying() => {}
            () = takeover.forwarder.keep_probing() => {}
        }
    }

    async fn check_cluster(&mut self, takeover: &Takeover) {
        let files = takeover.files().expect("a rehearsal keeps them open");
        let is_complete =
            |survey: &ClusterSurvey| survey.members.iter().all(|member| survey.answer_of(member).is_some());
        drop(takeover.survey.subscribe().wait_for(is_complete).await);
        self.record("version", check_version(takeover, &files).await);
        let voters = match takeover.check_voters().await {
            Ok(()) => check_quorum(takeover),
            Err(disputed) => Err(disputed.into()),
        };
        self.record("voters", voters);
        if takeover.survey.borrow().reports().next().is_some() {
            self.record("swapped", check_swapped_members(takeover).await);
        }
        let has_standby = takeover.survey.borrow().spare_voters_of_etcd() > 0;
        if has_standby {
            self.record("clients", check_client_port(takeover).await);
        }
        tokio::select! {
            result = check_hashes(takeover) => self.record("hashes", result),
            never = takeover.keep_comparing(files.position()) => match never {},
        }
        if takeover.survey.borrow().voters().count() > 1 {
            self.record("changes", check_changes(takeover).await);
        }
        let converted = convert(takeover, files, has_standby).await;
        let converted = converted.map(|estimate| self.report.estimate = Some(estimate));
        self.record("trial", converted.map_err(trial_obstacle).map(|()| TRIAL_SUCCESS.to_owned()));
        self.report.swaps = plan_swaps(&takeover.survey.borrow());
    }
}

/// etcd still runs, so the remedy for its WAL differs from that after a swap.
fn trial_obstacle(error: TakeoverError) -> Box<dyn Error> {
    match error {
        TakeoverError::Replay(cause @ ReplayError::Undecidable { .. }) => {
            format!("{cause}: disarm any alarm, write one key, and rehearse again with a new snapshot").into()
        }
        error => error.into(),
    }
}

/// Returns what the operator must check, because nothing here shows whether a container keeps a directory.
fn wal_reminder(dirs: &DataDirs) -> Option<String> {
    let default_wal = outer_wal_dir(&dirs.data.join("member"))?;
    let wal = dirs.wal.as_ref().unwrap_or(&default_wal);
    Some(format!("Check that {} outlives a restart, because Cairn needs its WAL.", wal.display()))
}

fn described(result: cairn_takeover::Result<()>, success: &str) -> CheckResult {
    result.map(|()| success.to_owned()).map_err(Into::into)
}

async fn check_version(takeover: &Takeover, files: &EtcdFiles) -> CheckResult {
    let release = takeover.learn_release().await;
    if let Some(obstacle) = takeover.survey.borrow().version_obstacle() {
        return Err(obstacle.into());
    }
    if let Some((named, running)) = release.zip(own_release(takeover))
        && named != running
    {
        return Err(
            format!("this member runs etcd {running}, and --etcd-version says {named}: correct it").into()
        );
    }
    let tables = files.tables();
    let may_matter =
        (tables.is_auth_enabled || tables.has_alarm) && takeover.options.flags.etcd_version.is_empty();
    Ok(match release {
        Some(release) if may_matter && files.summary.is_alone() => {
            format!(
                "etcd {release}. No peer will report that, so give Cairn --etcd-version={release}, or that key in \
                 its config file"
            )
        }
        Some(release) => format!("etcd {release}"),
        None => "the members report no common release, so give each its own as --etcd-version".to_owned(),
    })
}

fn own_release(takeover: &Takeover) -> Option<Release> {
    let survey = takeover.survey.borrow();
    let (_, url) = survey.etcd_members().find(|(member, _)| member.id == takeover.member_id)?;
    survey.versions.get(url)?.release()
}

fn check_quorum(takeover: &Takeover) -> CheckResult {
    let survey = takeover.survey.borrow();
    let running = survey.voters().filter(|member| survey.is_up(member)).count();
    let counts = format!("{running} of {} up", counted(survey.voters().count() as u64, "voter"));
    let describe = |member| {
        let error = survey.answer_of(member)?.as_ref().err()?;
        let urls = cairn_common::syntax::escape_bytes(member.peer_urls.join(",").as_bytes());
        Some(format!("; {} at {urls}: {error}", name_of(member)))
    };
    let down =
        String::from_iter(survey.members.iter().filter(|member| !survey.is_up(member)).filter_map(describe));
    if survey.spare_voters(|member| survey.is_up(member)) < 0 {
        return Err(format!("{counts}{down}: start a majority, or fix the way to their peer ports").into());
    }
    takeover.check_all_voters_heard(&survey).map_err(|unheard| format!("{counts}{down}; {unheard}"))?;
    // A leader of etcd 3.5 does not finish its shutdown while a peer accepts connections and never answers.
    let advice = if down.is_empty() { "" } else { ". If its process hangs, kill it before the first swap" };
    Ok(counts + &down + advice)
}

/// A member that runs Cairn may be left from an earlier takeover, or have found what this one cannot see.
async fn check_swapped_members(takeover: &Takeover) -> CheckResult {
    takeover.reported_decision().await?;
    let began = Instant::now();
    loop {
        let obstacle = first_reported_obstacle(&takeover.survey.borrow());
        match obstacle {
            None => return Ok("the members that run Cairn report no obstacle".to_owned()),
            Some(obstacle) if began.elapsed() > OBSTACLE_TIME => return Err(obstacle.into()),
            Some(_) => sleep(POLL).await,
        }
    }
}

fn first_reported_obstacle(survey: &ClusterSurvey) -> Option<String> {
    survey.members.iter().find_map(|member| {
        let obstacle = &survey.answer_of(member)?.as_ref().ok()?.obstacle;
        (!obstacle.is_empty()).then(|| {
            format!("{}: {}", name_of(member), cairn_common::syntax::escape_bytes(obstacle.as_bytes()))
        })
    })
}

async fn check_client_port(takeover: &Takeover) -> CheckResult {
    let forwarder = &takeover.forwarder;
    let works = async {
        while !forwarder.reaches_other_than(takeover.member_id) || forwarder.failure().is_some() {
            sleep(POLL).await;
        }
    };
    if timeout(OBSTACLE_TIME, works).await.is_err() {
        let failure = || format!("etcd serves no read: {}", forwarder.failure().unwrap_or_default());
        return Err(forwarder.obstacle(takeover.member_id).unwrap_or_else(failure).into());
    }
    let limit = if forwarder.auth_enabled() {
        ", except those whose user is named only by a certificate"
    } else {
        ""
    };
    Ok(format!("this member can pass its clients on to etcd{limit}"))
}

async fn check_hashes(takeover: &Takeover) -> CheckResult {
    let mut clear_at = Instant::now();
    while !takeover.survey.borrow().has_compared_all() {
        let obstacle = takeover.survey.borrow().comparison_obstacle();
        match obstacle {
            Some(_) if clear_at.elapsed() > OBSTACLE_TIME && is_foreign_snapshot(takeover) => {
                return Err(FOREIGN_SNAPSHOT.into());
            }
            Some(obstacle) if clear_at.elapsed() > OBSTACLE_TIME => return Err(obstacle.into()),
            Some(_) => {}
            None => clear_at = Instant::now(),
        }
        sleep(POLL).await;
    }
    let survey = takeover.survey.borrow();
    let is_equal = |id: &&u64| survey.verdict_on(**id) != Some(&Verdict::Incomparable);
    let equal = survey.comparisons.keys().filter(is_equal).count();
    Ok(format!("compared {equal} of {}, and none differs", counted(survey.members.len() as u64, "member")))
}

async fn check_changes(takeover: &Takeover) -> CheckResult {
    let began = Instant::now();
    while takeover.forwarder.usable_members().is_empty() && began.elapsed() < OBSTACLE_TIME {
        sleep(POLL).await;
    }
    Ok(takeover.check_convergence(OBSTACLE_TIME).await?)
}

/// Returns whether the snapshot has other data than the running etcd of its own member.
fn is_foreign_snapshot(takeover: &Takeover) -> bool {
    let survey = takeover.survey.borrow();
    matches!(survey.verdict_on(takeover.member_id), Some(Verdict::Differs(_) | Verdict::Behind))
}

async fn convert(
    takeover: &Takeover,
    files: Arc<EtcdFiles>,
    has_standby: bool,
) -> cairn_takeover::Result<Estimate> {
    let began = Instant::now();
    let copy = takeover.load(files.clone()).await?;
    let load_time = began.elapsed();
    let store_bytes = copy.held_bytes();
    takeover.finish(copy, &own_origin(&files)).await?;
    let conversion = began.elapsed();

    // With authentication on, a standby may be unable to follow etcd. With an alarm, each member makes a trial.
    let tables = files.tables();
    let converts_ahead = has_standby && !tables.is_auth_enabled && !tables.has_alarm;
    let work = if converts_ahead { conversion - load_time } else { conversion };
    Ok(Estimate {
        etcd_bytes: files.database.bytes(),
        store_bytes,
        conversion_s: conversion.as_secs_f64(),
        write_pause_s: (work + takeover.options.peer_timeouts().election()).as_secs_f64(),
    })
}
