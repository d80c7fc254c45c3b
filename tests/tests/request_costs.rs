// SPDX-License-Identifier: Apache-2.0
//! No change makes a lone request dearer unnoticed.
//!
//! Owns      the comparison of the release daemon with `benches/cairn-bench/request-costs.md`.
//! Never     judges a time.

use std::process::Command;

use cairn_tests::{process::bounded_command, tools};

const LIFE_S: u32 = 900;

#[test]
fn a_lone_request_costs_no_more_than_its_page_states() {
    if !cfg!(target_arch = "x86_64") {
        return tools::not_here("the page has the counts of x86_64");
    }
    let is_missing = |program| Command::new(program).arg("--version").output().is_err();
    if ["valgrind", "strace", "openssl"].into_iter().any(is_missing) {
        return tools::skip("valgrind, strace or openssl is missing");
    }
    let mut command = bounded_command(LIFE_S);
    command.current_dir(xtask::root().join("benches/cairn-bench"));
    command.args(["python3", "instructions.py", "--check=request-costs.md"]);
    let output = command.arg(tools::cairn_bench()).arg(tools::cairn()).output().expect("Python runs");
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
