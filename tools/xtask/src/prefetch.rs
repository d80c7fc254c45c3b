// SPDX-License-Identifier: Apache-2.0
//! Builds programs by other authors before the process tests ask for them.
//!
//! Owns      the list of those that take longest: the Go client, the Rust client and `cargo deb`.
//! Holds     the tests still run these builds themselves, and then find the work done.
//! Never     counts as a check. The test that needs a program reports why it does not build.

use std::path::Path;
use std::process::Command;

use crate::runner::{self, cargo};
use crate::timings::Timings;

/// The test programs that use these builds. They run last in their part.
pub const USERS: [&str; 2] = ["clients", "shipped"];

pub fn run(root: &Path, timings: &Timings) {
    // The flags equal those of `tests/tests/clients/build.rs`. With others, the tests would compile everything again.
    let mut go = Command::new("go");
    go.args(["build", "-trimpath", "-buildvcs=false", "-o", "/dev/null", "."]);
    go.current_dir(root.join("tests/clients/go"));
    let mut rust = cargo(&root.join("tests/clients/rust"), &["build", "--quiet", "--locked", "--target-dir"]);
    rust.arg(root.join("target/clients/rust"));
    let builds = [("the Go client", go), ("the Rust client", rust)];
    let cargo_deb = crate::dist::cargo_deb_install().map(|install| ("cargo deb", install));
    for (name, mut command) in builds.into_iter().chain(cargo_deb) {
        command.env("PATH", crate::setup::search_path());
        let reason = match runner::timed_check(command) {
            Ok((ran, timing)) => {
                timings.record(&format!("build: {name}"), timing);
                (ran.counts.failed > 0).then(|| "the build failed".to_owned())
            }
            Err(error) => Some(error.to_string()),
        };
        if let Some(reason) = reason {
            println!("{name}: {reason}; its test will try again");
        }
    }
}
