// SPDX-License-Identifier: Apache-2.0
//! Builds the programs that `cargo xtask test` runs.
//!
//! Owns      the commands that build them, and the list of test programs that Cargo reports.
//! Holds     every debug build selects the whole workspace. Cargo chooses the features of a dependency by the selected
//!           packages, so any other selection would compile most dependencies again.
//! Never     runs a test.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value;

use crate::Outcome;
use crate::runner::{at, cargo};

/// The variables through which the process tests take the tools. Without them each test would build its own.
const TOOLS: [(&str, &str); 3] =
    [("ENGINE_BIN", "engine"), ("CAIRNCTL_BIN", "cairnctl"), ("CAIRN_BENCH_BIN", "cairn-bench")];

/// A program that Cargo has built.
pub struct Program {
    /// The folder of its package, from the top of the repository.
    pub folder: String,
    pub name: String,
    is_test: bool,
    file: PathBuf,
}

#[derive(Default)]
pub struct Programs {
    pub tests: Vec<Program>,
    variables: Vec<(&'static str, PathBuf)>,
}

impl Programs {
    /// Builds all tests and tools. `daemons` adds the release daemon, and the one with failpoints and the next version.
    pub fn build(root: &Path, daemons: bool) -> Outcome<Programs> {
        let mut variables = Vec::new();
        if daemons {
            let released = build(root, &["--release", "--package=cairn", "--bin=cairn"])?;
            variables.push(("CAIRN_BIN", file_of(&released, "cairn")?));
            variables.push(("CAIRN_NEXT_BIN", next_daemon(root)?));
        }
        let mut tests = build(root, &["--workspace", "--bins", "--tests"])?;
        for (variable, name) in TOOLS {
            variables.push((variable, file_of(&tests, name)?));
        }
        variables.retain(|(variable, _)| std::env::var_os(variable).is_none());
        tests.retain(|program| program.is_test);
        tests.sort_by(|a, b| (&a.folder, &a.name).cmp(&(&b.folder, &b.name)));
        Ok(Programs { tests, variables })
    }

    /// Returns the command that runs a test program as `cargo test` would.
    pub fn command(&self, root: &Path, test: &Program) -> Command {
        let (mut command, dir) = (Command::new(&test.file), root.join(&test.folder));
        command
            .arg("--show-output")
            .current_dir(&dir)
            .env("CARGO_MANIFEST_DIR", &dir)
            .envs(self.variables.clone());
        command
    }
}

fn next_daemon(root: &Path) -> Outcome<PathBuf> {
    // With an example among the targets, the dependencies have the same features as for the tests.
    let built = build(
        root,
        &["--workspace", "--bin=cairn", "--example=store", "--features=cairn/next,cairn/failpoints"],
    )?;
    // The build of the tests replaces this file.
    let file = file_of(&built, "cairn")?;
    let kept = file.with_file_name("cairn-next");
    fs::copy(&file, &kept).map_err(|e| at(&kept, &e))?;
    Ok(kept)
}

fn build(root: &Path, targets: &[&str]) -> Outcome<Vec<Program>> {
    let mut command = cargo(root, &["build", "--message-format=json-render-diagnostics"]);
    let output =
        command.args(targets).stderr(Stdio::inherit()).output().map_err(|e| format!("cargo: {e}"))?;
    if !output.status.success() {
        return Err(format!("cargo build {} failed", targets.join(" ")));
    }
    let mut programs = Vec::new();
    for message in serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>() {
        let message = message.map_err(|e| format!("a message of cargo: {e}"))?;
        if !message["executable"].is_null() {
            programs.push(program(root, &message).ok_or_else(|| format!("cannot read {message}"))?);
        }
    }
    Ok(programs)
}

fn program(root: &Path, message: &Value) -> Option<Program> {
    let folder = Path::new(message["manifest_path"].as_str()?).parent()?.strip_prefix(root).ok()?;
    Some(Program {
        folder: folder.to_str()?.to_owned(),
        name: message["target"]["name"].as_str()?.to_owned(),
        is_test: message["profile"]["test"].as_bool()?,
        file: message["executable"].as_str()?.into(),
    })
}

fn file_of(programs: &[Program], name: &str) -> Outcome<PathBuf> {
    let found = programs.iter().find(|program| !program.is_test && program.name == name);
    found.map(|program| program.file.clone()).ok_or_else(|| format!("cargo built no program {name}"))
}
