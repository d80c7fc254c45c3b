// SPDX-License-Identifier: Apache-2.0
//! A member inside another program's process, for that program's tests.
//!
//! Owns      its thread, its temporary directory and its ports.
//! Holds     it starts, serves and stops by the daemon's own code.
//! Never     reads `ETCD_` environment variables, or sets a signal handler, a panic hook, a limit or a log subscriber.

use super::{
    BLOCKING_TASKS_TIMEOUT,
    failure::{StartAbort, StartFailure},
    serve, start, stop,
};
use crate::{
    api::listen::{Listener, ListenerSecurity},
    config::{
        DaemonOptions,
        raw::{Invocation, RawConfig, RawConfigError},
    },
};
use cairn_host::log::Log;
use std::{
    io::{self, ErrorKind},
    net::{Ipv4Addr, SocketAddr, TcpListener},
    path::Path,
    sync::mpsc,
    thread::{self, JoinHandle},
    time::Duration,
};
use tempfile::TempDir;
use tokio::{runtime::Builder, sync::oneshot, time::timeout};

/// Another process may take a free port before the server binds it.
const STARTS_MAX: usize = 10;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const CONNECTIONS_MAX: usize = 10_000;
/// A config file would replace the flags for the ports and the directory.
const PROCESS_FLAGS: [&str; 4] = ["log-", "enable-log-rotation", "memory-mlock", "config-file"];

/// A single-member cluster inside this process, on a free loopback port. It stops when it is dropped.
///
/// Any number of them can run at once, with or without a Tokio runtime around them. They log through `tracing`.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let server = cairn::TestServer::start()?;
/// let client = cairn_client::Client::connect(server.url()).await?;
/// assert_eq!(client.put("color", "red").await?, 2);
/// # Ok(()) }
/// ```
#[derive(Debug)]
pub struct TestServer {
    url: String,
    /// The member stops when the sender is dropped.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    dir: TempDir,
}

impl TestServer {
    /// Starts an empty server, and waits until it is ready.
    pub fn start() -> io::Result<TestServer> {
        TestServer::start_with(&[])
    }

    /// Starts a server with flags of the daemon. With `--cert-file` it serves HTTPS, and with `--data-dir` its data
    /// persists after it stops.
    ///
    /// # Errors
    /// The message with which the daemon would refuse these flags or that directory.
    pub fn start_with(flags: &[&str]) -> io::Result<TestServer> {
        for _ in 1..STARTS_MAX {
            match TestServer::start_once(flags) {
                Err(error) if error.kind() == ErrorKind::AddrInUse => {}
                result => return result,
            }
        }
        TestServer::start_once(flags)
    }

    /// Returns the client URL, such as `http://127.0.0.1:40123`.
    pub fn url(&self) -> &str {
        &self.url
    }

    fn start_once(flags: &[&str]) -> io::Result<TestServer> {
        let mut server =
            TestServer { url: String::new(), running: None, dir: TempDir::with_prefix("cairn-")? };
        let options = read_options(server.dir.path(), flags)?;
        let log = Log::new(&options.log)?;
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let (report, started) = mpsc::channel();
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().name("cairn".to_owned()).spawn(move || {
            runtime.block_on(run(options, log, report, stopped));
            runtime.shutdown_timeout(BLOCKING_TASKS_TIMEOUT);
        })?;
        server.running = Some((stop, thread));
        server.url = started.recv().map_err(|_| io::Error::other("the member ended during its start"))??;
        Ok(server)
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // The program's panic hook has reported a panic.
            thread.join().ok();
        }
    }
}

fn read_options(dir: &Path, flags: &[&str]) -> io::Result<DaemonOptions> {
    let needs_process = |name: &str| PROCESS_FLAGS.iter().any(|start| name.starts_with(start));
    if let Some(flag) =
        flags.iter().find(|flag| flag.starts_with('-') && needs_process(flag.trim_start_matches('-')))
    {
        return Err(invalid(format!("{flag} needs a process of its own: leave it out")));
    }
    let flags = Vec::from_iter(flags.iter().map(ToString::to_string));
    let given = parse(&flags)?;
    let has_certificate = given.text("cert-file").is_some_and(|file| !file.is_empty());
    let has_tls = has_certificate || given.is_true("auto-tls") || given.is_true("client-cert-auth");
    let reserved =
        [TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?];
    let scheme = if has_tls { "https" } else { "http" };
    let client_url = format!("{scheme}://{}", reserved[0].local_addr()?);
    // A lone member dials no peer, so it advertises the default peer URL. That also fits a restored directory.
    let mut arguments = vec![
        format!("--data-dir={}", dir.join("data").display()),
        format!("--listen-client-urls={client_url}"),
        format!("--advertise-client-urls={client_url}"),
        format!("--listen-peer-urls=http://{}", reserved[1].local_addr()?),
    ];
    arguments.extend(flags);
    let raw = parse(&arguments)?;
    let (mut options, _warnings) = DaemonOptions::new(&raw).map_err(|error| invalid(error.to_string()))?;
    options.log.outputs.clear();
    options.owns_process = false;
    Ok(options)
}

fn parse(arguments: &[String]) -> io::Result<RawConfig> {
    match RawConfig::read(arguments, std::iter::empty()) {
        Ok(Invocation::Serve(raw)) => Ok(raw),
        Ok(_) => Err(invalid("these flags start no server".to_owned())),
        Err(RawConfigError::Syntax(text) | RawConfigError::Refused(text)) => Err(invalid(text)),
    }
}

fn invalid(text: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidInput, text)
}

async fn run(
    options: DaemonOptions,
    log: Log,
    report: mpsc::Sender<io::Result<String>>,
    stopped: oneshot::Receiver<()>,
) {
    let error = match timeout(START_TIMEOUT, Box::pin(start::start(options, &log, CONNECTIONS_MAX))).await {
        Ok(Ok((mut daemon, clients))) => {
            let url =
                clients.first().map(url_of).ok_or_else(|| io::Error::other("it has no listener for clients"));
            serve::secure_cluster(&daemon.api, &daemon.member).await;
            serve::open_to_clients(&mut daemon, clients);
            report.send(url).expect("the caller waits");
            tokio::select! {
                _ = stopped => {}
                _ = daemon.member.ended() => {}
            }
            return stop::stop(&mut daemon).await;
        }
        Ok(Err(StartAbort::Failed(failure))) => match *failure {
            StartFailure::Listen(error) => io::Error::new(ErrorKind::AddrInUse, error),
            failure => io::Error::other(failure),
        },
        Ok(Err(StartAbort::Exit(_))) => return,
        Err(_) => io::Error::new(ErrorKind::TimedOut, "the member found no leader: it may be one of several"),
    };
    report.send(Err(error)).expect("the caller waits");
}

fn url_of(listener: &Listener) -> String {
    let scheme = if listener.address.parse::<SocketAddr>().is_ok() { "http" } else { "unix" };
    let suffix = if listener.protection() == ListenerSecurity::Plain { "" } else { "s" };
    format!("{scheme}{suffix}://{}", listener.address)
}
