// SPDX-License-Identifier: Apache-2.0
//! What a command has reported as done outlives a loss of power.
//!
//! Owns      the commands that write files for an operator, and the member that they call.
//! Holds     the power fails after each command, because a later sync would also save the files of an earlier one.
//! Never     interrupts a command: the drills do that.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use cairn_tests::request::put;
use cairn_tests::server::{Program, Server};
use cairn_tests::tools;
use cairn_tests::volume::{FileSystem, Volume};
use sha2::{Digest as _, Sha256};

/// They run in the root of the volume. `URL` stands for the member.
const COMMANDS: [&str; 8] = [
    "cairn cert init",
    "cairn cert issue client alice",
    "cairn cert renew --within=1000",
    "cairn cert revoke alice",
    "cairnctl snapshot save saved.db --endpoints URL",
    "cairnctl snapshot restore saved.db --data-dir=restored",
    "engine check --deep restored",
    "cairnctl backup backups --endpoints URL",
];

/// Returns the hash of each file below a directory.
fn hashes(dir: &Path) -> BTreeMap<PathBuf, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("the volume is ours") {
        let path = entry.expect("the volume is ours").path();
        if path.is_dir() {
            found.extend(hashes(&path));
        } else if path.extension().is_some_and(|extension| extension == "wal") {
            // A log does not sync its last seal, which has no data. `engine check` reads the rest.
            found.insert(path, String::new());
        } else {
            let hash = Sha256::digest(fs::read(&path).expect("the volume is ours"));
            found.insert(path, format!("{hash:x}"));
        }
    }
    found
}

fn run(line: &str, dir: &Path) {
    let mut words = line.split(' ');
    let program = match words.next() {
        Some("cairn") => tools::cairn(),
        Some("cairnctl") => tools::cairnctl(),
        Some("engine") => tools::engine(),
        other => panic!("{other:?} is no program of ours"),
    };
    let mut command = Command::new(program);
    command.args(words).current_dir(dir).env("CAIRNCTL_CONTEXTS", dir.join("config/contexts.json"));
    let output = command.output().expect("the program runs");
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
}

#[tokio::test]
async fn the_files_of_a_command_that_succeeded_outlive_a_loss_of_power() {
    let server = Server::start(Program::cairn()).await;
    server.client().await.kv.put(put("key", "value")).await.expect("a put");
    let mut lost = Vec::new();
    for file_system in FileSystem::ALL {
        let Some(volume) = Volume::format(file_system, file_system.mib_min().max(256)) else { return };
        for line in COMMANDS {
            run(&line.replace("URL", &server.url()), volume.path());
            let written = hashes(volume.path());
            volume.cut_power();
            volume.restore_power();
            let kept = hashes(volume.path());
            for (path, hash) in written {
                if kept.get(&path) != Some(&hash) {
                    lost.push(format!("{file_system}: `{line}` loses {}", path.display()));
                }
            }
        }
    }
    assert!(lost.is_empty(), "{}", lost.join("\n"));
}
