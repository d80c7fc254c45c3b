// SPDX-License-Identifier: Apache-2.0
//! A running program of `tests/clients/restarts`.
//!
//! Owns      the process, the orders to it, and the lines that it has printed.
//! Holds     the program ends with the test: it is killed, and it also exits at the end of its input.
//! Never     starts a program again.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use cairn_tests::process::ChildGuard;
use tempfile::TempDir;

/// The lines of a program's log that a failed test prints.
const LOG_LINES_MAX: usize = 12;

/// A client library, with the command that runs its program.
pub(super) struct Library {
    pub name: &'static str,
    pub command: (PathBuf, Vec<String>),
}

/// A process with a watcher, a lock holder and a lock waiter.
pub(super) struct Application {
    pub library: &'static str,
    /// The number of members whose addresses it has.
    pub endpoints: usize,
    pub lock: String,
    process: ChildGuard,
    dir: TempDir,
}

impl Application {
    pub(super) fn start(library: &Library, endpoints: &[String], lock: String) -> Application {
        let dir = tempfile::tempdir().expect("a directory for the output");
        let file = |name| File::create(dir.path().join(name)).expect("a file for the output");
        let (program, args) = &library.command;
        let mut command = Command::new(program);
        command.args(args).args([&endpoints.join(","), &lock]);
        command.stdin(Stdio::piped()).stdout(file("out")).stderr(file("log"));
        let process = ChildGuard::spawn(&mut command);
        Application { library: library.name, endpoints: endpoints.len(), lock, process, dir }
    }

    pub(super) fn order(&self, order: &str) {
        let mut input = self.process.stdin.as_ref().expect("the input is a pipe");
        writeln!(input, "{order}").unwrap_or_else(|error| panic!("{self} has exited: {error}"));
    }

    pub(super) fn has_printed(&self, line: &str) -> bool {
        self.lines_after(line).iter().any(String::is_empty)
    }

    /// Returns the error with which a role has ended for good.
    pub(super) fn end_of(&self, role: &str) -> Option<String> {
        self.lines_after(&format!("{role} ended ")).into_iter().next()
    }

    /// Returns the numbers that a watching role has seen, in its order.
    pub(super) fn seen_by(&self, role: &str) -> Vec<i64> {
        let numbers = self.lines_after(&format!("{role} saw "));
        numbers.iter().map(|number| number.parse().expect("the sequence has numbers")).collect()
    }

    /// Returns the rest of each complete line that begins with `prefix`.
    fn lines_after(&self, prefix: &str) -> Vec<String> {
        let out = self.read("out");
        let rests =
            out.split_inclusive('\n').filter_map(|line| line.strip_prefix(prefix)?.strip_suffix('\n'));
        rests.map(str::to_owned).collect()
    }

    fn read(&self, name: &str) -> String {
        let bytes = fs::read(self.dir.path().join(name)).expect("the output is in a file");
        String::from_utf8_lossy(&bytes).into_owned()
    }
}

impl std::fmt::Display for Application {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} with {} of the members", self.library, self.endpoints)
    }
}

impl Drop for Application {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.read("log");
            let lines: Vec<&str> = log.lines().collect();
            let tail = &lines[lines.len().saturating_sub(LOG_LINES_MAX)..];
            eprintln!("the end of the log of {self}:\n{}", tail.join("\n"));
        }
    }
}
