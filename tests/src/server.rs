// SPDX-License-Identifier: Apache-2.0
//! A server process of a test: etcd or Cairn, on the loopback, with its own directory.
//!
//! A test chooses the ports before the start, unless the server is [isolated](Server::idle_isolated).
//!
//! Owns      its directory, its ports, its flags and its log, over all its starts.
//! Holds     1. when `start`, `restart` or `begun` returns, the server serves clients;
//!           2. the server ends with the test, and at the end of its life at the latest, even if the test is
//!              killed.
//! Never     needs the format of the log, except for an isolated server: etcd must start in the same way.

mod log;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use tempfile::TempDir;

use cairn_proto::etcdserverpb::RangeRequest;

use crate::client::Client;
use crate::clock::WallClock;
use crate::failpoints::Failpoints;
use crate::process::{ServerProcess, append_to, bounded_command, cluster_flags, free_port, url_flags};
use crate::proxy::Net;
use crate::tools::Etcd;
use crate::volume::Volume;

pub use log::Listener;

/// The longest life of a server, unless its test sets another.
const LIFE_S: u32 = 1_800;

/// How long a server may take to become ready, or to log a line.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// How long a server may take to end when asked.
const STOP: Duration = Duration::from_secs(20);

/// How often to try a start. The ports were free when they were chosen, but another process may have taken them
/// since.
const START_ATTEMPTS: u32 = 3;

/// How often to try a restart. Another process that looks for free ports may hold this server's ports for a moment.
const RESTART_ATTEMPTS: u32 = 20;

const POLL: Duration = Duration::from_millis(10);

/// The advertised URL is needed before the port is known, so it names a port that no test dials.
const PORT_ZERO_FLAGS: [&str; 3] = [
    "--listen-client-urls=http://127.0.0.1:0",
    "--advertise-client-urls=http://127.0.0.1:1",
    "--listen-peer-urls=http://127.0.0.1:0",
];

/// Page size of a Cairn store.
const PAGE_BYTES: usize = 4096;

/// The program to start.
#[derive(Clone, Debug)]
pub struct Program {
    pub path: PathBuf,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    /// True if it also listens for clients under TLS. `args` then has the flags for certificates.
    pub secure: bool,
}

impl Program {
    /// Returns the reference etcd without its syncs: the tests compare its answers, and never crash it.
    pub fn etcd(etcd: &Etcd) -> Program {
        Program {
            path: etcd.etcd.clone(),
            args: vec!["--unsafe-no-fsync".into()],
            env: Vec::new(),
            secure: false,
        }
    }

    /// Returns the release build of the daemon under test.
    pub fn cairn() -> Program {
        Program::at(crate::tools::cairn())
    }

    /// Returns a special build of the daemon under test, with failpoints and the next version.
    pub fn cairn_next() -> Program {
        Program::at(crate::tools::cairn_next())
    }

    pub fn at(path: PathBuf) -> Program {
        Program { path, args: Vec::new(), env: Vec::new(), secure: false }
    }

    #[must_use]
    pub fn secure(mut self) -> Program {
        self.secure = true;
        self
    }

    #[must_use]
    pub fn arg(mut self, arg: impl Into<String>) -> Program {
        self.args.push(arg.into());
        self
    }
}

#[derive(Debug, thiserror::Error)]
enum WaitError {
    #[error("the server ended: {0}")]
    Ended(ExitStatus),
    #[error("the server needed more than {WAIT_MAX:?}")]
    TimedOut,
}

/// A server, whether it runs or not.
#[derive(Debug)]
pub struct Server {
    program: Program,
    dir: TempDir,
    data_dir: PathBuf,
    /// See [`Server::idle_isolated`].
    is_isolated: bool,
    /// `None` for the clock of the machine.
    clock: Option<WallClock>,
    /// The address that it listens on.
    host: String,
    /// The command prefix that runs the program.
    within: Vec<String>,
    client_port: u16,
    peer_port: u16,
    secure_port: u16,
    peer_scheme: &'static str,
    /// The proxy between it and its peers, and its number there.
    net: Option<(Net, usize)>,
    /// The port that its peers dial.
    advertised_port: u16,
    life_s: u32,
    /// `None` while it does not run.
    process: Option<ServerProcess>,
    /// The lines that the test has read since the last start, and the offset of the next one in the log.
    lines: Vec<serde_json::Value>,
    read_bytes: u64,
}

impl Server {
    /// Returns a server that is not started yet, with its ports and its directory.
    pub fn idle(program: Program) -> Server {
        let mut server = Server::without_ports(program);
        server.choose_ports();
        server
    }

    /// Returns a Cairn that is not started yet, and that gets port 0 and no variable of the test but `PATH`.
    ///
    /// Only its log has its addresses, so it is ready when the log says so, and it gets no request but the test's. It
    /// may run a command such as `grpc-proxy start` instead of a member.
    pub fn idle_isolated(program: Program) -> Server {
        let mut server = Server::without_ports(program);
        server.is_isolated = true;
        server
    }

    fn without_ports(program: Program) -> Server {
        let dir =
            tempfile::Builder::new().prefix("cairn-test-").tempdir().expect("a directory for the server");
        Server {
            program,
            data_dir: dir.path().join("data"),
            dir,
            is_isolated: false,
            clock: None,
            host: "127.0.0.1".to_owned(),
            within: Vec::new(),
            client_port: 0,
            peer_port: 0,
            secure_port: 0,
            peer_scheme: "http",
            net: None,
            advertised_port: 0,
            life_s: LIFE_S,
            process: None,
            lines: Vec::new(),
            read_bytes: 0,
        }
    }

    fn choose_ports(&mut self) {
        (self.client_port, self.peer_port) = free_ports();
        self.advertised_port = self.peer_port;
    }

    /// Starts `count` members of one cluster, `m0`, `m1` and so on, and waits until all answer.
    ///
    /// # Panics
    /// If one ends or stays silent.
    pub async fn start_cluster(program: &Program, count: usize) -> Vec<(String, Server)> {
        let mut servers: Vec<Server> = (0..count).map(|_| Server::idle(program.clone())).collect();
        Server::found_cluster(&mut servers).await;
        servers.into_iter().enumerate().map(|(i, server)| (format!("m{i}"), server)).collect()
    }

    /// Starts these servers as the members of one cluster, `m0`, `m1` and so on, and waits until all answer.
    ///
    /// # Panics
    /// If one ends or stays silent.
    pub async fn found_cluster(servers: &mut [Server]) {
        let named = |(i, server): (usize, &Server)| format!("m{i}={}", server.peer_url());
        let members: Vec<String> = servers.iter().enumerate().map(named).collect();
        for (i, server) in servers.iter_mut().enumerate() {
            server.give(cluster_flags(&format!("m{i}"), &members));
            server.begin();
        }
        for server in servers {
            server.begun().await;
        }
    }

    /// Returns a server that is not started yet, and that its peers reach through `net` as member `number`.
    ///
    /// # Panics
    /// If the loopback has no free port.
    pub async fn idle_behind(program: Program, net: &Net, number: usize) -> Server {
        let mut server = Server::idle(program);
        server.put_behind(net, number);
        server
    }

    /// Makes its peers reach the server through `net` as member `number`, before the first start.
    ///
    /// # Panics
    /// If the loopback has no free port.
    pub fn put_behind(&mut self, net: &Net, number: usize) {
        self.advertised_port = net.expose_peer(number, self.peer_port).expect("the loopback has ports");
        self.net = Some((net.clone(), number));
    }

    /// Returns a server that is not started yet, with another address than the loopback, to be run by the command
    /// `within`.
    pub fn idle_within(program: Program, host: String, within: Vec<String>) -> Server {
        let mut server = Server::idle(program);
        server.host = host;
        server.within = within;
        server
    }

    /// Starts the server without waiting for an answer.
    pub fn begin(&mut self) {
        self.begin_with(&[]);
    }

    /// Waits until the process runs the server's program, after [`Server::begin`]. A signal reaches it from then on.
    ///
    /// # Panics
    /// If it never does.
    pub async fn spawned(&self) {
        let begin = Instant::now();
        let name = |pid: Pid| fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero())).ok();
        let is_wrapper = |name: String| matches!(name.trim(), "timeout" | "sh" | "env");
        while self.find_pid().and_then(name).is_none_or(is_wrapper) {
            assert!(begin.elapsed() < STOP, "the server does not run\n{}", self.log());
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }

    /// Waits until the server is ready, after [`Server::begin`].
    ///
    /// # Panics
    /// If it ends or stays silent.
    pub async fn begun(&mut self) {
        let ready = self.ready(false).await;
        ready.unwrap_or_else(|reason| panic!("{reason}\n{}", self.log()));
    }

    /// Adds flags for the next start. If a flag is repeated, the last one counts.
    pub fn give(&mut self, flags: impl IntoIterator<Item = String>) {
        self.program.args.extend(flags);
    }

    /// Makes the server advertise only URLs with mTLS, before the first start. [`Server::url`] stays open for the test.
    pub fn advertise_mtls(&mut self, ca: &Path, cert: &Path, key: &Path) {
        self.program.secure = true;
        self.secure_port = free_port();
        self.peer_scheme = "https";
        for prefix in ["--", "--peer-"] {
            let files = [("trusted-ca", ca), ("cert", cert), ("key", key)];
            self.give(files.map(|(kind, path)| format!("{prefix}{kind}-file={}", path.display())));
            self.give([format!("{prefix}client-cert-auth")]);
        }
    }

    /// Sets how long the server may run, from the next start on.
    pub fn set_life(&mut self, life: Duration) {
        self.life_s = life.as_secs().try_into().unwrap_or(u32::MAX);
    }

    /// Puts the data directory on a volume, before the first start. The log stays where it is.
    pub fn store_on(&mut self, volume: &Volume) {
        assert!(!self.data_dir.exists(), "it has data already");
        // Several servers may use one volume.
        let name = self.dir.path().file_name().expect("a temporary directory has a name");
        self.data_dir = volume.path().join(name);
    }

    /// Gives the server this wall clock, from the next start on.
    pub fn set_clock(&mut self, clock: &WallClock) {
        self.clock = Some(clock.clone());
    }

    /// Sets a variable for the next start, or removes it.
    pub fn set_env(&mut self, name: &str, value: Option<&str>) {
        self.program.env.retain(|(known, _)| known != name);
        self.program.env.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    }

    /// Makes the server offer its failpoints from the next start on.
    pub fn serve_failpoints(&mut self) -> Failpoints {
        let port = free_port();
        self.set_env("GOFAIL_HTTP", Some(&format!("127.0.0.1:{port}")));
        Failpoints { port }
    }

    /// Starts a server that joins as a learner. A learner only answers serializable reads.
    ///
    /// # Panics
    /// If it does not answer.
    pub async fn start_learner(&mut self) {
        self.begin();
        let ready = self.ready(true).await;
        ready.unwrap_or_else(|reason| panic!("{reason}\n{}", self.log()));
    }

    /// Uses another program from the next start on.
    pub fn become_another(&mut self, path: &Path) {
        self.program.path = path.to_owned();
    }

    pub fn program(&self) -> &Program {
        &self.program
    }

    pub fn is_running(&self) -> bool {
        self.process.is_some()
    }

    /// Waits until the server has ended. Reads the rest of the log if the server is isolated.
    ///
    /// # Panics
    /// If it does not end in time.
    pub async fn ended(&mut self) -> ExitStatus {
        // The tests of isolated servers run a debug build, and also wait for ends that take half a minute.
        let timeout = if self.is_isolated { WAIT_MAX } else { STOP };
        let begin = Instant::now();
        while begin.elapsed() < timeout {
            if let Some(status) = self.exit_status() {
                if self.is_isolated {
                    self.read_all();
                }
                return status;
            }
            tokio::time::sleep(POLL).await;
        }
        panic!("not ended {timeout:?} after it was to\n{}", self.log());
    }

    /// Starts the program on a new directory and waits until it answers.
    ///
    /// # Panics
    /// If it ends or stays silent. The message includes its log.
    pub async fn start(program: Program) -> Server {
        let mut server = Server::without_ports(program);
        let choose_ports = |server: &mut Server| {
            server.choose_ports();
            server.secure_port = free_port();
        };
        server.start_retrying(START_ATTEMPTS, choose_ports).await;
        server
    }

    /// Starts a server that does not run, on its directory and ports, and waits until it is ready.
    ///
    /// # Panics
    /// If it ends or stays silent.
    pub async fn restart(&mut self) {
        self.start_retrying(RESTART_ATTEMPTS, |_| {}).await;
    }

    /// Repeats the start while a port is in use. Calls `prepare` before each attempt.
    async fn start_retrying(&mut self, attempts: u32, prepare: impl Fn(&mut Server)) {
        for attempt in 1..=attempts {
            let log_bytes = self.log().len();
            prepare(self);
            self.begin();
            let Err(reason) = self.ready(false).await else { return };
            let is_in_use = self.log()[log_bytes..].contains("address already in use");
            assert!(is_in_use && attempt < attempts, "{reason}\n{}", self.log());
            self.kill();
            tokio::time::sleep(POLL).await;
        }
    }

    pub fn url(&self) -> String {
        if self.is_isolated {
            return format!("http://{}", self.address());
        }
        format!("http://{}:{}", self.host, self.client_port)
    }

    pub fn client_port(&self) -> u16 {
        self.client_port
    }

    /// Returns the URL for clients under TLS.
    pub fn secure_url(&self) -> String {
        format!("https://127.0.0.1:{}", self.secure_port)
    }

    /// Returns the URL for its peers.
    pub fn peer_url(&self) -> String {
        format!("{}://{}:{}", self.peer_scheme, self.host, self.advertised_port)
    }

    /// Returns its working directory, which has its log.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub fn data_dir(&self) -> PathBuf {
        self.data_dir.clone()
    }

    /// Returns everything that it has printed so far, over all its starts.
    pub fn log(&self) -> String {
        fs::read(self.log_path()).map(|b| String::from_utf8_lossy(&b).into_owned()).unwrap_or_default()
    }

    /// Opens a new connection to the server.
    ///
    /// # Panics
    /// If it does not answer.
    pub async fn client(&self) -> Client {
        Client::connect(&self.url()).await.expect("a ready server takes connections")
    }

    /// Returns the process id of the server itself.
    pub fn pid(&self) -> Pid {
        self.find_pid().expect("a ready server runs")
    }

    /// Returns how many system calls the process has made to write. `None` if it does not run yet, or any more.
    pub fn write_calls(&self) -> Option<u64> {
        let counters = fs::read_to_string(format!("/proc/{}/io", self.find_pid()?.as_raw_nonzero())).ok()?;
        counters.lines().find_map(|line| line.strip_prefix("syscw: "))?.parse().ok()
    }

    /// Kills the server with SIGKILL and waits until its process is gone.
    ///
    /// # Panics
    /// If it does not end in time.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Sends SIGKILL if the server runs, and does not wait for the system calls that it has under way.
    pub fn begin_kill(&self) {
        if let Some(pid) = self.process.as_ref().and_then(ServerProcess::pid) {
            // It may have ended by itself just now.
            rustix::process::kill_process(pid, Signal::KILL).ok();
        }
    }

    /// Sends SIGTERM and waits until the server has ended.
    ///
    /// # Panics
    /// If it does not end in time.
    pub async fn stop(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.ended().await
    }

    fn log_path(&self) -> PathBuf {
        self.dir.path().join("log")
    }

    /// Returns the command line of the next start.
    pub fn flags(&self) -> Vec<String> {
        let is_command = self.program.args.first().is_some_and(|word| !word.starts_with('-'));
        let data_dir = format!("--data-dir={}", self.data_dir.display());
        let own = match (self.is_isolated, is_command) {
            (true, true) => Vec::new(),
            (true, false) => [vec![data_dir], PORT_ZERO_FLAGS.map(str::to_owned).into()].concat(),
            (false, _) => [vec![data_dir], self.port_flags()].concat(),
        };
        [own, self.program.args.clone()].concat()
    }

    /// Returns the flags of a cluster of one on the chosen ports.
    fn port_flags(&self) -> Vec<String> {
        let mut client = self.url();
        let peer = self.peer_url();
        let listen = format!("{}://{}:{}", self.peer_scheme, self.host, self.peer_port);
        if self.program.secure {
            client = format!("{client},{}", self.secure_url());
        }
        let mut flags = Vec::from_iter(cluster_flags("test", &[format!("test={peer}")]));
        let [listen_client, mut advertise_client, listen_peer, advertise_peer] =
            url_flags(&client, &peer, &listen);
        // etcd would add the URLs of a repeated flag.
        if self.peer_scheme == "https" {
            advertise_client = format!("--advertise-client-urls={}", self.secure_url());
        }
        flags.extend([listen_client, advertise_client, listen_peer, advertise_peer]);
        flags
    }

    /// Does the same as [`Server::begin`], with more flags for this start alone.
    pub fn begin_with(&mut self, flags: &[&str]) {
        assert!(self.process.is_none(), "it runs already");
        let log = append_to(&self.log_path());
        self.read_bytes = log.metadata().expect("the log is ours").len();
        self.lines.clear();
        let mut command = bounded_command(self.life_s);
        if self.is_isolated {
            command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        }
        command
            .args(&self.within)
            .args(self.clock.iter().flat_map(WallClock::prefix))
            .arg(&self.program.path)
            .args(self.flags())
            .args(flags)
            .envs(self.program.env.iter().map(|(k, v)| (k, v)))
            .current_dir(self.dir.path())
            .stdout(log);
        self.process = Some(ServerProcess::spawn(&mut command, &self.log_path()));
        if let Some((net, number)) = &self.net {
            let begin = Instant::now();
            while begin.elapsed() < STOP {
                if let Some(pid) = self.find_pid() {
                    net.runs(*number, pid);
                    return;
                }
                std::thread::sleep(Duration::from_millis(1));
            }
            panic!("`timeout` started nothing");
        }
    }

    /// Sends a signal that does not end the server.
    ///
    /// # Panics
    /// If it does not run.
    pub fn signal(&self, signal: Signal) {
        self.process.as_ref().expect("the server runs").signal(signal);
    }

    /// Makes every write to a file fail from now on, as on a failed disk.
    ///
    /// # Panics
    /// If it does not run.
    pub fn refuse_writes(&self) {
        let nothing = Rlimit { current: Some(0), maximum: None };
        prlimit(Some(self.pid()), Resource::Fsize, nothing).expect("the server is ours");
    }

    /// Changes one bit in each used page of the store. The member must not run.
    ///
    /// # Panics
    /// If it runs, or has no store.
    pub fn rot_store(&self) {
        assert!(!self.is_running(), "it has its store open");
        let path = self.data_dir().join("member/engine.db");
        let mut bytes = fs::read(&path).expect("a member that ran has a store");
        let used = bytes.chunks_mut(PAGE_BYTES).filter(|page| page.iter().any(|byte| *byte != 0));
        used.for_each(|page| page[PAGE_BYTES / 2] ^= 1);
        fs::write(&path, bytes).expect("the store is the test's own");
    }

    /// Waits until the server has answered a read, or until an isolated one has logged that it is ready.
    async fn ready(&mut self, serializable: bool) -> Result<(), WaitError> {
        if self.is_isolated {
            return self.read_until_ready().await;
        }
        let begin = Instant::now();
        while begin.elapsed() < WAIT_MAX {
            if let Some(status) = self.exit_status() {
                return Err(WaitError::Ended(status));
            }
            if let Ok(mut client) = Client::connect(&self.url()).await {
                let read = RangeRequest { key: "ready".into(), serializable, ..Default::default() };
                // Without a leader, the read may wait for ever.
                let time_left = WAIT_MAX.saturating_sub(begin.elapsed());
                let Ok(response) = tokio::time::timeout(time_left, client.kv.range(read)).await else {
                    break;
                };
                // With authentication on, this refusal is the answer.
                let rejection = response.err();
                if rejection
                    .is_none_or(|rejection| rejection.message() == cairn_proto::errors::USER_EMPTY.text)
                {
                    return Ok(());
                }
            }
            tokio::time::sleep(POLL).await;
        }
        Err(WaitError::TimedOut)
    }

    fn find_pid(&self) -> Option<Pid> {
        self.process.as_ref()?.pid()
    }

    /// Returns the exit status if the server has ended. From then on it counts as not running.
    ///
    /// # Panics
    /// If it counts as not running.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        let status = self.process.as_mut().expect("it was started").try_wait()?;
        self.process = None;
        Some(status)
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            // The tests of an isolated server are short, and many of them judge its log.
            let shown = if self.is_isolated { log.as_str() } else { tail(&log) };
            eprintln!("the end of the log of {}:\n{shown}", self.program.path.display());
        }
    }
}

fn tail(log: &str) -> &str {
    const LINES: usize = 20;
    let start = log.rmatch_indices('\n').nth(LINES).map_or(0, |(at, _)| at + 1);
    &log[start..]
}

/// Returns two ports from [`free_port`].
pub fn free_ports() -> (u16, u16) {
    (free_port(), free_port())
}
