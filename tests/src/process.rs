// SPDX-License-Identifier: Apache-2.0
//! The processes of a test.
//!
//! [`ChildGuard`] starts each process that runs beside a test. [`ProcessGroup`] adds the end of its children, and
//! [`ServerProcess`] a log file. [`bounded_command`] limits the life of any of them. etcd and Cairn are started
//! through [`Server`](crate::server::Server).
//!
//! Owns      the process of a server, and the choice of ports.
//! Holds     1. a server ends with its handle, and at the end of its life even if the test is killed;
//!           2. the log is a file, so the server never waits for the test to read it.
//! Never     kills a process that it did not start.

mod child;
mod signals;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};

use parking_lot::Mutex;
use rand::Rng as _;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};

pub use child::{ChildGuard, ProcessGroup};

/// How long a process may take to end after SIGKILL.
const KILL_TIMEOUT: Timespec = Timespec { tv_sec: 20, tv_nsec: 0 };

#[derive(Debug)]
pub struct ServerProcess {
    /// The program `timeout`, which leads the process group. The server is its child.
    keeper: ChildGuard,
}

/// Returns a command that runs its arguments for at most `life_s` seconds, without input.
pub fn bounded_command(life_s: u32) -> Command {
    bounded_command_with(&["--signal=KILL"], life_s)
}

/// Like [`bounded_command`], with other flags for the program `timeout` than `--signal=KILL`.
pub fn bounded_command_with(flags: &[&str], life_s: u32) -> Command {
    let mut command = Command::new("timeout");
    command.args(flags).arg(life_s.to_string()).stdin(Stdio::null()).process_group(0);
    command
}

/// Opens a log so that a process writes at its end.
pub fn append_to(log: &Path) -> File {
    File::options().create(true).append(true).open(log).expect("a log file")
}

impl ServerProcess {
    /// Starts a [`bounded_command`], and appends its standard error to the file `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> ServerProcess {
        ServerProcess { keeper: ChildGuard::spawn(command.stderr(append_to(log))) }
    }

    /// Returns the process id of the server itself. `None` before `timeout` has started it, and after its end.
    pub fn pid(&self) -> Option<Pid> {
        let keeper = self.keeper.id();
        let children = fs::read_to_string(format!("/proc/{keeper}/task/{keeper}/children")).ok()?;
        Pid::from_raw(children.split_whitespace().next()?.parse().ok()?)
    }

    /// Sends a signal to the server itself.
    pub fn signal(&self, signal: Signal) {
        signals::send(self.pid().expect("the server runs"), signal);
    }

    /// Returns the exit status if the server has ended.
    pub fn try_wait(&mut self) -> Option<ExitStatus> {
        self.keeper.status()
    }

    pub fn wait(&mut self) -> ExitStatus {
        self.keeper.wait().expect("the keeper is our child")
    }
}

/// Kills the server with SIGKILL and waits until its process is gone. The server is not a direct child of the test,
/// and keeps its ports and files until it has ended.
impl Drop for ServerProcess {
    fn drop(&mut self) {
        if self.try_wait().is_some() {
            return;
        }
        let server = self.pid().and_then(|pid| pidfd_open(pid, PidfdFlags::empty()).ok());
        match kill_process_group(Pid::from_child(&self.keeper), Signal::KILL) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => {}
            Err(e) => panic!("the server's group is ours: {e}"),
        }
        self.wait();
        if let Some(server) = server {
            let ended = poll(&mut [PollFd::new(&server, PollFlags::IN)], Some(&KILL_TIMEOUT));
            assert_eq!(ended, Ok(1), "the server has not ended after SIGKILL");
        }
    }
}

/// Returns the flags that name a member and the members of its cluster. Each of these has the form `NAME=PEER_URL`.
pub fn cluster_flags(name: &str, members: &[String]) -> [String; 2] {
    [format!("--name={name}"), format!("--initial-cluster={}", members.join(","))]
}

/// Returns the flags for the URLs of a member. Its peers dial `peer`, which leads to `listen_peer`.
pub fn url_flags(client: &str, peer: &str, listen_peer: &str) -> [String; 4] {
    [
        format!("--listen-client-urls={client}"),
        format!("--advertise-client-urls={client}"),
        format!("--listen-peer-urls={listen_peer}"),
        format!("--initial-advertise-peer-urls={peer}"),
    ]
}

/// Returns a free port that no other test of this process gets. It lies below the range for outgoing connections, so
/// a killed server finds its own ports free again.
pub fn free_port() -> u16 {
    // `cargo xtask test` runs three programs at a time, and numbers them. None knows which ports the others have taken.
    let ports = match std::env::var("CAIRN_QUEUE").as_deref() {
        Ok("1") => 18_000..25_000,
        Ok("2") => 25_000..32_000,
        _ => 10_000..18_000,
    };
    // Members of one cluster get their ports before any of them runs, so remember the taken ones.
    static TAKEN: Mutex<BTreeSet<u16>> = Mutex::new(BTreeSet::new());
    let is_new = |port: &u16| TAKEN.lock().insert(*port);
    let is_free = |port: &u16| is_new(port) && TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let mut candidates = std::iter::repeat_with(|| rand::rng().random_range(ports.clone()));
    candidates.find(is_free).expect("an endless iterator")
}

/// Returns the resident memory of a process that belongs to no file, in bytes.
pub fn anonymous_memory(pid: Pid) -> u64 {
    let status =
        fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).expect("the process runs");
    let kib =
        status.lines().find_map(|l| l.strip_prefix("RssAnon:")).and_then(|l| l.split_whitespace().next());
    kib.and_then(|n| n.parse::<u64>().ok()).expect("Linux reports RssAnon") * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_ends_with_its_handle() {
        let log = tempfile::NamedTempFile::new().expect("a file");
        let (mut output, writer) = std::io::pipe().expect("a pipe");
        let script = ["sh", "-c", "echo; exec sleep 60"];
        let process = ServerProcess::spawn(bounded_command(60).args(script).stdout(writer), log.path());
        std::io::Read::read_exact(&mut output, &mut [0]).expect("it has started");
        let server = pidfd_open(process.pid().expect("it runs"), PidfdFlags::empty()).expect("it runs");
        drop(process);
        assert_eq!(poll(&mut [PollFd::new(&server, PollFlags::IN)], Some(&Timespec::default())), Ok(1));
    }
}
