// SPDX-License-Identifier: Apache-2.0
//! A cluster without a sick member changes its leader, and fails requests, no more often than etcd.
//!
//! Owns      the load and the counts. `CAIRN_MINUTES` sets the time, and `CAIRN_BUSY_THREADS` the overload.
//! Holds     both clusters run at the same time, so they meet the same machine.
//! Never     causes a fault.

use super::cluster::{DistantCluster, VOTERS};
use cairn_tests::client::Client;
use cairn_tests::server::Program;
use cairn_tests::{request, tools};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use tokio::task::JoinSet;
use tokio::time::{Duration, interval, timeout};

const REQUESTS_PER_S: u32 = 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const BUSY_THREADS_PER_CORE: u32 = 16;

struct Disruptions {
    new_terms: u64,
    failed_requests: usize,
    /// How many of those had each error.
    errors: BTreeMap<String, usize>,
}

fn setting(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().expect("a number"))
}

/// Sends a put or a linearizable get, in turn.
async fn send(mut client: Client, number: u32) -> Result<(), String> {
    let key = format!("k{}", number / 2 % 100);
    let call = async {
        match number % 2 {
            0 => client.kv.put(request::put(key, [b'v'; 500])).await.map(drop),
            _ => client.kv.range(request::get(key)).await.map(drop),
        }
    };
    let result = timeout(REQUEST_TIMEOUT, call).await.map_err(|elapsed| elapsed.to_string())?;
    result.map_err(|status| status.message().to_owned())
}

async fn measure(cluster: &DistantCluster, requests: u32) -> Disruptions {
    let clients = Vec::from_iter(cluster.members.iter().map(|member| Client::lazy(&member.url())));
    let first_term = super::term(&cluster.members[0]).await;
    let mut calls = JoinSet::new();
    let mut due = interval(Duration::from_secs(1) / REQUESTS_PER_S);
    for number in 0..requests {
        due.tick().await;
        calls.spawn(send(clients[number as usize % VOTERS].clone(), number));
    }
    let mut errors = BTreeMap::new();
    for error in calls.join_all().await.into_iter().filter_map(Result::err) {
        *errors.entry(error).or_default() += 1;
    }
    let new_terms = super::term(&cluster.members[0]).await - first_term;
    Disruptions { new_terms, failed_requests: errors.values().sum(), errors }
}

async fn compare(round_trip: Duration, busy_threads: u32) {
    let Some(path) = tools::etcd_3_7() else { return };
    let cairn = DistantCluster::found(Program::cairn(), round_trip).await;
    let etcd = DistantCluster::found(Program { path, ..Program::cairn() }, round_trip).await;
    let running = Arc::new(());
    for _ in 0..busy_threads {
        let running = Arc::downgrade(&running);
        thread::spawn(move || while running.strong_count() > 0 {});
    }
    let requests = setting("CAIRN_MINUTES", 60) * 60 * REQUESTS_PER_S;
    let (ours, theirs) = tokio::join!(measure(&cairn, requests), measure(&etcd, requests));
    println!("{requests} requests, round trips of {round_trip:?}, {busy_threads} busy threads");
    for (name, Disruptions { new_terms, failed_requests, errors }) in [("Cairn", &ours), ("etcd", &theirs)] {
        println!("{name}: {new_terms} new terms, {failed_requests} failed requests {errors:?}");
    }
    for member in &cairn.members {
        member.log().lines().filter(|line| line.contains("hands over")).for_each(|line| println!("{line}"));
    }
    assert!(ours.new_terms <= theirs.new_terms && ours.failed_requests <= theirs.failed_requests);
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn an_overloaded_machine_raises_none() {
    let cores = thread::available_parallelism().expect("Linux tells it").get() as u32;
    compare(Duration::ZERO, setting("CAIRN_BUSY_THREADS", BUSY_THREADS_PER_CORE * cores)).await;
}

#[tokio::test]
#[ignore = "only `cargo xtask full` runs it"]
async fn round_trips_of_500_ms_raise_none() {
    compare(Duration::from_millis(500), 0).await;
}
