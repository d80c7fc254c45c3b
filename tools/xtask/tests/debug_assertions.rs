// SPDX-License-Identifier: Apache-2.0
//! The profile `dev` turns debug assertions off in some crates, so that their tests run faster.
//!
//! Holds     those crates have no code that would then silently never run.
//! Never     runs Cargo.

mod manifests;

use std::fs;
use std::path::{Path, PathBuf};

fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().map(|entry| entry.expect("an entry").path());
    let files = paths.flat_map(|path| if path.is_dir() { rust_files(&path) } else { vec![path] });
    files.filter(|file| file.extension().is_some_and(|extension| extension == "rs")).collect()
}

#[test]
fn a_crate_without_debug_assertions_has_none() {
    let root = xtask::root();
    let workspace = manifests::read(&root.join("Cargo.toml"));
    let without = workspace.lines().filter(|line| line.contains("debug-assertions = false"));
    let without = Vec::from_iter(without.filter_map(|line| line.split([' ', '.']).next()));
    let mut checked = 0;
    for (member, manifest) in manifests::members(&root) {
        let name = manifests::quoted_strings(&manifest).next().expect("a manifest begins with the name");
        if !without.contains(&name) {
            continue;
        }
        checked += 1;
        for file in ["src", "tests"].iter().flat_map(|dir| rust_files(&root.join(&member).join(dir))) {
            let source = manifests::read(&file);
            let found =
                ["debug_assert!", "debug_assert_", "debug_assertions"].map(|word| source.contains(word));
            assert_eq!(
                found,
                [false; 3],
                "{} is built without debug assertions: use `assert!`",
                file.display()
            );
        }
    }
    assert!(checked > 0, "the profile names no crate of the workspace");
}
