// SPDX-License-Identifier: Apache-2.0
//! The process of the member: the service of the Debian package, or a process in the background.
//!
//! Owns      its start, its stop, and the tail of its log file.
//! Holds     it keeps running after the command, so an interrupted command never stops a voter.
//! Never     signals a process that does not hold the lock of `member.pid`.

use super::{
    error::SetupError,
    flags::{BACKGROUND_MEMBER_COMMAND, TOKEN_VARIABLE},
};
use rustix::process::{Pid, Signal, kill_process};
use std::{
    fs::{self, File, OpenOptions},
    io,
    os::unix::{fs::OpenOptionsExt as _, process::CommandExt as _},
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};
use tokio::time::{sleep, timeout};

pub(super) const CONFIG_FILE: &str = "cairn.yml";
const PID_FILE: &str = "member.pid";
const LOG_FILE: &str = "member.log";
const LOG_LINES: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const START_TIMEOUT: Duration = Duration::from_secs(10);
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) enum MemberService {
    Systemd,
    /// The directory has the config file, the log file and the PID file.
    Background(PathBuf),
}

/// Returns the output of a command that succeeds.
pub(super) fn output(command: &mut Command) -> io::Result<String> {
    let output = command.output()?;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn systemctl(arguments: &[&str]) -> io::Result<String> {
    output(Command::new("systemctl").args(arguments).arg("cairn.service"))
}

pub(super) fn log_tail(file: &Path) -> String {
    let text = fs::read_to_string(file).unwrap_or_else(|error| error.to_string());
    let lines = Vec::from_iter(text.lines());
    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
}

impl MemberService {
    /// Also returns true if systemd is about to start the member.
    pub(super) fn is_running(&self) -> bool {
        match self {
            MemberService::Systemd => {
                // On a machine that still boots, the start is a job that waits for the network, without a process.
                let values = systemctl(&["show", "--value", "--property=MainPID,Job"]);
                values.is_ok_and(|values| values != "0")
            }
            MemberService::Background(dir) => {
                File::open(dir.join(PID_FILE)).is_ok_and(|file| file.try_lock_shared().is_err())
            }
        }
    }

    pub(super) fn check_running(&self) -> Result<(), SetupError> {
        let log = match self {
            _ if self.is_running() => return Ok(()),
            MemberService::Systemd => {
                let lines = format!("--lines={LOG_LINES}");
                let log =
                    output(Command::new("journalctl").args(["--identifier=cairn", "--output=cat", &lines]));
                log.unwrap_or_else(|error| error.to_string())
            }
            MemberService::Background(dir) => log_tail(&dir.join(LOG_FILE)),
        };
        Err(SetupError::Ended(log))
    }

    /// Starts the member unless it runs. Does not wait until it is ready.
    pub(super) async fn start(&self) -> Result<(), SetupError> {
        match self {
            _ if self.is_running() => Ok(()),
            MemberService::Systemd => {
                // It fails for a unit that has not failed.
                drop(systemctl(&["reset-failed"]));
                systemctl(&["restart", "--no-block"]).map_err(SetupError::io("start cairn.service"))?;
                // The caller finds out if it has not come.
                drop(self.wait_until(true, START_TIMEOUT).await);
                Ok(())
            }
            MemberService::Background(dir) => spawn(dir).map_err(SetupError::io("start the member")),
        }
    }

    /// Lets the member start at boot, where that is possible.
    pub(super) fn enable(&self) -> Result<(), SetupError> {
        match self {
            MemberService::Systemd => {
                systemctl(&["enable"]).map(drop).map_err(SetupError::io("enable cairn.service"))
            }
            MemberService::Background(_) => Ok(()),
        }
    }

    pub(super) async fn stop(&self) -> Result<(), SetupError> {
        let signalled = match self {
            MemberService::Systemd => systemctl(&["stop"]).map(drop),
            MemberService::Background(dir) => self.terminate(dir).await,
        };
        signalled.map_err(SetupError::io("stop the member"))?;
        self.wait_until(false, STOP_TIMEOUT).await.map_err(SetupError::io("stop the member"))
    }

    /// Sends SIGTERM to a member in the background. One that has just been spawned writes its process id first.
    async fn terminate(&self, dir: &Path) -> io::Result<()> {
        let began = Instant::now();
        while self.is_running() {
            let text = fs::read_to_string(dir.join(PID_FILE))?;
            if let Some(pid) = text.strip_suffix('\n').and_then(|pid| Pid::from_raw(pid.parse().ok()?)) {
                return Ok(kill_process(pid, Signal::TERM)?);
            }
            if began.elapsed() > START_TIMEOUT {
                return Err(io::Error::other("member.pid names no process"));
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    async fn wait_until(&self, is_running: bool, limit: Duration) -> io::Result<()> {
        let wait = async {
            while self.is_running() != is_running {
                sleep(POLL_INTERVAL).await;
            }
        };
        Ok(timeout(limit, wait).await?)
    }

    /// Returns a sentence for the operator.
    pub(super) fn describe(&self, command: &str) -> String {
        match self {
            MemberService::Systemd => {
                "It runs as cairn.service, with the settings in /etc/cairn/cairn.yml.".into()
            }
            MemberService::Background(dir) => format!(
                "It runs in the background. Its settings, log and process id are in\n{}. After a reboot, run {command}.",
                dir.display()
            ),
        }
    }
}

/// The member gets the locked file as its standard input, so the lock lasts as long as the member.
fn spawn(dir: &Path) -> io::Result<()> {
    let open = |name| OpenOptions::new().create(true).append(true).mode(0o600).open(dir.join(name));
    let pid_file = open(PID_FILE)?;
    let log = open(LOG_FILE)?;
    pid_file.lock()?;
    pid_file.set_len(0)?;
    let mut command = Command::new(std::env::current_exe()?);
    command
        .arg(BACKGROUND_MEMBER_COMMAND)
        .arg(dir)
        .current_dir(dir)
        .process_group(0)
        .env_remove(TOKEN_VARIABLE);
    command.stdin(pid_file).stdout(log.try_clone()?).stderr(log).spawn().map(drop)
}

/// Turns this process into the member, and returns only an error. It writes its own process id, because the command that
/// has spawned it may be killed at any moment.
pub(crate) fn become_member(dir: &Path) -> io::Error {
    let written = fs::write(dir.join(PID_FILE), format!("{}\n", std::process::id()));
    match written.and_then(|()| std::env::current_exe()) {
        Ok(program) => Command::new(program).arg("--config-file").arg(dir.join(CONFIG_FILE)).exec(),
        Err(error) => error,
    }
}
