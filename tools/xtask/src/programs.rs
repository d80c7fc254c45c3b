// SPDX-License-Identifier: Apache-2.0
//! Builds the programs that `cargo xtask test` runs.
//!
//! Owns      the commands that build them, their profile, and the list of test programs that Cargo reports.
//! Holds     1. every build of tests selects the whole workspace. Cargo chooses the features of a dependency by the
//!              selected packages, so any other selection would compile most dependencies again;
//!           2. the release daemon has the profile `release` of `Cargo.toml`, whatever the profile of the tests is;
//!           3. a build of a daemon replaces no program of the tests, so it may run while they do;
//!           4. each top module of a package's `tests/main.rs` counts as a program, and so gets its own process.
//! Never     runs a test.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use serde_json::Value;

use crate::Outcome;
use crate::runner::{at, cargo};
use crate::timings::{self, Timings};

/// The variables through which the process tests take the tools. Without them each test would build its own.
const TOOLS: [(&str, &str); 3] =
    [("ENGINE_BIN", "engine"), ("CAIRNCTL_BIN", "cairnctl"), ("CAIRN_BENCH_BIN", "cairn-bench")];

/// A program that Cargo has built, or one top module of a test program.
#[derive(Clone)]
pub struct Program {
    /// The folder of its package, from the top of the repository.
    pub folder: String,
    pub name: String,
    is_test: bool,
    file: PathBuf,
    /// True if its source is the package's `tests/main.rs`.
    has_modules: bool,
    /// The arguments that select the tests of the module.
    selection: Vec<String>,
}

/// Environment variables that name programs.
pub type Variables = Vec<(&'static str, PathBuf)>;

/// How a run compiles the tests.
#[derive(Clone, Copy)]
pub enum Profile {
    /// As `cargo test` does, which then finds the work done. A build after a small change is quick.
    Dev,
    /// With `.ci/profile.toml`. A build from nothing is quick, and the tests that compute run faster.
    Ci,
}

impl Profile {
    /// Makes a `cargo` command with this profile. `args` must not contain `--`.
    pub fn cargo(self, root: &Path, args: &[&str]) -> Command {
        let mut command = cargo(root, args);
        command.env("CARGO_TARGET_DIR", root.join(self.dir()));
        if let Profile::Ci = self {
            command.args(["--release", "--config=.ci/profile.toml"]);
            command.env("RUSTC_WORKSPACE_WRAPPER", root.join(".ci/rustc"));
        }
        command
    }

    /// Makes a command put its programs into a directory `name` of their own. It still shares all compiled crates.
    fn set_output(self, command: &mut Command, name: &str) {
        command.env("CARGO_BUILD_BUILD_DIR", self.dir()).arg(format!("--target-dir={}/{name}", self.dir()));
    }

    fn dir(self) -> &'static str {
        match self {
            Profile::Dev => "target",
            Profile::Ci => "target/ci",
        }
    }
}

#[derive(Default)]
pub struct Programs {
    pub tests: Vec<Program>,
    variables: Variables,
}

impl Programs {
    /// Builds all tests and tools.
    pub fn build(root: &Path, profile: Profile, timings: &Timings) -> Outcome<Programs> {
        let command = profile.cargo(root, &["build", "--workspace", "--bins", "--tests"]);
        let mut tests = build(root, "the tests and tools", command, timings)?;
        let mut variables = Vec::new();
        for (variable, name) in TOOLS {
            variables.push((variable, file_of(&tests, name)?));
        }
        tests.retain(|program| program.is_test);
        let mut tests = tests.into_iter().map(split_by_module).collect::<Outcome<Vec<_>>>()?.concat();
        tests.sort_by(|a, b| (&a.folder, &a.name).cmp(&(&b.folder, &b.name)));
        Ok(Programs { tests, variables: unless_set(variables) })
    }

    /// Returns the command that runs a test program as `cargo test` would.
    pub fn command(&self, root: &Path, test: &Program) -> Command {
        let mut command = Command::new(&test.file);
        let dir = root.join(&test.folder);
        command
            .arg("--show-output")
            .args(&test.selection)
            .current_dir(&dir)
            .env("CARGO_MANIFEST_DIR", &dir)
            .envs(self.variables.clone());
        command
    }
}

/// Builds the release daemon, and the one with failpoints and the next version.
pub fn daemons(root: &Path, profile: Profile, timings: &Timings) -> Outcome<Variables> {
    // With `cairnctl`, the dependencies get the features of a release, and the tests have compiled those.
    let mut release =
        cargo(root, &["build", "--release", "--package=cairn", "--package=cairnctl", "--bin=cairn"]);
    profile.set_output(&mut release, "daemon");
    let release = build(root, "the release daemon", release, timings)?;
    // With an example among the targets, the dependencies have the same features as for the tests.
    let mut next = profile.cargo(root, &["build", "--workspace", "--bin=cairn", "--example=store"]);
    if let Profile::Ci = profile {
        // The features make Cargo compile these crates again, and the tests of this daemon mostly wait.
        next.args(
            ["cairn-engine", "cairn-mvcc", "cairn-core"]
                .map(|name| format!("--config=profile.release.package.{name}.opt-level=0")),
        );
    }
    profile.set_output(next.arg("--features=cairn/next,cairn/failpoints"), "next");
    let next = build(root, "the daemon with failpoints", next, timings)?;
    Ok(unless_set(vec![
        ("CAIRN_BIN", file_of(&release, "cairn")?),
        ("CAIRN_NEXT_BIN", file_of(&next, "cairn")?),
    ]))
}

/// Leaves out the variables that the user has set.
fn unless_set(mut variables: Variables) -> Variables {
    variables.retain(|(variable, _)| std::env::var_os(variable).is_none());
    variables
}

fn build(root: &Path, what: &str, mut command: Command, timings: &Timings) -> Outcome<Vec<Program>> {
    let begin = Instant::now();
    command.arg("--message-format=json-render-diagnostics").stdout(Stdio::piped());
    let mut child = command.spawn().map_err(|e| crate::TaskError::failed("cargo", e))?;
    let messages = io::read_to_string(child.stdout.take().expect("stdout is piped"));
    let (status, timing) = timings::wait(child, begin).map_err(|e| crate::TaskError::failed("cargo", e))?;
    timings.record(&format!("build: {what}"), timing);
    if !status.success() {
        return Err(crate::TaskError::failed("cargo", format!("it could not build {what}")));
    }
    let messages = messages.map_err(|e| crate::TaskError::failed("the output of cargo", e))?;
    let mut programs = Vec::new();
    for message in serde_json::Deserializer::from_str(&messages).into_iter::<Value>() {
        let message = message.map_err(|e| crate::TaskError::failed("a message of cargo", e))?;
        if !message["executable"].is_null() {
            programs.push(
                program(root, &message)
                    .ok_or_else(|| crate::TaskError::Malformed(format!("cannot read {message}")))?,
            );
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
        has_modules: message["target"]["src_path"].as_str()?.ends_with("/tests/main.rs"),
        selection: Vec::new(),
    })
}

/// Returns one program for each top module of a `tests/main.rs`, and any other program as it is.
fn split_by_module(program: Program) -> Outcome<Vec<Program>> {
    if !program.has_modules {
        return Ok(vec![program]);
    }
    let mut list = Command::new(&program.file);
    let output = list.args(["--list", "--format=terse"]).output().map_err(|e| at(&program.file, &e))?;
    let modules = selections(&String::from_utf8_lossy(&output.stdout));
    if !output.status.success() || modules.is_empty() {
        return Err(at(&program.file, &io::Error::other("it does not list its tests")));
    }
    Ok(modules.into_iter().map(|(name, selection)| Program { name, selection, ..program.clone() }).collect())
}

/// Reads libtest's list of tests. Returns the arguments that select each top module. They name every test in full,
/// because the filter `auth::` would also match an inner module of that name.
fn selections(list: &str) -> BTreeMap<String, Vec<String>> {
    let mut modules = BTreeMap::new();
    for test in list.lines().filter_map(|line| line.strip_suffix(": test")) {
        let module = test.split_once("::").map_or(test, |(module, _)| module);
        modules.entry(module.to_owned()).or_insert_with(|| vec!["--exact".to_owned()]).push(test.to_owned());
    }
    modules
}

fn file_of(programs: &[Program], name: &str) -> Outcome<PathBuf> {
    let found = programs.iter().find(|program| !program.is_test && program.name == name);
    let missing = || crate::TaskError::Missing(format!("cargo built no program {name}"));
    found.map(|program| program.file.clone()).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_listed_test_is_selected_with_its_top_module_alone() {
        let modules = super::selections("auth::a: test\nauth::inner::b: test\nmoving::auth::c: test\n");
        assert_eq!(modules.len(), 2);
        assert_eq!(modules["auth"], ["--exact", "auth::a", "auth::inner::b"]);
        assert_eq!(modules["moving"], ["--exact", "moving::auth::c"]);
    }
}
