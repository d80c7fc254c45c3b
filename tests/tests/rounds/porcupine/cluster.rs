// SPDX-License-Identifier: Apache-2.0
//! Three voters and a learner that serves clients, each with a wrong clock, and the faults that they meet.
//!
//! Owns      the members, the network between them, and the clients of one history.
//! Holds     1. a fault lasts until the others have acknowledged a number of writes, unless it has a duration;
//!           2. each member then gets a read while the fault still lasts, because that read is the likeliest to be stale;
//!           3. a history ends only after a lease with a key has expired.
//! Never     decides whether a response is right.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb::request_op::Request::RequestRange;
use cairn_proto::etcdserverpb::{LeaseGrantRequest, MemberAddRequest, RangeRequest};
use cairn_tests::client::Client;
use cairn_tests::clock::WallClock;
use cairn_tests::cluster::{HUNG, RETRY, accepted, everything, leader, move_leader};
use cairn_tests::process::cluster_flags;
use cairn_tests::proxy::{Direction, Link, Net, Way};
use cairn_tests::request::{get, range};
use cairn_tests::server::{Program, Server};
use cairn_tests::volume::{FileSystem, Volume};
use rand::seq::IndexedRandom as _;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;
use rustix::process::Signal;
use tokio::task::JoinSet;

use super::record::{History, Request, Response, Session};
use super::workload::{ClientProfile, SHORT_TTL_S, Workload, run_client};

pub(crate) const VOTERS: usize = 3;
pub(crate) const LEARNER: usize = VOTERS;
pub(crate) const MEMBERS: usize = VOTERS + 1;
const CLIENTS: usize = 2 * MEMBERS;

const SHORT_TIMERS: [&str; 2] = ["--heartbeat-interval=50", "--election-timeout=500"];
const FLAGS: [&str; 2] = [
    "--learner-serves-clients",
    // Otherwise a new cluster takes no learner for some seconds.
    "--strict-reconfig-check=false",
];

/// The largest errors of a clock: seconds, hours and years.
const CLOCK_ERRORS_S: [i64; 3] = [30, 12 * 3600, 10 * 365 * 24 * 3600];
/// The number of new revisions that clients must see in each part of a fault, and after it.
const REVISIONS: i64 = 30;
/// A fault that comes and goes does so this often, and each time lets the member work for a moment.
const STALLS: usize = 4;
const STALL: Duration = Duration::from_millis(300);
const RELIEF: Duration = Duration::from_millis(30);
const NARROW_BYTES_MAX: usize = 150;
const DISK_MIB: u32 = 512;
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The key of the lease that must expire. The clients do not touch it.
const EXPIRING_KEY: &str = "expiring";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Fault {
    Pause,
    Cut,
    CutInbound,
    CutOutbound,
    Kill,
    SlowLinks,
    Resets,
    /// Only the link to the next voter.
    LinkCut,
    DiskHang,
    DiskStalls,
    /// The process gets a tenth of the time to run.
    Throttling,
    /// Heartbeats pass, and larger messages do not.
    WrongMtu,
    /// The disk hangs, and the power fails while the member forwards.
    PowerFailure,
    /// The member is the only voter that runs, so the quorum is lost.
    OthersPaused,
    /// No member reaches another.
    AllLinksCut,
}

pub(crate) struct Cluster {
    /// The disks of the voters, if any. They are dropped first, because a member cannot end while its disk hangs.
    volumes: Vec<Volume>,
    members: Vec<Server>,
    clocks: Vec<WallClock>,
    net: Net,
    /// One for each member, for the requests of the test itself.
    sessions: Vec<Session>,
    workload: Arc<Workload>,
    clients: JoinSet<()>,
    rng: ChaCha8Rng,
}

impl Cluster {
    /// Starts the members and their clients. `None` after counting a skip.
    pub(crate) async fn start(rng: ChaCha8Rng) -> Option<Cluster> {
        Cluster::start_with(rng, vec![Program::cairn(); MEMBERS]).await
    }

    /// Gives each member its own program.
    pub(crate) async fn start_with(rng: ChaCha8Rng, programs: Vec<Program>) -> Option<Cluster> {
        Cluster::start_on(rng, programs, Vec::new()).await
    }

    /// Also gives each voter a disk that can hang and lose its power.
    pub(crate) async fn start_with_disks(rng: ChaCha8Rng) -> Option<Cluster> {
        let volumes = (0..VOTERS).map(|_| Volume::format(FileSystem::Ext4, DISK_MIB));
        Cluster::start_on(rng, vec![Program::cairn(); MEMBERS], volumes.collect::<Option<_>>()?).await
    }

    /// Starts members with the default timers. Their clients come with [`Cluster::suffer_for`].
    pub(crate) async fn start_for_patient_clients(
        rng: ChaCha8Rng,
        programs: Vec<Program>,
    ) -> Option<Cluster> {
        Cluster::found(rng, programs, Vec::new(), ClientProfile::PATIENT).await
    }

    async fn start_on(rng: ChaCha8Rng, programs: Vec<Program>, volumes: Vec<Volume>) -> Option<Cluster> {
        let programs =
            programs.into_iter().map(|program| SHORT_TIMERS.into_iter().fold(program, Program::arg));
        let mut cluster = Cluster::found(rng, programs.collect(), volumes, ClientProfile::HASTY).await?;
        for number in 0..CLIENTS {
            cluster.start_client(direct_session(&cluster.members, number));
        }
        Some(cluster)
    }

    async fn found(
        mut rng: ChaCha8Rng,
        programs: Vec<Program>,
        volumes: Vec<Volume>,
        profile: ClientProfile,
    ) -> Option<Cluster> {
        let clocks = (0..MEMBERS).map(|_| WallClock::new(draw_offset_s(&mut rng)));
        let clocks: Vec<WallClock> = clocks.collect::<Option<_>>()?;
        let net = Net::with_seed(rng.random());
        let mut members = Vec::new();
        for (number, (clock, program)) in clocks.iter().zip(programs).enumerate() {
            let program = FLAGS.into_iter().fold(program, Program::arg);
            let mut member = Server::idle_behind(program, &net, number).await;
            member.set_clock(clock);
            if let Some(volume) = volumes.get(number) {
                member.store_on(volume);
            }
            members.push(member);
        }
        Server::found_cluster(&mut members[..VOTERS]).await;
        add_learner(&mut members).await;

        let mut workload = Workload::new();
        workload.profile = profile;
        let workload = Arc::new(workload);
        let clients = JoinSet::new();
        let sessions = (CLIENTS..CLIENTS + MEMBERS).map(|number| direct_session(&members, number)).collect();
        let cluster = Cluster { volumes, members, clocks, net, sessions, workload, clients, rng };
        cluster.attach_expiring_key().await;
        Some(cluster)
    }

    fn start_client(&mut self, session: Session) {
        let rng = ChaCha8Rng::from_rng(&mut self.rng);
        self.clients.spawn(run_client(self.workload.clone(), session, rng));
    }

    pub(crate) fn urls(&self) -> Vec<String> {
        self.members.iter().map(Server::url).collect()
    }

    pub(crate) async fn move_leader(&self, voter: usize) {
        move_leader(&self.members[..VOTERS], voter).await;
    }

    /// Runs one fault from its cause to its end. The clocks step at both.
    pub(crate) async fn suffer(&mut self, fault: Fault) {
        let keeps_serving =
            matches!(fault, Fault::LinkCut | Fault::DiskHang | Fault::DiskStalls | Fault::PowerFailure);
        let hits_leader = self.rng.random_ratio(2, 3);
        let member = if hits_leader {
            leader(&self.members[..VOTERS]).await
        } else {
            self.rng.random_range(0..if keeps_serving { VOTERS } else { MEMBERS })
        };
        self.step_clocks();
        self.cause(fault, member);
        if matches!(fault, Fault::DiskStalls | Fault::Throttling) {
            for _ in 0..STALLS {
                tokio::time::sleep(STALL).await;
                self.heal(fault, member).await;
                tokio::time::sleep(RELIEF).await;
                self.cause(fault, member);
            }
        }
        self.wait_for_revisions().await;
        if keeps_serving {
            // The sick voter has not applied the last writes, so it must forward, or get another leader.
            for voter in 0..VOTERS {
                self.call_until_answered(voter, || Request::Single(RequestRange(range("a", "z")))).await;
                self.call_until_answered(voter, || Request::Single(self.workload.unique_put("k0", 0))).await;
            }
        }
        self.step_clocks();
        self.probe_members().await;
        self.heal(fault, member).await;
        self.wait_for_revisions().await;
    }

    /// Runs a client on each session, and one fault that lasts for `duration`.
    pub(crate) async fn suffer_for(
        &mut self,
        duration: Duration,
        fault: Fault,
        member: usize,
        sessions: Vec<Session>,
    ) {
        for session in &sessions {
            let put = Request::Single(self.workload.unique_put("k0", 0));
            self.workload.recorder.call(session, put, HUNG).await;
            self.start_client(session.clone());
        }
        // The load is light, so it may have no write in flight before the members notice the fault.
        self.begin_puts(&sessions);
        self.cause(fault, member);
        self.begin_puts(&sessions);
        tokio::time::sleep(duration).await;
        self.heal(fault, member).await;
        self.wait_for_revisions().await;
    }

    fn begin_puts(&mut self, sessions: &[Session]) {
        for session in sessions {
            let session = session.clone();
            let workload = self.workload.clone();
            self.clients.spawn(async move {
                let put = Request::Single(workload.unique_put("k0", 0));
                workload.recorder.call(&session, put, HUNG).await;
            });
        }
    }

    /// Cuts a member off, and records a serializable read there after the others have gone on.
    pub(crate) async fn read_serializably_from_cut_off_member(&mut self) {
        let member = self.rng.random_range(0..MEMBERS);
        self.cause(Fault::Cut, member);
        self.wait_for_revisions().await;
        let read = RangeRequest { serializable: true, ..range("a", "z") };
        self.call_until_answered(member, || Request::Single(RequestRange(read.clone()))).await;
        self.heal(Fault::Cut, member).await;
    }

    /// Stops the clients, and returns what they saw.
    pub(crate) async fn finish(mut self) -> History {
        let begin = Instant::now();
        let read = || Request::Single(RequestRange(get(EXPIRING_KEY)));
        while !self.call_until_answered(LEARNER, read).await.pairs[0].is_empty() {
            assert!(begin.elapsed() < HUNG, "a lease of {SHORT_TTL_S} s does not expire");
            tokio::time::sleep(RETRY).await;
        }
        self.workload.is_done.store(true, Ordering::Relaxed);
        std::mem::take(&mut self.clients).join_all().await;
        for member in 0..MEMBERS {
            self.call_until_answered(member, || Request::Single(RequestRange(range("a", "z")))).await;
        }
        let events = everything(&self.sessions[0].client, 2).await;
        History { operations: self.workload.recorder.operations(), events }
    }

    fn cause(&mut self, fault: Fault, member: usize) {
        let others = (0..MEMBERS).filter(|other| *other != member);
        let inbound: Vec<Direction> = others.clone().map(|other| (other, member)).collect();
        let outbound: Vec<Direction> = others.map(|other| (member, other)).collect();
        match fault {
            Fault::Pause | Fault::Throttling => self.members[member].signal(Signal::STOP),
            Fault::WrongMtu => self.net.set([inbound, outbound].concat(), Way::Narrow(NARROW_BYTES_MAX)),
            Fault::Cut => self.net.set([inbound, outbound].concat(), Way::Held),
            Fault::CutInbound => self.net.set(inbound, Way::Held),
            Fault::CutOutbound => self.net.set(outbound, Way::Held),
            Fault::OthersPaused => self.signal_other_voters(member, Signal::STOP),
            Fault::AllLinksCut => {
                let directions = (0..MEMBERS).flat_map(|from| (0..MEMBERS).map(move |to| (from, to)));
                self.net.set(directions, Way::Held);
            }
            Fault::Kill => self.members[member].kill(),
            Fault::LinkCut => {
                let other = (member + 1) % VOTERS;
                self.net.set([(member, other), (other, member)], Way::Held);
            }
            Fault::DiskHang | Fault::DiskStalls | Fault::PowerFailure => self.volumes[member].set_hung(true),
            Fault::SlowLinks => {
                let round_trip = Duration::from_millis(self.rng.random_range(10..150));
                let link = Link::with_round_trip(round_trip).with_jitter(round_trip / 4);
                self.net.set_all_links(link);
            }
            Fault::Resets => {
                self.net.reset_all();
            }
        }
    }

    async fn heal(&mut self, fault: Fault, member: usize) {
        match fault {
            Fault::Pause | Fault::Throttling => self.members[member].signal(Signal::CONT),
            Fault::Cut
            | Fault::CutInbound
            | Fault::CutOutbound
            | Fault::LinkCut
            | Fault::WrongMtu
            | Fault::AllLinksCut => self.net.heal(),
            Fault::OthersPaused => self.signal_other_voters(member, Signal::CONT),
            Fault::DiskHang | Fault::DiskStalls => self.volumes[member].set_hung(false),
            Fault::PowerFailure => {
                self.members[member].begin_kill();
                self.volumes[member].cut_power();
                self.members[member].kill();
                self.volumes[member].restore_power();
                self.members[member].restart().await;
            }
            Fault::Kill => self.members[member].restart().await,
            Fault::SlowLinks => self.net.set_all_links(Link::default()),
            Fault::Resets => {}
        }
    }

    fn signal_other_voters(&self, member: usize, signal: Signal) {
        for voter in (0..VOTERS).filter(|voter| *voter != member) {
            self.members[voter].signal(signal);
        }
    }

    fn step_clocks(&mut self) {
        for clock in &self.clocks {
            clock.set(draw_offset_s(&mut self.rng));
        }
    }

    /// Sends a read to each member, and lets the clients go on beside these reads.
    async fn probe_members(&mut self) {
        for session in self.sessions.clone() {
            let workload = self.workload.clone();
            self.clients.spawn(async move {
                let read = Request::Single(RequestRange(range("a", "z")));
                workload.recorder.call(&session, read, PROBE_TIMEOUT).await;
            });
        }
        self.wait_for_revisions().await;
    }

    async fn wait_for_revisions(&self) {
        let begin = Instant::now();
        let revision = || self.workload.revision.load(Ordering::Relaxed);
        let target = revision() + REVISIONS;
        while revision() < target {
            assert!(begin.elapsed() < HUNG, "no {REVISIONS} revisions in {HUNG:?}");
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn attach_expiring_key(&self) {
        let begin = Instant::now();
        // On a slow machine the lease may end before the put arrives.
        while begin.elapsed() < HUNG {
            let id = self.workload.unique_id();
            let grant = Request::Grant(LeaseGrantRequest { id, ttl: SHORT_TTL_S });
            if self.workload.recorder.call(&self.sessions[0], grant, HUNG).await.is_none() {
                continue;
            }
            let put = || Request::Single(self.workload.unique_put(EXPIRING_KEY, id));
            if !self.call_until_answered(0, put).await.lease_not_found {
                return;
            }
        }
        panic!("no lease took a key in {HUNG:?}");
    }

    async fn call_until_answered(&self, member: usize, request: impl Fn() -> Request) -> Response {
        let begin = Instant::now();
        while begin.elapsed() < HUNG {
            if let Some(response) = self.workload.recorder.call(&self.sessions[member], request(), HUNG).await
            {
                return response;
            }
            tokio::time::sleep(RETRY).await;
        }
        panic!("m{member} does not answer {:?} in {HUNG:?}", request());
    }
}

fn direct_session(members: &[Server], number: usize) -> Session {
    let member = number % MEMBERS;
    Session { number, member: Some(member), client: Client::lazy(&members[member].url()) }
}

async fn add_learner(members: &mut [Server]) {
    let client = members[0].client().await;
    let add = MemberAddRequest { peer_urls: vec![members[LEARNER].peer_url()], is_learner: true };
    accepted(async || client.cluster.clone().member_add(add.clone()).await).await;
    let named = |(number, member): (usize, &Server)| format!("m{number}={}", member.peer_url());
    let all: Vec<String> = members.iter().enumerate().map(named).collect();
    let learner = &mut members[LEARNER];
    learner.give(cluster_flags(&format!("m{LEARNER}"), &all));
    learner.give(["--initial-cluster-state=existing".to_owned()]);
    learner.restart().await;
}

fn draw_offset_s(rng: &mut ChaCha8Rng) -> i64 {
    let error_s = *CLOCK_ERRORS_S.choose(rng).expect("there are some");
    rng.random_range(-error_s..=error_s)
}
