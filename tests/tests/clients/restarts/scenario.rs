// SPDX-License-Identifier: Apache-2.0
//! Three members restart in turn, and then one installs a snapshot, beside applications.
//!
//! Owns      the members, the order of the steps, and the outcome of each role.
//! Holds     1. each library runs twice: with all members, and with only the member that installs the snapshot;
//!           2. a step begins when every watcher has caught up or ended, as in a careful rolling restart;
//!           3. the store, and not only the program, says who holds a lock.
//! Never     decides which outcomes a server must reach.

use std::cell::Cell;
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_proto::mvccpb::KeyValue;
use cairn_tests::cluster::HUNG;
use cairn_tests::server::{Program, Server};
use rustix::process::Signal;

use super::admin::Admin;
use super::application::{Application, Library};
use super::{GO, PYTHON};

const MEMBERS: usize = 3;
/// The index of the member that installs the snapshot. It is the last one.
const LAGGARD: usize = MEMBERS - 1;
const FLAGS: [&str; 3] = ["--snapshot-count=100", "--snapshot-catchup-entries=10", "--bcrypt-cost=4"];
/// Both servers log this after they have installed a snapshot.
const INSTALLED: &str = "applied snapshot";
const POLL: Duration = Duration::from_millis(100);

/// What became of one role of one application.
pub(super) struct Outcome {
    pub library: &'static str,
    pub endpoints: usize,
    pub role: &'static str,
    pub fault: Option<String>,
}

struct Scenario<'a> {
    members: Vec<Server>,
    admin: &'a Admin,
    applications: Vec<Application>,
}

/// Runs all steps. Returns the outcomes, ordered by application. `log_hold` is the time for which the server keeps
/// its whole log after it has sent a snapshot, which a restarted member may need too.
pub(super) async fn run(program: Program, log_hold: Duration, libraries: &[Library]) -> Vec<Outcome> {
    let program = FLAGS.into_iter().fold(program, Program::arg);
    let mut members: Vec<Server> = (0..MEMBERS).map(|_| Server::idle(program.clone())).collect();
    Server::found_cluster(&mut members).await;
    let admin = Admin::enable_authentication(&members[..LAGGARD]).await.expect("authentication is on");
    let applications = start_applications(&members, libraries);
    let mut scenario = Scenario { members, admin: &admin, applications };
    let stop = Cell::new(false);
    let steps = async {
        let owners = scenario.take_locks().await;
        scenario.restart_members().await;
        tokio::time::sleep(log_hold).await;
        scenario.install_snapshot().await;
        let renewals = scenario.await_renewals(&owners).await;
        let locks = scenario.hand_over_locks(&owners, renewals).await;
        stop.set(true);
        locks
    };
    let (locks, ()) = tokio::join!(steps, admin.write_sequence(&stop));
    scenario.await_watchers(&["watcher", "latecomer"], admin.written()).await;
    println!("the sequence has {} events", admin.written());
    let outcomes = scenario.applications.iter().zip(locks).flat_map(|(app, lock)| {
        let watchers = watchers(app).iter().map(|&role| (role, watch_fault(app, role, admin.written())));
        let library = app.library;
        let endpoints = app.endpoints;
        watchers.chain(lock).map(move |(role, fault)| Outcome { library, endpoints, role, fault })
    });
    outcomes.collect()
}

impl Scenario<'_> {
    /// Waits for the holders, and then starts the waiters. Returns the key that owns each lock.
    async fn take_locks(&self) -> Vec<KeyValue> {
        let mut owners = Vec::new();
        for app in &self.applications {
            let is_held = until(async || app.has_printed("holder acquired")).await;
            assert!(is_held, "{app} did not get its lock: {:?}", app.end_of("holder"));
            owners.push(self.admin.lock_keys(&app.lock).await.remove(0));
            app.order("wait");
        }
        // A waiter of aetcd has no key.
        for app in self.applications.iter().filter(|app| !app.library.starts_with(PYTHON)) {
            let is_waiting = until(async || self.admin.lock_keys(&app.lock).await.len() == 2).await;
            assert!(is_waiting, "{app} does not wait for its lock: {:?}", app.end_of("waiter"));
        }
        self.await_watchers(&["watcher"], self.admin.written() + 1).await;
        owners
    }

    async fn restart_members(&mut self) {
        for index in 0..MEMBERS {
            self.members[index].stop().await;
            self.members[index].restart().await;
            self.await_watchers(&["watcher"], self.admin.written() + 1).await;
            println!("m{index} has restarted, at event {}", self.admin.written());
        }
    }

    /// Freezes a member until the others have dropped the entries that it needs.
    async fn install_snapshot(&self) {
        let laggard = &self.members[LAGGARD];
        let is_bound = |app: &&Application| app.endpoints == 1 && app.end_of("watcher").is_none();
        let bound = self.applications.iter().filter(is_bound).count();
        let watchers = count_watchers(laggard);
        assert!(bound > 0 && watchers >= bound, "m{LAGGARD} has {watchers} watchers, of {bound} clients");
        let logged = laggard.log().len();
        let begin = Instant::now();
        laggard.signal(Signal::STOP);
        self.admin.write_past_the_log().await;
        // These logins wait in the member's sockets, so it reads them just before the snapshot arrives.
        self.applications.iter().filter(|app| app.library == GO).for_each(|app| app.order("watch"));
        laggard.signal(Signal::CONT);
        let frozen = begin.elapsed();
        let has_installed = until(async || laggard.log()[logged..].contains(INSTALLED)).await;
        assert!(has_installed, "m{LAGGARD} has not logged {INSTALLED:?}");
        println!("m{LAGGARD} had {watchers} watchers, was frozen for {frozen:.1?}, and logged {INSTALLED:?}");
    }

    /// Returns for each owner whether its lease is still renewed. A new leader also extends every lease, so only a
    /// rise within one term counts.
    async fn await_renewals(&self, owners: &[KeyValue]) -> Vec<bool> {
        let mut renewed = vec![false; owners.len()];
        let mut last = vec![(0, 0); owners.len()];
        until(async || {
            for (index, owner) in owners.iter().enumerate() {
                let (term, ttl) = self.admin.time_to_live(owner.lease).await;
                renewed[index] |= term == last[index].0 && ttl > last[index].1;
                last[index] = (term, ttl);
            }
            renewed.iter().zip(&last).all(|(renewed, (_, ttl))| *renewed || *ttl < 0)
        })
        .await;
        renewed
    }

    /// Makes each holder release its lock. Returns the faults of the holder and of the waiter.
    async fn hand_over_locks(
        &self,
        owners: &[KeyValue],
        renewals: Vec<bool>,
    ) -> Vec<[(&'static str, Option<String>); 2]> {
        let mut faults = Vec::new();
        for ((app, owner), is_renewed) in self.applications.iter().zip(owners).zip(renewals) {
            let was_early = app.has_printed("waiter acquired");
            // The revisions of the key show that it has existed all the time.
            let was_held = self.admin.lock_keys(&app.lock).await.first() == Some(owner);
            app.order("release");
            let has_released = await_line(app, "holder", "released").await;
            let has_acquired = await_line(app, "waiter", "acquired").await;
            let has_new_owner = self.admin.lock_keys(&app.lock).await.first().is_some_and(|key| key != owner);
            let holder = [
                (was_held, "lost its lock"),
                (is_renewed, "no longer renews its lease"),
                (has_released, "did not release its lock"),
            ];
            let waiter = [
                (!was_early, "got the lock before the release"),
                (has_acquired, "did not get the lock"),
                (has_new_owner, "has no key that owns the lock"),
            ];
            faults.push([("holder", holder), ("waiter", waiter)].map(|(role, checks)| {
                let failed = checks.into_iter().find(|(holds, _)| !holds);
                (role, end_fault(app, role).or(failed.map(|(_, fault)| fault.to_owned())))
            }));
        }
        faults
    }

    /// Waits until each of these watching roles has seen `number`, or has ended.
    async fn await_watchers(&self, roles: &[&str], number: i64) {
        for app in &self.applications {
            for role in watchers(app).iter().filter(|role| roles.contains(role)) {
                let is_done =
                    async || app.seen_by(role).last() >= Some(&number) || app.end_of(role).is_some();
                assert!(until(is_done).await, "the {role} of {app} hangs before event {number}");
            }
        }
    }
}

fn start_applications(members: &[Server], libraries: &[Library]) -> Vec<Application> {
    let all: Vec<String> =
        members.iter().map(|member| format!("127.0.0.1:{}", member.client_port())).collect();
    let pairs = libraries.iter().flat_map(|library| [(library, &all[..]), (library, &all[LAGGARD..])]);
    let start =
        |(index, (library, endpoints))| Application::start(library, endpoints, format!("lock{index}"));
    pairs.enumerate().map(start).collect()
}

/// Returns the roles that watch the sequence. Only Go's library logs in for a new watch, so only it has a latecomer.
fn watchers(app: &Application) -> &'static [&'static str] {
    if app.library == GO { &["watcher", "latecomer"] } else { &["watcher"] }
}

fn watch_fault(app: &Application, role: &str, written: i64) -> Option<String> {
    let seen = app.seen_by(role);
    if let Some((expected, number)) = (1..).zip(&seen).find(|(expected, number)| expected != *number) {
        return Some(format!("saw event {number} in place of {expected}"));
    }
    let is_complete = seen.last() == Some(&written);
    end_fault(app, role).or((!is_complete).then(|| format!("saw {} of {written} events", seen.len())))
}

fn end_fault(app: &Application, role: &str) -> Option<String> {
    app.end_of(role).map(|error| format!("ended: {error}"))
}

/// Returns false if the role ends or hangs before it prints `word`.
async fn await_line(app: &Application, role: &str, word: &str) -> bool {
    let line = format!("{role} {word}");
    until(async || app.has_printed(&line) || app.end_of(role).is_some()).await && app.has_printed(&line)
}

fn count_watchers(member: &Server) -> usize {
    let url = format!("{}/metrics", member.url());
    let curl = Command::new("curl").args(["--silent", "--noproxy", "*", "--max-time", "30", &url]).output();
    let metrics = String::from_utf8(curl.expect("curl runs").stdout).expect("metrics are text");
    let gauge = metrics.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_watcher_total "));
    gauge.expect("the member counts its watchers").parse().expect("a count")
}

/// Returns whether the condition came true within [`HUNG`].
async fn until(mut condition: impl AsyncFnMut() -> bool) -> bool {
    let begin = Instant::now();
    while !condition().await {
        if begin.elapsed() > HUNG {
            return false;
        }
        tokio::time::sleep(POLL).await;
    }
    true
}
