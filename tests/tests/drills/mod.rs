// SPDX-License-Identifier: Apache-2.0
//! Drills: each plays one procedure of the manual with the real programs, in some surroundings, while a trouble strikes.
//!
//! Owns      the choice of seeds, and the table of what they reached.
//! Holds     1. status 0 means that nothing acknowledged is missing;
//!           2. with any other status a tool says which command continues.
//! Never     stops at the first seed that fails.

pub(crate) mod check;
mod distance;
mod drill;
mod links;
mod operator;
mod plan;
mod procedures;
pub(crate) mod record;
pub(crate) mod session;
pub(crate) mod surroundings;
mod takeover;
mod takeover_load;
mod tool;
pub(crate) mod workload;
pub(crate) mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::thread;
use std::time::{Duration, Instant};

use cairn_tests::proxy::Link;
use cairn_tests::scale;
use cairn_tests::tools::{self, Etcd};
use cairn_tests::volume::FileSystem;
use parking_lot::Mutex;

use crate::drills::drill::{Changes, Drill};
use crate::drills::plan::{Interrupt, Outage, Plan, Procedure, Size, Trouble};
use crate::drills::surroundings::{ClockError, Network, Surroundings};

const FULL_SEEDS: u64 = 200;
/// The seeds among which those of CI are found.
const SEARCHED_SEEDS: u64 = 10_000_000;
/// Drills mostly wait for elections and for disks.
const DRILLS_AT_A_TIME: usize = 3;

#[test]
fn no_drill_loses_an_acknowledged_write() {
    let Some(etcd) = tools::etcd() else { return };
    let queue = Mutex::new(choose_plans().into_iter());
    let next = || queue.lock().next();
    let work =
        || std::iter::from_fn(next).map(|plan| (plan, play_in_thread(plan, &etcd))).collect::<Vec<_>>();
    let results: Vec<(Plan, Option<bool>)> = thread::scope(|scope| {
        let workers: Vec<_> = (0..DRILLS_AT_A_TIME).map(|_| scope.spawn(work)).collect();
        workers.into_iter().flat_map(|worker| worker.join().expect("a worker does not panic")).collect()
    });
    print_table(&results);
    let failed: Vec<u64> =
        results.iter().filter(|(_, result)| result.is_none()).map(|(plan, _)| plan.seed).collect();
    scale::score("drills", results.len() - failed.len(), results.len());
    assert!(failed.is_empty(), "repeat each with CAIRN_SEED: {failed:?}");
}

/// `CAIRN_SEED` names the first seed, and `CAIRN_DRILLS` their number.
fn choose_plans() -> Vec<Plan> {
    let number = |name| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let first = number("CAIRN_SEED");
    let count = number("CAIRN_DRILLS");
    if first.is_some() || count.is_some() || scale::is_full() {
        let count = count.unwrap_or(if first.is_some() { 1 } else { FULL_SEEDS });
        return (first.unwrap_or(0)..).take(count as usize).map(Plan::from_seed).collect();
    }
    Procedure::ALL.into_iter().filter_map(plan_for_ci).collect()
}

/// Returns the first seed of a procedure that is quick, and that has its share of the troubles and surroundings.
fn plan_for_ci(procedure: Procedure) -> Option<Plan> {
    use ClockError::{Hours, Seconds, Years};
    use FileSystem::{Btrfs, Ext4, Xfs};
    use Interrupt::{Int, Kill, Term};
    let (trouble, size, clock_error, file_system) = match procedure {
        Procedure::Backup => (Trouble::Tool(Int), Size::Small, None, None),
        Procedure::FileBackup => (Trouble::Power(Outage::One), Size::Medium, None, Some(Btrfs)),
        Procedure::Recover => (Trouble::Tool(Term), Size::LongLog, None, None),
        Procedure::ResetPassword => (Trouble::Power(Outage::All), Size::Small, None, Some(Xfs)),
        Procedure::Replace => (Trouble::Member(Int), Size::Small, None, None),
        Procedure::FromLive => (Trouble::Member(Term), Size::Medium, None, None),
        Procedure::FromDataDir => (Trouble::Member(Kill), Size::Medium, None, None),
        Procedure::FromSnapshot => (Trouble::Tool(Kill), Size::Small, Some(Hours), None),
        Procedure::BackToEtcd => (Trouble::WrongMember, Size::Small, Some(Years), None),
        Procedure::Authority => (Trouble::SlowWriter, Size::Small, Some(Seconds), None),
        Procedure::FullDisk => (Trouble::Frozen, Size::Small, None, None),
        Procedure::FullQuota => (Trouble::Twice, Size::Small, None, Some(Ext4)),
        Procedure::Upgrade => return None,
    };
    let suits = |plan: &Plan| {
        (plan.trouble, plan.size) == (trouble, size)
            && (plan.surroundings.clock_error, plan.surroundings.file_system) == (clock_error, file_system)
            && has_network_of_ci(plan)
            && (plan.members > 1 || trouble != Trouble::Power(Outage::All))
            && !plan.needs_build()
    };
    let first = Procedure::ALL.iter().position(|other| *other == procedure)? as u64;
    let plan = (first..SEARCHED_SEEDS).step_by(Procedure::ALL.len()).map(Plan::from_seed).find(suits);
    Some(plan.unwrap_or_else(|| panic!("no seed suits {procedure:?}")))
}

/// Spreads the kinds of links over three procedures, so that none waits long.
fn has_network_of_ci(plan: &Plan) -> bool {
    let Network { between_members, to_tools, has_resets, has_cuts } =
        plan.surroundings.network.unwrap_or_default();
    let has_short_elections = plan.surroundings.election_timeout() < Duration::from_secs(1);
    let has_near_tools = to_tools.delay < Duration::from_millis(25);
    let worst = Link::with_round_trip(Duration::from_millis(500)).with_rate(2_000_000);
    let has_far_members =
        between_members.delay >= Duration::from_millis(25) && !between_members.jitter.is_zero();
    match plan.procedure {
        Procedure::Backup => has_short_elections && to_tools == worst,
        Procedure::Replace => has_short_elections && has_near_tools && has_far_members && has_resets,
        Procedure::FromLive => has_short_elections && has_near_tools && has_cuts,
        _ => plan.surroundings.network.is_none(),
    }
}

#[test]
fn the_seeds_of_ci_meet_every_kind_of_surrounding() {
    let kinds =
        |plans: Vec<Plan>| BTreeSet::from_iter(plans.iter().flat_map(|plan| plan.surroundings.kinds()));
    let in_ci = kinds(Procedure::ALL.into_iter().filter_map(plan_for_ci).collect());
    assert_eq!(in_ci, kinds((0..FULL_SEEDS).map(Plan::from_seed).collect()));
}

/// Returns whether the trouble struck, or `None` if the drill failed.
fn play_in_thread(plan: Plan, etcd: &Etcd) -> Option<bool> {
    let start = Instant::now();
    let etcd = etcd.clone();
    let play = move || {
        let mut drill = Drill::new(plan, etcd);
        block_on(procedures::play(&mut drill));
        if std::env::var_os("CAIRN_SEED").is_some() && std::env::var_os("CAIRN_DRILLS").is_none() {
            println!("{}", drill.transcript());
        }
        drill.trouble_reached
    };
    let result =
        thread::Builder::new().name(format!("seed {}", plan.seed)).spawn(play).expect("a thread").join().ok();
    let verdict = if result.is_some() { "ok" } else { "FAILED" };
    let Plan { seed, procedure, trouble, size, surroundings, .. } = plan;
    println!(
        "CAIRN_SEED={seed}: {procedure:?}, {trouble:?}, {size:?}, {surroundings}: {verdict} in {:.0?}",
        start.elapsed()
    );
    result
}

pub(crate) fn block_on(drill: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    tokio::task::LocalSet::new().block_on(&runtime, Box::pin(drill));
}

/// Prints the number of drills that passed after their trouble had struck. A dash marks a pair that cannot occur.
fn print_table(results: &[(Plan, Option<bool>)]) {
    let headings: String = Trouble::ALL.iter().map(|(_, heading)| format!("{heading:>6}")).collect();
    println!("{:13}{headings}", "");
    for procedure in Procedure::ALL {
        let cell = |trouble: Trouble| {
            let struck = |(plan, result): &&(Plan, Option<bool>)| {
                (plan.procedure, plan.trouble, *result) == (procedure, trouble, Some(true))
            };
            if procedure.allows(trouble) {
                results.iter().filter(struck).count().to_string()
            } else {
                "-".into()
            }
        };
        let cells: String =
            Trouble::ALL.iter().map(|(trouble, _)| format!("{:>6}", cell(*trouble))).collect();
        println!("{:13}{cells}", format!("{procedure:?}"));
    }
    let mut sizes = BTreeMap::<Size, usize>::new();
    results.iter().for_each(|(plan, _)| *sizes.entry(plan.size).or_default() += 1);
    println!("t: a signal to the tool; m: a signal to a member; p: a loss of power; histories: {sizes:?}");
    let mut kinds = BTreeMap::<String, usize>::new();
    for kind in results.iter().flat_map(|(plan, _)| plan.surroundings.kinds()) {
        *kinds.entry(kind).or_default() += 1;
    }
    println!("surroundings: {kinds:?}");
}

#[test]
fn a_large_cluster_loses_two_members_recovers_and_goes_back_to_etcd() {
    let Some(etcd) = tools::etcd() else { return };
    let size = if scale::is_full() { Size::Huge } else { Size::Medium };
    let procedure = Procedure::Recover;
    let trouble = Trouble::None;
    let surroundings = Surroundings::default();
    let plan =
        Plan { seed: 0, procedure, trouble, size, members: 3, auth: true, etcd_3_7: false, surroundings };
    let mut drill = Drill::new(plan, etcd);
    block_on(async {
        let mut members = procedures::recover_lost_quorum(&mut drill).await;
        for etcd_3_7 in [false, true].into_iter().take(scale::count(1, 2)) {
            drill.plan.etcd_3_7 = etcd_3_7;
            let record = drill.workload.record.borrow().clone();
            procedures::back_to_etcd_from(&mut drill, &mut members).await;
            drill.workload.record.replace(record);
        }
    });
    println!("{}", drill.transcript());
}

#[test]
fn the_checker_finds_each_kind_of_loss() {
    use crate::drills::record::Operation;
    let Some(etcd) = tools::etcd() else { return };
    let surroundings = Surroundings::default();
    let plan = Plan { size: Size::Small, members: 1, auth: true, surroundings, ..Plan::from_seed(0) };
    let mut drill = Drill::new(plan, etcd);
    block_on(async {
        let members = drill.cluster_with_history(&drill.cairn_program()).await;
        let workload = drill.workload.clone();
        let mut session = session::Session::new(&members);
        let user = |password: &str| Operation::AddUser { name: "ann".into(), password: password.into() };
        let old_value = workload.draw_bulk(9, 9);
        let new_value = workload.draw_bulk(9, 9);
        let delete = Operation::Write { delete_prefix: Some("k/".into()), puts: Vec::new() };
        for operation in [user("first"), old_value, delete] {
            workload.send(&mut session, operation).await;
        }
        drill.compare(&members, workload.count(), Changes::default()).await;
        let true_record = workload.record.borrow().clone();
        let differs = async |record: record::Record, words: &str| {
            let required = record.acknowledged.len();
            let expectation =
                check::Expectation { record: &record, required, bump: 0, new_root_password: None };
            let difference = check::check(&members[0], expectation).await.expect_err("a difference");
            assert!(difference.contains(words), "{difference}");
        };
        for (lost, words) in [
            (new_value.clone(), "was acknowledged"),
            (Operation::GrantLease { id: -5, ttl_s: 60 }, "-5: (60"),
            (Operation::AddRole("lost".into()), "\"lost\""),
            (user("second"), "ann has another password"),
        ] {
            let mut record = true_record.clone();
            record.acknowledge(lost);
            differs(record, words).await;
        }
        // Only the history shows this difference, because the key was deleted afterwards.
        let mut record = true_record.clone();
        record.acknowledged[workload.count() - 2] = new_value;
        differs(record, "at revision").await;
        session.send(&Operation::Compact(true_record.state.revision), 0).await;
        differs(true_record, "compacted").await;
    });
}
