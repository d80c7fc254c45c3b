// SPDX-License-Identifier: Apache-2.0
//! Drills of the takeover: the members of a real etcd cluster become Cairn one by one, under load.
//!
//! Owns      the courses, the moments of kills, and the table of what the drills reached.
//! Holds     1. only the program changes: flags, directory and addresses stay;
//!           2. each member has clients from the first etcd to the last Cairn, so a write of both sides shows.
//! Never     kills etcd 3.5.1 before Cairn serves, because it can lose a write by that.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use cairn_tests::cluster::RETRY;
use cairn_tests::server::Server;
use cairn_tests::volume::FileSystem;
use cairn_tests::{scale, tools};
use parking_lot::Mutex;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::drill::{initial_cluster, program, start};
use super::session::OUTAGE_TIMEOUT;
use super::surroundings::{ClockError, Surroundings};
use super::takeover_load::Load;
use super::world::World;

/// Every seventh drill has the mixed load, and the other 200 a history for Porcupine.
const FULL_DRILLS: usize = 233;
const MIXED_EVERY: u64 = 7;
/// Two drills in the laboratory, with both loads, and one over slow links.
const CI_SEEDS: [u64; 3] = [6, 1, 2];
const TRANSFER_BYTES: usize = 2_000_000;
const DISK_MIB: u32 = 1_024;
/// A mirror asks for etcd's compactions every ten seconds.
const LONG_WAIT: Duration = Duration::from_secs(13);
/// The steps of a member, as its log tells them.
const STEPS: [&str; 6] = [
    "converting the data of etcd",
    "sealed etcd's files",
    "agreed on the newest log",
    "took the data directory over",
    "this member votes",
    "published local member",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Course {
    Rolling,
    /// Swapped members are killed, or lose their power, when one of them reaches a step.
    Kills,
    PowerCuts,
    PutBack,
    FarBehind,
    LongWait,
    /// All members stop before any is swapped.
    AllAtOnce,
    /// The number of courses and [`MIXED_EVERY`] have no common divisor, so each course gets both loads.
    KillsOfAll,
}

const COURSES: [Course; 8] = {
    use Course::*;
    [Rolling, Kills, PutBack, PowerCuts, AllAtOnce, LongWait, FarBehind, KillsOfAll]
};

struct TakeoverDrill {
    course: Course,
    rng: ChaCha8Rng,
    etcd: PathBuf,
    may_kill_etcd: bool,
    /// In the order in which they are swapped.
    members: Vec<Server>,
    world: World,
    reached: Vec<String>,
}

#[test]
fn no_takeover_loses_a_write_and_porcupine_accepts_the_histories() {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let seeds = match (number("CAIRN_SEED"), number("CAIRN_DRILLS")) {
        (None, None) if !scale::is_full() => CI_SEEDS.to_vec(),
        (Some(seed), None) => vec![seed],
        (first, count) => {
            (first.unwrap_or(0)..).take(count.map_or(FULL_DRILLS, |count| count as usize)).collect()
        }
    };
    if tools::etcd().is_none() || !Load::can_be_checked() {
        return;
    }
    let queue = Mutex::new(seeds.iter().copied());
    let next = || queue.lock().next();
    let work = || Vec::from_iter(std::iter::from_fn(next).map(|seed| (seed, play_in_thread(seed))));
    let results: Vec<_> = std::thread::scope(|scope| {
        let lanes = Vec::from_iter((0..scale::count(3, 5)).map(|_| scope.spawn(work)));
        lanes.into_iter().flat_map(|lane| lane.join().expect("a lane does not panic")).collect()
    });
    let mut reached = BTreeMap::<&str, usize>::new();
    for name in results.iter().filter_map(|(_, reached)| reached.as_ref()).flatten() {
        *reached.entry(name).or_default() += 1;
    }
    reached.iter().for_each(|(name, count)| println!("{count:5} {name}"));
    let failed =
        Vec::from_iter(results.iter().filter(|(_, reached)| reached.is_none()).map(|(seed, _)| seed));
    scale::score("drills of the takeover", results.len() - failed.len(), results.len());
    assert!(failed.is_empty(), "repeat each with CAIRN_SEED: {failed:?}");
}

/// Returns what the drill has reached, or `None` if it failed.
fn play_in_thread(seed: u64) -> Option<Vec<String>> {
    let began = Instant::now();
    let play = move || {
        let mut drill = TakeoverDrill::new(seed);
        println!("CAIRN_SEED={seed} begins: {}; {}", drill.reached.join(", "), drill.world.surroundings);
        super::block_on(drill.play(seed));
        std::mem::take(&mut drill.reached)
    };
    let reached =
        std::thread::Builder::new().name(format!("seed {seed}")).spawn(play).expect("a thread").join().ok();
    println!(
        "CAIRN_SEED={seed}: {} in {:.0?}",
        if reached.is_some() { "ok" } else { "FAILED" },
        began.elapsed()
    );
    reached
}

impl TakeoverDrill {
    fn new(seed: u64) -> TakeoverDrill {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let course = COURSES[seed as usize % COURSES.len()];
        let mut surroundings = Surroundings::from_seed(seed, TRANSFER_BYTES);
        match course {
            Course::PowerCuts => surroundings.file_system = FileSystem::ALL.choose(&mut rng).copied(),
            Course::LongWait => surroundings.clock_error = Some(ClockError::Hours),
            _ => {}
        }
        let size = if rng.random_ratio(1, 3) { 5 } else { 3 };
        let etcd_3_7 = (rng.random() && scale::is_full()).then(tools::etcd_3_7).flatten();
        let version = if etcd_3_7.is_some() { "etcd 3.7" } else { "etcd 3.5" };
        let mut reached = vec![format!("course {course:?}"), format!("{size} members"), version.to_owned()];
        reached.extend(surroundings.kinds());
        let may_kill_etcd = etcd_3_7.is_some();
        let etcd = etcd_3_7.unwrap_or_else(|| tools::etcd().expect("the test has checked it").etcd);
        let mut world = World::new(surroundings, seed, DISK_MIB);
        let mut members = Vec::from_iter((0..size).map(|_| Server::idle(program(etcd.clone()))));
        members.iter_mut().for_each(|member| world.place(member));
        let cluster = initial_cluster(&members);
        // So some members are found in a snapshot of etcd, and a member that is far behind has a gap to the others.
        let snapshots = format!("--snapshot-count={}", [20, 100_000].choose(&mut rng).expect("counts"));
        for (place, member) in members.iter_mut().enumerate() {
            member.give([format!("--name=m{place}"), cluster.clone(), snapshots.clone()]);
            member.set_life(Duration::from_secs(1_800) + long_wait());
        }
        TakeoverDrill { course, rng, etcd, may_kill_etcd, members, world, reached }
    }

    async fn play(&mut self, seed: u64) {
        self.world.remove_distance();
        start(&mut self.members).await;
        let is_mixed = seed % MIXED_EVERY == MIXED_EVERY - 1;
        let load = Load::start(&self.members, is_mixed, &mut self.rng, long_wait() > LONG_WAIT).await;
        self.reached.push(load.name().to_owned());
        load.advance().await;
        self.world.restore_distance();
        let minority = self.members.len() / 2;
        match self.course {
            Course::AllAtOnce => self.swap_all_at_once().await,
            Course::FarBehind => self.swap_beside_a_member_that_is_behind(&load).await,
            _ => {
                self.swap_minority(&load).await;
                self.swap(minority).await;
                self.strike(minority).await;
            }
        }
        self.await_opening(&load).await;
        for place in 0..self.members.len() {
            if self.runs_etcd(place) {
                self.swap(place).await;
                self.strike(place).await;
            }
            self.wait_until_ready(place).await;
        }
        load.advance().await;
        self.world.heal();
        self.world.remove_distance();
        load.verify(&self.members).await;
        for line in
            ["this member votes", "gets the store of a peer", "fetching a snapshot", "cannot mirror etcd"]
        {
            self.reached.extend(self.has_logged(line).then(|| format!("log: {line}")));
        }
    }

    async fn swap_minority(&mut self, load: &Load) {
        let minority = self.members.len() / 2;
        for round in 0..if self.course == Course::PutBack { 2 } else { 1 } {
            if round > 0 {
                self.put_back(load).await;
            }
            for place in 0..minority {
                self.swap(place).await;
                if self.rng.random() {
                    self.strike_at(STEPS[0], place).await;
                }
                self.wait_until_ready(place).await;
                load.advance().await;
            }
        }
        let began = Instant::now();
        while self.course == Course::LongWait && began.elapsed() < long_wait() {
            self.world.disturb();
            load.advance().await;
        }
    }

    async fn put_back(&mut self, load: &Load) {
        for member in self.members.iter_mut().filter(|member| member.program().path != self.etcd) {
            member.kill();
            member.become_another(&self.etcd);
            member.restart().await;
        }
        load.advance().await;
        self.members.shuffle(&mut self.rng);
    }

    async fn swap_all_at_once(&mut self) {
        for place in 0..self.members.len() {
            self.stop_etcd(place).await;
            self.members[place].become_another(&tools::cairn());
        }
        self.members.iter_mut().for_each(Server::begin);
    }

    /// The member that is behind comes first, last, or makes the majority.
    async fn swap_beside_a_member_that_is_behind(&mut self, load: &Load) {
        let majority = self.members.len() / 2 + 1;
        let behind = *[0, majority - 1, majority].choose(&mut self.rng).expect("places");
        self.stop_etcd(behind).await;
        let name = format!("m{behind}");
        self.members.iter_mut().for_each(|member| member.set_env("ETCD_TAKE_OVER_WITHOUT", Some(&name)));
        for _ in 0..8 {
            load.advance().await;
        }
        for place in 0..majority {
            self.swap(place).await;
            let etcd_has_quorum = place + 1 + usize::from(behind > place) < majority;
            if etcd_has_quorum {
                self.wait_until_ready(place).await;
            }
        }
    }

    /// Waits until Cairn serves, and checks that etcd cannot come back to a sealed directory.
    async fn await_opening(&mut self, load: &Load) {
        self.wait_until("Cairn serves", |drill| drill.has_logged_by_cairn(STEPS[5])).await;
        load.advance().await;
        assert!(!self.has_logged("must be removed"), "no etcd advises the deletion of its data");
        if self.course == Course::PutBack {
            self.wait_until_ready(0).await;
            let member = &mut self.members[0];
            member.kill();
            member.become_another(&self.etcd);
            member.begin();
            assert!(!member.ended().await.success(), "etcd refuses a sealed directory");
            member.become_another(&tools::cairn());
            member.begin();
        }
    }

    fn runs_etcd(&self, place: usize) -> bool {
        self.members[place].program().path == self.etcd
    }

    async fn stop_etcd(&mut self, place: usize) {
        let is_left_over = self.has_logged_by_cairn(STEPS[5]);
        let member = &mut self.members[place];
        if is_left_over || (self.may_kill_etcd && self.rng.random()) {
            member.kill();
        } else if member.is_running() && member.exit_status().is_none() {
            member.signal(rustix::process::Signal::TERM);
            self.wait_until("etcd stops", |drill| drill.members[place].exit_status().is_some()).await;
        }
    }

    async fn swap(&mut self, place: usize) {
        self.stop_etcd(place).await;
        self.world.disturb();
        self.members[place].become_another(&tools::cairn());
        self.members[place].begin();
    }

    async fn strike(&mut self, place: usize) {
        for step in STEPS {
            if self.rng.random_ratio(1, 3) {
                self.strike_at(step, place).await;
            }
        }
    }

    /// In a course with such trouble, ends members as soon as the one at `place` has reached a step, and starts them.
    async fn strike_at(&mut self, step: &str, place: usize) {
        if !matches!(self.course, Course::Kills | Course::KillsOfAll | Course::PowerCuts) {
            return;
        }
        // Not every member takes every step.
        let has_logged = |drill: &TakeoverDrill, line| cairn_lines(&drill.members[place]).contains(line);
        self.wait_until(step, |drill| has_logged(drill, step) || has_logged(drill, STEPS[5])).await;
        let trouble = if self.course == Course::PowerCuts { "power cut" } else { "kill" };
        self.reached.extend(has_logged(self, step).then(|| format!("{trouble} at: {step}")));
        let hits_all =
            self.course == Course::KillsOfAll || (self.course == Course::PowerCuts && self.rng.random());
        let victim = if self.rng.random() { place } else { self.rng.random_range(0..=place) };
        let swapped =
            self.members.iter_mut().enumerate().filter(|(_, member)| member.program().path != self.etcd);
        let mut victims =
            Vec::from_iter(swapped.filter(|(at, _)| hits_all || *at == victim).map(|(_, member)| member));
        match self.course {
            Course::PowerCuts => self.world.lose_power(&mut victims),
            _ => victims.iter_mut().for_each(|victim| victim.kill()),
        }
        victims.into_iter().for_each(Server::begin);
    }

    fn has_logged(&self, line: &str) -> bool {
        self.members.iter().any(|member| member.log().contains(line))
    }

    fn has_logged_by_cairn(&self, line: &str) -> bool {
        self.members.iter().any(|member| cairn_lines(member).contains(line))
    }

    async fn wait_until_ready(&mut self, place: usize) {
        let port = self.members[place].client_port();
        let began = Instant::now();
        while !tokio::task::spawn_blocking(move || is_ready(port)).await.expect("a probe does not panic") {
            self.check_patience("it is ready", began);
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn wait_until(&mut self, what: &str, mut holds: impl FnMut(&mut TakeoverDrill) -> bool) {
        let began = Instant::now();
        while !holds(self) {
            self.check_patience(what, began);
            // The first looks are quick, so that a kill comes within the step.
            tokio::time::sleep((began.elapsed() / 100).min(RETRY)).await;
        }
    }

    fn check_patience(&mut self, what: &str, began: Instant) {
        assert!(began.elapsed() < OUTAGE_TIMEOUT, "waited for {OUTAGE_TIMEOUT:?} until {what}");
        let swapped = self.members.iter_mut().filter(|member| member.program().path != self.etcd);
        for member in swapped.filter(|member| member.is_running()) {
            assert_eq!(member.exit_status(), None, "a member of Cairn has ended");
        }
    }
}

/// `CAIRN_TAKEOVER_WAIT_S` makes the long wait as long as an operator's.
fn long_wait() -> Duration {
    let seconds = std::env::var("CAIRN_TAKEOVER_WAIT_S").ok().map(|text| text.parse().expect("a number"));
    seconds.map_or(LONG_WAIT, Duration::from_secs)
}

/// Returns a member's log from Cairn's last start after etcd on. etcd logs some of the same words.
fn cairn_lines(member: &Server) -> String {
    let mut log = member.log();
    let after_etcd = log.rfind("\"caller\":\"etcdmain/").or(log.rfind("\"caller\":\"embed/")).unwrap_or(0);
    let begin = log[after_etcd..].find("cairn-version").map_or(log.len(), |at| after_etcd + at);
    log.split_off(begin)
}

fn is_ready(port: u16) -> bool {
    let probe = || {
        let mut stream = TcpStream::connect(("127.0.0.1", port))?;
        stream.set_read_timeout(Some(OUTAGE_TIMEOUT))?;
        stream.write_all(b"GET /readyz HTTP/1.1\r\nhost: localhost\r\n\r\n")?;
        let mut head = [0; 12];
        stream.read_exact(&mut head).map(|()| head.ends_with(b"200"))
    };
    probe().unwrap_or(false)
}
