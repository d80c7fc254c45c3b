// SPDX-License-Identifier: Apache-2.0
//! Reads the manifests of the workspace.
//!
//! Owns      the list of members.
//! Never     runs Cargo or git, which the first test tier does without.

use std::fs;
use std::path::Path;

/// Returns the folder and the manifest of each member.
pub(crate) fn members(workspace: &Path) -> Vec<(String, String)> {
    let manifest = read(&workspace.join("Cargo.toml"));
    let (_, members) = manifest.split_once("\nmembers = [").expect("the workspace lists its members");
    let (members, _) = members.split_once(']').expect("the list ends");
    let with_manifest = |member: &str| (member.to_owned(), read(&workspace.join(member).join("Cargo.toml")));
    quoted_strings(members).map(with_manifest).collect()
}

pub(crate) fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("cannot read {}: {error}", file.display()))
}

pub(crate) fn quoted_strings(text: &str) -> impl Iterator<Item = &str> {
    text.split('"').skip(1).step_by(2)
}
