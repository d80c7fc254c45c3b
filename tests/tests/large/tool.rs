// SPDX-License-Identifier: Apache-2.0
//! Runs `cairn-bench` and `engine` beside the test.
//!
//! Owns      their processes, and the reading of their output.
//! Holds     a process ends with its handle, so a step that fails leaves none behind.
//! Never     judges what they report.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Seek as _};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use cairn_tests::process::ChildGuard;
use rustix::process::Signal;
use serde_json::Value;
use tokio::time::sleep;

use crate::large::report::progress;
use crate::large::requests::POLL_INTERVAL;

/// The line with which `cairn-bench kubernetes` begins to measure.
const LOAD_STARTED: &str = "load: started";

pub(super) struct ToolProcess {
    child: ChildGuard,
    output: File,
    has_started: Arc<AtomicBool>,
}

impl ToolProcess {
    /// Starts a tool, and prints its standard error as progress.
    pub(super) fn spawn(command: &mut Command) -> ToolProcess {
        let output = tempfile::tempfile().expect("a temporary file");
        command.stdin(Stdio::null()).stdout(output.try_clone().expect("a handle")).stderr(Stdio::piped());
        let mut child = ChildGuard::spawn(command);
        let lines = BufReader::new(child.stderr.take().expect("a pipe")).lines();
        let has_started = Arc::new(AtomicBool::new(false));
        let flag = has_started.clone();
        std::thread::spawn(move || {
            for line in lines.map_while(Result::ok) {
                flag.fetch_or(line.contains(LOAD_STARTED), Relaxed);
                progress(format_args!("  | {line}"));
            }
        });
        ToolProcess { child, output, has_started }
    }

    pub(super) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.status()
    }

    /// Waits until the load of Kubernetes has made its objects and its lists.
    pub(super) async fn wait_for_load(&mut self) {
        while !self.has_started.load(Relaxed) {
            assert_eq!(self.exit_status(), None, "the load has ended before it began");
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Tells the load of Kubernetes to end, check and report.
    pub(super) fn end_load(&mut self) {
        if self.exit_status().is_none() {
            self.child.signal(Signal::USR1);
        }
    }

    /// Waits for the end. Returns the exit status and the output, which is null if it is no JSON.
    pub(super) async fn wait(mut self) -> (ExitStatus, Value) {
        let status = loop {
            match self.exit_status() {
                Some(status) => break status,
                None => sleep(POLL_INTERVAL).await,
            }
        };
        let mut text = String::new();
        self.output
            .rewind()
            .and_then(|()| self.output.read_to_string(&mut text))
            .expect("the output is text");
        (status, serde_json::from_str(&text).unwrap_or_default())
    }
}
