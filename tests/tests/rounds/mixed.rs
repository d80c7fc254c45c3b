// SPDX-License-Identifier: Apache-2.0
//! The same faults in clusters that mix the last release and this build, as during a rolling upgrade.
//!
//! Owns      which members run the release, and which build leads when a fault begins.
//! Holds     every fault meets a leader of each build, with each build in the majority.
//! Never     has a fault of its own.

use cairn_tests::cluster::move_leader;
use cairn_tests::scale::{score, seed};
use cairn_tests::server::Program;
use cairn_tests::tools;
use rand::{Rng as _, SeedableRng as _};
use rand_chacha::ChaCha8Rng;

use super::{Fault, Field, faults};

/// Returns the programs of a cluster whose first `released_count` members run the release. `None` after counting a skip.
pub(super) fn programs(size: usize, released_count: usize) -> Option<Vec<Program>> {
    let released = Program { path: tools::fixture("last-release")?, ..Program::cairn() };
    let program = |number| if number < released_count { released.clone() } else { Program::cairn() };
    Some((0..size).map(program).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "only `cargo xtask full` runs it"]
async fn a_mixed_cluster_loses_nothing_with_either_build_as_its_leader() {
    let mut random = ChaCha8Rng::seed_from_u64(seed());
    let mut rounds = 0;
    for released_count in [1, 2] {
        let Some(programs) = programs(3, released_count) else { return };
        let mut field = Field::start(programs, ChaCha8Rng::seed_from_u64(random.random())).await;
        for (leader, build) in [(0, "the release"), (2, "this build")] {
            for fault in faults(Fault::ALL.len(), &mut random) {
                println!("{released_count} of 3 members run the release, and {build} leads: {fault:?}");
                move_leader(&field.members, leader).await;
                field.round(fault).await;
            }
        }
        rounds += field.end().await.rounds;
    }
    assert!(score("rounds of faults in mixed clusters", rounds, 4 * Fault::ALL.len()));
}
