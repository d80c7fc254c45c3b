// SPDX-License-Identifier: Apache-2.0
//! A command that runs beside a test.
//!
//! Owns      the process, its working directory, and the files that take its output.
//! Holds     the process ends with its handle, and after [`LIFE_S`] seconds at the latest.
//! Never     waits without a deadline, or lets the command see a variable of the test other than `PATH`.

use std::ffi::OsStr;
use std::fmt;
use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use cairn_tests::process::{ProcessGroup, bounded_command_with};
use cairn_tests::server::free_ports;
use cairn_tests::tools;
use rustix::process::Signal;
use tempfile::TempDir;
use tokio::net::TcpStream;

pub(crate) const LIFE_S: u32 = 1_800;
pub(crate) const POLL: Duration = Duration::from_millis(25);

/// What a command did wrong.
#[derive(Debug)]
pub(crate) struct Failure(pub String);

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failure {}

pub(crate) type Outcome<T = ()> = Result<T, Failure>;

pub(crate) fn ensure(holds: bool, otherwise: &str) -> Outcome {
    if holds { Ok(()) } else { Err(Failure(otherwise.to_owned())) }
}

/// Links `cairnctl` into `dir` under the name `etcdctl`.
pub(crate) fn link_as_etcdctl(dir: &Path) -> PathBuf {
    let link = dir.join("etcdctl");
    std::os::unix::fs::symlink(tools::cairnctl(), &link).expect("the directory takes a link");
    link
}

pub(crate) struct Process {
    /// The process `timeout`, which leads the group, and the command.
    group: ProcessGroup,
    dir: TempDir,
}

impl Process {
    pub(crate) fn start(program: &Path, args: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Process {
        let dir = tempfile::tempdir().expect("a directory for the command");
        let file = |name| File::create(dir.path().join(name)).expect("a file for output");
        let mut command = bounded_command_with(&["--foreground", "--signal=KILL"], LIFE_S);
        command
            .arg(program)
            .args(args)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .current_dir(dir.path())
            .stdin(Stdio::piped())
            .stdout(file("stdout"))
            .stderr(file("stderr"));
        Process { group: ProcessGroup::spawn(&mut command), dir }
    }

    /// Starts the gRPC proxy of a server program. Returns it with its address once it listens.
    pub(crate) async fn start_proxy(
        server: &Path,
        endpoints: &str,
        deadline: Instant,
    ) -> Outcome<(Process, String)> {
        let address = format!("127.0.0.1:{}", free_ports().0);
        let flags = [
            format!("--listen-addr={address}"),
            format!("--advertise-client-url={address}"),
            format!("--endpoints={endpoints}"),
        ];
        let proxy = Process::start(server, ["grpc-proxy", "start"].map(String::from).iter().chain(&flags));
        while TcpStream::connect(&address).await.is_err() {
            proxy.pause_before(deadline, "does not listen").await?;
        }
        Ok((proxy, address))
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Writes the whole standard input, and closes it.
    pub(crate) fn input(&mut self, text: &str) {
        let written = self.group.stdin().take().expect("the input is open").write_all(text.as_bytes());
        // A command that has ended takes no input. Its status then says why.
        assert!(written.as_ref().err().is_none_or(|e| e.kind() == ErrorKind::BrokenPipe), "{written:?}");
    }

    pub(crate) fn stdout(&self) -> String {
        self.read("stdout")
    }

    pub(crate) fn stderr(&self) -> String {
        self.read("stderr")
    }

    /// Returns the exit status as a shell shows it, or `None` while the command runs.
    pub(crate) fn status(&self) -> Option<i32> {
        self.group.shell_status()
    }

    /// Sends SIGTERM to the command, and not to its children.
    pub(crate) fn terminate(&self) {
        self.group.signal_leader(Signal::TERM);
    }

    pub(crate) fn signal_group(&self, signal: Signal) {
        self.group.signal_all(signal);
    }

    /// Waits for the end of the command, and returns its status.
    pub(crate) async fn ended(&self, deadline: Instant) -> Outcome<i32> {
        loop {
            if let Some(status) = self.status() {
                return Ok(status);
            }
            if Instant::now() > deadline {
                return Err(self.failure("does not end"));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Waits for status 0, and returns the standard output.
    pub(crate) async fn succeeded(&self, deadline: Instant) -> Outcome<String> {
        match self.ended(deadline).await? {
            0 => Ok(self.stdout()),
            _ => Err(self.failure("fails")),
        }
    }

    /// Waits until the standard output contains `text`.
    pub(crate) async fn printed(&self, text: &str, deadline: Instant) -> Outcome {
        while !self.stdout().contains(text) {
            if let Err(failure) = self.pause_before(deadline, &format!("does not print {text:?}")).await {
                // The command may have printed the text just before it ended.
                return if self.stdout().contains(text) { Ok(()) } else { Err(failure) };
            }
        }
        Ok(())
    }

    /// Pauses between two checks of an effect. Fails with `what` if the command has ended or the deadline has passed.
    pub(crate) async fn pause_before(&self, deadline: Instant, what: &str) -> Outcome {
        if self.status().is_some() || Instant::now() > deadline {
            return Err(self.failure(what));
        }
        tokio::time::sleep(4 * POLL).await;
        Ok(())
    }

    /// Adds the status and the last two error lines to `what`.
    pub(crate) fn failure(&self, what: &str) -> Failure {
        let status = self.status().map_or("still runs".to_owned(), |status| format!("status {status}"));
        let errors = self.stderr();
        let mut lines: Vec<&str> = errors.lines().filter(|line| !line.starts_with('{')).collect();
        if lines.is_empty() {
            lines.extend(errors.lines().last());
        }
        Failure(format!("{what} ({status}) {}", lines[lines.len().saturating_sub(2)..].join("; ")))
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.dir().join(name)).expect("the output is there")).into_owned()
    }
}
