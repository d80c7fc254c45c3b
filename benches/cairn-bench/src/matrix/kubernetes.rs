// SPDX-License-Identifier: Apache-2.0
//! The workloads of a large store under the everyday load of Kubernetes, and those that stand beside them.
//!
//! Owns      the group `kubernetes`, and the large store of each server.
//! Holds     1. a store is filled once and lasts through all rounds. Its member runs only in its server's turn;
//!           2. each workload but `kube-start` finds the data file in the page cache;
//!           3. the bytes of `kube-disk` include a clean stop, so a server cannot defer them past the window.

use std::cell::RefCell;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::slice;
use std::time::Duration;

use cairn_proto::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberRemoveRequest, RangeRequest, SnapshotRequest,
};
use futures_util::FutureExt as _;

use super::group_run::GroupRun;
use super::lists::{check_count, list_shape, measure_ranges};
use super::requests::{CLIENTS, SMALL_SHAPE, load_keys, updates, window};
use crate::client::{Connection, Endpoint};
use crate::cluster::MEMBERS;
use crate::credentials::TlsMode;
use crate::disk;
use crate::driver::{LoadTarget, StopCondition, on_thread};
use crate::error::{ErrorContext as _, Result};
use crate::kubernetes::load::{KubeCluster, LoadOptions};
use crate::kubernetes::model::{KubeResource, LoadModel};
use crate::kubernetes::report::LoadReport;
use crate::kubernetes::search::search;
use crate::kubernetes::storage_client::StorageClient;
use crate::kubernetes::usage::with_usage;
use crate::measurement::{Metric, Metrics};
use crate::request::{Operation, encode_frame, full_range};
use crate::response::{self, KvSummary};
use crate::server::{QUOTA_FLAG, Server};
use crate::table::{as_mib, as_millis};

/// The workloads that need the large store.
const LARGE_ROWS: &[&str] =
    &["kube-start", "kube-steady", "kube-disk", "kube-snapshot", "kube-new-member", "kube-memory"];
const MEMBER_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long one attempt to read from a new member may take.
const MEMBER_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A member with many objects, and the cluster that writes to it.
pub(super) struct LargeStore {
    server: Server,
    cluster: KubeCluster,
}

/// Runs one round. `store` is the one of the round before.
pub(super) async fn kubernetes(run: &mut GroupRun<'_>, store: &mut Option<LargeStore>) -> Result {
    if run.includes(LARGE_ROWS) {
        let result = large_rows(run, store).boxed_local().await;
        run.note_failure("the large store", result);
        if let Some(LargeStore { server, .. }) = store.as_mut() {
            let result = put_away(server).await;
            run.note_failure("the stop of the large store", result);
        }
    }
    for name in [
        "kube-mtls",
        "kube-capacity",
        "kube-capacity-1.38",
        "kube-three",
        "kube-put",
        "kube-txn",
        "kube-list",
    ] {
        if run.includes(&[name]) {
            let result = match name {
                "kube-mtls" => three_members(run, name, Some(TlsMode::Mutual)).boxed_local().await,
                "kube-capacity" => capacity(run, name, true).boxed_local().await,
                "kube-capacity-1.38" => capacity(run, name, false).boxed_local().await,
                "kube-three" => three_members(run, name, None).boxed_local().await,
                _ => saturated(run, name).boxed_local().await,
            };
            run.note_failure(name, result);
        }
    }
    // A server that has never answered ends the run.
    let has_answered = run.results.version.is_some();
    if !has_answered && let Some(failure) = run.results.failures.first() {
        return Err::<(), _>(failure.clone()).context(&run.spec.name);
    }
    Ok(())
}

async fn large_rows(run: &mut GroupRun<'_>, store: &mut Option<LargeStore>) -> Result {
    let store = match store {
        Some(store) => store,
        None => store.insert(LargeStore::fill(run).await?),
    };
    let start = run.prepare(store.start()).await?;
    run.record("kube-start", &[(Metric::Time, as_millis(start))]);
    let mut loads = Vec::new();
    let steady = measure_steady(run, store).boxed_local().await;
    loads.extend(run.note_failure("kube-steady", steady));
    let usual_p99_ms = loads.first().map(|load| load.latency.p99_ms);
    for name in ["kube-snapshot", "kube-new-member"] {
        if run.includes(&[name]) {
            let load = measure_transfer(run, store, name, usual_p99_ms).boxed_local().await;
            loads.extend(run.note_failure(name, load));
        }
    }
    let peak_mib =
        loads.iter().flat_map(|load| load.server).map(|server| server.anonymous_mib).reduce(f64::max);
    run.record("kube-memory", peak_mib.map(|mib| (Metric::Memory, mib)).as_slice());
    Ok(())
}

impl LargeStore {
    async fn fill(run: &mut GroupRun<'_>) -> Result<LargeStore> {
        let (mut server, target) = run.start().await?;
        let nodes = run.plan.size.pick(1000, 10_000, 10_000);
        let progress = run.progress;
        let samples = run.plan.kubernetes.samples;
        let leases = KubeResource::leases(nodes).with_samples(samples);
        let objects = KubeResource::objects(run.plan.kubernetes.objects).with_samples(samples);
        // A log that ends with the fill's large entries would cost each start much more than everyday ones do. Two
        // small entries for each node make etcd cut its log.
        let prepared = async {
            let model = LoadModel::steady(nodes, leases, objects);
            KubeCluster::prepare(&target.endpoints, model.clone(), progress).await?;
            let renewed = target.drive(CLIENTS, StopCondition::Steps(2 * nodes), async |client, number| {
                let put = leases.put_request(number % nodes, number + 1);
                client.call(Operation::Put.path(), encode_frame(&put)).await.map(drop)
            });
            renewed.await?;
            KubeCluster::prepare(&target.endpoints, model, progress).await
        };
        let cluster = run.prepare(prepared).await?;
        put_away(&mut server).await?;
        Ok(LargeStore { server, cluster })
    }

    /// Starts the member, and returns the time until its first get. Then reads its data file into the page cache.
    async fn start(&mut self) -> Result<Duration> {
        let elapsed = self.server.restart().await?;
        let file = self.server.data_file()?;
        on_thread("preload", async move || disk::preload(&file).context(file.display())).await?;
        Ok(elapsed)
    }
}

/// Stops a member if it runs, and removes its files from the page cache.
async fn put_away(server: &mut Server) -> Result {
    if server.is_up() && server.stop().await.is_err() {
        server.kill()?;
    }
    disk::evict(&server.data_dir()).context(server.data_dir().display())
}

fn load_target<'a>(run: &GroupRun<'_>, members: impl IntoIterator<Item = &'a Server>) -> LoadTarget {
    let length = run.plan.kubernetes.length;
    LoadTarget { warmup: length / 10, ..LoadTarget::new(members, length) }
}

/// Sends a cluster's load for as long as some work takes. Notes what went wrong, which does not void the results.
async fn load_during(
    run: &mut GroupRun<'_>,
    name: &str,
    cluster: &KubeCluster,
    target: &LoadTarget,
    work: impl Future<Output = Result>,
) -> Result<LoadReport> {
    let recorder = RefCell::default();
    let (load, ()) =
        run.bounded(name, cluster.run(target, LoadOptions::default(), &recorder, work).boxed_local()).await?;
    run.results.notes.extend(load.problems().iter().map(|problem| format!("{name}: {problem}")));
    if load.generator.is_limit {
        run.results.notes.insert(format!("{name}: the generator was late in a round"));
    }
    Ok(load)
}

fn load_metrics(load: &LoadReport) -> Metrics {
    let of_server = load.server.iter().flat_map(|server| {
        [(Metric::Cores, server.cpu_cores), (Metric::Wakeups, server.wakeups_per_request)]
    });
    let failures = load.failures.count as usize + load.watch.faults.len();
    of_server.chain([(Metric::P99, load.latency.p99_ms), (Metric::Failures, failures as f64)]).collect()
}

/// Measures a window of the load, and stops the member.
async fn measure_steady(run: &mut GroupRun<'_>, store: &mut LargeStore) -> Result<LoadReport> {
    let target = load_target(run, [&store.server]);
    let dir = store.server.data_dir();
    let before = disk::flush_and_count(&dir).context(dir.display())?;
    let window = tokio::time::sleep(target.length).map(Ok);
    let load = load_during(run, "kube-steady", &store.cluster, &target, window).await?;
    run.record("kube-steady", &load_metrics(&load));
    store.server.stop().await?;
    if let Some((after, before)) = disk::flush_and_count(&dir).context(dir.display())?.zip(before) {
        run.record("kube-disk", &[(Metric::Written, as_mib(after.saturating_sub(before)))]);
    }
    Ok(load)
}

/// Times a snapshot or a new member beside the load.
async fn measure_transfer(
    run: &mut GroupRun<'_>,
    store: &mut LargeStore,
    name: &'static str,
    usual_p99_ms: Option<f64>,
) -> Result<LoadReport> {
    if !store.server.is_up() {
        run.prepare(store.start()).await?;
    }
    let server = &store.server;
    let target = load_target(run, [&store.server]);
    let load = match name {
        "kube-snapshot" => {
            load_during(run, name, &store.cluster, &target, read_snapshot(server.endpoint.clone())).await?
        }
        _ => measure_new_member(run, store, &target).await?,
    };
    let slowdown = usual_p99_ms.map(|usual| (Metric::Slowdown, load.latency.p99_ms / usual));
    let time = (Metric::Time, load.seconds * 1e3);
    run.record(name, &load_metrics(&load).into_iter().chain([time]).chain(slowdown).collect::<Metrics>());
    Ok(load)
}

/// Reads a snapshot on a thread of its own, so that it does not delay the load.
async fn read_snapshot(endpoint: Endpoint) -> Result {
    on_thread("snapshot", async move || {
        let connection = Connection::open(&endpoint).await?;
        let mut caller = connection.caller("/etcdserverpb.Maintenance/Snapshot");
        Ok(caller.count_bytes(encode_frame(&SnapshotRequest {}), drop).await.map(drop)?)
    })
    .await
}

/// Adds a learner, so that the member keeps its quorum. The time ends when the learner has the store as it was at its
/// start. Then the learner is removed, also after an error.
async fn measure_new_member(
    run: &mut GroupRun<'_>,
    store: &LargeStore,
    target: &LoadTarget,
) -> Result<LoadReport> {
    let launcher = run.launcher;
    let spec = run.spec;
    let objects = KubeResource::objects(run.plan.kubernetes.objects);
    let client = StorageClient::patient(slice::from_ref(&store.server.endpoint));
    let mut id = None;
    let mut learner = None;
    let join = async {
        let announce = async |peer_url: String| {
            let add = MemberAddRequest { peer_urls: vec![peer_url], is_learner: true };
            let body = client.request("/etcdserverpb.Cluster/MemberAdd", &add).await?;
            id = response::decode::<MemberAddResponse>(&body)?.member.map(|member| member.id);
            Ok(())
        };
        let (member, metrics_port) = launcher.join(spec, &store.server, &[QUOTA_FLAG], announce).await?;
        let member = learner.insert(member);
        wait_for_revision(member, metrics_port, client.revision().await?).await
    };
    let mut result = load_during(run, "kube-new-member", &store.cluster, target, join).await;
    if let (Ok(_), Some(learner)) = (&result, &mut learner) {
        let count = run.prepare(count_when_serving(learner, objects)).await;
        result = count
            .and_then(|found| check_count("objects on the new member", found.count, objects.keys))
            .and(result);
    }
    drop(learner);
    if let Some(id) = id {
        client.request("/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id }).await?;
    }
    result
}

/// Waits until a member has a revision. Its metrics may show that before it serves: etcd first publishes its URLs, and
/// waits 7 s if that request is lost.
async fn wait_for_revision(member: &mut Server, metrics_port: u16, revision: i64) -> Result {
    let request = RangeRequest { key: "/registry".into(), ..Default::default() };
    loop {
        let reported = tokio::task::spawn_blocking(move || read_revision_metric(metrics_port)).await;
        let found = match reported.context("the metrics")? {
            Some(reported) => Some(reported),
            None => {
                let read = tokio::time::timeout(
                    MEMBER_READ_TIMEOUT,
                    read_locally(&member.endpoint, request.clone()),
                );
                read.await.ok().and_then(Result::ok).map(|found| found.revision.cast_signed())
            }
        };
        if found >= Some(revision) {
            return Ok(());
        }
        member.check_running()?;
        tokio::time::sleep(MEMBER_POLL_INTERVAL).await;
    }
}

/// Returns the revision in a member's metrics, if it reports one in time.
fn read_revision_metric(port: u16) -> Option<i64> {
    let mut socket = TcpStream::connect(("127.0.0.1", port)).ok()?;
    let mut page = String::new();
    socket.set_read_timeout(Some(MEMBER_READ_TIMEOUT)).ok()?;
    socket.write_all(b"GET /metrics HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n").ok()?;
    socket.read_to_string(&mut page).ok()?;
    let value = page.lines().find_map(|line| line.strip_prefix("etcd_debugging_mvcc_current_revision "))?;
    value.parse::<f64>().ok().map(|revision| revision as i64)
}

/// Counts a resource's keys on a new member, as soon as it serves.
async fn count_when_serving(member: &mut Server, resource: KubeResource) -> Result<KvSummary> {
    let request = RangeRequest { count_only: true, ..resource.list_request() };
    loop {
        if let Ok(found) = read_locally(&member.endpoint, request.clone()).await {
            return Ok(found);
        }
        member.check_running()?;
        tokio::time::sleep(MEMBER_POLL_INTERVAL).await;
    }
}

/// Makes a serializable read, the only kind that a learner answers.
async fn read_locally(endpoint: &Endpoint, request: RangeRequest) -> Result<KvSummary> {
    let connection = Connection::open(endpoint).await?;
    let frame = encode_frame(&RangeRequest { serializable: true, ..request });
    Ok(response::read_range(&connection.caller(Operation::Range.path()).call(frame).await?)?)
}

/// Each API server talks to another member.
async fn three_members(run: &mut GroupRun<'_>, name: &'static str, tls: Option<TlsMode>) -> Result {
    let members = run.start_cluster(MEMBERS, tls).await?;
    let nodes = run.plan.size.pick(300, 3000, 3000);
    let target = load_target(run, &members.members);
    let model = small_store_model(run, nodes);
    let progress = run.progress;
    let cluster = run.prepare(KubeCluster::prepare(&target.endpoints, model, progress)).await?;
    let window = tokio::time::sleep(target.length / 2).map(Ok);
    let load = load_during(run, name, &cluster, &target, window).await?;
    run.record(name, &load_metrics(&load));
    members.kill()
}

/// Searches for the most nodes that the members of `kube-mtls` carry.
async fn capacity(run: &mut GroupRun<'_>, name: &'static str, has_prev_kv: bool) -> Result {
    let members = run.start_cluster(MEMBERS, Some(TlsMode::Mutual)).await?;
    let target = load_target(run, &members.members);
    let first = run.plan.size.pick(100, 10_000, 10_000);
    let nodes_max = run.plan.size.pick(100, 1_000_000, 1_000_000);
    let options = LoadOptions { has_prev_kv, ..Default::default() };
    run.progress.note(name);
    let found = search(&target, options, first, nodes_max, &|nodes| small_store_model(run, nodes)).await?;
    if found.limited_by_generator {
        run.results.notes.insert(format!("{name}: the generator was late in a round"));
    }
    run.record(name, &[(Metric::Nodes, found.nodes as f64)]);
    members.kill()
}

/// Returns the steady load on a store with one lease and one object for each node.
fn small_store_model(run: &GroupRun<'_>, nodes: u64) -> LoadModel {
    LoadModel::steady(nodes, KubeResource::leases(nodes), KubeResource::objects(nodes))
        .with_samples(run.plan.kubernetes.samples)
}

/// Saturates a new member. Only the window of puts is long, because memory takes time to rise.
async fn saturated(run: &mut GroupRun<'_>, name: &'static str) -> Result {
    let (server, _) = run.start().await?;
    let length = run.plan.kubernetes.length / if name == "kube-put" { 2 } else { 5 };
    let target = &LoadTarget::new([&server], length);
    let pairs = list_shape(run);
    let keys_each = run.plan.size.pick(2, 16, 1600);
    let work = async {
        match name {
            "kube-put" => {
                let (metrics, usage) =
                    with_usage(&target.pids, window(target, Operation::Put, SMALL_SHAPE, CLIENTS)).await;
                let resident = usage.server.map(|server| (Metric::Resident, as_mib(server.resident_bytes)));
                Ok(metrics?.into_iter().chain(resident).collect())
            }
            "kube-txn" => updates(target, keys_each).await,
            _ => {
                load_keys(target, pairs).await?;
                measure_ranges(target, full_range(), pairs.keys, 1).await
            }
        }
    };
    run.measure(name, work).await;
    Ok(())
}
