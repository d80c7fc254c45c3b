// SPDX-License-Identifier: Apache-2.0
//! The load of a Kubernetes cluster, and the command that sends it.
//!
//! Owns      the order of the command's steps: start, fill, and one of load, search and cost of a compaction.
//! Holds     nothing is written to a store whose resources hold keys that the bench has not made.

pub(crate) mod cache;
pub(crate) mod fill;
pub(crate) mod load;
pub(crate) mod model;
pub(crate) mod recorder;
pub(crate) mod report;
pub(crate) mod samples;
pub(crate) mod schedule;
pub(crate) mod search;
pub(crate) mod storage_client;
pub(crate) mod usage;

mod args;
mod compactor;
mod verify;
mod watcher;

use std::cell::RefCell;
use std::time::Instant;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::client::Endpoint;
use crate::cluster::{Cluster, probe_status};
use crate::credentials::TlsMode;
use crate::driver::LoadTarget;
use crate::error::{BenchError, ErrorContext as _, Result};
use crate::process;
use crate::server::QUOTA_FLAG;
pub(crate) use args::{KubernetesArgs, OBJECTS_MAX};
use cairn_cli::progress::ProgressLine;
use fill::StoreFiller;
use load::{KubeCluster, LoadOptions};
use model::{KubeResource, LoadModel};
use recorder::LatencyRecorder;
use report::{FillReport, KubernetesReport, LoadReport};
use storage_client::StorageClient;

/// Measures and prints. Returns true if no request and no check failed.
pub(crate) async fn run(args: &KubernetesArgs) -> Result<bool> {
    // From here on, the signal no longer ends the process.
    let stop = signal(SignalKind::user_defined1()).context("signals")?;
    let (servers, target) = start_or_find_members(args).boxed_local().await?;
    let (cluster, fill) = fill_store(args, &target.endpoints).boxed_local().await?;
    let mut report = KubernetesReport {
        nodes: args.nodes,
        members: target.endpoints.len(),
        seconds: target.length.as_secs_f64(),
        fill,
        load: None,
        compaction_cost: None,
        search: None,
    };
    if !target.length.is_zero() {
        if args.search {
            let options = LoadOptions { timeout: args.timeout, ..Default::default() };
            let model_of = |nodes| LoadModel::cluster(nodes).with_samples(args.samples);
            let search = search::search(&target, options, args.nodes, args.search_end(), &model_of);
            report.search = Some(search.boxed_local().await?);
        } else if args.compaction_cost {
            let cost =
                compactor::measure_cost(&target, KubeResource::leases(args.nodes).with_samples(args.samples));
            report.compaction_cost = Some(cost.boxed_local().await?);
        } else {
            report.load = Some(send_load(args, &cluster, &target, stop).boxed_local().await?);
        }
    }
    if args.run.json {
        println!("{}", serde_json::to_string_pretty(&report).context("the report")?);
    } else {
        print!("{report}");
    }
    servers.map_or(Ok(()), Cluster::kill)?;
    Ok(report.load.as_ref().is_none_or(LoadReport::is_sound))
}

/// Returns the members that it has started, if any, and the target with the leader first.
async fn start_or_find_members(args: &KubernetesArgs) -> Result<(Option<Cluster>, LoadTarget)> {
    let mut servers = None;
    let mut endpoints = args.endpoint.clone();
    let mut pids = args.pid.clone();
    if endpoints.is_empty() {
        let launcher = args.run.launcher()?;
        if let Some(warning) = launcher.tmpfs_warning() {
            eprintln!("{warning}");
        }
        let tls = args.mtls.then_some(TlsMode::Mutual);
        let cluster = Cluster::start(&launcher, &args.server, args.members, &[QUOTA_FLAG], tls).await?;
        let cluster = servers.insert(cluster);
        endpoints = cluster.endpoints();
        pids = cluster.members.iter().map(|member| member.pid()).collect();
    }
    pids.iter().try_for_each(|&pid| process::cpu_time(pid).map(drop))?;
    let statuses = join_all(endpoints.iter().map(probe_status)).await;
    let leads = |at: &usize| {
        let status = statuses[*at].as_ref();
        status.is_some_and(|status| {
            status.header.as_ref().is_some_and(|header| header.member_id == status.leader)
        })
    };
    let first = (0..statuses.len()).find(leads).or_else(|| statuses.iter().position(Option::is_some));
    let first = first.ok_or_else(|| BenchError::NoStatus(endpoints[0].to_string()))?;
    endpoints.rotate_left(first);
    let usual = LoadTarget::new([], args.length());
    Ok((servers, LoadTarget { endpoints, pids, warmup: args.warmup.length, ..usual }))
}

async fn fill_store(args: &KubernetesArgs, endpoints: &[Endpoint]) -> Result<(KubeCluster, FillReport)> {
    let begin = Instant::now();
    let progress = &ProgressLine::default();
    progress.stage("fill: ");
    let model = LoadModel::cluster(args.nodes).with_samples(args.samples);
    let cluster = KubeCluster::prepare(endpoints, model, progress).await?;
    let filler = StoreFiller { client: &StorageClient::patient(endpoints), progress };
    let objects = args.objects.unwrap_or(0);
    let history_bytes = args.history_bytes.unwrap_or(0);
    let mut written = 0;
    if objects > 0 {
        let resource = KubeResource::objects(objects).with_samples(args.samples);
        written = filler.complete(resource).await?;
        progress.stage("history: ");
        filler.add_history(resource, history_bytes).await?;
    }
    progress.clear();
    Ok((cluster, FillReport { objects, written, history_bytes, seconds: begin.elapsed().as_secs_f64() }))
}

async fn send_load(
    args: &KubernetesArgs,
    cluster: &KubeCluster,
    target: &LoadTarget,
    mut stop: Signal,
) -> Result<LoadReport> {
    let compaction_period = if args.compact_every.is_zero() { None } else { Some(args.compact_every) };
    let options = LoadOptions {
        timeout: args.timeout,
        lists: true,
        compaction_period,
        verifies: args.verify,
        ..Default::default()
    };
    let window = async {
        eprintln!("load: started");
        tokio::select! {
            () = tokio::time::sleep(target.length) => {}
            _ = stop.recv() => {}
        }
        Ok(())
    };
    let recorder = RefCell::new(LatencyRecorder::with_intervals(args.interval));
    Ok(cluster.run(target, options, &recorder, window).await?.0)
}
