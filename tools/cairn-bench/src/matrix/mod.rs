// SPDX-License-Identifier: Apache-2.0
//! The matrix: every workload on two servers in turn.
//!
//! Owns      the order of rounds, groups and servers.
//! Holds     1. one server runs at a time, and the two take turns within each group, so that a change on the machine
//!              affects both;
//!           2. a failure costs only the figures that depend on it.
//! Never     knows what a workload does.

mod catalog;
mod clusters;
mod drive;
mod floods;
mod greedy;
mod html;
mod large;
mod leases;
mod lists;
mod plan;
mod report;
mod requests;
mod steady;
mod turn;
mod watches;

use std::fs;
use std::time::Instant;

use crate::compare::cpus;
use crate::progress::Progress;
use crate::table::Table;
use catalog::Group;
pub use catalog::select;
pub use plan::{FloodPlan, Form, Plan, Size};
use report::Report;
use turn::{Results, Turn};

/// Returns the table of the plan's workloads.
pub fn list(plan: &Plan) -> String {
    let mut table = Table::new(3, &["group", "workload", "what"]);
    for workload in &plan.workloads {
        table.row([workload.group.name(), workload.name, workload.what].map(str::to_owned).into());
    }
    table.to_string()
}

/// Measures and prints. Returns true if no workload failed.
///
/// # Errors
/// If a server does not start at all, or the page cannot be written.
pub async fn run(plan: &Plan) -> Result<bool, String> {
    let (cpus, begin, mut progress) = (cpus(plan.pinned)?, Instant::now(), Progress::new());
    // A path that cannot be written must not cost a whole run.
    write_page(plan, "")?;
    let mut sides: Vec<Results> = plan.sides.iter().map(|_| Results::default()).collect();
    let mut groups: Vec<Group> = plan.workloads.iter().map(|workload| workload.group).collect();
    groups.dedup();
    for round in 1..=plan.rounds {
        for group in groups.iter().filter(|group| round <= plan.rounds_of(**group)) {
            for (spec, results) in plan.sides.iter().zip(&mut sides) {
                progress.stage(format!(
                    "round {round} of {}, {}, {}: ",
                    plan.rounds,
                    group.name(),
                    spec.name
                ));
                let turn = &mut Turn { plan, spec, cpus, results, progress: &mut progress };
                match measure(*group, turn).await {
                    Ok(()) => {}
                    Err(why) if results.version.is_none() => return Err(why),
                    Err(why) => results.fail(group.name(), &why),
                }
            }
        }
    }
    progress.clear();
    let report = Report::new(plan, cpus, &sides, begin.elapsed());
    match plan.form {
        Form::Text => print!("{}", report.text()),
        Form::Markdown => print!("{}", report.markdown()),
        Form::Json => println!("{:#}", report.json()),
    }
    write_page(plan, &html::page(&report))?;
    Ok(report.failures.is_empty())
}

async fn measure(group: Group, turn: &mut Turn<'_>) -> Result<(), String> {
    match group {
        Group::Writes => requests::writes(turn).await,
        Group::Reads => requests::reads(turn).await,
        Group::Lists => lists::lists(turn).await,
        Group::Guards => lists::guards(turn).await,
        Group::Watches => watches::watches(turn).await,
        Group::Leases => leases::leases(turn).await,
        Group::Large => large::large(turn).await,
        Group::Disk => large::disk(turn).await,
        Group::Cluster => clusters::cluster(turn).await,
        Group::Floods => floods::single(turn).await,
        Group::ClusterFloods => floods::cluster(turn).await,
    }
}

fn write_page(plan: &Plan, page: &str) -> Result<(), String> {
    let Some(path) = &plan.html else { return Ok(()) };
    fs::write(path, page).map_err(|e| format!("--html {}: {e}", path.display()))
}
