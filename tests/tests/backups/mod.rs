// SPDX-License-Identifier: Apache-2.0
//! Times, `undo`, and continuous backups with their restores, against real members and a real S3 server.
//!
//! Owns      the way in which these tests run `cairnctl`, and wait for a backup.
//! Holds     `cairnctl` gets no variable of this machine. For S3 it gets an endpoint on the loopback, and credentials.
//! Never     reads the bytes of an object with the code that wrote them.

mod clocks;
mod continuity;
mod disaster;
mod faults;
mod histories;
mod in_place;
mod kinds;
mod large;
mod losses;
mod outage;
mod points;
mod s3;
mod s3_proxy;
mod slow_link;
mod state;
mod targets;
mod times;
mod undo;
mod year;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_proto::etcdserverpb as pb;
use cairn_tests::process::{ServerProcess, append_to, bounded_command};
use cairn_tests::server::{Program, Server};
use cairn_tests::tools::{self, new_age_key};
use serde_json::Value;
use tempfile::TempDir;

const WAIT_MAX: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(50);
/// Outlasts the longest outage.
const LIFE_S: u32 = 4_500;

/// `cairnctl` in a directory of its own, with the flags for one cluster.
struct Cairnctl {
    dir: TempDir,
    flags: Vec<String>,
    variables: Vec<(String, String)>,
}

#[derive(Debug)]
struct ToolOutput {
    code: i32,
    out: String,
    err: String,
}

impl ToolOutput {
    /// Checks the exit status, and that the errors have each of these texts.
    #[track_caller]
    fn fails(&self, code: i32, texts: &[&str]) {
        assert!(
            self.code == code && texts.iter().all(|text| self.err.contains(text)),
            "{code}, {texts:?}: {self:#?}"
        );
    }
}

/// Splits a line at its spaces, except between single quotes.
fn words(line: &str) -> Vec<String> {
    let mut is_quoted = false;
    let words = line.split(|c| {
        is_quoted ^= c == '\'';
        c == ' ' && !is_quoted
    });
    words.filter(|word| !word.is_empty()).map(|word| word.replace('\'', "")).collect()
}

impl Cairnctl {
    fn new<'a>(members: impl IntoIterator<Item = &'a Server>) -> Cairnctl {
        let mut tool = Cairnctl {
            dir: tempfile::tempdir().expect("a directory"),
            flags: Vec::new(),
            variables: Vec::new(),
        };
        tool.aim_at(members);
        tool
    }

    fn aim_at<'a>(&mut self, members: impl IntoIterator<Item = &'a Server>) {
        let urls = Vec::from_iter(members.into_iter().map(Server::url)).join(",");
        self.flags = vec![format!("--endpoints={urls}"), "--command-timeout=60s".to_owned()];
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Returns a command that runs `cairnctl` after the words of `within`.
    fn command(&self, within: &[&str], line: &str) -> Command {
        let mut command = bounded_command(LIFE_S);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default()).env("TZ", "UTC");
        command.envs(self.variables.iter().cloned()).current_dir(self.dir.path());
        command.args(within).arg(tools::cairnctl()).args(&self.flags).args(words(line));
        command
    }

    async fn output(&self, within: &[&str], line: &str) -> ToolOutput {
        let mut command = self.command(within, line);
        let output =
            tokio::task::spawn_blocking(move || command.output()).await.expect("no panic").expect("it runs");
        let text = |bytes| String::from_utf8(bytes).expect("it prints text");
        ToolOutput {
            code: output.status.code().unwrap_or(-1),
            out: text(output.stdout),
            err: text(output.stderr),
        }
    }

    async fn run(&self, line: &str) -> ToolOutput {
        self.output(&[], line).await
    }

    /// Runs a line on a terminal, and answers its question. All that it prints is in `out`.
    async fn on_terminal(&self, line: &str, answer: &str) -> ToolOutput {
        let program = format!(
            "import os, pty, sys\n\
             def read(fd):\n data = os.read(fd, 65536)\n if b'[y/N]' in data: os.write(fd, b'{answer}\\n')\n return data\n\
             sys.exit(os.waitstatus_to_exitcode(pty.spawn(['env', 'NO_COLOR=1', *sys.argv[1:]], read)))"
        );
        let output = self.output(&["python3", "-c", &program], line).await;
        ToolOutput { out: output.out.replace('\r', ""), ..output }
    }

    async fn ok(&self, line: &str) -> String {
        let output = self.run(line).await;
        assert_eq!(output.code, 0, "{line}: {output:#?}");
        output.out
    }

    /// Returns the last line of the JSON of a command that succeeds.
    async fn json(&self, line: &str) -> Value {
        let out = self.ok(&format!("{line} --write-out=json")).await;
        serde_json::from_str(out.lines().last().unwrap_or_default())
            .unwrap_or_else(|error| panic!("{line}: {error}: {out}"))
    }

    /// Returns the revision of a put.
    async fn put(&self, key_and_value: &str) -> i64 {
        self.json(&format!("put {key_and_value}")).await["header"]["revision"].as_i64().expect("a revision")
    }

    async fn values(&self, prefix: &str) -> Vec<String> {
        self.ok(&format!("get '{prefix}' --prefix --print-value-only"))
            .await
            .lines()
            .map(str::to_owned)
            .collect()
    }

    /// Starts a line that runs for long. Its output goes to the file `log`.
    fn spawn(&self, line: &str, log: &str) -> RunningTool {
        let log = self.path(log);
        RunningTool {
            process: ServerProcess::spawn(self.command(&[], line).stdout(append_to(&log)), &log),
            log,
        }
    }

    /// Starts a continuous backup, and waits until it can restore the cluster as it is now.
    async fn start_backup(&self, target: &str, flags: &str) -> RunningTool {
        let needs_choice = target.starts_with("s3://") && !flags.contains("--recipient");
        let choice = if needs_choice { "--unencrypted" } else { "" };
        let backup = self.spawn(&format!("backup {target} --continuous {choice} {flags}"), "backup.log");
        self.wait_until_saved(target).await;
        backup
    }

    /// Waits until the target can restore the cluster's present revision.
    async fn wait_until_saved(&self, target: &str) {
        let header = self.json("get k").await["header"].clone();
        let cluster = format!("{:016x}", header["cluster_id"].as_u64().expect("an id"));
        let has_it = |line: &Value| {
            let span = line["spans"].as_array().and_then(|spans| spans.last());
            line["line"].as_str().is_some_and(|line| line.starts_with(&cluster))
                && span.is_some_and(|span| span["to_revision"].as_i64() >= header["revision"].as_i64())
        };
        let is_saved = async || {
            let list: Value =
                serde_json::from_str(&self.run(&format!("backup list {target} --json")).await.out).ok()?;
            has_it(list["lines"].as_array()?.last()?).then_some(())
        };
        until(is_saved, || format!("{header} is not saved:\n{}", read(&self.path("backup.log")))).await;
    }

    /// Restores a member of a cluster of one with the users of its point, and starts it. Returns it with the report.
    async fn restore(&self, target: &str, flags: &str) -> (Server, Value) {
        let mut member = Server::idle(Program::cairn());
        let flags = format!("{flags} --accept-loss=newer-users,later-writes,revocations,saved-late");
        let report = self.json(&format!("restore {target} {flags} {}", member_flags(&member))).await;
        member.restart().await;
        (member, report)
    }
}

fn member_flags(member: &Server) -> String {
    format!(
        "--name=test --data-dir={} --initial-advertise-peer-urls={}",
        member.data_dir().display(),
        member.peer_url()
    )
}

struct RunningTool {
    process: ServerProcess,
    log: PathBuf,
}

impl RunningTool {
    /// Ends a backup by a signal, so that it saves the last changes.
    #[track_caller]
    fn stop(mut self) {
        self.process.signal(rustix::process::Signal::TERM);
        assert_eq!(self.process.wait().code(), Some(143), "{}", read(&self.log));
    }

    async fn wait_for(&self, text: &str) {
        until(
            async || read(&self.log).contains(text).then_some(()),
            || format!("no {text:?} in:\n{}", read(&self.log)),
        )
        .await;
    }
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

/// Repeats a question until it has an answer.
async fn until<T>(ask: impl AsyncFn() -> Option<T>, explain: impl Fn() -> String) -> T {
    let began = Instant::now();
    loop {
        if let Some(answer) = ask().await {
            return answer;
        }
        assert!(began.elapsed() < WAIT_MAX, "{}", explain());
        tokio::time::sleep(POLL).await;
    }
}

/// Waits until a new second has begun, and returns it.
async fn next_second() -> jiff::Timestamp {
    let next = jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() + 1).expect("a time");
    until(async || (jiff::Timestamp::now() >= next).then_some(next), || "the clock stands still".to_owned())
        .await
}

/// Returns the files below a directory, sorted.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).into_iter().flatten().filter_map(|entry| Some(entry.ok()?.path()));
    let mut all =
        Vec::from_iter(entries.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }));
    all.sort();
    all
}

/// Writes `count` keys below a prefix, each with its number as its value and this much padding.
async fn fill(member: &Server, prefix: &str, count: usize, padding: usize) {
    let put = |number: usize| {
        let key = format!("{prefix}{number:06}").into();
        let value = format!("{number}{}", " ".repeat(padding)).into();
        pb::RequestOp {
            request: Some(pb::request_op::Request::RequestPut(pb::PutRequest {
                key,
                value,
                ..Default::default()
            })),
        }
    };
    let mut client = member.client().await;
    for first in (0..count).step_by(100) {
        let success = (first..count.min(first + 100)).map(put).collect();
        client.kv.txn(pb::TxnRequest { success, ..Default::default() }).await.expect("written");
    }
}
