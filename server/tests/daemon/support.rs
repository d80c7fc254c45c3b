// SPDX-License-Identifier: Apache-2.0
//! A daemon for one test: the built program on free ports of the loopback, in a new directory.
//!
//! Owns      its directory, and the lines of its log that the test has read.
//! Holds     1. it is ready when [`Daemon::start`] returns;
//!           2. it ends with the test, and in any case after [`LIFE_S`] seconds.
//! Never     kills a process that it did not start.

use cairn_proto::{
    etcdserverpb::{
        cluster_client::ClusterClient, kv_client::KvClient, lease_client::LeaseClient,
        maintenance_client::MaintenanceClient, watch_client::WatchClient,
    },
    health::health_client::HealthClient,
    v3electionpb::election_client::ElectionClient,
    v3lockpb::lock_client::LockClient,
};
use cairn_tests::process::{ServerProcess, bounded_command};
use rustix::process::{Pid, Signal};
use std::{
    fs,
    future::Future,
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    time::{Duration, Instant},
};
use tempfile::{NamedTempFile, TempDir};
use tonic::transport::{Channel, Endpoint};

pub(crate) const PROGRAM: &str = env!("CARGO_BIN_EXE_cairn");
const LIFE_S: u32 = 300;
/// The longest time that a test waits for anything.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(5);

pub(crate) struct Daemon {
    /// The first field, so that the daemon has ended before its directory is removed.
    process: ServerProcess,
    dir: TempDir,
    /// Lines that the test has read.
    pub log: Vec<serde_json::Value>,
    /// The address of each client listener, in the order of the flags.
    pub clients: Vec<String>,
    /// The addresses of the listeners for peers, and for metrics.
    pub peers: Vec<String>,
    pub metrics: Vec<String>,
}

impl Daemon {
    /// Starts a daemon with these flags, and those for its directory and ports.
    pub(crate) fn start(flags: &[&str]) -> Daemon {
        Self::start_in(tempfile::tempdir().expect("a directory"), flags)
    }

    /// Does the same in a directory that may have data.
    pub(crate) fn start_in(dir: TempDir, flags: &[&str]) -> Daemon {
        Self::spawn(dir, flags).ready()
    }

    /// Starts a daemon with these environment variables.
    pub(crate) fn start_with_env(env: &[(&str, &str)]) -> Daemon {
        Self::spawn_with_env(tempfile::tempdir().expect("a directory"), &[], env).ready()
    }

    /// Waits until the daemon serves clients.
    pub(crate) fn ready(self) -> Daemon {
        let mut daemon = self;
        while !daemon.has_logged("successfully notified") && !daemon.has_logged("notifying init daemon") {
            assert!(daemon.read_line(), "it ended before it was ready: {:#?}", daemon.log);
        }
        daemon.clients = daemon.addresses("serving client traffic");
        daemon.peers = daemon.addresses("serving peer traffic");
        daemon.metrics = daemon.addresses("serving metrics");
        daemon
    }

    /// Returns the addresses in the lines that begin with this message, each once.
    fn addresses(&self, message: &str) -> Vec<String> {
        let lines = self.log.iter().filter(|l| l["msg"].as_str().is_some_and(|m| m.starts_with(message)));
        let mut addresses: Vec<String> =
            lines.map(|line| line["address"].as_str().expect("an address").to_owned()).collect();
        addresses.dedup();
        addresses
    }

    /// Starts a daemon without waiting for it.
    pub(crate) fn spawn(dir: TempDir, flags: &[&str]) -> Daemon {
        Self::spawn_with_env(dir, flags, &[])
    }

    fn spawn_with_env(dir: TempDir, flags: &[&str], env: &[(&str, &str)]) -> Daemon {
        let own = arguments(dir.path());
        let all: Vec<&str> = own.iter().map(String::as_str).chain(flags.iter().copied()).collect();
        Self::spawn_program(dir, &all, env)
    }

    /// Starts the program with exactly these arguments, for a command that is not a member.
    pub(crate) fn spawn_command(arguments: &[&str]) -> Daemon {
        Self::spawn_program(tempfile::tempdir().expect("a directory"), arguments, &[])
    }

    fn spawn_program(dir: TempDir, arguments: &[&str], env: &[(&str, &str)]) -> Daemon {
        // The log is not in `dir`, which may be on a full file system. Open handles outlive its name.
        let log = NamedTempFile::new().expect("a file for the log");
        let mut command = command(LIFE_S, arguments, dir.path());
        let process =
            ServerProcess::spawn(command.envs(env.iter().copied()).stdout(Stdio::null()), log.path());
        Daemon { process, dir, log: Vec::new(), clients: Vec::new(), peers: Vec::new(), metrics: Vec::new() }
    }

    /// Reads one line of the log. Returns false at its end.
    ///
    /// # Panics
    /// If a line is not an object with etcd's keys (LG-5).
    pub(crate) fn read_line(&mut self) -> bool {
        self.process.read_line(WAIT_MAX).map(|line| self.keep(&line)).is_some()
    }

    fn keep(&mut self, line: &str) {
        let value: serde_json::Value = serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line:?}"));
        for key in ["level", "ts", "caller", "msg"] {
            let text = value.get(key).and_then(|text| text.as_str());
            assert!(text.is_some_and(|text| !text.is_empty()), "{key} is missing: {line}");
        }
        self.log.push(value);
    }

    /// Returns true if a line has this text in its message or its cause.
    pub(crate) fn has_logged(&self, message: &str) -> bool {
        let contains = |value: &serde_json::Value| value.as_str().is_some_and(|text| text.contains(message));
        self.log.iter().any(|line| contains(&line["msg"]) || contains(&line["error"]))
    }

    /// Waits for a line with this message.
    pub(crate) fn wait_for(&mut self, message: &str) {
        while !self.has_logged(message) {
            assert!(self.read_line(), "it ended and never said {message:?}: {:#?}", self.log);
        }
    }

    /// Waits for a line for which `is` returns true.
    pub(crate) fn wait_for_line(&mut self, what: &str, is: impl Fn(&serde_json::Value) -> bool) {
        let begin = Instant::now();
        while !self.log.iter().any(&is) {
            assert!(self.read_line(), "it ended and never said {what}: {:#?}", self.log);
            assert!(begin.elapsed() < WAIT_MAX, "it never said {what}: {:#?}", self.log);
        }
    }

    /// Reads all lines that the daemon has written so far.
    pub(crate) fn read_all(&mut self) {
        while let Some(line) = self.process.try_read_line() {
            self.keep(&line);
        }
    }

    /// Waits for a new line with this message and this field.
    pub(crate) fn wait_for_new(&mut self, message: &str, field: &str, value: &str) {
        loop {
            assert!(self.read_line(), "it ended and never said {message:?} anew: {:#?}", self.log);
            let line = self.log.last().expect("just read");
            if line["msg"] == message && line[field] == value {
                return;
            }
        }
    }

    pub(crate) fn path(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the log, all files of the data directory, and these pages, to search them for secrets.
    pub(crate) fn everything(&self, pages: &[&str]) -> Vec<(String, Vec<u8>)> {
        let mut all = vec![("the log".to_owned(), format!("{:?}", self.log).into_bytes())];
        all.extend(pages.iter().map(|page| ("a page".to_owned(), page.as_bytes().to_vec())));
        let mut open = vec![self.data_dir()];
        while let Some(path) = open.pop() {
            if path.is_dir() {
                let entries = fs::read_dir(path).expect("a directory");
                open.extend(entries.map(|entry| entry.expect("an entry").path()));
            } else {
                all.push((path.display().to_string(), fs::read(&path).expect("a file")));
            }
        }
        all
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.path().join("data")
    }

    pub(crate) fn url(&self) -> String {
        format!("http://{}", self.clients[0])
    }

    pub(crate) async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_shared(self.url()).expect("a URL");
        endpoint.connect().await.expect("a ready daemon takes connections")
    }

    pub(crate) async fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel().await).max_decoding_message_size(usize::MAX)
    }

    pub(crate) async fn watch(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel().await)
    }

    pub(crate) async fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel().await)
    }

    pub(crate) async fn lock(&self) -> LockClient<Channel> {
        LockClient::new(self.channel().await)
    }

    pub(crate) async fn election(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel().await)
    }

    pub(crate) async fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel().await)
    }

    pub(crate) async fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel().await)
    }

    pub(crate) async fn health(&self) -> HealthClient<Channel> {
        HealthClient::new(self.channel().await)
    }

    /// Sends a signal to the daemon itself, not to `timeout`.
    pub(crate) fn signal(&self, signal: Signal) {
        self.process.signal(signal);
    }

    /// Returns the daemon's own process id.
    pub(crate) fn pid(&self) -> Pid {
        self.process.pid().expect("it runs")
    }

    pub(crate) fn pid_number(&self) -> u32 {
        self.pid().as_raw_nonzero().get().cast_unsigned()
    }

    /// Waits until the daemon ends, and reads the rest of its log.
    pub(crate) fn wait(&mut self) -> ExitStatus {
        while self.read_line() {}
        self.process.wait()
    }

    /// Does the same for a daemon that may crash. Its last lines need not be log lines.
    pub(crate) fn wait_for_any_end(&mut self) -> (ExitStatus, String) {
        let status = self.process.wait();
        (status, std::iter::from_fn(|| self.process.try_read_line()).map(|line| line + "\n").collect())
    }

    /// Ends the daemon with `SIGTERM`. Returns its directory.
    pub(crate) fn stop(mut self) -> TempDir {
        self.signal(Signal::TERM);
        self.wait();
        self.stop_ended()
    }

    /// Returns the directory of a daemon that has ended.
    pub(crate) fn stop_ended(mut self) -> TempDir {
        std::mem::replace(&mut self.dir, tempfile::tempdir().expect("a directory"))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the log: {:#?}", self.log);
        }
    }
}

/// Returns the command that runs the program in `dir`, with no variable of the test but `PATH`.
fn command(life_s: u32, arguments: &[&str], dir: &Path) -> Command {
    let mut command = bounded_command(life_s);
    command.arg(PROGRAM).args(arguments).current_dir(dir);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command
}

fn arguments(dir: &Path) -> Vec<String> {
    vec![
        format!("--data-dir={}", dir.join("data").display()),
        "--listen-client-urls=http://127.0.0.1:0".into(),
        "--advertise-client-urls=http://127.0.0.1:1".into(),
        "--listen-peer-urls=http://127.0.0.1:0".into(),
    ]
}

/// Runs the program to its end. Returns its exit status and both outputs.
pub(crate) fn run_to_end(arguments: &[&str], dir: &Path) -> (Option<i32>, String, String) {
    let output = command(60, arguments, dir).output().expect("`timeout` of coreutils runs");
    let text = |bytes| String::from_utf8(bytes).expect("text");
    (output.status.code(), text(output.stdout), text(output.stderr))
}

/// Runs a test against servers, within a time limit.
pub(crate) fn run<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { tokio::time::timeout(WAIT_MAX, test).await }).expect("the test ends in time")
}

/// Asks again until an answer comes, within a time limit.
pub(crate) async fn until<T, F: Future<Output = Option<T>>>(mut poll: impl FnMut() -> F) -> T {
    let begin = Instant::now();
    loop {
        if let Some(found) = poll().await {
            return found;
        }
        assert!(begin.elapsed() < WAIT_MAX, "it never came");
        tokio::time::sleep(POLL).await;
    }
}

/// Sends one message by hand, with these headers added to gRPC's own, and closes the client's direction. Returns the
/// status.
pub(crate) async fn raw_call(
    address: &str,
    path: &str,
    headers: &[(&str, &str)],
    message: &impl prost::Message,
) -> (u32, String) {
    let mut bytes = vec![0];
    bytes.extend_from_slice(&(message.encoded_len() as u32).to_be_bytes());
    message.encode(&mut bytes).expect("room");
    let headers: Vec<(&str, &[u8])> = headers.iter().map(|(name, value)| (*name, value.as_bytes())).collect();
    raw_body(address, path, &headers, http_body_util::Full::new(bytes::Bytes::from(bytes))).await
}

/// Sends any body by hand. Returns the status.
pub(crate) async fn raw_body<B>(
    address: &str,
    path: &str,
    headers: &[(&str, &[u8])],
    body: B,
) -> (u32, String)
where
    B: http_body::Body<Data = bytes::Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    let (code, text, _) = raw_response(address, path, headers, body).await;
    (code, text)
}

/// Does the same, and also returns the bytes before the status.
pub(crate) async fn raw_response<B>(
    address: &str,
    path: &str,
    headers: &[(&str, &[u8])],
    body: B,
) -> (u32, String, bytes::Bytes)
where
    B: http_body::Body<Data = bytes::Bytes> + Send + Unpin + 'static,
    B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
{
    use http_body_util::BodyExt as _;
    let stream = tokio::net::TcpStream::connect(address).await.expect("it listens");
    let (executor, io) = (hyper_util::rt::TokioExecutor::new(), hyper_util::rt::TokioIo::new(stream));
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(executor, io).await.expect("it speaks HTTP/2");
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("te", "trailers");
    let request = headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    let request = request.body(body).expect("a request");
    let (head, body) = sender.send_request(request).await.expect("answered").into_parts();
    let collected = body.collect().await.expect("whole");
    let ended = collected.trailers().unwrap_or(&head.headers);
    let status = tonic::Status::from_header_map(ended).expect("a status");
    (status.code() as u32, status.message().to_owned(), collected.to_bytes())
}

/// Ends a daemon, and checks that it has logged no panic.
pub(crate) fn quiet_end(daemon: Daemon) {
    let mut daemon = daemon;
    daemon.signal(Signal::TERM);
    daemon.wait();
    let panic = daemon.log.iter().find(|line| line["level"] == "panic" || line["level"] == "fatal");
    assert!(panic.is_none(), "{panic:?}");
}

/// Checks that none of the secrets appears in any of the texts (S11).
pub(crate) fn assert_hidden(everything: &[(String, Vec<u8>)], secrets: &[&str]) {
    assert!(everything.len() > 3, "the data directory was read");
    assert!(secrets.iter().all(|secret| secret.len() >= 8), "shorter letters are found by accident");
    for (name, bytes) in everything {
        // Files are large, and a search in text is faster than one in bytes.
        let text = String::from_utf8_lossy(bytes);
        for secret in secrets {
            assert!(!text.contains(secret), "{name} has a secret of {} bytes", secret.len());
        }
    }
}
