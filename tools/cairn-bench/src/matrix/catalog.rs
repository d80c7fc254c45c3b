// SPDX-License-Identifier: Apache-2.0
//! The workloads of the matrix, their figures and their goals.
//!
//! Owns      the names that `--only` and the reports use.
//! Holds     the workloads of a group stand together.
//! Never     measures.

use Metric::*;
use MetricGoal::{Limit, NoGoal, Ratio};

/// Workloads that share a server.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum WorkloadGroup {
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
}

impl WorkloadGroup {
    pub fn name(self) -> &'static str {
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
        }
    }

    pub fn has_floods(self) -> bool {
        matches!(self, WorkloadGroup::Floods | WorkloadGroup::ClusterFloods)
    }
}

/// A kind of figure. Rates and CPU times count requests, or the events, leases or pairs that a workload is about.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Metric {
    Rate,
    Speed,
    Batch,
    Cpu,
    P50,
    P99,
    PutP99,
    PutMax,
    Delivery,
    Time,
    Memory,
    Resident,
    Growth,
    Bytes,
    Disk,
    UpdateP99,
    GetP99,
    FloodLists,
    FloodPuts,
    FloodLarge,
    Failures,
    FloodFailures,
    Elections,
    PeakMemory,
}

impl Metric {
    /// Returns the name in JSON, the name for people, and the unit.
    pub fn names(self) -> [&'static str; 3] {
        match self {
            Rate => ["per_second", "a second", ""],
            Speed => ["mb_per_second", "speed", "MB/s"],
            Batch => ["events_per_message", "events a message", ""],
            Cpu => ["server_cpu_us", "server CPU", "µs"],
            P50 => ["p50_ms", "p50", "ms"],
            P99 => ["p99_ms", "p99", "ms"],
            PutP99 => ["put_p99_ms", "p99 of puts", "ms"],
            PutMax => ["put_max_ms", "longest put", "ms"],
            Delivery => ["delivery_p99_ms", "p99 of delivery", "ms"],
            Time => ["time_ms", "time", "ms"],
            Memory => ["anonymous_mib", "anonymous memory", "MiB"],
            Resident => ["resident_mib", "resident memory", "MiB"],
            Growth => ["memory_growth_mib", "more memory", "MiB"],
            Bytes => ["bytes_each", "memory for each", "B"],
            Disk => ["disk_mib", "on disk", "MiB"],
            UpdateP99 => ["update_p99_ms", "p99 of updates", "ms"],
            GetP99 => ["get_p99_ms", "p99 of gets", "ms"],
            FloodLists => ["flood_lists_mb_per_second", "lists", "MB/s"],
            FloodPuts => ["flood_puts_per_second", "small puts a second", ""],
            FloodLarge => ["flood_large_mb_per_second", "large puts", "MB/s"],
            Failures => ["steady_failures", "steady failures", ""],
            FloodFailures => ["flood_failures", "flood failures", ""],
            Elections => ["elections", "elections", ""],
            PeakMemory => ["peak_anonymous_mib", "peak memory", "MiB"],
        }
    }

    pub fn more_is_better(self) -> bool {
        matches!(self, Rate | Speed | Batch | FloodLists | FloodPuts | FloodLarge)
    }

    /// Returns true if the worst round stands for all, because a median would hide a rare event.
    pub fn takes_worst_round(self) -> bool {
        matches!(self, Failures | FloodFailures | Elections | PeakMemory)
    }
}

/// The goal of a figure.
#[derive(Clone, Copy)]
pub enum MetricGoal {
    /// The figure has no goal.
    NoGoal,
    /// This ratio to the other server, or a better one.
    Ratio(f64),
    /// At most this much, in the figure's unit.
    Limit(f64),
}

pub struct Workload {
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

/// Returns the figures of the steady load beside the flood that has this rate.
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

static WORKLOADS: &[Workload] = &[
    row(WorkloadGroup::Writes, "put-1", "puts of 256 B, 1 client", &[(P50, Ratio(0.5)), (P99, Ratio(0.5))]),
    row(WorkloadGroup::Writes, "put-64", "the same, 64 clients", &[(Rate, Ratio(3.0)), (Cpu, Ratio(0.25))]),
    row(
        WorkloadGroup::Writes,
        "put-1000",
        "the same, 1,000 clients",
        &[(Rate, Ratio(3.0)), (Cpu, Ratio(0.25))],
    ),
    row(WorkloadGroup::Writes, "put-1-conn", "the same, 64 clients on one connection", &[(Cpu, Ratio(0.25))]),
    row(
        WorkloadGroup::Writes,
        "put-256-conns",
        "the same, 256 clients with a connection each",
        &[(Cpu, Ratio(0.25))],
    ),
    row(
        WorkloadGroup::Writes,
        "delete-heavy",
        "half puts, half deletions, 64 clients",
        &[(Rate, Ratio(5.0))],
    ),
    row(
        WorkloadGroup::Writes,
        "txn-cas",
        "updates of 1 KB as Kubernetes makes them, 64 clients",
        &[(Rate, Ratio(3.0)), (P99, NoGoal)],
    ),
    row(WorkloadGroup::Writes, "put-1k", "puts of 1 KB, 64 clients", &[(Rate, Ratio(3.0))]),
    row(WorkloadGroup::Writes, "put-10k", "puts of 10 KB, 64 clients", &[(Rate, Ratio(3.0))]),
    row(WorkloadGroup::Reads, "get-1", "linearizable gets of 1 KB, 1 client", &[(Cpu, Ratio(0.5))]),
    row(WorkloadGroup::Reads, "get-64", "the same, 64 clients", &[(Rate, Ratio(2.0)), (Cpu, Ratio(0.5))]),
    row(WorkloadGroup::Reads, "get-1000", "the same, 1,000 clients", &[(Cpu, Ratio(0.5))]),
    row(WorkloadGroup::Reads, "get-1-conn", "the same, 64 clients on one connection", &[(Cpu, Ratio(0.5))]),
    row(
        WorkloadGroup::Reads,
        "get-256-conns",
        "the same, 256 clients with a connection each",
        &[(Cpu, Ratio(0.5))],
    ),
    row(WorkloadGroup::Reads, "get-ser-1", "serializable gets of 1 KB, 1 client", &[(Cpu, Ratio(0.5))]),
    row(WorkloadGroup::Reads, "get-ser-64", "the same, 64 clients", &[(Rate, Ratio(2.0)), (Cpu, Ratio(0.5))]),
    row(WorkloadGroup::Reads, "get-ser-1000", "the same, 1,000 clients", &[(Cpu, Ratio(0.5))]),
    row(
        WorkloadGroup::Reads,
        "mixed",
        "eight gets for each put, keys by Zipf's law, 64 clients",
        &[(Rate, Ratio(2.5)), (P99, Ratio(0.33)), (PutP99, Ratio(0.33))],
    ),
    row(
        WorkloadGroup::Lists,
        "list",
        "lists of 10,000 pairs of 1 KB",
        &[(Cpu, Ratio(0.12)), (Speed, NoGoal)],
    ),
    row(WorkloadGroup::Lists, "list-keys", "the same, keys only", &[(Cpu, Ratio(0.15))]),
    row(WorkloadGroup::Lists, "list-page", "pages of 500 of these pairs", &[(Cpu, Ratio(0.12))]),
    row(
        WorkloadGroup::Lists,
        "list-8",
        "whole lists, 8 clients",
        &[(Cpu, Ratio(0.25)), (Growth, Limit(64.0))],
    ),
    row(
        WorkloadGroup::Lists,
        "watch-under-list",
        "10 watchers beside 4 clients that list",
        &[(Delivery, Ratio(0.1))],
    ),
    row(
        WorkloadGroup::Lists,
        "range-stream",
        "RangeStream of all pairs, 5 clients",
        &[(Speed, Ratio(3.0)), (Growth, Limit(64.0))],
    ),
    row(
        WorkloadGroup::Lists,
        "list-file",
        "`list` after a restart, when all pairs are in the file",
        &[(Cpu, Ratio(0.12))],
    ),
    row(WorkloadGroup::Lists, "list-keys-file", "the same, keys only", &[(Cpu, Ratio(0.15))]),
    row(WorkloadGroup::Lists, "list-page-file", "pages of 500 of these pairs", &[(Cpu, Ratio(0.12))]),
    row(
        WorkloadGroup::Lists,
        "list-large",
        "lists of pairs of 10 KB",
        &[(Cpu, Ratio(0.25)), (Growth, Limit(64.0))],
    ),
    row(WorkloadGroup::Guards, "list-tls", "`list` under TLS", &[(Cpu, NoGoal)]),
    row(WorkloadGroup::Guards, "put-tls", "`put-64` under TLS", &[(Cpu, NoGoal)]),
    row(WorkloadGroup::Guards, "list-auth", "`list` with authentication", &[(Cpu, NoGoal)]),
    row(WorkloadGroup::Guards, "put-auth", "`put-64` with authentication", &[(Cpu, NoGoal)]),
    row(
        WorkloadGroup::Watches,
        "watch-idle",
        "100,000 idle watchers on 100 connections",
        &[(Bytes, Limit(300.0))],
    ),
    row(
        WorkloadGroup::Watches,
        "watch-spread",
        "puts to 10,000 keys with a watcher each",
        &[(Rate, Ratio(3.0)), (Delivery, NoGoal)],
    ),
    row(
        WorkloadGroup::Watches,
        "watch-200",
        "events of 512 B to each of 200 watchers on 10 streams",
        &[(Cpu, Ratio(0.2)), (Rate, Ratio(4.0)), (Batch, NoGoal), (PutP99, NoGoal)],
    ),
    row(
        WorkloadGroup::Watches,
        "watch-200-prev",
        "the same with the old value",
        &[(Cpu, Ratio(0.1)), (Rate, Ratio(8.0))],
    ),
    row(
        WorkloadGroup::Watches,
        "watch-1000",
        "events to each of 1,000 watchers on 8 streams",
        &[(Cpu, Ratio(0.25))],
    ),
    row(WorkloadGroup::Watches, "watch-1000-prev", "the same with the old value", &[(Cpu, Ratio(0.125))]),
    row(
        WorkloadGroup::Watches,
        "watch-100-conns",
        "events to 100 watchers with a connection each",
        &[(Cpu, Ratio(0.25))],
    ),
    row(
        WorkloadGroup::Leases,
        "lease-expire",
        "the end of 10,000 leases with a key each",
        &[(Rate, Ratio(20.0)), (PutP99, Ratio(0.2))],
    ),
    row(WorkloadGroup::Leases, "lease-grant", "grants, 64 clients", &[(Rate, Ratio(3.0)), (Cpu, Ratio(0.2))]),
    row(WorkloadGroup::Leases, "lease-grant-1000", "the same, 1,000 clients", &[(Cpu, Ratio(0.2))]),
    row(
        WorkloadGroup::Leases,
        "keepalive",
        "renewals on 64 streams",
        &[(Rate, Ratio(2.0)), (Cpu, Ratio(0.5))],
    ),
    row(WorkloadGroup::Leases, "keepalive-1000", "the same on 1,000 streams", &[(Cpu, Ratio(0.5))]),
    row(
        WorkloadGroup::Large,
        "memory",
        "memory and data file after the load of many pairs of 64 + 64 B",
        &[(Memory, Ratio(0.25)), (Resident, Ratio(0.5)), (Disk, Ratio(1.4))],
    ),
    row(WorkloadGroup::Large, "count", "counts of all keys, 8 clients", &[(P50, Ratio(0.001))]),
    row(WorkloadGroup::Large, "page", "pages of 500 pairs from any key on, 8 clients", &[(P50, Ratio(0.05))]),
    row(WorkloadGroup::Large, "keys-only", "the first 100,000 keys, 8 clients", &[(P50, Ratio(0.2))]),
    row(
        WorkloadGroup::Large,
        "all-pages",
        "all pairs in pages of 500, at one revision",
        &[(Rate, NoGoal), (Growth, Limit(64.0))],
    ),
    row(
        WorkloadGroup::Large,
        "snapshot",
        "a snapshot beside 64 writers",
        &[(Speed, NoGoal), (PutP99, Ratio(0.2)), (Growth, Limit(64.0))],
    ),
    row(
        WorkloadGroup::Large,
        "watch-catchup",
        "20 watchers from the past beside 64 writers",
        &[(Rate, Ratio(5.0)), (PutP99, Ratio(0.1))],
    ),
    row(
        WorkloadGroup::Large,
        "compact",
        "a compaction beside 64 writers",
        &[(Time, NoGoal), (PutP99, Ratio(0.1)), (PutMax, Limit(5.0))],
    ),
    row(
        WorkloadGroup::Large,
        "defrag",
        "a defragmentation beside 64 writers",
        &[(Time, NoGoal), (PutMax, Limit(10.0))],
    ),
    row(
        WorkloadGroup::Large,
        "restart-kill",
        "from a start after kill -9 under load to the first get",
        &[(Time, Limit(1000.0))],
    ),
    row(WorkloadGroup::Large, "restart", "the same after a clean stop", &[(Time, Limit(1000.0))]),
    row(WorkloadGroup::Disk, "disk-new", "data directory of a new member", &[(Disk, Limit(8.0))]),
    row(WorkloadGroup::Disk, "disk-puts", "the same after 300,000 puts of 64 B", &[(Disk, Ratio(0.8))]),
    row(WorkloadGroup::Disk, "disk-10k", "the same after 30,000 puts of 10 KB", &[(Disk, Ratio(1.0))]),
    row(WorkloadGroup::Disk, "disk-1m", "the same after 300 puts of 1 MB", &[(Disk, Ratio(1.0))]),
    row(
        WorkloadGroup::Cluster,
        "cluster-put-1",
        "puts to three members, 1 client",
        &[(P50, NoGoal), (P99, Ratio(0.33))],
    ),
    row(
        WorkloadGroup::Cluster,
        "cluster-put-64",
        "the same, 64 clients",
        &[(Rate, Ratio(4.0)), (P99, Ratio(0.33)), (Cpu, NoGoal)],
    ),
    row(
        WorkloadGroup::Cluster,
        "cluster-put-1000",
        "the same, 1,000 clients",
        &[(Rate, Ratio(4.0)), (P99, Ratio(0.33))],
    ),
    row(
        WorkloadGroup::Cluster,
        "follower-catchup",
        "a killed follower comes back beside 64 writers",
        &[(Time, NoGoal), (PutP99, Ratio(0.2)), (Growth, Limit(64.0))],
    ),
    row(
        WorkloadGroup::Cluster,
        "leader-kill",
        "the gap in writes after kill -9 of the leader",
        &[(Time, Ratio(1.0))],
    ),
    row(WorkloadGroup::Floods, "flood-none", "the steady load of 10,000 nodes, alone", NO_FLOOD),
    row(
        WorkloadGroup::Floods,
        "flood-lists",
        "the same beside 4 lists of 80 MB at a time",
        &flood_metrics(FloodLists),
    ),
    row(
        WorkloadGroup::Floods,
        "flood-puts",
        "the same beside 2,000 small puts at a time",
        &flood_metrics(FloodPuts),
    ),
    row(
        WorkloadGroup::Floods,
        "flood-large",
        "the same beside 64 puts of 500 KB at a time",
        &flood_metrics(FloodLarge),
    ),
    row(WorkloadGroup::Floods, "flood-all", "the same beside all three floods", ALL_FLOODS),
    row(
        WorkloadGroup::ClusterFloods,
        "cluster-flood-none",
        "`flood-none` on the leader of three members",
        NO_FLOOD,
    ),
    row(
        WorkloadGroup::ClusterFloods,
        "leader-flood-lists",
        "`flood-lists` on the leader",
        &flood_metrics(FloodLists),
    ),
    row(
        WorkloadGroup::ClusterFloods,
        "follower-flood-lists",
        "the same, flooded through a follower",
        &flood_metrics(FloodLists),
    ),
    row(
        WorkloadGroup::ClusterFloods,
        "leader-flood-puts",
        "`flood-puts` on the leader",
        &flood_metrics(FloodPuts),
    ),
    row(
        WorkloadGroup::ClusterFloods,
        "follower-flood-puts",
        "the same, flooded through a follower",
        &flood_metrics(FloodPuts),
    ),
    row(
        WorkloadGroup::ClusterFloods,
        "leader-flood-large",
        "`flood-large` on the leader",
        &flood_metrics(FloodLarge),
    ),
    row(
        WorkloadGroup::ClusterFloods,
        "follower-flood-large",
        "the same, flooded through a follower",
        &flood_metrics(FloodLarge),
    ),
    row(WorkloadGroup::ClusterFloods, "leader-flood-all", "`flood-all` on the leader", ALL_FLOODS),
    row(
        WorkloadGroup::ClusterFloods,
        "follower-flood-all",
        "the same, flooded through a follower",
        ALL_FLOODS,
    ),
];

/// Returns the workloads that a list of names selects, or all of them.
///
/// # Errors
/// If a name is neither a group nor a workload.
pub fn select(only: Option<&str>) -> Result<Vec<&'static Workload>, String> {
    let Some(only) = only else { return Ok(WORKLOADS.iter().collect()) };
    let is = |workload: &Workload, name: &str| name == workload.name || name == workload.group.name();
    if let Some(name) = only.split(',').find(|name| !WORKLOADS.iter().any(|workload| is(workload, name))) {
        return Err(format!("--only: no group or workload {name:?}; see cairn-bench matrix --list"));
    }
    Ok(WORKLOADS.iter().filter(|workload| only.split(',').any(|name| is(workload, name))).collect())
}
