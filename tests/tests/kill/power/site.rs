// SPDX-License-Identifier: Apache-2.0
//! Members that share one supply of power, each with a disk of its own.
//!
//! Owns      the members, their volumes, and the moment of each loss.
//! Holds     1. a moment is a number of acknowledgements or of system calls, or a change of a file, and never a time;
//!           2. no member runs between two losses.
//! Never     decides whether a write may be missing.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::ops::Range;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use cairn_tests::client::Client;
use cairn_tests::cluster::{HUNG, RETRY};
use cairn_tests::process::cluster_flags;
use cairn_tests::request::get;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use cairn_tests::volume::{FileSystem, Volume};
use rand::Rng as _;
use rand_chacha::ChaCha8Rng;
use rustix::process::Signal;

use super::ledger::{Ledger, Violation};
use super::writers::{LoadShape, Writers};

/// The image is sparse.
const VOLUME_MIB: u32 = 2048;
const FLAGS: [&str; 3] =
    ["--heartbeat-interval=30", "--election-timeout=300", "--snapshot-catchup-entries=10"];
/// A start takes only milliseconds, so the test must look often.
const POLL_INTERVAL: Duration = Duration::from_micros(200);
/// A member that has missed this many large writes returns, even if the others still have them in their logs.
const MISSED_WRITES_MAX: usize = 150;
/// With this many warnings of each member, a failure fits the summary of CI.
const WARNINGS_MAX: usize = 6;
/// The number of acknowledgements before a loss under load.
const WRITES: Range<usize> = 10..120;

// The power fails within this many system calls that write, counted from the beginning of each phase.
const START_CALLS_MAX: u64 = 40;
const CHECKPOINT_CALLS_MAX: u64 = 6;
const STOP_CALLS_MAX: u64 = 30;
const CATCH_UP_CALLS_MAX: u64 = 80;

/// When the power fails.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Moment {
    /// While the members make their directories, or recover from the last loss.
    Start,
    Writes,
    LargeValues,
    Checkpoint,
    Rotation,
    Compaction,
    /// During an orderly stop, or just after it.
    Stop,
    /// After a `kill -9` and a restart. The members have then served data that may be in the page cache alone.
    AfterKill,
    /// While a member gets what it has missed. A lone member just recovers.
    CatchUp,
}

pub(super) struct Site {
    /// They must end before their volumes.
    members: Vec<Server>,
    volumes: Vec<Volume>,
    ledger: Ledger,
    /// True once the members have served. From then on each has a store.
    is_founded: bool,
    rng: ChaCha8Rng,
    pub writes_checked: usize,
}

impl Site {
    /// Returns members that have never run. `None` after counting a skip.
    pub(super) fn new(file_system: FileSystem, size: usize, rng: ChaCha8Rng) -> Option<Site> {
        let volumes = (0..size).map(|_| Volume::format(file_system, VOLUME_MIB));
        let volumes: Vec<Volume> = volumes.collect::<Option<_>>()?;
        let program = FLAGS.into_iter().fold(Program::cairn(), Program::arg);
        let mut members: Vec<Server> = (0..size).map(|_| Server::idle(program.clone())).collect();
        let named = |(number, member): (usize, &Server)| format!("m{number}={}", member.peer_url());
        let all: Vec<String> = members.iter().enumerate().map(named).collect();
        for (number, member) in members.iter_mut().enumerate() {
            member.give(cluster_flags(&format!("m{number}"), &all));
            member.store_on(&volumes[number]);
        }
        Some(Site { members, volumes, ledger: Ledger::default(), is_founded: false, rng, writes_checked: 0 })
    }

    /// Makes the members skip their syncs, from their next start on.
    pub(super) fn skip_syncs(&mut self) {
        for member in &mut self.members {
            member.give(["--unsafe-no-fsync".to_owned()]);
        }
    }

    /// Runs the members until the moment, cuts the power, and checks the files.
    pub(super) async fn lose_power(&mut self, moment: Moment) -> Result<(), Violation> {
        if moment != Moment::Start {
            self.start_and_check().await?;
        }
        if moment == Moment::AfterKill {
            let writers = self.start_writers(moment);
            self.wait_for_writes(&writers);
            self.members.iter_mut().for_each(Server::kill);
            self.ledger = writers.finish().await;
            self.start_and_check().await?;
            self.cut_power();
        } else {
            let writers = self.start_writers(moment);
            self.wait_for(moment, &writers);
            self.cut_power();
            self.ledger = writers.finish().await;
        }
        self.volumes.iter().for_each(Volume::restore_power);
        self.check_files()
    }

    /// Checks what the last loss has left, and stops the members.
    pub(super) async fn check(&mut self) -> Result<(), Violation> {
        self.start_and_check().await?;
        self.members.iter_mut().for_each(Server::kill);
        Ok(())
    }

    /// Returns how often a member began to receive a snapshot.
    pub(super) fn snapshots(&self) -> usize {
        self.members.iter().map(|member| member.log().matches("receiving database snapshot").count()).sum()
    }

    async fn start_and_check(&mut self) -> Result<(), Violation> {
        self.members.iter_mut().for_each(Server::begin);
        let clients: Vec<Client> = self.members.iter().map(|member| Client::lazy(&member.url())).collect();
        let begin = Instant::now();
        for (number, client) in clients.iter().enumerate() {
            while !serves(client).await {
                self.members.iter_mut().try_for_each(keep_running)?;
                if begin.elapsed() > HUNG {
                    return Err(Violation::NoStart(self.describe_stall(number)));
                }
                tokio::time::sleep(RETRY).await;
            }
        }
        self.is_founded = true;
        self.writes_checked += self.ledger.check(&clients).await?;
        Ok(())
    }

    /// A member may wait for any of the others, so this quotes the last warnings of each.
    fn describe_stall(&self, number: usize) -> String {
        let mut text = format!("m{number} has not served for {HUNG:?}");
        for (number, member) in self.members.iter().enumerate() {
            let log = member.log();
            let last_start = log.rsplit("starting an etcd server").next().unwrap_or_default();
            let mut warnings =
                Vec::from_iter(last_start.lines().filter(|line| line.contains(r#""level":"warn""#)));
            // A member that waits repeats one warning.
            warnings
                .dedup_by_key(|line| line.split_once(r#""msg":"#).map(|(_, rest)| rest.split(',').next()));
            for warning in &warnings[warnings.len().saturating_sub(WARNINGS_MAX)..] {
                let message = warning.split_once(r#""msg":"#).map_or(*warning, |(_, message)| message);
                text += &format!("\nm{number}: {message}");
            }
        }
        text
    }

    fn start_writers(&mut self, moment: Moment) -> Writers {
        let large_percent = match moment {
            Moment::LargeValues | Moment::Rotation | Moment::CatchUp => 30,
            _ => 1,
        };
        let defragments =
            matches!(moment, Moment::Checkpoint | Moment::CatchUp) || self.rng.random_ratio(1, 4);
        let compacts = moment == Moment::Compaction || self.rng.random_ratio(1, 3);
        let urls: Vec<String> = self.members.iter().map(Server::url).collect();
        let shape = LoadShape { large_percent, compacts, defragments };
        let powers = self.volumes.iter().map(Volume::power).collect();
        Writers::start(&urls, powers, std::mem::take(&mut self.ledger), shape, &mut self.rng)
    }

    fn wait_for(&mut self, moment: Moment, writers: &Writers) {
        let number = self.rng.random_range(0..self.members.len());
        match moment {
            Moment::Start => {
                self.members.iter_mut().for_each(Server::begin);
                self.wait_for_write_calls(number, START_CALLS_MAX);
            }
            Moment::Writes | Moment::LargeValues | Moment::AfterKill => self.wait_for_writes(writers),
            Moment::Checkpoint | Moment::Compaction => {
                self.wait_for_writes(writers);
                let store = self.members[number].data_dir().join("member/engine.db");
                let modified = || fs::metadata(&store).and_then(|file| file.modified()).ok();
                let before = modified();
                wait_until("a checkpoint", || modified() != before);
                self.wait_for_write_calls(number, CHECKPOINT_CALLS_MAX);
            }
            Moment::Rotation => {
                let before = segments(&self.members[number]);
                wait_until("a new segment", || !segments(&self.members[number]).is_subset(&before));
            }
            Moment::Stop => {
                self.wait_for_writes(writers);
                self.members.iter().for_each(|member| member.signal(Signal::TERM));
                self.wait_for_write_calls(number, STOP_CALLS_MAX);
            }
            Moment::CatchUp => {
                self.members[number].kill();
                self.wait_until_log_is_released(number, writers);
                self.members[number].begin();
                self.wait_for_write_calls(number, CATCH_UP_CALLS_MAX);
            }
        }
    }

    fn wait_for_writes(&mut self, writers: &Writers) {
        let target = writers.acknowledged() + self.rng.random_range(WRITES);
        wait_until("acknowledgements", || writers.acknowledged() >= target);
    }

    /// Waits until a member has made a random number of further system calls that write, or has ended.
    fn wait_for_write_calls(&mut self, number: usize, calls_max: u64) {
        let calls = self.rng.random_range(0..=calls_max);
        let member = &mut self.members[number];
        let mut target = None;
        wait_until("system calls", || {
            let Some(made) = member.write_calls() else { return member.exit_status().is_some() };
            let target = *target.get_or_insert(made + calls);
            made >= target
        });
    }

    /// Waits until the other members have given up the log that the absent one needs.
    fn wait_until_log_is_released(&self, absent: usize, writers: &Writers) {
        let others = self.members.iter().enumerate().filter(|(number, _)| *number != absent);
        let before: Vec<_> = others.map(|(_, member)| (member, segments(member))).collect();
        let target = writers.acknowledged() + MISSED_WRITES_MAX;
        wait_until("missed writes", || {
            let is_released = before.iter().all(|(member, old)| segments(member).is_disjoint(old));
            is_released || writers.acknowledged() >= target
        });
    }

    /// Cuts the power of all members, and ends them.
    fn cut_power(&mut self) {
        // The shutdown takes some milliseconds to begin. A kill before it hits the moment exactly, but lets each system
        // call finish. Without the kill, the loss may fall into the middle of a write or a sync.
        if self.rng.random() {
            self.members.iter_mut().for_each(Server::kill);
        }
        if self.rng.random() {
            self.volumes.iter().for_each(|volume| volume.write_back_some(&mut self.rng));
        }
        thread::scope(|scope| {
            for volume in &self.volumes {
                scope.spawn(|| volume.cut_power());
            }
        });
        self.members.iter_mut().for_each(Server::kill);
    }

    fn check_files(&self) -> Result<(), Violation> {
        if !self.is_founded {
            return Ok(());
        }
        for member in &self.members {
            let output =
                Command::new(tools::engine()).args(["check", "--deep"]).arg(member.data_dir()).output();
            let output = output.expect("the tool runs");
            if !output.status.success() {
                let text = [output.stdout, output.stderr].concat();
                return Err(Violation::Damaged(String::from_utf8_lossy(&text).into_owned()));
            }
        }
        Ok(())
    }
}

async fn serves(client: &Client) -> bool {
    const READ_TIMEOUT: Duration = Duration::from_secs(2);
    let read = tokio::time::timeout(READ_TIMEOUT, client.kv.clone().range(get("any"))).await;
    matches!(read, Ok(Ok(_)))
}

/// Fails if the member has ended, unless another test held its port for a moment.
fn keep_running(member: &mut Server) -> Result<(), Violation> {
    let Some(status) = member.exit_status() else { return Ok(()) };
    let log = member.log();
    let last_line = log.lines().last().unwrap_or_default();
    if !last_line.contains("address already in use") {
        return Err(Violation::NoStart(format!("{status}: {last_line}")));
    }
    member.begin();
    Ok(())
}

/// Returns the names of the files of a member's log.
fn segments(member: &Server) -> BTreeSet<OsString> {
    let entries = fs::read_dir(member.data_dir().join("member/wal")).expect("a member that served has a log");
    let names = entries.flatten().map(|entry| entry.file_name());
    names.filter(|name| name.as_encoded_bytes().ends_with(b".wal")).collect()
}

fn wait_until(what: &str, mut is_reached: impl FnMut() -> bool) {
    let begin = Instant::now();
    while !is_reached() {
        assert!(begin.elapsed() < HUNG, "waited {HUNG:?} for {what}");
        thread::sleep(POLL_INTERVAL);
    }
}
