// SPDX-License-Identifier: Apache-2.0
//! Starts and ends the servers under test.
//!
//! Owns      each child process, its ports on loopback, and its directory.
//! Holds     1. dropping a server ends and reaps its process and removes its directory, even after an error;
//!           2. every wait has a limit.

use std::fmt;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom};
use std::net::TcpListener;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::str::FromStr;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::client::{Connection, Endpoint};
use crate::credentials::ServerCertificate;
use crate::error::{BenchError, ErrorContext as _, Result};
use crate::request::{DataShape, Operation, RequestTemplate, scatter};
use crate::{process, response};

/// A quota that holds the largest workloads.
pub(crate) const QUOTA_FLAG: &str = "--quota-backend-bytes=68719476736";
/// How long to wait for the first response.
const READY_TIMEOUT: Duration = Duration::from_secs(300);
const STOP_TIMEOUT: Duration = Duration::from_secs(30);
/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Number of bytes shown from the end of a server's log output when it fails.
const LOG_TAIL_BYTES: u64 = 2000;
const DATA_DIR: &str = "data";
const LOG_FILE: &str = "server.log";

/// A server from the command line: a binary with arguments. The launcher adds etcd's flags for ports and files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ServerSpec {
    pub name: String,
    words: Vec<String>,
}

/// Splits `[NAME=]PROGRAM ARGUMENTS…` at spaces. Quotes keep spaces in a word.
impl FromStr for ServerSpec {
    type Err = BenchError;

    fn from_str(text: &str) -> Result<ServerSpec> {
        let no_program = || BenchError::NoProgram(text.to_owned());
        let mut words = split_words(text)?;
        let first = words.first().ok_or_else(no_program)?.clone();
        let (name, program) = match first.split_once('=') {
            Some((name, program)) if !name.is_empty() && !name.contains('/') => (name.into(), program),
            _ => (Path::new(&first).file_name().ok_or_else(no_program)?.to_string_lossy(), &*first),
        };
        if program.is_empty() {
            return Err(no_program());
        }
        words[0] = program.to_owned();
        Ok(ServerSpec { name: name.into_owned(), words })
    }
}

fn split_words(text: &str) -> Result<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    for c in text.chars() {
        match (c, quote) {
            (c, Some(open)) if c == open => quote = None,
            ('"' | '\'', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (c, None) if c.is_whitespace() => words.extend(word.take()),
            (c, _) => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() {
        return Err(BenchError::OpenQuote(text.to_owned()));
    }
    words.extend(word);
    Ok(words)
}

/// The CPUs of the server and of this process.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CpuLayout {
    Shared,
    Pinned { server: usize, client: usize },
}

impl CpuLayout {
    fn spawn(self, command: &mut Command) -> Result<(Child, Instant)> {
        // A child process starts on the CPU of the thread that starts it.
        if let CpuLayout::Pinned { server, .. } = self {
            process::pin_to_cpu(server)?;
        }
        let started = Instant::now();
        let child = command.spawn().context(command.get_program().display());
        if let CpuLayout::Pinned { client, .. } = self {
            process::pin_to_cpu(client)?;
        }
        Ok((child?, started))
    }
}

impl fmt::Display for CpuLayout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CpuLayout::Shared => f.write_str("server and client share all CPUs"),
            CpuLayout::Pinned { server, client } => {
                write!(f, "server on CPU {server}, client on CPU {client}")
            }
        }
    }
}

/// Starts servers, each in a new directory under `dir`.
pub(crate) struct ServerLauncher {
    pub dir: PathBuf,
    pub cpus: CpuLayout,
}

impl ServerLauncher {
    /// With `pinned`, this also moves the calling thread to the client's CPU.
    pub(crate) fn new(dir: PathBuf, pinned: bool) -> Result<ServerLauncher> {
        if !pinned {
            return Ok(ServerLauncher { dir, cpus: CpuLayout::Shared });
        }
        let (server, client) = process::two_allowed_cpus()?;
        process::pin_to_cpu(client)?;
        Ok(ServerLauncher { dir, cpus: CpuLayout::Pinned { server, client } })
    }

    /// Starts a single member, and waits until it responds.
    pub(crate) async fn start(
        &self,
        spec: &ServerSpec,
        flags: &[&str],
        tls: Option<&ServerCertificate>,
    ) -> Result<Server> {
        let mut server = self.spawn(spec, 1, flags, tls)?.remove(0);
        server.ready().await?;
        Ok(server)
    }

    /// Starts the members of one cluster, and does not wait for them. With `tls`, their clients must use TLS.
    pub(crate) fn spawn(
        &self,
        spec: &ServerSpec,
        count: usize,
        flags: &[&str],
        tls: Option<&ServerCertificate>,
    ) -> Result<Vec<Server>> {
        let ports = free_ports(2 * count)?;
        let (client_ports, peer_ports) = ports.split_at(count);
        let spawn = |index| self.spawn_member(spec, index, client_ports[index], peer_ports, flags, tls);
        (0..count).map(spawn).collect()
    }

    /// Starts a second member for a single one, and does not wait for it. Before that, `announce` gets its peer URL.
    /// Also returns the port of its metrics.
    pub(crate) async fn join(
        &self,
        spec: &ServerSpec,
        first: &Server,
        flags: &[&str],
        announce: impl AsyncFnOnce(String) -> Result,
    ) -> Result<(Server, u16)> {
        let ports = free_ports(3)?;
        announce(peer_url(ports[1], None)).await?;
        let metrics = format!("--listen-metrics-urls=http://127.0.0.1:{}", ports[2]);
        let flags = [&["--initial-cluster-state=existing", metrics.as_str()], flags].concat();
        Ok((self.spawn_member(spec, 1, ports[0], &[first.peer_port, ports[1]], &flags, None)?, ports[2]))
    }

    /// Starts the member at `index` of those that have these ports for their peers.
    fn spawn_member(
        &self,
        spec: &ServerSpec,
        index: usize,
        client_port: u16,
        peer_ports: &[u16],
        flags: &[&str],
        tls: Option<&ServerCertificate>,
    ) -> Result<Server> {
        let peers: Vec<String> = peer_ports
            .iter()
            .enumerate()
            .map(|(at, &port)| format!("bench{at}={}", peer_url(port, tls)))
            .collect();
        let dir = tempfile::Builder::new().prefix("cairn-bench-").tempdir_in(&self.dir);
        let dir = dir.context(format_args!("a directory in {}", self.dir.display()))?;
        let log_path = dir.path().join(LOG_FILE);
        let open_log =
            || File::options().create(true).append(true).open(&log_path).context(log_path.display());
        let mut endpoint = Endpoint::local(client_port);
        if let Some(certificate) = tls {
            endpoint = certificate.secure(endpoint)?;
        }
        let peer_port = peer_ports[index];
        let client = endpoint.to_string();
        let peer = peer_url(peer_port, tls);
        let mut command = Command::new(&spec.words[0]);
        command
            .args(&spec.words[1..])
            .args(["--name", &format!("bench{index}"), "--data-dir"])
            .arg(dir.path().join(DATA_DIR))
            .args(["--listen-client-urls", &client, "--advertise-client-urls", &client])
            .args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &peers.join(",")])
            .args(flags)
            .args(tls.into_iter().flat_map(ServerCertificate::flags))
            .stdin(Stdio::null())
            .stdout(open_log()?)
            .stderr(open_log()?);
        let (child, started) = self.cpus.spawn(&mut command)?;
        let name = spec.name.clone();
        Ok(Server { name, endpoint, peer_port, is_up: true, child, started, command, cpus: self.cpus, dir })
    }

    /// Returns a warning if the data lies on a file system in memory, where a sync costs nothing.
    pub(crate) fn tmpfs_warning(&self) -> Option<&'static str> {
        const TMPFS_MAGIC: i64 = 0x0102_1994;
        let in_memory = rustix::fs::statfs(&self.dir).is_ok_and(|stat| stat.f_type == TMPFS_MAGIC);
        in_memory
            .then_some("WARNING: the data lies in memory (tmpfs), where a sync is free; give --dir on a disk")
    }
}

/// One member. Its directory and its ports stay the same over restarts.
pub(crate) struct Server {
    pub name: String,
    pub endpoint: Endpoint,
    peer_port: u16,
    /// False from [`Server::stop`] or [`Server::kill`] to [`Server::restart`].
    is_up: bool,
    child: Child,
    started: Instant,
    command: Command,
    cpus: CpuLayout,
    dir: TempDir,
}

impl Server {
    pub(crate) fn pid(&self) -> u32 {
        self.child.id()
    }

    pub(crate) fn is_up(&self) -> bool {
        self.is_up
    }

    /// Waits for the response to a linearizable read. The member then has every write that was acknowledged before.
    pub(crate) async fn ready(&mut self) -> Result {
        let frame = RequestTemplate::new(Operation::Get, &DataShape::new(1, 32, 0)).frame(0);
        let begin = Instant::now();
        loop {
            if let Ok(connection) = Connection::open(&self.endpoint).await {
                let mut caller = connection.caller(Operation::Get.path());
                let response = tokio::time::timeout(Duration::from_secs(1), caller.call(frame.clone())).await;
                if matches!(response, Ok(Ok(body)) if response::read_range(&body).is_ok()) {
                    return Ok(());
                }
            }
            let server = self.name.clone();
            if let Some(status) = self.exit_status()? {
                return Err(BenchError::ExitedAtStart { server, status, log: self.log_tail() });
            }
            if begin.elapsed() > READY_TIMEOUT {
                return Err(BenchError::NotReady { server, timeout: READY_TIMEOUT, log: self.log_tail() });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts a server that was stopped or killed. Returns the time until it was ready.
    pub(crate) async fn restart(&mut self) -> Result<Duration> {
        assert!(!self.is_up, "{} still runs", self.name);
        (self.child, self.started) = self.cpus.spawn(&mut self.command)?;
        self.is_up = true;
        self.ready().await?;
        Ok(self.started.elapsed())
    }

    /// Sends SIGTERM, and waits for the end of the process.
    pub(crate) async fn stop(&mut self) -> Result {
        self.signal(Signal::TERM)?;
        let begin = Instant::now();
        while self.exit_status()?.is_none() {
            if begin.elapsed() >= STOP_TIMEOUT {
                return Err(BenchError::StillRunning { server: self.name.clone(), timeout: STOP_TIMEOUT });
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.is_up = false;
        Ok(())
    }

    /// Ends the server as a crash would.
    pub(crate) fn kill(&mut self) -> Result {
        self.is_up = false;
        self.signal(Signal::KILL)?;
        self.child.wait().map(drop).context(&self.name)
    }

    /// Fails with the end of the log output if the process has exited.
    pub(crate) fn check_running(&mut self) -> Result {
        let Some(status) = self.exit_status()? else { return Ok(()) };
        Err(BenchError::Exited { server: self.name.clone(), status, log: self.log_tail() })
    }

    /// Sends a signal. Fails with the end of the log output if the process has exited.
    pub(crate) fn signal(&mut self, signal: Signal) -> Result {
        self.check_running()?;
        // The child is not reaped yet, so no other process has its id.
        kill_process(Pid::from_child(&self.child), signal).context(&self.name)
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.dir.path().join(DATA_DIR)
    }

    /// Returns the size on disk of the whole data directory.
    pub(crate) fn data_bytes(&self) -> u64 {
        bytes_under(&self.data_dir())
    }

    /// Returns the path of the data file: etcd's bbolt file or Cairn's tree file.
    pub(crate) fn data_file(&self) -> Result<PathBuf> {
        let names = ["member/snap/db", "member/engine.db"];
        let dir = self.data_dir();
        let missing = || BenchError::NoDataFile { names: names.join(", "), dir: dir.display().to_string() };
        names.iter().map(|name| dir.join(name)).find(|path| path.exists()).ok_or_else(missing)
    }

    /// Returns the size on disk of the data file.
    pub(crate) fn data_file_bytes(&self) -> Result<u64> {
        let path = self.data_file()?;
        Ok(fs::metadata(&path).context(path.display())?.blocks() * BLOCK_BYTES)
    }

    fn exit_status(&mut self) -> Result<Option<ExitStatus>> {
        self.child.try_wait().context(&self.name)
    }

    fn log_tail(&self) -> String {
        let path = self.dir.path().join(LOG_FILE);
        let mut tail = Vec::new();
        let read = File::open(&path).and_then(|mut log| {
            let len = log.metadata()?.len();
            log.seek(SeekFrom::Start(len.saturating_sub(LOG_TAIL_BYTES)))?;
            log.read_to_end(&mut tail)
        });
        match read {
            Ok(0) => ", and wrote no log".to_owned(),
            Ok(_) => format!("; the end of its log:\n{}", String::from_utf8_lossy(&tail).trim_end()),
            Err(error) => format!("; its log {} cannot be read: {error}", path.display()),
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if let Err(error) = self.child.kill().and_then(|()| self.child.wait()) {
            eprintln!("cairn-bench: {} may still run: {error}", self.name);
        }
    }
}

fn peer_url(port: u16, tls: Option<&ServerCertificate>) -> String {
    let scheme = if tls.is_some_and(ServerCertificate::is_mutual) { "https" } else { "http" };
    format!("{scheme}://127.0.0.1:{port}")
}

/// Files that the server removes meanwhile count as empty.
fn bytes_under(path: &Path) -> u64 {
    let inside = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| bytes_under(&entry.path()));
    fs::metadata(path).map_or(0, |metadata| metadata.blocks() * BLOCK_BYTES) + inside.sum::<u64>()
}

/// Returns free ports of loopback. They lie below the range for outgoing connections, so a restarted server finds its
/// own port free again.
fn free_ports(count: usize) -> Result<Vec<u16>> {
    // The tests choose theirs from 10,000 on, some of them seconds before their servers listen.
    const PORTS: Range<u16> = 3_000..10_000;
    const ATTEMPTS: u64 = 10_000;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seed = now.as_nanos() as u64 ^ (u64::from(std::process::id()) << 32);
    // Hold each port until all are found, so that none is returned twice.
    let mut held = Vec::new();
    for attempt in 0..ATTEMPTS {
        let drawn = scatter(seed.wrapping_add(attempt)) % PORTS.len() as u64;
        let port = PORTS.start + drawn as u16;
        if let Ok(socket) = TcpListener::bind(("127.0.0.1", port)) {
            held.push((port, socket));
        }
        if held.len() == count {
            return Ok(held.into_iter().map(|(port, _)| port).collect());
        }
    }
    Err(BenchError::NoPorts(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_is_a_program_with_arguments_and_perhaps_a_name() {
        let parse = |text: &str| text.parse().ok().map(|spec: ServerSpec| (spec.name, spec.words.join("|")));
        let some = |name: &str, words: &str| Some((name.to_owned(), words.to_owned()));
        assert_eq!(parse("/usr/bin/etcd --a 1"), some("etcd", "/usr/bin/etcd|--a|1"));
        assert_eq!(parse("old='/a b/etcd' --x=y"), some("old", "/a b/etcd|--x=y"));
        assert_eq!(parse("etcd  \"--a b\" ''"), some("etcd", "etcd|--a b|"));
        for invalid in ["", "  ", "'etcd", "name=", "''"] {
            assert_eq!(parse(invalid), None, "{invalid:?}");
        }
    }

    fn spawn(spec: &str) -> Result<Server> {
        let launcher = ServerLauncher::new(std::env::temp_dir(), false)?;
        Ok(launcher.spawn(&spec.parse()?, 1, &[], None)?.remove(0))
    }

    #[tokio::test]
    async fn a_server_that_ends_at_once_is_reported_with_its_log() {
        let mut server = spawn("broken=sh -c 'echo no such option; exit 3'").expect("sh runs");
        let error = server.ready().await.expect_err("it never listens").to_string();
        assert!(
            error.contains("broken ended before it was ready") && error.contains("no such option"),
            "{error}"
        );
    }

    #[test]
    fn a_dropped_server_is_ended_and_its_directory_removed() {
        let server = spawn("sh -c 'exec sleep 600'").expect("sh runs");
        let pid = server.pid();
        let dir = server.dir.path().to_owned();
        assert!(process::cpu_time(pid).is_ok() && server.data_file_bytes().is_err());
        drop(server);
        assert!(process::cpu_time(pid).is_err(), "process {pid} is gone");
        assert!(!dir.exists());
    }

    #[test]
    fn a_missing_program_is_named() {
        let error = spawn("/nonexistent/etcd").err().expect("there is no such program").to_string();
        assert!(error.contains("/nonexistent/etcd"), "{error}");
    }
}
