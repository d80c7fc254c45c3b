// SPDX-License-Identifier: Apache-2.0
//! One drill: its plan, its record, and the parts that all procedures share.
//!
//! Owns      the working directory, the world and the transcript; the making of clusters and of their history.
//! Holds     a drill that fails prints its transcript.
//! Never     knows the steps of a procedure.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use cairn_tests::server::{Program, Server};
use cairn_tests::tools::{self, Etcd};
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustix::process::Signal;
use tempfile::TempDir;

use crate::drills::check::{Expectation, check};
use crate::drills::plan::{Interrupt, MISSED_BYTES, Outage, Plan, Size, Trouble};
use crate::drills::record::{Operation, ROOT_PASSWORD};
use crate::drills::session::Session;
use crate::drills::workload::{VALUE_BYTES_MAX, Workload, Writer};
use crate::drills::world::World;

const MEMBER_FLAGS: [&str; 2] = ["--bcrypt-cost=4", "--quota-backend-bytes=8000000000"];
/// A disk has this much beyond the log, the store and a snapshot of its history.
const SPARE_DISK_MIB: usize = 1_024;
/// More entries than a member keeps for its followers, and than etcd's `--snapshot-count`.
const BURST_ENTRIES: i64 = 110_000;
pub(super) const LONG_TIMEOUTS: &str = "--dial-timeout=10s --command-timeout=300s";
const WRITER_PAUSE: Duration = Duration::from_millis(15);
const SLOW_WRITER_PAUSE: Duration = Duration::from_secs(2);

pub(super) struct Drill {
    pub plan: Plan,
    pub rng: ChaCha8Rng,
    pub dir: TempDir,
    pub workload: Workload,
    pub world: World,
    pub etcd: Etcd,
    pub trouble_reached: bool,
    /// The number of steps in which the trouble was due.
    pub moments: u32,
    start: Instant,
    transcript: Vec<String>,
}

/// What a restore has changed on purpose.
#[derive(Clone, Copy, Default)]
pub(super) struct Changes<'a> {
    pub bump: i64,
    pub root_password: Option<&'a str>,
}

impl Drill {
    pub(super) fn new(plan: Plan, etcd: Etcd) -> Drill {
        let mut rng = ChaCha8Rng::seed_from_u64(!plan.seed);
        let disk_mib = 3 * (plan.size.footprint_bytes() >> 20) + SPARE_DISK_MIB;
        Drill {
            plan,
            dir: tempfile::Builder::new().prefix("cairn-drill-").tempdir().expect("a directory"),
            workload: Workload::new(rng.random()),
            world: World::new(plan.surroundings, plan.seed, disk_mib as u32),
            rng,
            etcd,
            trouble_reached: plan.trouble == Trouble::None,
            moments: 0,
            start: Instant::now(),
            transcript: Vec::new(),
        }
    }

    pub(super) fn log(&mut self, text: impl AsRef<str>) {
        self.transcript.push(format!("{:7.2} {}", self.start.elapsed().as_secs_f64(), text.as_ref()));
    }

    pub(super) fn transcript(&self) -> String {
        format!("{:?}\n{}", self.plan, self.transcript.join("\n"))
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn cairn_program(&self) -> Program {
        program(tools::cairn())
    }

    pub(super) fn etcd_program(&self) -> Program {
        match self.plan.etcd_3_7 {
            true => program(tools::etcd_3_7().expect("etcd 3.7 is built")),
            false => program(self.etcd.etcd.clone()),
        }
    }

    /// Returns whether a kill can cost this member an answered write. etcd 3.5.0 to 3.5.2 can commit the index of an
    /// entry before its changes, and skip that entry after a crash (etcd's issue 13766).
    pub(super) fn can_lose_a_write(&self, member: &Server) -> bool {
        member.program().path == self.etcd.etcd
    }

    pub(super) fn is_etcd(&self, member: &Server) -> bool {
        let is_etcd_3_7 = self.plan.etcd_3_7 && Some(&member.program().path) == tools::etcd_3_7().as_ref();
        is_etcd_3_7 || member.program().path == self.etcd.etcd
    }

    /// Returns the URLs at which a tool reaches these members.
    pub(super) fn urls<'a>(&self, members: impl IntoIterator<Item = &'a Server>) -> String {
        members.into_iter().map(|member| self.world.url(member)).collect::<Vec<_>>().join(",")
    }

    /// Returns the flags with which `cairnctl` reaches these members as root. Its default timeouts must suit any link.
    pub(super) fn access<'a>(&self, members: impl IntoIterator<Item = &'a Server>) -> String {
        match self.plan.surroundings.network {
            Some(_) => format!("--endpoints={} --user=root:{ROOT_PASSWORD}", self.urls(members)),
            None => self.access_with_timeouts(members),
        }
    }

    /// Like [`Drill::access`], with timeouts that suit `etcdctl` too.
    pub(super) fn access_with_timeouts<'a>(&self, members: impl IntoIterator<Item = &'a Server>) -> String {
        format!("--endpoints={} --user=root:{ROOT_PASSWORD} {LONG_TIMEOUTS}", self.urls(members))
    }

    /// Returns a member on a new machine. It has no directory, and does not run.
    pub(super) fn new_member(&mut self, program: &Program) -> Server {
        let mut member = Server::idle(program.clone());
        self.world.place(&mut member);
        member
    }

    /// Returns the members of a new cluster, named `m0` and so on. None has a directory, and none runs.
    pub(super) fn new_members(&mut self, program: &Program) -> Vec<Server> {
        let mut members: Vec<Server> = (0..self.plan.members).map(|_| self.new_member(program)).collect();
        let cluster = initial_cluster(&members);
        for (index, member) in members.iter_mut().enumerate() {
            member.give([format!("--name=m{index}"), cluster.clone()]);
        }
        members
    }

    /// Starts a new cluster, and writes the history of the plan to it.
    pub(super) async fn cluster_with_history(&mut self, program: &Program) -> Vec<Server> {
        let mut members = self.new_members(program);
        start(&mut members).await;
        self.write_history(&mut members).await;
        members
    }

    /// Writes rounds of small and large operations, with a restart of some member after some rounds.
    pub(super) async fn write_history(&mut self, members: &mut [Server]) {
        const ROUNDS: usize = 3;
        let mut session = Session::new(&*members);
        let workload = self.workload.clone();
        let size = self.plan.size;
        self.world.remove_distance();
        if self.plan.auth {
            workload.enable_auth(&mut session).await;
        }
        for _ in 0..if size == Size::Empty { 0 } else { ROUNDS } {
            if self.rng.random_ratio(1, 4) {
                let member = &mut members[self.rng.random_range(0..members.len())];
                member.stop().await;
                member.restart().await;
            }
            self.disturb();
            workload.send_mixed(&mut session, self.rng.random_range(5..80)).await;
            for _ in 0..size.bulk_bytes() / ROUNDS / VALUE_BYTES_MAX {
                let value_bytes =
                    *[10_000, 20_000, 100_000, VALUE_BYTES_MAX].choose(&mut self.rng).expect("sizes");
                workload.send(&mut session, workload.draw_bulk(VALUE_BYTES_MAX, value_bytes)).await;
            }
        }
        if size == Size::ManyEntries {
            workload.send(&mut session, Operation::Burst(BURST_ENTRIES)).await;
        }
        self.world.heal();
        self.world.restore_distance();
        self.log(format!("the history has {} operations", workload.count()));
    }

    /// Lets the surroundings reset connections, cut a link or step a clock.
    pub(super) fn disturb(&mut self) {
        if let Some(line) = self.world.disturb() {
            self.log(line);
        }
    }

    /// Starts the client that writes beside the procedure. An empty store stays empty, unless that is the trouble.
    pub(super) fn start_writer<'a>(
        &mut self,
        members: impl IntoIterator<Item = &'a Server>,
    ) -> Option<Writer> {
        let is_slow = self.plan.trouble == Trouble::SlowWriter;
        self.trouble_reached |= is_slow;
        let pause = if is_slow { SLOW_WRITER_PAUSE } else { WRITER_PAUSE };
        (is_slow || self.plan.size != Size::Empty)
            .then(|| Writer::start(self.workload.clone(), Session::new(members), pause))
    }

    /// Starts the members on the directories that a tool has made. The trouble may strike during the start.
    pub(super) async fn start_restored(&mut self, members: &mut [Server]) {
        const START_MS: u64 = 100;
        members.iter_mut().for_each(Server::begin);
        if matches!(self.plan.trouble, Trouble::Member(_) | Trouble::Power(_)) {
            for member in &*members {
                member.spawned().await;
            }
            tokio::time::sleep(Duration::from_millis(self.rng.random_range(0..START_MS))).await;
            self.strike_member(members).await;
        }
        for member in members {
            member.begun().await;
        }
    }

    /// Leaves the member `stale` behind: it is frozen while the others take writes.
    pub(super) async fn leave_behind(&mut self, members: &[Server], stale: usize) {
        self.world.remove_distance();
        self.freeze(&members[stale]);
        let others =
            members.iter().enumerate().filter(|(index, _)| *index != stale).map(|(_, member)| member);
        let mut session = Session::new(others);
        self.workload.send_mixed(&mut session, 20).await;
        for _ in 0..MISSED_BYTES / VALUE_BYTES_MAX {
            self.workload.send(&mut session, self.workload.draw_bulk(VALUE_BYTES_MAX, 100_000)).await;
        }
        self.world.restore_distance();
    }

    /// Ends all members at once, as a power cut or an operator would.
    pub(super) async fn stop_all(&mut self, members: &mut [Server]) {
        if self.plan.trouble == Trouble::Power(Outage::All) {
            self.lose_power(members.iter_mut());
        }
        for member in members.iter_mut().filter(|member| member.is_running()) {
            if self.plan.trouble == Trouble::Member(Interrupt::Kill) || self.rng.random_ratio(1, 3) {
                self.interrupt(member, Interrupt::Kill).await;
            } else {
                member.signal(Signal::CONT);
                self.stop(member).await;
            }
        }
    }

    /// Checks that the members have everything that was acknowledged, and that they take writes.
    pub(super) async fn verify(&mut self, members: &[Server]) {
        self.verify_restored(members, self.workload.count(), Changes::default()).await;
    }

    /// Checks that the members have the first `required` operations, and that they take writes.
    pub(super) async fn verify_restored(
        &mut self,
        members: &[Server],
        required: usize,
        changes: Changes<'_>,
    ) {
        self.compare(members, required, changes).await;
        let mut session = Session::new(members);
        session.root_password = changes.root_password.unwrap_or(ROOT_PASSWORD).to_owned();
        self.workload.send(&mut session, self.workload.draw_bulk(1, 1)).await;
    }

    /// Compares each member with the record, which then continues from the state that they have.
    pub(super) async fn compare(&mut self, members: &[Server], mut required: usize, changes: Changes<'_>) {
        let mut record = self.workload.record.take();
        self.world.remove_distance();
        for member in members {
            let expectation = Expectation {
                record: &record,
                required,
                bump: changes.bump,
                new_root_password: changes.root_password,
            };
            let (count, state) = check(member, expectation).await.unwrap_or_else(|difference| {
                panic!("{} differs from the record: {difference}", member.url())
            });
            self.log(format!("{} has {count} operations, up to revision {}", member.url(), state.revision));
            // All further members must have exactly this state.
            record.rebase(count, state);
            required = count;
        }
        self.world.restore_distance();
        if changes.bump != 0 {
            record.acknowledge(Operation::Bump(changes.bump));
        }
        if let Some(password) = changes.root_password {
            record.acknowledge(Operation::SetPassword { name: "root".into(), password: password.into() });
        }
        self.workload.record.replace(record);
    }
}

impl Drop for Drill {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}", self.transcript());
        }
    }
}

pub(super) fn program(path: PathBuf) -> Program {
    Program { path, args: MEMBER_FLAGS.map(str::to_owned).into(), env: Vec::new(), secure: false }
}

pub(super) async fn start(members: &mut [Server]) {
    members.iter_mut().for_each(Server::begin);
    for member in members {
        member.begun().await;
    }
}

/// Ends a writer, if there is one, after its next acknowledgement.
pub(super) async fn finish(writer: Option<Writer>) {
    if let Some(writer) = writer {
        writer.finish().await;
    }
}

/// Ends a writer, if there is one, at once.
pub(super) async fn abort(writer: Option<Writer>) {
    if let Some(writer) = writer {
        writer.abort().await;
    }
}

pub(super) fn initial_cluster(members: &[Server]) -> String {
    let named: Vec<String> =
        members.iter().enumerate().map(|(index, member)| format!("m{index}={}", member.peer_url())).collect();
    format!("--initial-cluster={}", named.join(","))
}

/// Returns the flags that make the directory of the member `index` of a new cluster.
pub(super) fn restore_flags(members: &[Server], index: usize) -> String {
    let dir = members[index].data_dir();
    let peer = members[index].peer_url();
    let cluster = initial_cluster(members);
    let member = format!("--name=m{index} --initial-advertise-peer-urls={peer}");
    format!("--data-dir={} {member} {cluster} --initial-cluster-token=restored", dir.display())
}

pub(super) fn data_dirs<'a>(members: impl IntoIterator<Item = &'a Server>) -> String {
    members.into_iter().map(|member| member.data_dir().display().to_string()).collect::<Vec<_>>().join(" ")
}
