// SPDX-License-Identifier: Apache-2.0
//! The workloads of three members on one machine.
//!
//! Owns      the group `cluster`.
//! Holds     the leader is the first member of a target, so a single client always talks to it.
//! Never     judges a figure.

use std::time::Duration;

use super::catalog::Metric;
use super::group_run::{GroupRun, QUOTA_FLAG, with_memory_growth};
use super::requests::{CLIENTS, SMALL_SHAPE, during_puts, load, shape, window};
use crate::cluster::Cluster;
use crate::driver::{Done, LoadTarget, Metrics};
use crate::failover::FailoverClients;
use crate::request::Operation;
use crate::table::as_millis;

const MEMBERS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(10);

pub async fn cluster(run: &mut GroupRun<'_>) -> Done {
    let mut cluster =
        Cluster::start(run.spec, &run.plan.dir, MEMBERS, &[QUOTA_FLAG.to_owned()], run.cpus).await?;
    let leader = cluster.leader().await?;
    let mut target = run.target(cluster.endpoints(), cluster.pids()).await;
    target.endpoints.rotate_left(leader);
    target.pids.rotate_left(leader);
    for (name, clients) in [("cluster-put-1", 1), ("cluster-put-64", CLIENTS), ("cluster-put-1000", 1000)] {
        run.measure(name, window(&target, Operation::Put, SMALL_SHAPE, clients)).await;
    }
    target.endpoints.pop();
    target.pids.pop();
    let (last, missed) = ((leader + MEMBERS - 1) % MEMBERS, run.plan.size.pick(1000, 10_000, 2_000_000));
    run.measure("follower-catchup", catch_up(&mut cluster, last, &target, missed)).await;
    run.measure("leader-kill", gap(&mut cluster)).await;
    cluster.end()
}

/// Lets a follower miss `missed` puts of 1 KB to the `others`.
async fn catch_up(cluster: &mut Cluster, follower: usize, others: &LoadTarget, missed: u64) -> Done<Metrics> {
    cluster.kill(follower)?;
    load(others, shape(missed, 32, 1 << 10)).await?;
    let back = async { Ok(vec![(Metric::Time, as_millis(cluster.restart(follower)?.ready().await?))]) };
    with_memory_growth(others, during_puts(others, SMALL_SHAPE, CLIENTS, back)).await
}

async fn gap(cluster: &mut Cluster) -> Done<Metrics> {
    let leader = cluster.leader().await?;
    let writers = FailoverClients::start(&cluster.endpoints(), CLIENTS, &SMALL_SHAPE);
    // Each client may still get one answer that the old leader has committed.
    let writes_go_on = async || {
        let wanted = writers.acknowledged() + 2 * CLIENTS as u64;
        while writers.acknowledged() < wanted {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    writes_go_on().await;
    writers.reset_gap();
    cluster.kill(leader)?;
    writes_go_on().await;
    Ok(vec![(Metric::Time, as_millis(writers.gap()))])
}
