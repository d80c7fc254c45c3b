// SPDX-License-Identifier: Apache-2.0
//! Seeded runs that check the progress of a cluster while a fault lasts.

use cairn_sim::bare::gray;

/// The seeds of `cargo test`, and those with CAIRN_FULL=1.
const SEEDS: u64 = 300;
const SEEDS_FULL: u64 = 20_000;

#[test]
fn rare_combinations_of_faults_stop_no_progress() {
    for seed in [
        1_034, 1_894, 9_157, 9_699, 17_783, 5_338, 7_623, 10_367, 10_539, 14_744, 15_655, 17_319, 18_327,
        18_751,
    ] {
        gray::run(seed).unwrap_or_else(|what| panic!("{what}"));
    }
}

#[test]
fn sound_members_serve_their_clients_while_a_fault_lasts() {
    let seeds = if std::env::var_os("CAIRN_FULL").is_some() { SEEDS_FULL } else { SEEDS };
    let mut new_leaders = 0;
    let mut failures = Vec::new();
    for seed in 1..=seeds {
        match gray::run(seed) {
            Ok(has_new_leader) => new_leaders += u64::from(has_new_leader),
            Err(what) => failures.push(what.to_string()),
        }
    }
    assert!(failures.is_empty(), "{} of {seeds} seeds fail:\n{}", failures.len(), failures.join("\n"));
    println!("seeds 1 to {seeds}: {new_leaders} end with another leader");
    assert!(new_leaders >= seeds / 3, "the faults seldom reach the leader");
}
