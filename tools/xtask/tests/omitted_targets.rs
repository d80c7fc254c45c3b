// SPDX-License-Identifier: Apache-2.0
//! Reports the test targets that plain `cargo test` does not build. Cargo itself does not mention them.
//!
//! Holds     the comment above each `test = false` gives the reason.
//! Never     lists single tests: only a compiled target knows them.

mod manifests;

use std::io::{self, Write};

/// Returns Cargo's flag for each target that has `test = false`, and the comment above that line.
fn omitted_targets(manifest: &str) -> Vec<(String, Option<&str>)> {
    let mut omitted = Vec::new();
    for section in manifest.split("\n[") {
        let Some((head, _)) = section.split_once("\ntest = false") else { continue };
        let flag = match (head.lines().next(), manifests::quoted_strings(head).next()) {
            (Some("lib]"), _) => "--lib".to_owned(),
            (Some("[test]]"), Some(name)) => format!("--test {name}"),
            _ => continue,
        };
        omitted.push((flag, head.lines().last().and_then(|line| line.strip_prefix("# "))));
    }
    omitted
}

#[test]
fn each_target_that_cargo_test_omits_is_reported_with_its_reason() {
    let mut report = String::new();
    for (member, manifest) in manifests::members(&xtask::root()) {
        for (flag, reason) in omitted_targets(&manifest) {
            let reason = reason.unwrap_or_else(|| panic!("{member} {flag}: say why, above `test = false`"));
            report += &format!("target {member} {flag} ... ignored, {reason}\n");
        }
    }
    assert!(report.contains("target tests --test process ... ignored"), "{report}");
    // libtest would hide what `print!` writes.
    io::stdout().write_all(report.as_bytes()).expect("standard output is open");
}
