// SPDX-License-Identifier: Apache-2.0
//! The matrix: every workload on several servers in turn.
//!
//! Owns      the order of rounds, groups and servers.
//! Holds     1. one server runs at a time, and they take turns within each group, so that a change on the machine
//!              affects all;
//!           2. a failure costs only the metrics that depend on it.

mod catalog;
mod clusters;
mod flood_client;
mod floods;
mod group_run;
mod html;
mod kubernetes;
mod large;
mod leases;
mod lists;
mod plan;
pub(crate) mod presets;
mod report;
mod requests;
mod steady;
mod watches;

use std::fs;
use std::io;
use std::path::Path;
use std::time::Instant;

use crate::error::{ErrorContext as _, Result};
use crate::server::ServerLauncher;
use crate::table::TextTable;
use cairn_cli::progress::ProgressLine;
use catalog::WorkloadGroup;
use group_run::{GroupRun, ServerResults};
use kubernetes::LargeStore;
pub(crate) use plan::MatrixArgs;
use plan::MatrixPlan;
use report::MatrixReport;

/// Returns the table of the plan's workloads.
fn list_workloads(plan: &MatrixPlan) -> String {
    let mut table = TextTable::new(3, &["group", "workload", "what"]);
    for workload in &plan.workloads {
        table.row([workload.group.name(), workload.name, workload.description].map(str::to_owned).into());
    }
    table.to_string()
}

/// Measures and prints. Returns true if no workload failed.
///
/// # Errors
/// If a server does not start at all, or the page cannot be written.
pub(crate) async fn run(args: &MatrixArgs) -> Result<bool> {
    let plan = &MatrixPlan::from(args);
    if args.list {
        print!("{}", list_workloads(plan));
        return Ok(true);
    }
    let launcher = &args.run.launcher()?;
    let begin = Instant::now();
    check_page_path(args)?;
    let sides = measure_plan(plan, launcher).await?;
    let report = MatrixReport::new(plan, launcher, &sides, begin.elapsed());
    if args.run.json {
        println!("{:#}", report.json());
    } else {
        print!("{}", if args.markdown { report.markdown() } else { report.text() });
    }
    write_page(args, &html::page(&report))?;
    Ok(report.failures.is_empty())
}

/// Returns the results of each server.
async fn measure_plan(plan: &MatrixPlan, launcher: &ServerLauncher) -> Result<Vec<ServerResults>> {
    let progress = &ProgressLine::default();
    let mut sides: Vec<ServerResults> = plan.sides.iter().map(|_| ServerResults::default()).collect();
    let mut stores: Vec<Option<LargeStore>> = plan.sides.iter().map(|_| None).collect();
    let mut groups: Vec<WorkloadGroup> = plan.workloads.iter().map(|workload| workload.group).collect();
    groups.dedup();
    for round in 1..=plan.rounds {
        for group in groups.iter().filter(|group| round <= plan.rounds_of(**group)) {
            for ((spec, results), store) in plan.sides.iter().zip(&mut sides).zip(&mut stores) {
                progress.stage(format!(
                    "round {round} of {}, {}, {}: ",
                    plan.rounds,
                    group.name(),
                    spec.name
                ));
                let run = &mut GroupRun { plan, spec, launcher, results, progress };
                match measure(*group, run, store).await {
                    Ok(()) => {}
                    Err(error) if results.version.is_none() => return Err(error),
                    Err(error) => results.fail(group.name(), &error),
                }
            }
        }
    }
    progress.clear();
    Ok(sides)
}

async fn measure(group: WorkloadGroup, run: &mut GroupRun<'_>, store: &mut Option<LargeStore>) -> Result {
    match group {
        WorkloadGroup::Writes => requests::writes(run).await,
        WorkloadGroup::Reads => requests::reads(run).await,
        WorkloadGroup::Lists => lists::lists(run).await,
        WorkloadGroup::Guards => lists::guards(run).await,
        WorkloadGroup::Watches => watches::watches(run).await,
        WorkloadGroup::Leases => leases::leases(run).await,
        WorkloadGroup::Large => large::large(run).await,
        WorkloadGroup::Disk => large::disk(run).await,
        WorkloadGroup::Cluster => clusters::cluster(run).await,
        WorkloadGroup::Floods => floods::floods(run).await,
        WorkloadGroup::ClusterFloods => floods::cluster_floods(run).await,
        WorkloadGroup::Kubernetes => Box::pin(kubernetes::kubernetes(run, store)).await,
    }
}

/// Fails before the run if the page cannot be written.
fn check_page_path(args: &MatrixArgs) -> Result {
    let Some(path) = &args.html else { return Ok(()) };
    check_writable(path).context(format_args!("--html {}", path.display()))
}

/// Leaves the path as it was, because the run may fail before it writes the page.
fn check_writable(path: &Path) -> io::Result<()> {
    let existed = path.try_exists()?;
    fs::File::options().create(true).append(true).open(path)?;
    if existed {
        return Ok(());
    }
    // If the path is a symbolic link, the new file is its target.
    let created = path.canonicalize()?;
    fs::remove_file(created)
}

fn write_page(args: &MatrixArgs, page: &str) -> Result {
    let Some(path) = &args.html else { return Ok(()) };
    fs::write(path, page).context(format_args!("--html {}", path.display()))
}
