// SPDX-License-Identifier: Apache-2.0
//! Histories through etcd's Go client, with deadlines and faults that outlast every timer of a member.
//!
//! That client silently repeats a write after some errors. If the first attempt is applied too, the watch has a change
//! that no request explains, and Porcupine rejects the history.
//!
//! Owns      the plan of a seed, the program `tests/clients/relay`, and the proxy.
//! Holds     1. each client has a deadline of 30 s, or none;
//!           2. the load is light, so a history mostly waits.
//! Never     uses a lease: the Go client repeats a grant and a revoke after any failure, also with etcd.

use std::path::Path;
use std::time::{Duration, Instant};

use cairn_tests::client::Client;
use cairn_tests::cluster::HUNG;
use cairn_tests::scale::{count, score};
use cairn_tests::server::Program;
use cairn_tests::tools;
use rand::Rng as _;
use rand_chacha::ChaCha8Rng;

use super::check_histories;
use super::cluster::{Cluster, Fault, MEMBERS, VOTERS};
use super::record::{History, Session};
use crate::etcdctl::process::Process;
use crate::rounds::mixed;

const LANES: usize = 10;
/// The deadlines of the clients, in Go's syntax. 0 means none.
const TIMEOUTS: [&str; 2] = ["30s", "0"];
pub(crate) const FAULT_MIN: Duration = Duration::from_secs(10);
const FAULT_MAX: Duration = Duration::from_secs(20);
/// A member with the default flags gives up on a write after this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(7);

/// The lengths of these two have no common factor, so 30 consecutive seeds have each fault on each route.
const FAULTS: [Fault; 6] = [
    Fault::CutInbound,
    Fault::Cut,
    Fault::OthersPaused,
    Fault::CutOutbound,
    Fault::AllLinksCut,
    Fault::Pause,
];
const ROUTES: [Route; 5] = [
    Route::Direct,
    Route::Proxy,
    Route::Mixed { released_count: 1 },
    Route::Direct,
    Route::Mixed { released_count: 2 },
];

/// How the clients reach the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Route {
    Direct,
    /// Through `cairn grpc-proxy`.
    Proxy,
    /// The first voters run the last release, and the clients reach only the other members.
    Mixed {
        released_count: usize,
    },
}

#[derive(Debug)]
pub(crate) struct Plan {
    pub route: Route,
    pub fault: Fault,
    pub duration: Duration,
    pub leader: usize,
    /// The voter that the fault hits.
    pub victim: usize,
}

impl Plan {
    fn draw(seed: u64, rng: &mut ChaCha8Rng) -> Plan {
        Plan {
            route: ROUTES[seed as usize % ROUTES.len()],
            fault: FAULTS[seed as usize % FAULTS.len()],
            duration: rng.random_range(FAULT_MIN..=FAULT_MAX),
            leader: rng.random_range(0..VOTERS),
            victim: rng.random_range(0..VOTERS),
        }
    }

    /// Records a history. `None` after counting a skip.
    pub(crate) async fn record(&self, seed: u64, rng: ChaCha8Rng) -> Option<History> {
        println!("history of CAIRN_SEED={seed}: {self:?}");
        let relay = tools::fixture("go-relay")?;
        let (programs, first_reachable) = match self.route {
            Route::Mixed { released_count } => (mixed::programs(MEMBERS, released_count)?, released_count),
            Route::Direct | Route::Proxy => (vec![Program::cairn(); MEMBERS], 0),
        };
        let mut cluster = Cluster::start_for_patient_clients(rng, programs).await?;
        let mut urls = cluster.urls().split_off(first_reachable);
        let mut proxy = None;
        if self.route == Route::Proxy {
            let started = Process::start_proxy(&tools::cairn(), &urls.join(","), Instant::now() + HUNG).await;
            let (process, address) = started.expect("the proxy starts");
            proxy = Some(process);
            urls.fill(address);
        }
        let (relay, sessions) = start_relay(&relay, &urls, seed).await;

        cluster.move_leader(self.leader).await;
        cluster.suffer_for(self.duration, self.fault, self.victim, sessions).await;
        let history = cluster.finish().await;
        for process in proxy.iter().chain([&relay]) {
            assert_eq!(process.status(), None, "it has ended: {}", process.stderr());
        }
        Some(history)
    }
}

/// Starts one Go client for each URL alone, and two for all of them.
async fn start_relay(program: &Path, urls: &[String], seed: u64) -> (Process, Vec<Session>) {
    let all = urls.join(",");
    let timeouts = TIMEOUTS.iter().cycle().skip(seed as usize / FAULTS.len() % TIMEOUTS.len());
    let clients = timeouts.zip(urls.iter().chain([&all, &all]));
    let relay = Process::start(program, clients.map(|(timeout, endpoints)| format!("{timeout}={endpoints}")));
    relay.printed("ready", Instant::now() + HUNG).await.expect("the relay starts");
    let session = |(number, url)| Session { number, member: None, client: Client::lazy(url) };
    let output = relay.stdout();
    let sessions = output.lines().take_while(|line| *line != "ready").enumerate().map(session).collect();
    (relay, sessions)
}

/// `CAIRN_HISTORIES` sets the number of histories.
#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn the_go_client_applies_no_write_twice_through_long_faults() {
    let wanted = match std::env::var("CAIRN_HISTORIES") {
        Ok(text) => text.parse().expect("CAIRN_HISTORIES is a number"),
        Err(_) => count(FAULTS.len() * ROUTES.len(), 200),
    };
    let record = async |seed, mut rng| Plan::draw(seed, &mut rng).record(seed, rng).await;
    let Some(operations) = check_histories(LANES, wanted, record) else { return };
    let writes = operations.iter().filter(|op| !op.request.is_read());
    let long_writes = writes.filter(|op| op.returned - op.called >= REQUEST_TIMEOUT).count();
    let shown = [
        score("operations in them", operations.len(), wanted * 50),
        score("writes that outlasted the request timeout", long_writes, wanted / 2),
    ];
    assert!(shown.iter().all(|ok| *ok), "the load lost its weight");
}
