// SPDX-License-Identifier: Apache-2.0
//! One client floods a cluster, and a modest one keeps sending at fixed times.
//!
//! Owns      real members with the real scheduler, and a model of the time that their disks, applies, checkpoints and
//!           links take.
//! Holds     the wait of the modest client does not grow with the flood, and the flood keeps most of its rate.
//! Never     waits: the test sets the time, so every figure is exact.

use bytes::Bytes;
use cairn_core::{
    Command,
    admission::{ClientId, Permit, WriteScheduler},
    boot::{BootConfig, StartMode},
    replica::{Input, message::PeerMessage},
    watch::HubOptions,
};
use cairn_engine::{Options, io::Vfs, sim::SimVfs, wal::WalOptions};
use cairn_proto::etcdserverpb::PutRequest;
use cairn_sim::node::{ApplyRound, Node, OpId};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

const STEP_US: u64 = 100;
const HEARTBEAT_US: u64 = 100_000;
const RUN_US: u64 = 700_000;
/// The modest client sends a write and a linearizable read this often.
const MODEST_EVERY_US: u64 = 5_000;
const MODEST_BYTES: usize = 900;

/// The machines are slow, so that a short run is enough. A disk writes 20 bytes in a microsecond.
const DISK_BYTES_PER_US: u64 = 20;
const APPLY_US_PER_ENTRY: u64 = 30;
/// An overlay takes this much before apply waits. Admission is paced when half of it is left.
const OVERLAY_BYTES: u64 = 4 << 20;

#[derive(Clone, Copy, Debug)]
struct Scenario {
    members: usize,
    /// The flood goes through a follower. The modest client always uses the leader.
    through_follower: bool,
    /// How many writes the flood keeps on their way, and the size of each.
    writes: usize,
    bytes: usize,
    sync_us: u64,
    link_us: u64,
    /// `None` if checkpoints keep up with any load.
    checkpoint_bytes_per_us: Option<u64>,
    /// Without admission every write enters the log at once.
    has_admission: bool,
    has_modest_client: bool,
}

const SMALL: Scenario = Scenario {
    members: 1,
    through_follower: false,
    writes: 2_000,
    bytes: 100,
    sync_us: 500,
    link_us: 200,
    checkpoint_bytes_per_us: None,
    has_admission: true,
    has_modest_client: true,
};
const LARGE: Scenario = Scenario { writes: 64, bytes: 100_000, ..SMALL };

#[derive(Debug, Default)]
struct Figures {
    /// The longest waits of the modest client. A request that has no result yet counts too.
    write_us: u64,
    read_us: u64,
    /// The writes of the flood in a second, during the second half of the run.
    flood_rate: u64,
}

struct Member {
    node: Node,
    scheduler: WriteScheduler<(OpId, usize)>,
    permits: BTreeMap<OpId, Permit>,
    /// The sync under way: when it ends, its batch and its last entry.
    syncing: Option<(u64, u64, u64)>,
    synced_bytes: u64,
    /// The batch that is being applied, and when that ends.
    applying: Option<(u64, ApplyRound)>,
    overlay_bytes: u64,
}

struct Cluster {
    scenario: Scenario,
    members: Vec<Member>,
    flights: VecDeque<(u64, PeerMessage)>,
    now_us: u64,
    ops: OpId,
    /// The requests of the modest client that wait: when each was sent, and whether it writes.
    modest: BTreeMap<OpId, (u64, bool)>,
    figures: Figures,
    /// When each write of the flood was done.
    flood_done_us: Vec<u64>,
}

fn boot(at: usize, members: usize) -> Member {
    let urls = |at: usize| vec![format!("http://member{at}:2380")];
    let vfs: Arc<dyn Vfs> = Arc::new(SimVfs::new());
    let mut options = Options::default();
    options.vfs = vfs.clone();
    let config = BootConfig {
        dir: "/data/member".into(),
        wal_dir: "/data/member/wal".into(),
        peer_urls: urls(at),
        cluster_token: "fairness".to_owned(),
        start: StartMode::New { others: (0..members).filter(|other| *other != at).map(urls).collect() },
        force_new_cluster: false,
        heartbeat_ms: HEARTBEAT_US / 1000,
        election_ms: 1_000,
        pre_vote: true,
        lease_checkpoints: true,
        seed: 7 + at as u64,
        options,
        wal_options: WalOptions::new(vfs, 0, 0),
    };
    let node = Node::boot(config, HubOptions::default(), at as u64, None).expect("a new member");
    let (scheduler, permits) = Default::default();
    Member { node, scheduler, permits, syncing: None, synced_bytes: 0, applying: None, overlay_bytes: 0 }
}

impl Member {
    fn propose(&mut self, op: OpId, bytes: usize) {
        let (key, value) = (Bytes::from(format!("{:02}", op % 100)), vec![7; bytes].into());
        self.node.propose(op, None, Command::Put(PutRequest { key, value, ..PutRequest::default() }));
    }

    fn admit_waiting(&mut self, now_us: u64) {
        while let Some((permit, (op, bytes))) = self.scheduler.admit_next(now_us) {
            self.permits.insert(op, permit);
            self.propose(op, bytes);
        }
    }

    fn sync(&mut self, now_us: u64, sync_us: u64) {
        if let Some((_, batch, last)) = self.syncing.take_if(|(end_us, ..)| *end_us <= now_us) {
            self.node.db.log_durable(last);
            self.node.push_input(Input::Durable { batch });
        }
        if self.syncing.is_none() {
            let before = self.node.wal.durable().batch_no;
            let point = self.node.wal.sync().expect("memory");
            let written = self.node.wal.stats().written_bytes;
            let bytes = written - std::mem::replace(&mut self.synced_bytes, written);
            let end_us = now_us + sync_us + bytes / DISK_BYTES_PER_US;
            self.syncing = (point.batch_no != before).then_some((end_us, point.batch_no.0, point.last_index));
        }
    }

    /// Returns the requests that are done now.
    fn apply(&mut self, now_us: u64, checkpoint_bytes_per_us: Option<u64>) -> Vec<OpId> {
        let mut done = Vec::new();
        if let Some((_, turn)) = self.applying.take_if(|(end_us, _)| *end_us <= now_us) {
            assert!(turn.outcome.answers.iter().all(|(_, result)| result.is_ok()));
            done.extend(turn.outcome.answers.iter().map(|(op, _)| *op).chain(turn.reads));
            let bytes = turn.entries.iter().map(|one| one.entry.data.len() as u64).sum();
            let permits = done.iter().filter_map(|op| self.permits.remove(op));
            self.scheduler.applied(now_us, turn.entries.len(), bytes, permits);
            self.overlay_bytes += bytes;
        }
        let folded = checkpoint_bytes_per_us.map_or(u64::MAX, |rate| rate * STEP_US);
        self.overlay_bytes = self.overlay_bytes.saturating_sub(folded);
        let free = OVERLAY_BYTES.saturating_sub(self.overlay_bytes);
        self.scheduler.set_headroom(now_us, Some(free).filter(|free| *free < OVERLAY_BYTES / 2));
        if self.applying.is_none() && free > 0 {
            let turn = self.node.step_state(now_us / 1000, usize::MAX).expect("it applies");
            self.applying = Some((now_us + APPLY_US_PER_ENTRY * turn.entries.len() as u64, turn));
        }
        done
    }
}

impl Cluster {
    fn send(&mut self, at: usize, client: u64, bytes: usize) -> OpId {
        self.ops += 1;
        let (member, client) = (&mut self.members[at], ClientId::new(1, client));
        if !self.scenario.has_admission {
            member.propose(self.ops, bytes);
        } else if let Some(permit) = member.scheduler.try_admit(self.now_us, client, bytes as u64) {
            member.permits.insert(self.ops, permit);
            member.propose(self.ops, bytes);
        } else {
            member.scheduler.enqueue(client, bytes as u64, (self.ops, bytes));
        }
        self.ops
    }

    fn step(&mut self, step_us: u64) {
        self.now_us += step_us;
        let (now_us, scenario) = (self.now_us, self.scenario);
        while let Some((_, message)) = self.flights.pop_front_if(|(due_us, _)| *due_us <= now_us) {
            let to = self.members.iter_mut().find(|member| member.node.id == message.to).expect("a member");
            to.node.push_input(Input::Received(Box::new(message)));
        }
        for at in 0..self.members.len() {
            let member = &mut self.members[at];
            member.admit_waiting(now_us);
            member.node.step_replica(now_us / 1000, now_us.is_multiple_of(HEARTBEAT_US)).expect("it goes on");
            assert!(member.node.refused.is_empty() && member.node.refused_reads.is_empty());
            self.flights
                .extend(member.node.outbox.drain(..).map(|message| (now_us + scenario.link_us, message)));
            member.sync(now_us, scenario.sync_us);
            for op in member.apply(now_us, scenario.checkpoint_bytes_per_us) {
                self.finish(at, op);
            }
        }
    }

    fn finish(&mut self, at: usize, op: OpId) {
        match self.modest.remove(&op) {
            Some((sent_us, true)) => self.figures.write_us = self.figures.write_us.max(self.now_us - sent_us),
            Some((sent_us, false)) => self.figures.read_us = self.figures.read_us.max(self.now_us - sent_us),
            None if op == 0 => {}
            None => {
                self.flood_done_us.push(self.now_us);
                self.send(at, 1, self.scenario.bytes);
            }
        }
    }

    fn send_modest(&mut self, at: usize) {
        let write = self.send(at, 2, MODEST_BYTES);
        self.ops += 1;
        self.members[at].node.read_index(self.ops);
        self.modest.extend([(write, (self.now_us, true)), (self.ops, (self.now_us, false))]);
    }
}

fn run(scenario: Scenario, run_us: u64) -> Figures {
    let members = (0..scenario.members).map(|at| boot(at, scenario.members)).collect();
    let (flights, modest, figures) = Default::default();
    // All numbers of requests have one length, so that the size of an entry does not depend on the flood.
    let ops = 1 << 30;
    let mut cluster =
        Cluster { scenario, members, flights, now_us: 0, ops, modest, figures, flood_done_us: Vec::new() };
    while cluster.now_us < 30 * HEARTBEAT_US {
        cluster.step(MODEST_EVERY_US);
    }
    let leader = cluster.members.iter().position(|member| member.node.leads).expect("a leader");
    for _ in 0..scenario.writes {
        cluster.send((leader + usize::from(scenario.through_follower)) % scenario.members, 1, scenario.bytes);
    }
    for elapsed_us in (0..run_us).step_by(STEP_US as usize) {
        cluster.step(STEP_US);

        if scenario.has_modest_client && elapsed_us.is_multiple_of(MODEST_EVERY_US) {
            cluster.send_modest(leader);
        }
    }
    for op in Vec::from_iter(cluster.modest.keys().copied()) {
        cluster.finish(leader, op);
    }
    // Writes end in batches, so the rate counts from the end of one batch to the end of another.
    let mut late = cluster.flood_done_us.iter().skip_while(|at_us| **at_us < cluster.now_us - run_us / 2);
    if let (Some(first_us), Some(last_us)) = (late.next(), cluster.flood_done_us.last()) {
        let writes = late.filter(|at_us| *at_us > first_us).count() as u64;
        cluster.figures.flood_rate = writes * 1_000_000 / (last_us - first_us).max(1);
    }
    println!("{scenario:?}: {:?}", cluster.figures);
    cluster.figures
}

fn tenfold(scenario: Scenario) -> [Figures; 2] {
    [scenario, Scenario { writes: 10 * scenario.writes, ..scenario }].map(|scenario| run(scenario, RUN_US))
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn the_wait_of_a_modest_client_does_not_grow_when_the_flood_grows_tenfold() {
    let slow_checkpoints = Scenario { checkpoint_bytes_per_us: Some(5), ..LARGE };
    for flood in [SMALL, LARGE, slow_checkpoints] {
        for (members, through_follower) in [(1, false), (3, false), (3, true)] {
            let [once, more] = tenfold(Scenario { members, through_follower, ..flood });
            assert!(more.write_us <= once.write_us && more.read_us <= once.read_us);
            assert!(more.write_us.max(more.read_us) <= 80_000, "a few batches of these slow machines");
        }
    }
}

#[test]
fn without_admission_that_wait_grows() {
    let [once, more] = tenfold(Scenario { has_admission: false, ..SMALL });
    assert!(more.write_us >= 5 * once.write_us);
}

#[test]
#[ignore = "slow: `cargo xtask test` runs it"]
fn a_flood_keeps_four_fifths_of_its_rate_alone_and_half_beside_others_also_on_slow_disks_and_long_links() {
    let slow_disk = Scenario { sync_us: 20_000, bytes: 10_000, writes: 500, ..SMALL };
    let long_links = Scenario { members: 3, link_us: 20_000, sync_us: 500, ..slow_disk };
    for scenario in [SMALL, LARGE, slow_disk, long_links] {
        let writes = |has_admission, has_modest_client| {
            run(Scenario { has_admission, has_modest_client, ..scenario }, 3 * RUN_US).flood_rate
        };
        let (most, alone, beside) = (writes(false, false), writes(true, false), writes(true, true));
        assert!(
            most > 0 && alone * 10 >= most * 8 && beside * 10 >= most * 5,
            "{alone} and {beside} writes of {most}"
        );
    }
}
