// SPDX-License-Identifier: Apache-2.0
//! Seeded runs in which the WALs of all members are damaged at once, between crashes and elections.

use cairn_sim::{run_seeds, swarm::InitialSize};

/// The seeds of `cargo test`, and those with CAIRN_FULL=1.
const SEEDS: u64 = 150;
const SEEDS_FULL: u64 = 20_000;

#[test]
fn damage_to_all_members_at_once_loses_no_write_and_elects_no_second_leader() {
    let seeds = if std::env::var_os("CAIRN_FULL").is_some() { SEEDS_FULL } else { SEEDS };
    let stats =
        run_seeds(1, seeds, InitialSize::AllDamaged).unwrap_or_else(|violation| panic!("{violation}"));
    println!("{seeds} seeds: {stats:?}");
    assert!(stats.all_damaged >= seeds, "the members were damaged {} times", stats.all_damaged);
    assert!(stats.logs_unharmed >= 2 * seeds, "{} members started with all they had", stats.logs_unharmed);
    assert!(stats.repaired >= seeds / 10, "{} members got a checkpoint", stats.repaired);
    assert!(stats.needed_an_operator > stats.without_a_copy, "joined logs never helped");
}
