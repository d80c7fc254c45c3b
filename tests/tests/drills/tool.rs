// SPDX-License-Identifier: Apache-2.0
//! One run of a command line.
//!
//! Owns      its process, and the files with its output.
//! Holds     the process ends with this value.
//! Never     decides whether an exit status is right.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};

use cairn_tests::process::ChildGuard;
use rustix::process::Signal;

/// A program has had the time to install its signal handlers after this many clock ticks of CPU time.
const STARTUP_TICKS: u64 = 10;

pub(super) struct Tool {
    child: ChildGuard,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Tool {
    /// Starts `command` in `dir`, with the words of `line` as its arguments and `input` on its standard input.
    pub(super) fn spawn(mut command: Command, line: &str, input: &str, dir: &Path) -> Tool {
        let stdout = dir.join("stdout");
        let stderr = dir.join("stderr");
        let create = |path| File::create(path).expect("a file for the output");
        let mut child = ChildGuard::spawn(
            command
                .args(line.split_whitespace())
                .current_dir(dir)
                .env("CAIRNCTL_CONTEXTS", dir.join("contexts.json"))
                .stdin(Stdio::piped())
                .stdout(create(&stdout))
                .stderr(create(&stderr)),
        );
        let written = child.stdin.take().expect("piped").write_all(input.as_bytes());
        assert!(written.is_ok() || child.status().is_some(), "{written:?}");
        Tool { child, stdout, stderr }
    }

    pub(super) fn status(&mut self) -> Option<ExitStatus> {
        self.child.status()
    }

    pub(super) fn stdout(&self) -> String {
        read(&self.stdout)
    }

    pub(super) fn stderr(&self) -> String {
        read(&self.stderr)
    }

    pub(super) fn signal(&self, signal: Signal) {
        self.child.signal(signal);
    }

    /// Kills the tool, and waits until it has closed its files.
    pub(super) fn kill(&mut self) {
        self.child.signal(Signal::KILL);
        self.child.wait().expect("the tool is our child");
    }

    /// Returns whether the tool handles `signal`, or has had the time to prepare for it.
    pub(super) fn is_ready_for(&self, signal: Signal) -> bool {
        let proc = |name| read(Path::new(&format!("/proc/{}/{name}", self.child.id())));
        // These set up a wrong clock, and then become the tool.
        if matches!(proc("comm").trim(), "sh" | "env") {
            return false;
        }
        let status = proc("status");
        let stat = proc("stat");
        let caught = status
            .lines()
            .find_map(|line| u64::from_str_radix(line.strip_prefix("SigCgt:")?.trim(), 16).ok());
        // The fields utime and stime.
        let ticks: u64 = stat.split(' ').skip(13).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
        signal == Signal::KILL
            || caught.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
            || ticks >= STARTUP_TICKS
            || !self.stdout().is_empty()
    }
}

fn read(path: &Path) -> String {
    String::from_utf8_lossy(&fs::read(path).expect("the file exists while the tool is our child"))
        .into_owned()
}
