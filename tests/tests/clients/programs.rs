// SPDX-License-Identifier: Apache-2.0
//! The commands that start the programs of `tests/clients`.
//!
//! Owns      which fixture and which source file make each client.
//! Holds     each function returns `None` only after it has reported a skip.
//! Never     builds a client: `cargo xtask setup` does.

use std::path::PathBuf;
use std::process::Command;

use cairn_tests::tools::{self, fixture};

/// The program and its first arguments.
pub(super) type ClientCommand = (PathBuf, Vec<String>);

pub(super) fn python(script: &str) -> Option<ClientCommand> {
    Some((fixture("python-client")?, vec![python_source(script)]))
}

pub(super) fn python_with_grpcio_1_66(script: &str) -> Option<ClientCommand> {
    Some((fixture("old-python-client")?, vec![python_source(script)]))
}

pub(super) fn python_transports(client: &str) -> Option<ClientCommand> {
    let (program, mut args) = python("transports")?;
    args.push(client.to_owned());
    Some((program, args))
}

/// Returns the script that drives `program`, if the system has that program.
pub(super) fn driver_of(program: &str, client: &str) -> Option<ClientCommand> {
    if let Err(error) = Command::new(program).arg("--version").output() {
        tools::skip(&format!("{program}: {error}"));
        return None;
    }
    python_transports(client)
}

pub(super) fn node(script: &str) -> Option<ClientCommand> {
    Some(("node".into(), vec![format!("{}/{script}.js", fixture("node-client")?.display())]))
}

pub(super) fn go(program: &str) -> Option<ClientCommand> {
    Some((fixture("go-client")?.join(program), Vec::new()))
}

pub(super) fn go_transports_of(version: &str) -> Option<ClientCommand> {
    Some((fixture("other-go-clients")?.join(format!("transports-{version}")), Vec::new()))
}

pub(super) fn rust() -> Option<ClientCommand> {
    Some((fixture("rust-client")?, Vec::new()))
}

pub(super) fn cpp() -> Option<ClientCommand> {
    Some((fixture("cpp-client")?, Vec::new()))
}

pub(super) fn java(class: &str) -> Option<ClientCommand> {
    let classes = format!("{0}:{0}/*", fixture("java-client")?.display());
    Some(("java".into(), ["-XX:TieredStopAtLevel=1", "-cp", &classes, class].map(String::from).into()))
}

fn python_source(script: &str) -> String {
    format!("{}/clients/{script}/main.py", env!("CARGO_MANIFEST_DIR"))
}
