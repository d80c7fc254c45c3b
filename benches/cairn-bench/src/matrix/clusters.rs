// SPDX-License-Identifier: Apache-2.0
//! The workloads of three members on one machine.
//!
//! Owns      the group `cluster`.
//! Holds     the leader is the first member of a target, so a single client always talks to it.

use std::time::Duration;

use rustix::process::Signal;

use super::group_run::{GroupRun, with_memory_growth};
use super::requests::{CLIENTS, SMALL_SHAPE, during_puts, load_keys, window};
use crate::cluster::{Cluster, MEMBERS};
use crate::driver::LoadTarget;
use crate::error::Result;
use crate::failover::FailoverClients;
use crate::measurement::{Metric, Metrics};
use crate::request::{DataShape, Operation};
use crate::server::Server;
use crate::table::as_millis;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub(super) async fn cluster(run: &mut GroupRun<'_>) -> Result {
    let mut cluster = run.start_cluster(MEMBERS, None).await?;
    let leader = cluster.leader().await?;
    let mut target = LoadTarget::new(&cluster.members, run.plan.length);
    target.endpoints.rotate_left(leader);
    target.pids.rotate_left(leader);
    for (name, clients) in [("cluster-put-1", 1), ("cluster-put-64", CLIENTS), ("cluster-put-1000", 1000)] {
        run.measure(name, window(&target, Operation::Put, SMALL_SHAPE, clients)).await;
    }
    target.endpoints.pop();
    target.pids.pop();
    let last = (leader + MEMBERS - 1) % MEMBERS;
    let missed = run.plan.missed_puts;
    run.measure("follower-catchup", catch_up(&mut cluster.members[last], &target, missed)).await;
    if run.includes(&["follower-catchup"]) && cluster.leader().await? != leader {
        run.results
            .notes
            .insert("follower-catchup: the leader changed, so the memory is a follower's".to_owned());
    }
    run.measure("leader-kill", gap(&mut cluster, Signal::KILL)).await;
    run.measure("leader-stop", gap(&mut cluster, Signal::STOP)).await;
    cluster.kill()
}

/// Lets a follower miss `missed` puts of 1 KB to the `others`.
async fn catch_up(follower: &mut Server, others: &LoadTarget, missed: u64) -> Result<Metrics> {
    follower.kill()?;
    load_keys(others, DataShape::new(missed, 32, 1 << 10)).await?;
    let back = async { Ok(vec![(Metric::Time, as_millis(follower.restart().await?))]) };
    with_memory_growth(others, during_puts(others, SMALL_SHAPE, CLIENTS, back)).await
}

/// Takes the leader away while clients write, and then brings it back. Measures how long no write was acknowledged.
async fn gap(cluster: &mut Cluster, signal: Signal) -> Result<Metrics> {
    cluster.ready().await?;
    let leader = cluster.leader().await?;
    let writers = FailoverClients::start(&cluster.endpoints(), CLIENTS, SMALL_SHAPE);
    // Each client may still get one response that the old leader has committed.
    let writes_go_on = async || {
        let wanted = writers.acknowledged() + 2 * CLIENTS as u64;
        while writers.acknowledged() < wanted {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    writes_go_on().await;
    writers.reset_gap();
    let leader = &mut cluster.members[leader];
    if signal == Signal::KILL {
        leader.kill()?;
    } else {
        leader.signal(signal)?;
    }
    writes_go_on().await;
    let gap_ms = as_millis(writers.gap());
    drop(writers);
    if leader.is_up() {
        leader.signal(Signal::CONT)?;
    } else {
        leader.restart().await?;
    }
    Ok(vec![(Metric::Time, gap_ms), (Metric::GapMax, gap_ms)])
}
