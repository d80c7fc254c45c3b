// SPDX-License-Identifier: Apache-2.0
//! The child processes that a command runs: for each event of a watch, or while a lock is held.

use rustix::{
    io::retry_on_intr,
    process::{Pid, Signal, WaitOptions, getpid, kill_process, set_child_subreaper, wait},
};
use std::{
    ffi::OsString,
    fs, io,
    os::unix::{ffi::OsStringExt as _, process::ExitStatusExt as _},
    process::{Child, Command, ExitStatus, Stdio},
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
pub(crate) async fn run(
    command: &[String],
    environment: impl IntoIterator<Item = Variable>,
) -> io::Result<ExitStatus> {
    let mut child = spawn(command, environment).await?;
    spawn_blocking(move || child.wait()).await?
}

/// How a program has ended that may be stopped.
pub(crate) enum ChildEnd {
    Exited(ExitStatus),
    /// It was terminated with its descendants, apart from those that this user may not signal.
    Terminated {
        survivors: Vec<Pid>,
    },
}

/// Like [`run`], but terminates the program with its descendants if `stop` ends first.
pub(crate) async fn run_until(
    command: &[String],
    environment: impl IntoIterator<Item = Variable>,
    stop: impl Future<Output = ()>,
) -> io::Result<ChildEnd> {
    // A descendant whose parent ends then becomes a child of this process, and so can still be found.
    set_child_subreaper(Some(getpid()))?;
    // A shell that has executed this command may have left children behind.
    let strangers = descendants(&[]);
    let pid = Pid::from_child(&spawn(command, environment).await?);
    tokio::select! {
        biased;
        status = spawn_blocking(move || reap_until(pid)) => Ok(ChildEnd::Exited(status??)),
        () = stop => {
            let survivors = spawn_blocking(move || terminate(pid, &strangers)).await?;
            Ok(ChildEnd::Terminated { survivors })
        }
    }
}

async fn spawn(command: &[String], environment: impl IntoIterator<Item = Variable>) -> io::Result<Child> {
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut child = Command::new(program);
    child.args(arguments.iter().map(|word| OsString::from_vec(crate::raw::bytes(word)))).envs(environment);
    child.stdin(Stdio::null());
    spawn_blocking(move || child.spawn()).await?
}

/// Waits for one child. Adopted ones that end meanwhile must not pile up as zombies.
fn reap_until(child: Pid) -> io::Result<ExitStatus> {
    loop {
        match retry_on_intr(|| wait(WaitOptions::empty()))? {
            Some((pid, status)) if pid == child => return Ok(ExitStatus::from_raw(status.as_raw())),
            _ => {}
        }
    }
}

/// Ends a child and all descendants, because a shell does not pass a signal on. Returns those that still run. A process
/// group would be simpler, but would cut the program off from the terminal and its Ctrl-C.
fn terminate(child: Pid, strangers: &[Pid]) -> Vec<Pid> {
    let mut running = descendants(strangers);
    // Without `/proc`, only the child is known.
    if running.is_empty() {
        kill_process(child, Signal::KILL).ok();
    }
    for signal in [Signal::TERM, Signal::KILL] {
        for pid in &running {
            // It may have just ended, or belong to another user.
            kill_process(*pid, signal).ok();
        }
        let deadline = Instant::now() + GRACE_PERIOD;
        while !running.is_empty() && Instant::now() < deadline {
            thread::sleep(POLL_INTERVAL);
            running = descendants(strangers);
        }
    }
    running
}

/// Returns the running descendants of this process, without `strangers` and theirs.
fn descendants(strangers: &[Pid]) -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    let pids = pids.filter(|pid| !strangers.contains(pid));
    let running: Vec<(Pid, Pid)> = pids.filter_map(|pid| Some((pid, parent_of(pid)?))).collect();
    let mut family = vec![getpid()];
    while let Some((child, _)) =
        running.iter().find(|(pid, parent)| family.contains(parent) && !family.contains(pid))
    {
        family.push(*child);
    }
    family.split_off(1)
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
pub(crate) fn describe(status: ExitStatus) -> String {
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
