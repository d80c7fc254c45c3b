// SPDX-License-Identifier: Apache-2.0
//! docs/performance.md: Cairn beside etcd 3.7 at four distances.
//!
//! Owns      the figures, their samples, and the table.
//! Holds     both programs have the same links and flags, sync their logs, and take each sample in turn.
//! Never     fails for a time, because the machine may be shared. The scorecard shows a miss.

use super::cluster::{DistantCluster, VOTERS, hold_leases};
use cairn_proto::etcdserverpb::WatchResponse;
use cairn_tests::client::Client;
use cairn_tests::cluster::{HUNG, accepted};
use cairn_tests::server::Program;
use cairn_tests::{request, scale, tools};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use tokio::task::JoinSet;
use tokio::time::{Duration, Instant, interval, timeout};
use tokio_stream::StreamExt as _;
use tonic::Streaming;

/// A new member has to get this many keys of 1 KB.
const KEYS: usize = 500;
const JOINS: usize = 3;
/// etcd's election timeouts are random, so several clusters lose several leaders.
const FAILOVER_CLUSTERS: usize = 3;
const FAILOVERS: usize = 5;
/// The samples of a latency fill about this many milliseconds of round trips, within the two bounds.
const SAMPLED_MS: u64 = 3_000;
const SAMPLES_MIN: u64 = 7;
const SAMPLES_MAX: u64 = 201;

pub(super) const CAIRN: usize = 0;
pub(super) const ETCD: usize = 1;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Role {
    Leader,
    Follower,
    /// etcd's learner refuses these requests, so its follower stands in.
    Learner,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Figure {
    Put(Role),
    Get(Role),
    /// From the start of a put through the leader to its event at a follower.
    Watch,
    Failover,
    Join,
}

impl Figure {
    pub(super) fn name(self) -> String {
        match self {
            Figure::Put(role) => format!("put-{role:?}").to_lowercase(),
            Figure::Get(role) => format!("get-{role:?}").to_lowercase(),
            other => format!("{other:?}").to_lowercase(),
        }
    }
}

/// The samples of Cairn and of etcd at one distance.
#[derive(Default)]
pub(super) struct Samples(pub BTreeMap<Figure, [Vec<Duration>; 2]>);

impl Samples {
    fn add(&mut self, figure: Figure, program: usize, time: Duration) {
        self.0.entry(figure).or_default()[program].push(time);
    }
}

pub(super) fn median(times: &[Duration]) -> Duration {
    let mut times = times.to_vec();
    times.sort_unstable();
    times[times.len() / 2]
}

/// Returns the responses of a watch that is already created.
pub(super) async fn watch(client: &Client, key: &str) -> Streaming<WatchResponse> {
    let requests = tokio_stream::iter([request::watch(key, "")]).chain(tokio_stream::pending());
    let mut responses = client.watch.clone().watch(requests).await.expect("a stream").into_inner();
    assert!(responses.message().await.expect("a response").expect("the first one").created);
    responses
}

async fn timed<T>(call: impl Future<Output = Result<T, tonic::Status>>) -> Duration {
    let began = Instant::now();
    call.await.expect("a healthy cluster serves it");
    began.elapsed()
}

/// Returns a client for each role.
pub(super) async fn connect(cluster: &DistantCluster, program: usize) -> [(Role, Client); 3] {
    let (leader, follower) = cluster.roles().await;
    let learner = if program == CAIRN { VOTERS } else { follower };
    [
        (Role::Leader, cluster.members[leader].client().await),
        (Role::Follower, cluster.members[follower].client().await),
        (Role::Learner, cluster.members[learner].client().await),
    ]
}

/// `events` are those of the key `watched` at the follower.
pub(super) async fn sample_latencies(
    clients: &[(Role, Client); 3],
    events: &mut Streaming<WatchResponse>,
    program: usize,
    samples: &mut Samples,
) {
    for (role, client) in clients {
        let mut kv = client.kv.clone();
        samples.add(Figure::Put(*role), program, timed(kv.put(request::put("k", "v"))).await);
        samples.add(Figure::Get(*role), program, timed(kv.range(request::get("k"))).await);
    }
    let [(_, leader), ..] = clients;
    let mut kv = leader.kv.clone();
    let (_, delay) = tokio::join!(timed(kv.put(request::put("watched", "v"))), timed(events.message()));
    samples.add(Figure::Watch, program, delay);
}

async fn sample_joins(clusters: &mut [DistantCluster], samples: &mut Samples) {
    for cluster in clusters.iter() {
        let client = cluster.members[cluster.roles().await.0].client().await;
        let put = async |number| {
            let put = request::put(format!("key/{number}"), super::noise(number as u64, 1_000));
            accepted(async || client.kv.clone().put(put.clone()).await).await
        };
        join_all((0..KEYS).map(put)).await;
    }
    for join in 1..=JOINS {
        for (program, cluster) in clusters.iter_mut().enumerate() {
            let (id, time) = cluster.add_learner().await;
            samples.add(Figure::Join, program, time);
            if join < JOINS {
                cluster.remove_learner(id).await;
            }
        }
    }
}

/// Kills the leader, and returns the time until a put through a follower succeeds. New attempts begin while earlier
/// ones wait, so no client's timeout is part of the figure.
async fn fail_over(cluster: &mut DistantCluster) -> Duration {
    let (leader, follower) = cluster.roles().await;
    let client = cluster.members[follower].client().await;
    accepted(async || client.kv.clone().put(request::put("k", "v")).await).await;
    cluster.members[leader].kill();
    let began = Instant::now();
    let mut attempts = JoinSet::new();
    let mut due = interval(cluster.heartbeat / 4);
    let success = async {
        loop {
            tokio::select! {
                _ = due.tick() => {
                    let mut kv = client.kv.clone();
                    attempts.spawn(async move { kv.put(request::put("k", "v")).await.is_ok() });
                }
                Some(succeeded) = attempts.join_next() => if succeeded.expect("no panic") { return },
            }
        }
    };
    timeout(HUNG, success).await.expect("another member leads");
    let gap = began.elapsed();
    drop(attempts);
    cluster.members[leader].restart().await;
    gap
}

async fn sample_failovers(program: Program, round_trip: Duration) -> Vec<Duration> {
    let mut cluster = DistantCluster::found(program, round_trip).await;
    let mut gaps = Vec::new();
    for _ in 0..FAILOVERS {
        gaps.push(fail_over(&mut cluster).await);
    }
    gaps
}

async fn measure(programs: &[Program; 2], round_trip_ms: u64) -> (u64, Samples) {
    let round_trip = Duration::from_millis(round_trip_ms);
    let mut samples = Samples::default();
    let mut clusters =
        join_all(programs.clone().map(|program| DistantCluster::found(program, round_trip))).await;
    sample_joins(&mut clusters, &mut samples).await;

    let clients = [connect(&clusters[CAIRN], CAIRN).await, connect(&clusters[ETCD], ETCD).await];
    let mut watches = join_all(clients.iter().map(|[_, (_, follower), _]| watch(follower, "watched"))).await;
    for _ in 0..(SAMPLED_MS / round_trip_ms).clamp(SAMPLES_MIN, SAMPLES_MAX) {
        for program in [CAIRN, ETCD] {
            sample_latencies(&clients[program], &mut watches[program], program, &mut samples).await;
        }
    }

    let leases = join_all(clients[CAIRN].iter().map(|(_, client)| hold_leases(client, super::LEASES)));
    let of_program = async |program: usize| {
        let clusters =
            (0..FAILOVER_CLUSTERS).map(|_| sample_failovers(programs[program].clone(), round_trip));
        join_all(clusters).await.concat()
    };
    let (_, of_cairn, of_etcd) = tokio::join!(leases, of_program(CAIRN), of_program(ETCD));
    samples.0.insert(Figure::Failover, [of_cairn, of_etcd]);
    println!(
        "{round_trip_ms} ms: the leader, a follower and a learner have each held {} leases",
        super::LEASES
    );
    (round_trip_ms, samples)
}

fn print_table(distances: &[(u64, Samples)]) {
    let heads = Vec::from_iter(distances.iter().map(|(round_trip_ms, _)| format!("{round_trip_ms} ms")));
    println!("| median in ms: Cairn / etcd | {} |", heads.join(" | "));
    println!("|---|{}", "--:|".repeat(heads.len()));
    for figure in distances[0].1.0.keys() {
        let cell = |(_, samples): &(u64, Samples)| {
            let [cairn, etcd] = samples.0[figure].each_ref().map(|times| median(times).as_secs_f64() * 1e3);
            format!("{cairn:.1} / {etcd:.1}")
        };
        println!("| {} | {} |", figure.name(), Vec::from_iter(distances.iter().map(cell)).join(" | "));
    }
    for (round_trip_ms, samples) in distances {
        for (figure, [cairn, etcd]) in &samples.0 {
            scale::time(
                &format!("{}-{round_trip_ms}ms", figure.name()),
                median(cairn),
                median(etcd).mul_f64(1.1),
            );
        }
    }
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn distant_members_are_measured_beside_etcd() {
    let Some(etcd) = tools::etcd_3_7() else { return };
    let programs = [super::cairn(), Program { path: etcd, args: Vec::new(), env: Vec::new(), secure: false }];
    // Starting or killing a process blocks a thread, and that must not stretch the samples of another distance.
    let measure_in_turn = |round_trips_ms: &[u64]| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        Vec::from_iter(round_trips_ms.iter().map(|ms| runtime.block_on(measure(&programs, *ms))))
    };
    let distances = std::thread::scope(|scope| {
        // The farthest clusters mostly wait, and take as long as all the others.
        let farthest = scope.spawn(|| measure_in_turn(&[500]));
        let mut distances = measure_in_turn(&[2, 50, 150]);
        distances.extend(farthest.join().expect("it is measured"));
        distances
    });
    print_table(&distances);
}
