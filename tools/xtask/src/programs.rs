// SPDX-License-Identifier: Apache-2.0
//! Builds the code under test: the test binaries, and the binaries that they start.
//!
//! Owns      the commands that build them, and the environment variables through which tests find them.
//! Holds     1. no build selects a package. Cargo chooses the features of a dependency by the selected packages, so
//!              that would compile most dependencies again;
//!           2. the tests are built as `cargo test` builds them, and Cairn's own crates are linted on the way. The
//!              release daemon is built as the README does;
//!           3. a build of a daemon replaces no binary of the tests, so it may run while they do;
//!           4. each top module of the process tests counts as a suite, and so gets its own process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{env, io};

use serde_json::Value;

use crate::runner::cargo;
use crate::tiers::{self, Tests};
use crate::timings::{self, Timings};
use crate::{Outcome, TaskError, target_dir};

/// The environment variable that names each tool.
const TOOLS: [(&str, &str); 3] =
    [("ENGINE_BIN", "engine"), ("CAIRNCTL_BIN", "cairnctl"), ("CAIRN_BENCH_BIN", "cairn-bench")];

/// With an example among the targets, Cargo gives the dependencies the same features as for the tests.
const WITH_FEATURES_OF_TESTS: &str = "--example=store";

/// With this environment variable, `.ci/compile` only compiles.
const SKIP_LINTS: &str = "CAIRN_SKIP_LINTS";

/// The tests that share a process.
#[derive(Clone)]
pub(crate) struct Suite {
    /// The folder of its package, from the top of the repository.
    pub folder: String,
    pub package: String,
    /// The name of its Cargo target, or `lib`.
    pub target: String,
    /// The name of its module if it has only one, and otherwise that of its target.
    pub name: String,
    pub tests: Tests,
    file: PathBuf,
}

/// Environment variables that name binaries.
pub(crate) type Variables = Vec<(&'static str, PathBuf)>;

/// A binary that Cargo has built.
struct Artifact {
    manifest: PathBuf,
    package: String,
    target: String,
    file: PathBuf,
    /// True if libtest runs in it. An example brings its own `main`.
    has_tests: bool,
    /// False if the target has `test = false`.
    is_default: bool,
}

impl Suite {
    /// Returns the command that runs these of its tests. It names each in full, because the filter `auth::` would also
    /// match an inner module of that name. It ends them after `time_limit`.
    pub(crate) fn command(&self, root: &Path, tests: &[&str], time_limit: Duration) -> Command {
        assert!(!tests.is_empty(), "libtest takes no filter for all tests");
        let dir = root.join(&self.folder);
        let mut command = Command::new("timeout");
        // With `--foreground`, Ctrl-C still reaches the tests.
        command.arg("--foreground").arg(time_limit.as_secs().to_string()).arg(&self.file);
        command.args(["--show-output", "--include-ignored", "--exact"]).args(tests);
        command.current_dir(&dir).env("CARGO_MANIFEST_DIR", &dir);
        command
    }
}

/// Makes a `cargo` command that compiles Cairn's own crates with `.ci/compile`. Cargo shares none of those crates
/// between builds with and without it.
pub(crate) fn cargo_with_lints(root: &Path, args: &[&str]) -> Command {
    let mut command = cargo(root, args);
    command.env("RUSTC_WORKSPACE_WRAPPER", root.join(".ci/compile")).env_remove(SKIP_LINTS);
    command
}

/// Builds what `cargo test` builds.
pub(crate) fn first_tier(root: &Path, timings: &Timings) -> Outcome<Vec<Suite>> {
    suites_in(root, &build("`cargo test`", cargo_with_lints(root, &["test", "--no-run"]), timings)?)
}

/// Builds all tests, and the tools in the same profile.
pub(crate) fn suites(root: &Path, timings: &Timings) -> Outcome<(Vec<Suite>, Variables)> {
    // Unlike `--tests`, these flags also select the targets that have `test = false`.
    let command = cargo_with_lints(root, &["test", "--no-run", "--lib", "--test=*"]);
    let tests = build("the other tests", command, timings)?;
    let command = cargo_with_lints(root, &["build", "--bins", WITH_FEATURES_OF_TESTS]);
    let binaries = build("the tools", command, timings)?;
    let mut tools = Variables::new();
    for (variable, name) in TOOLS {
        tools.push(unless_set(variable, || file_of(&binaries, name))?);
    }
    Ok((suites_in(root, &tests)?, tools))
}

fn suites_in(root: &Path, built: &[Artifact]) -> Outcome<Vec<Suite>> {
    let mut suites = Vec::new();
    for artifact in built.iter().filter(|artifact| artifact.has_tests) {
        let folder = artifact.manifest.parent().and_then(|dir| dir.strip_prefix(root).ok());
        let folder = folder.expect("the workspace has every package with tests").display().to_string();
        let tests = tiers::list(&artifact.file, artifact.is_default)?;
        let groups = match artifact.target.as_str() {
            "process" => by_top_module(tests),
            target => BTreeMap::from([(target.to_owned(), tests)]),
        };
        for (name, tests) in groups {
            let target = artifact.target.clone();
            suites.push(Suite {
                folder: folder.clone(),
                package: artifact.package.clone(),
                target,
                name,
                tests,
                file: artifact.file.clone(),
            });
        }
    }
    suites.sort_by(|a, b| (&a.folder, &a.name).cmp(&(&b.folder, &b.name)));
    Ok(suites)
}

/// Builds the release daemon.
pub(crate) fn release_daemon(root: &Path, timings: &Timings) -> Outcome<(&'static str, PathBuf)> {
    unless_set("CAIRN_BIN", || release_binary(root, "cairn", timings))
}

/// Builds the tools as a release has them.
pub(crate) fn release_tools(root: &Path, timings: &Timings) -> Outcome<Variables> {
    TOOLS
        .iter()
        .map(|(variable, name)| unless_set(variable, || release_binary(root, name, timings)))
        .collect()
}

/// Builds the daemon with failpoints and a model of the next version.
pub(crate) fn next_daemon(root: &Path, timings: &Timings) -> Outcome<(&'static str, PathBuf)> {
    let mut command = cargo_with_lints(root, &["build", "--bin=cairn", WITH_FEATURES_OF_TESTS]);
    command.arg("--features=cairn/next,cairn/failpoints");
    // The weekly run lints these features.
    command.env(SKIP_LINTS, "1");
    // The features make Cargo compile these crates again, and the tests of this daemon mostly wait.
    for name in ["cairn-engine", "cairn-mvcc", "cairn-core"] {
        command.arg(format!("--config=profile.dev.package.{name}.opt-level=0"));
    }
    set_output(&mut command, "next");
    unless_set("CAIRN_NEXT_BIN", || file_of(&build("the daemon with failpoints", command, timings)?, "cairn"))
}

/// Builds the comparison with other storage engines, which has a workspace of its own.
pub(crate) fn rivals(root: &Path, timings: &Timings) -> Outcome<(&'static str, PathBuf)> {
    let mut command = cargo(root, &["build", "--release", "--locked", "--target-dir=target/rivals/build"]);
    command.arg("--manifest-path=benches/rivals/peers/Cargo.toml");
    unless_set("CAIRN_RIVALS_BIN", || file_of(&build("the rivals", command, timings)?, "cairn-rivals-peers"))
}

/// Makes a build put its binaries into a directory of their own. It still shares all compiled crates.
pub(crate) fn set_output(command: &mut Command, name: &str) {
    command.env("CARGO_BUILD_BUILD_DIR", target_dir()).arg("--target-dir").arg(target_dir().join(name));
}

/// Returns the user's value of an environment variable, or else builds what it must name.
pub(crate) fn unless_set(
    variable: &'static str,
    build: impl FnOnce() -> Outcome<PathBuf>,
) -> Outcome<(&'static str, PathBuf)> {
    let path = match env::var_os(variable) {
        // Tests run in other directories.
        Some(path) => std::path::absolute(path).map_err(|e| TaskError::failed(variable, e))?,
        None => build()?,
    };
    Ok((variable, path))
}

fn release_binary(root: &Path, name: &str, timings: &Timings) -> Outcome<PathBuf> {
    let command = cargo(root, &["build", "--release", "--bin", name]);
    file_of(&build(&format!("the release of {name}"), command, timings)?, name)
}

/// Runs a command of Cargo that prints JSON, and returns its exit status and its messages.
pub(crate) fn run_cargo(
    step: &str,
    mut command: Command,
    timings: &Timings,
) -> Outcome<(ExitStatus, Vec<Value>)> {
    let begin = Instant::now();
    let mut child = command.stdout(Stdio::piped()).spawn().map_err(|e| TaskError::failed("cargo", e))?;
    let output = io::read_to_string(child.stdout.take().expect("stdout is piped"));
    let (status, timing) = timings::wait(child, begin).map_err(|e| TaskError::failed("cargo", e))?;
    timings.record(step, timing);
    let output = output.map_err(|e| TaskError::failed("the output of cargo", e))?;
    let messages = serde_json::Deserializer::from_str(&output).into_iter().collect::<Result<_, _>>();
    Ok((status, messages.map_err(|e| TaskError::failed("a message of cargo", e))?))
}

fn build(what: &str, mut command: Command, timings: &Timings) -> Outcome<Vec<Artifact>> {
    command.arg("--message-format=json-render-diagnostics");
    let (status, messages) = run_cargo(&format!("build: {what}"), command, timings)?;
    if !status.success() {
        return Err(TaskError::failed("cargo", format!("it could not build {what}")));
    }
    let of_binaries = messages.iter().filter(|message| !message["executable"].is_null());
    let unreadable = |message| TaskError::Malformed(format!("cannot read {message}"));
    of_binaries.map(|message| artifact(message).ok_or_else(|| unreadable(message))).collect()
}

fn artifact(message: &Value) -> Option<Artifact> {
    let target = &message["target"];
    Some(Artifact {
        manifest: message["manifest_path"].as_str()?.into(),
        package: package_name(message["package_id"].as_str()?)?.to_owned(),
        target: if target["kind"][0] == "lib" { "lib" } else { target["name"].as_str()? }.to_owned(),
        file: message["executable"].as_str()?.into(),
        has_tests: message["profile"]["test"].as_bool()? && target["kind"][0] != "example",
        is_default: target["test"].as_bool()?,
    })
}

/// Reads `URL#NAME@VERSION`. Cargo leaves the name out if the URL ends with it.
fn package_name(id: &str) -> Option<&str> {
    let (url, fragment) = id.rsplit_once('#')?;
    fragment.split_once('@').map(|(name, _)| name).or_else(|| url.rsplit('/').next())
}

fn by_top_module(tests: Tests) -> BTreeMap<String, Tests> {
    let mut modules = BTreeMap::<String, Tests>::new();
    for (test, tier) in tests {
        let module = test.split_once("::").map_or(test.as_str(), |(module, _)| module).to_owned();
        modules.entry(module).or_default().insert(test, tier);
    }
    modules
}

fn file_of(artifacts: &[Artifact], name: &str) -> Outcome<PathBuf> {
    let found = artifacts.iter().find(|artifact| !artifact.has_tests && artifact.target == name);
    let missing = || TaskError::Missing(format!("cargo built no binary {name}"));
    found.map(|artifact| artifact.file.clone()).ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use crate::tiers::Tier;

    #[test]
    fn each_listed_test_is_selected_with_its_top_module_alone() {
        let tests =
            ["auth::a", "auth::inner::b", "moving::auth::c"].map(|name| (name.to_owned(), Tier::XtaskTest));
        let modules = super::by_top_module(tests.into());
        assert_eq!(modules.len(), 2);
        assert_eq!(Vec::from_iter(modules["auth"].keys()), ["auth::a", "auth::inner::b"]);
        assert_eq!(Vec::from_iter(modules["moving"].keys()), ["moving::auth::c"]);
    }
}
