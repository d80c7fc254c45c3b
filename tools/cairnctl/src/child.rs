// SPDX-License-Identifier: Apache-2.0
//! The child processes that a command runs: for each event of a watch, or while a lock is held.

use rustix::process::{Pid, Signal, kill_process};
use std::{
    ffi::OsString,
    fs, io,
    os::unix::{ffi::OsStringExt as _, process::ExitStatusExt as _},
    process::{Command, ExitStatus, Stdio},
    thread,
    time::{Duration, Instant},
};
use tokio::task::spawn_blocking;

/// The time between SIGTERM and SIGKILL.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

type Variable = (&'static str, String);

/// Runs a program to its end, with the command's own output. As with etcdctl, it gets no input: that may belong to a
/// loop around the command.
///
/// # Errors
/// If it cannot be started.
pub async fn run(
    command: &[String],
    environment: impl IntoIterator<Item = Variable>,
) -> io::Result<ExitStatus> {
    let status = run_until(command, environment, std::future::pending()).await?;
    Ok(status.expect("nothing stops it"))
}

/// Like [`run`]. If `stop` ends first, it terminates the program with its descendants, and returns `None`.
pub async fn run_until(
    command: &[String],
    environment: impl IntoIterator<Item = Variable>,
    stop: impl Future<Output = ()>,
) -> io::Result<Option<ExitStatus>> {
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut child = Command::new(program);
    child.args(arguments.iter().map(|word| OsString::from_vec(crate::raw::bytes(word)))).envs(environment);
    child.stdin(Stdio::null());
    let mut child = spawn_blocking(move || child.spawn()).await??;
    let pid = Pid::from_child(&child);
    tokio::select! {
        biased;
        status = spawn_blocking(move || child.wait()) => Ok(Some(status??)),
        () = stop => {
            spawn_blocking(move || terminate(pid)).await?;
            Ok(None)
        }
    }
}

/// Ends a process and its descendants, because a shell does not pass a signal on. A process group would be simpler, but
/// would cut the program off from the terminal and its Ctrl-C.
fn terminate(root: Pid) {
    let deadline = Instant::now() + GRACE_PERIOD;
    let mut processes = with_descendants(vec![root]);
    signal_all(&processes, Signal::TERM);
    while !processes.is_empty() && Instant::now() < deadline {
        thread::sleep(POLL_INTERVAL);
        processes = with_descendants(processes);
    }
    signal_all(&processes, Signal::KILL);
}

fn signal_all(processes: &[Pid], signal: Signal) {
    for pid in processes {
        // It may have just ended, or belong to another user.
        kill_process(*pid, signal).ok();
    }
}

/// Returns those of `processes` that still run, and their descendants. Without `/proc` it returns `processes`.
fn with_descendants(mut processes: Vec<Pid>) -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let running: Vec<(Pid, Pid)> = pids.filter_map(|pid| Some((pid, parent_of(pid)?))).collect();
    if running.is_empty() {
        return processes;
    }
    processes.retain(|known| running.iter().any(|(pid, _)| pid == known));
    while let Some((child, _)) =
        running.iter().find(|(pid, parent)| processes.contains(parent) && !processes.contains(pid))
    {
        processes.push(*child);
    }
    processes
}

/// Returns `None` for a process that has ended.
fn parent_of(pid: Pid) -> Option<Pid> {
    let stat = fs::read(format!("/proc/{}/stat", pid.as_raw_nonzero())).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The state and the parent follow the name, which may have any character.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
    let is_zombie = fields.next()? == "Z";
    let parent = Pid::from_raw(fields.next()?.parse().ok()?)?;
    (!is_zombie).then_some(parent)
}

/// Describes how a child process exited, in Go's words.
pub fn describe(status: ExitStatus) -> String {
    let Some(number) = status.signal() else {
        return format!("exit status {}", status.code().unwrap_or(-1));
    };
    match Signal::from_named_raw(number) {
        Some(Signal::HUP) => "signal: hangup".to_owned(),
        Some(Signal::INT) => "signal: interrupt".to_owned(),
        Some(Signal::KILL) => "signal: killed".to_owned(),
        Some(Signal::TERM) => "signal: terminated".to_owned(),
        _ => status.to_string(),
    }
}
