// SPDX-License-Identifier: Apache-2.0
//! Porcupine, a checker that others wrote, decides whether the histories of real clusters are linearizable.
//!
//! Owns      the faults of each history, the runs of the program in `tests/porcupine`, and the controls.
//! Holds     1. each history of this file has three faults, and steps of all clocks;
//!           2. only "Ok" passes. A search that Porcupine gives up fails the test.
//! Never     uses Cairn's own checker of histories.

pub(crate) mod cluster;
pub(crate) mod go_clients;
pub(crate) mod record;
pub(crate) mod workload;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

use cairn_proto::etcdserverpb::request_op::Request::RequestRange;
use cairn_tests::scale::{count, in_lanes, score, seed};
use cairn_tests::tools;
use rand::SeedableRng as _;
use rand::seq::SliceRandom as _;
use rand_chacha::ChaCha8Rng;

use super::mixed;
use cluster::{Cluster, Fault, LEARNER, MEMBERS};
use record::{History, Operation, Request, Response};

/// The number of clusters that run at the same time.
const LANES: usize = 3;
const CUTS: [Fault; 3] = [Fault::Cut, Fault::CutInbound, Fault::CutOutbound];
const FURTHER_FAULTS: [Fault; 3] = [Fault::Kill, Fault::SlowLinks, Fault::Resets];
const GRAY_FAULTS: [Fault; 5] =
    [Fault::DiskHang, Fault::LinkCut, Fault::DiskStalls, Fault::Throttling, Fault::WrongMtu];

/// Returns the program in `tests/porcupine`. `None` after counting a skip.
pub(crate) fn checker() -> Option<&'static Path> {
    static PROGRAM: OnceLock<PathBuf> = OnceLock::new();
    let path = tools::fixture("porcupine")?;
    Some(PROGRAM.get_or_init(|| path))
}

/// Fails unless Porcupine's result is the expected one. It then keeps the history.
pub(crate) fn assert_result(checker: &Path, history: &History, expected: &str, name: &str) {
    let file = tempfile::Builder::new().prefix("cairn-history-").suffix(".json").tempfile().expect("a file");
    fs::write(file.path(), history.to_json().to_string()).expect("the file is ours");
    let output = Command::new(checker).arg(file.path()).output().expect("it was built");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let result = String::from_utf8_lossy(&output.stdout);
    if result.trim() != expected {
        let (_, kept) = file.keep().expect("the file is ours");
        let command = format!("{} {} page.html", checker.display(), kept.display());
        panic!("{name} is {}, not {expected}. To see why, run `{command}`", result.trim());
    }
}

/// Three consecutive seeds have every fault.
fn faults_of(seed: u64, rng: &mut ChaCha8Rng) -> [Fault; 3] {
    let turn = seed as usize;
    let mut faults = [Fault::Pause, CUTS[turn % CUTS.len()], FURTHER_FAULTS[turn % FURTHER_FAULTS.len()]];
    faults.shuffle(rng);
    println!("history of CAIRN_SEED={seed}: {faults:?}");
    faults
}

/// Records the histories of consecutive seeds, and fails unless Porcupine accepts each. Returns all their operations,
/// or `None` after counting a skip.
pub(crate) fn check_histories(
    lanes: usize,
    wanted: usize,
    record: impl AsyncFn(u64, ChaCha8Rng) -> Option<History> + Sync,
) -> Option<Vec<Operation>> {
    let checker = checker()?;
    let first_seed = seed();
    let histories = in_lanes(lanes, wanted, async |number| {
        let seed = first_seed + number as u64;
        let history = record(seed, ChaCha8Rng::seed_from_u64(seed)).await?;
        assert_result(checker, &history, "Ok", &format!("the history of CAIRN_SEED={seed}"));
        Some(history.operations)
    });
    let histories: Vec<_> = histories.into_iter().collect::<Option<_>>()?;
    assert!(score("histories that Porcupine accepts", histories.len(), wanted));
    Some(histories.concat())
}

#[test]
fn porcupine_accepts_the_histories_of_clusters_under_pauses_cuts_and_clock_steps() {
    let wanted = count(3, 100);
    let operations = check_histories(LANES, wanted, async |seed, mut rng| {
        let faults = faults_of(seed, &mut rng);
        let mut cluster = Cluster::start(rng).await?;
        for fault in faults {
            cluster.suffer(fault).await;
        }
        Some(cluster.finish().await)
    });
    let Some(operations) = operations else { return };

    let total = |counts: fn(&Operation) -> bool| operations.iter().filter(|op| counts(op)).count();
    let shown = [
        score("operations in them", operations.len(), wanted * 300),
        score("transactions", total(|op| matches!(op.request, Request::Txn(_))), wanted * 80),
        score("grants of leases", total(|op| matches!(op.request, Request::Grant(_))), wanted * 3),
        score(
            "reads through a learner",
            total(|op| op.member == Some(LEARNER) && op.request.is_read()),
            wanted * 5,
        ),
        score("writes without a response", total(|op| op.response.is_none()), wanted),
    ];
    assert!(shown.iter().all(|ok| *ok), "the load lost its weight");
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn histories_of_a_mixed_cluster_are_linearizable() {
    let wanted = count(12, 48);
    let operations = check_histories(LANES, wanted, async |seed, mut rng| {
        // Four consecutive seeds have each build as the leader, and in the majority.
        let released_count = 1 + seed as usize % 2;
        let leader = if seed % 4 < 2 { 0 } else { LEARNER - 1 };
        let faults = faults_of(seed, &mut rng);
        let mut cluster = Cluster::start_with(rng, mixed::programs(MEMBERS, released_count)?).await?;
        for fault in faults {
            cluster.move_leader(leader).await;
            cluster.suffer(fault).await;
        }
        Some(cluster.finish().await)
    });
    let Some(operations) = operations else { return };
    assert!(score("operations in them", operations.len(), wanted * 300));
}

#[test]
#[ignore = "only `cargo xtask full` runs it"]
fn histories_of_members_that_forward_and_lose_their_power_are_linearizable() {
    let wanted = count(6, 200);
    let operations = check_histories(LANES, wanted, async |seed, mut rng| {
        let gray = GRAY_FAULTS[seed as usize % GRAY_FAULTS.len()];
        let plain = [Fault::Kill, Fault::Cut, Fault::Pause][seed as usize % 3];
        let mut faults = [Fault::PowerFailure, gray, plain];
        faults.shuffle(&mut rng);
        println!("history of CAIRN_SEED={seed}: {faults:?}");
        let mut cluster = Cluster::start_with_disks(rng).await?;
        for fault in faults {
            cluster.suffer(fault).await;
        }
        Some(cluster.finish().await)
    });
    let Some(operations) = operations else { return };
    assert!(score("operations in them", operations.len(), wanted * 300));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn porcupine_rejects_a_serializable_read_from_a_cut_off_member_and_each_forged_response() {
    let Some(checker) = checker() else { return };
    let Some(mut cluster) = Cluster::start(ChaCha8Rng::seed_from_u64(seed())).await else { return };
    cluster.read_serializably_from_cut_off_member().await;
    let mut history = cluster.finish().await;
    assert_result(checker, &history, "Illegal", "a history with a serializable read");

    history
        .operations
        .retain(|op| !matches!(&op.request, Request::Single(RequestRange(read)) if read.serializable));
    assert_result(checker, &history, "Ok", "the same history without that read");

    let forgeries: [(&str, Forgery); 5] = [
        ("a value that nobody wrote", |ops| last_read(ops).pairs[0][0].value = "forged".into()),
        ("a key that is missing", |ops| drop(last_read(ops).pairs[0].remove(0))),
        ("an old revision", |ops| last_read(ops).revision -= 1),
        ("a transaction that took the other branch", flip_last_txn),
        ("a lease that expired early", lengthen_leases),
    ];
    for (name, forge) in forgeries {
        let mut forged = history.clone();
        forge(&mut forged.operations);
        assert_result(checker, &forged, "Illegal", name);
    }
}

type Forgery = fn(&mut [Operation]);

/// Returns the response of the last read that found a key.
fn last_read(operations: &mut [Operation]) -> &mut Response {
    let reads = operations.iter_mut().filter(|op| op.request.is_read());
    reads.filter_map(|op| op.response.as_mut()).rfind(|read| !read.pairs[0].is_empty()).expect("a read")
}

fn flip_last_txn(operations: &mut [Operation]) {
    let txns = operations.iter_mut().filter(|op| matches!(op.request, Request::Txn(_)));
    let last = txns.filter_map(|op| op.response.as_mut()).rfind(|txn| txn.succeeded);
    last.expect("a transaction").succeeded = false;
}

fn lengthen_leases(operations: &mut [Operation]) {
    for operation in operations {
        if let Request::Grant(grant) = &mut operation.request {
            grant.ttl += 3600;
        }
    }
}
