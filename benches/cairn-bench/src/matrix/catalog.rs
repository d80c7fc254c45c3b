// SPDX-License-Identifier: Apache-2.0
//! The workloads of the matrix, their metrics and their goals.
//!
//! Owns      the names that `--only` and the reports use.
//! Holds     the workloads of a group stand together.

use crate::error::{BenchError, Result};
use crate::measurement::Metric::{self, *};
use MetricGoal::{Limit, NoGoal, Ratio};
use WorkloadGroup::{
    Cluster, ClusterFloods, Floods, Guards, Kubernetes, Large, Leases, Lists, Reads, Watches, Writes,
};

/// Workloads that share a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum WorkloadGroup {
    Writes,
    Reads,
    Lists,
    Guards,
    Watches,
    Leases,
    Large,
    Disk,
    Cluster,
    Floods,
    ClusterFloods,
    Kubernetes,
}

impl WorkloadGroup {
    pub(super) fn name(self) -> &'static str {
        match self {
            WorkloadGroup::Writes => "writes",
            WorkloadGroup::Reads => "reads",
            WorkloadGroup::Lists => "lists",
            WorkloadGroup::Guards => "guards",
            WorkloadGroup::Watches => "watches",
            WorkloadGroup::Leases => "leases",
            WorkloadGroup::Large => "large",
            WorkloadGroup::Disk => "disk",
            WorkloadGroup::Cluster => "cluster",
            WorkloadGroup::Floods => "floods",
            WorkloadGroup::ClusterFloods => "cluster-floods",
            WorkloadGroup::Kubernetes => "kubernetes",
        }
    }

    pub(crate) fn has_floods(self) -> bool {
        matches!(self, WorkloadGroup::Floods | WorkloadGroup::ClusterFloods)
    }
}

/// The goal of a metric.
#[derive(Clone, Copy)]
pub(super) enum MetricGoal {
    /// The metric has no goal.
    NoGoal,
    /// This ratio to the other server, or a better one.
    Ratio(f64),
    /// At most this much, in the metric's unit.
    Limit(f64),
}

pub(super) struct Workload {
    pub group: WorkloadGroup,
    pub name: &'static str,
    pub description: &'static str,
    pub metrics: &'static [(Metric, MetricGoal)],
}

const fn row(
    group: WorkloadGroup,
    name: &'static str,
    description: &'static str,
    metrics: &'static [(Metric, MetricGoal)],
) -> Workload {
    Workload { group, name, description, metrics }
}

const NO_FLOOD: &[(Metric, MetricGoal)] =
    &[(UpdateP99, NoGoal), (GetP99, NoGoal), (Failures, Limit(0.0)), (Elections, Limit(0.0))];

/// The goal for memory is that of a member with a budget of 256 MiB.
const ALL_FLOODS: &[(Metric, MetricGoal)] = &[
    (PeakMemory, Limit(512.0)),
    (Elections, Limit(0.0)),
    (UpdateP99, NoGoal),
    (GetP99, NoGoal),
    (FloodLists, NoGoal),
    (FloodPuts, NoGoal),
    (FloodLarge, NoGoal),
    (Failures, Limit(0.0)),
    (FloodFailures, NoGoal),
];

/// With TLS or authentication a server keeps at least 85 % of its throughput, and of its requests per CPU second.
const GUARDED: &[(Metric, MetricGoal)] = &[(Cpu, NoGoal), (RateCost, Limit(1.17)), (CpuCost, Limit(1.17))];

const FAILOVER: &[(Metric, MetricGoal)] = &[(Time, Ratio(1.0)), (GapMax, Ratio(1.0))];

/// Returns the metrics of the steady load beside the flood that has this rate.
const fn flood_metrics(rate: Metric) -> [(Metric, MetricGoal); 6] {
    [
        (UpdateP99, Ratio(0.03)),
        (GetP99, NoGoal),
        (rate, Ratio(0.5)),
        (Failures, Limit(0.0)),
        (FloodFailures, NoGoal),
        (Elections, Limit(0.0)),
    ]
}

pub(crate) static WORKLOADS: &[Workload] = &[
    row(Writes, "put-1", "puts of 256 B, 1 client", &[(P50, Ratio(0.5)), (P99, Ratio(0.5))]),
    row(Writes, "put-64", "the same, 64 clients", &[(Rate, Ratio(3.0)), (Cpu, Ratio(0.15))]),
    row(Writes, "put-1000", "the same, 1,000 clients", &[(Rate, Ratio(3.0)), (Cpu, Ratio(0.15))]),
    row(Writes, "put-1-conn", "the same, 64 clients on one connection", &[(Cpu, Ratio(0.15))]),
    row(Writes, "put-256-conns", "the same, 256 clients with a connection each", &[(Cpu, Ratio(0.15))]),
    row(Writes, "delete-heavy", "half puts, half deletions, 64 clients", &[(Rate, Ratio(5.0))]),
    row(
        Writes,
        "txn-cas",
        "updates of 1 KB as Kubernetes makes them, 64 clients",
        &[(Rate, Ratio(3.0)), (P99, NoGoal), (Cpu, Ratio(0.15))],
    ),
    row(Writes, "put-1k", "puts of 1 KB, 64 clients", &[(Rate, Ratio(3.0))]),
    row(Writes, "put-10k", "puts of 10 KB, 64 clients", &[(Rate, Ratio(3.0))]),
    row(Reads, "get-1", "linearizable gets of 1 KB, 1 client", &[(Cpu, Ratio(0.5))]),
    row(Reads, "get-64", "the same, 64 clients", &[(Rate, Ratio(2.0)), (Cpu, Ratio(0.07))]),
    row(Reads, "get-1000", "the same, 1,000 clients", &[(Cpu, Ratio(0.5))]),
    row(Reads, "get-1-conn", "the same, 64 clients on one connection", &[(Cpu, Ratio(0.5))]),
    row(Reads, "get-256-conns", "the same, 256 clients with a connection each", &[(Cpu, Ratio(0.5))]),
    row(Reads, "get-ser-1", "serializable gets of 1 KB, 1 client", &[(Cpu, Ratio(0.5))]),
    row(Reads, "get-ser-64", "the same, 64 clients", &[(Rate, Ratio(2.0)), (Cpu, Ratio(0.5))]),
    row(Reads, "get-ser-1000", "the same, 1,000 clients", &[(Cpu, Ratio(0.5))]),
    row(
        Reads,
        "mixed",
        "eight gets for each put, keys by Zipf's law, 64 clients",
        &[(Rate, Ratio(2.5)), (P99, Ratio(0.33)), (PutP99, Ratio(0.33))],
    ),
    row(Lists, "list", "lists of 10,000 pairs of 1 KB", &[(Cpu, Ratio(0.12)), (Speed, NoGoal)]),
    row(Lists, "list-keys", "the same, keys only", &[(Cpu, Ratio(0.15))]),
    row(Lists, "list-page", "pages of 500 of these pairs", &[(Cpu, Ratio(0.12))]),
    row(Lists, "list-8", "whole lists, 8 clients", &[(Cpu, Ratio(0.12)), (Growth, Limit(64.0))]),
    row(Lists, "watch-under-list", "10 watchers beside 4 clients that list", &[(Delivery, Ratio(0.1))]),
    row(
        Lists,
        "range-stream",
        "RangeStream of all pairs, 5 clients",
        &[(Speed, Ratio(3.0)), (Growth, Limit(64.0))],
    ),
    row(Lists, "list-file", "`list` after a restart, when all pairs are in the file", &[(Cpu, Ratio(0.12))]),
    row(Lists, "list-keys-file", "the same, keys only", &[(Cpu, Ratio(0.15))]),
    row(Lists, "list-page-file", "pages of 500 of these pairs", &[(Cpu, Ratio(0.12))]),
    row(Lists, "list-large", "lists of pairs of 10 KB", &[(Cpu, Ratio(0.25)), (Growth, Limit(64.0))]),
    row(Guards, "list-tls", "`list` under TLS", GUARDED),
    row(Guards, "put-tls", "`put-64` under TLS", GUARDED),
    row(Guards, "list-auth", "`list` with authentication", GUARDED),
    row(Guards, "put-auth", "`put-64` with authentication", GUARDED),
    row(Watches, "watch-idle", "100,000 idle watchers on 100 connections", &[(Bytes, Limit(300.0))]),
    row(
        Watches,
        "watch-spread",
        "puts to 10,000 keys with a watcher each",
        &[(Rate, Ratio(3.0)), (Delivery, NoGoal)],
    ),
    row(
        Watches,
        "watch-200",
        "events of 512 B to each of 200 watchers on 10 streams",
        &[(Cpu, Ratio(0.2)), (Rate, Ratio(4.0)), (Batch, NoGoal), (PutP99, NoGoal)],
    ),
    row(Watches, "watch-200-prev", "the same with the old value", &[(Cpu, Ratio(0.1)), (Rate, Ratio(8.0))]),
    row(Watches, "watch-1000", "events to each of 1,000 watchers on 8 streams", &[(Cpu, Ratio(0.25))]),
    row(Watches, "watch-1000-prev", "the same with the old value", &[(Cpu, Ratio(0.125))]),
    row(Watches, "watch-100-conns", "events to 100 watchers with a connection each", &[(Cpu, Ratio(0.25))]),
    row(
        Leases,
        "lease-expire",
        "the end of 10,000 leases with a key each",
        &[(Rate, Ratio(20.0)), (PutP99, Ratio(0.2))],
    ),
    row(Leases, "lease-grant", "grants, 64 clients", &[(Rate, Ratio(3.0)), (Cpu, Ratio(0.2))]),
    row(Leases, "lease-grant-1000", "the same, 1,000 clients", &[(Cpu, Ratio(0.2))]),
    row(Leases, "keepalive", "renewals on 64 streams", &[(Rate, Ratio(2.0)), (Cpu, Ratio(0.5))]),
    row(Leases, "keepalive-1000", "the same on 1,000 streams", &[(Cpu, Ratio(0.5))]),
    row(
        Large,
        "memory",
        "memory and data file after the load of many pairs of 64 + 64 B",
        &[(Memory, Ratio(0.1)), (Resident, Ratio(0.5)), (Disk, Ratio(1.4))],
    ),
    row(Large, "count", "counts of all keys, 8 clients", &[(P50, Ratio(0.001))]),
    row(Large, "page", "pages of 500 pairs from any key on, 8 clients", &[(P50, Ratio(0.05))]),
    row(Large, "keys-only", "the first 100,000 keys, 8 clients", &[(P50, Ratio(0.2))]),
    row(
        Large,
        "all-pages",
        "all pairs in pages of 500, at one revision",
        &[(Rate, NoGoal), (Growth, Limit(64.0))],
    ),
    row(
        Large,
        "snapshot",
        "a snapshot beside 64 writers",
        &[(Speed, Ratio(2.0)), (PutP99, Ratio(0.2)), (Growth, Limit(64.0))],
    ),
    row(
        Large,
        "watch-catchup",
        "20 watchers from the past beside 64 writers",
        &[(Rate, Ratio(5.0)), (PutP99, Ratio(0.1))],
    ),
    row(
        Large,
        "compact",
        "a compaction beside 64 writers",
        &[(Time, NoGoal), (PutP99, Ratio(0.1)), (PutMax, Limit(5.0)), (Slowdown, Limit(1.5))],
    ),
    row(Large, "defrag", "a defragmentation beside 64 writers", &[(Time, NoGoal), (PutMax, Limit(10.0))]),
    row(
        Large,
        "restart-kill",
        "from a start after kill -9 under load to the first get",
        &[(Time, Limit(1000.0))],
    ),
    row(Large, "restart", "the same after a clean stop", &[(Time, Limit(1000.0))]),
    row(WorkloadGroup::Disk, "disk-new", "data directory of a new member", &[(Disk, Limit(8.0))]),
    row(WorkloadGroup::Disk, "disk-puts", "the same after 300,000 puts of 64 B", &[(Disk, Ratio(0.8))]),
    row(WorkloadGroup::Disk, "disk-10k", "the same after 30,000 puts of 10 KB", &[(Disk, Ratio(1.0))]),
    row(WorkloadGroup::Disk, "disk-1m", "the same after 300 puts of 1 MB", &[(Disk, Ratio(1.0))]),
    row(Cluster, "cluster-put-1", "puts to three members, 1 client", &[(P50, NoGoal), (P99, Ratio(0.33))]),
    row(
        Cluster,
        "cluster-put-64",
        "the same, 64 clients",
        &[(Rate, Ratio(4.0)), (P99, Ratio(0.33)), (Cpu, Ratio(0.3))],
    ),
    row(Cluster, "cluster-put-1000", "the same, 1,000 clients", &[(Rate, Ratio(4.0)), (P99, Ratio(0.33))]),
    row(
        Cluster,
        "follower-catchup",
        "a killed follower comes back beside 64 writers",
        &[(Time, NoGoal), (PutP99, Ratio(0.2)), (Growth, Limit(64.0))],
    ),
    row(Cluster, "leader-kill", "the gap in writes after kill -9 of the leader", FAILOVER),
    row(Cluster, "leader-stop", "the same after SIGSTOP, which leaves its connections open", FAILOVER),
    row(Floods, "flood-none", "the steady load of 10,000 nodes, alone", NO_FLOOD),
    row(Floods, "flood-lists", "the same beside 4 lists of 80 MB at a time", &flood_metrics(FloodLists)),
    row(Floods, "flood-puts", "the same beside 2,000 small puts at a time", &flood_metrics(FloodPuts)),
    row(Floods, "flood-large", "the same beside 64 puts of 500 KB at a time", &flood_metrics(FloodLarge)),
    row(
        Floods,
        "flood-large-1-conn",
        "the same, with both clients on one connection",
        &flood_metrics(FloodLarge),
    ),
    row(Floods, "flood-all", "the steady load beside all three floods", ALL_FLOODS),
    row(ClusterFloods, "cluster-flood-none", "`flood-none` on the leader of three members", NO_FLOOD),
    row(ClusterFloods, "leader-flood-lists", "`flood-lists` on the leader", &flood_metrics(FloodLists)),
    row(
        ClusterFloods,
        "follower-flood-lists",
        "the same, flooded through a follower",
        &flood_metrics(FloodLists),
    ),
    row(ClusterFloods, "leader-flood-puts", "`flood-puts` on the leader", &flood_metrics(FloodPuts)),
    row(
        ClusterFloods,
        "follower-flood-puts",
        "the same, flooded through a follower",
        &flood_metrics(FloodPuts),
    ),
    row(ClusterFloods, "leader-flood-large", "`flood-large` on the leader", &flood_metrics(FloodLarge)),
    row(
        ClusterFloods,
        "follower-flood-large",
        "the same, flooded through a follower",
        &flood_metrics(FloodLarge),
    ),
    row(ClusterFloods, "leader-flood-all", "`flood-all` on the leader", ALL_FLOODS),
    row(ClusterFloods, "follower-flood-all", "the same, flooded through a follower", ALL_FLOODS),
    row(
        Kubernetes,
        "kube-mtls",
        "three members with mTLS, 3,000 nodes, a small store",
        &[(Cores, Ratio(0.3)), (Wakeups, NoGoal), (P99, NoGoal), (Failures, Limit(0.0))],
    ),
    row(
        Kubernetes,
        "kube-capacity",
        "the most nodes that they carry at a p99 of 100 ms",
        &[(Nodes, Ratio(5.0))],
    ),
    row(
        Kubernetes,
        "kube-capacity-1.38",
        "the same, with watches without old values",
        &[(Nodes, Ratio(5.0))],
    ),
    row(
        Kubernetes,
        "kube-steady",
        "the steady load of 10,000 nodes on a million objects of 4 KB",
        &[(Cores, Ratio(0.2)), (Wakeups, Limit(2.5)), (P99, NoGoal), (Failures, Limit(0.0))],
    ),
    row(
        Kubernetes,
        "kube-three",
        "three members, 3,000 nodes, a small store",
        &[(Cores, Ratio(0.3)), (Wakeups, NoGoal), (P99, NoGoal), (Failures, Limit(0.0))],
    ),
    row(
        Kubernetes,
        "kube-snapshot",
        "a snapshot of the large store beside the load",
        &[(Time, Ratio(0.25)), (Slowdown, Limit(3.0)), (P99, NoGoal), (Failures, Limit(0.0))],
    ),
    row(
        Kubernetes,
        "kube-new-member",
        "a new member beside the load, until it has the store",
        &[(Time, Ratio(0.25)), (P99, NoGoal), (Failures, Limit(0.0))],
    ),
    row(Kubernetes, "kube-start", "a start with nothing in the page cache", &[(Time, Ratio(0.05))]),
    row(
        Kubernetes,
        "kube-memory",
        "the peak under the load, snapshot and new member included",
        &[(Memory, Ratio(0.1))],
    ),
    row(
        Kubernetes,
        "kube-disk",
        "what the disk takes in `kube-steady` and the stop after it",
        &[(Written, Ratio(0.6))],
    ),
    row(Kubernetes, "kube-put", "`put-64` on a new member", &[(Resident, Ratio(1.0)), (Cpu, Ratio(0.15))]),
    row(Kubernetes, "kube-txn", "`txn-cas` on a new member", &[(Cpu, Ratio(0.15))]),
    row(Kubernetes, "kube-list", "lists of 10,000 pairs of 1 KB", &[(Cpu, Ratio(0.12))]),
];

/// The alias makes clap read a list of names as one value.
pub(super) type Workloads = Vec<&'static Workload>;

/// Returns the workloads that a list of groups and workloads selects.
pub(super) fn select(names: &str) -> Result<Workloads> {
    let is = |workload: &Workload, name: &str| name == workload.name || name == workload.group.name();
    if let Some(name) = names.split(',').find(|name| !WORKLOADS.iter().any(|workload| is(workload, name))) {
        return Err(BenchError::UnknownWorkload(name.to_owned()));
    }
    Ok(WORKLOADS.iter().filter(|workload| names.split(',').any(|name| is(workload, name))).collect())
}
