// SPDX-License-Identifier: Apache-2.0
//! A process that runs beside a test, alone or with its children.
//!
//! Holds     the process ends with its handle, so a test that fails leaves none behind.
//! Never     chooses where its output goes, or judges it.

use std::io::{BufRead as _, BufReader};
use std::ops::{Deref, DerefMut};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Command, ExitStatus, Output};
use std::sync::mpsc::{self, Receiver};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

/// Dropping it sends SIGKILL.
#[derive(Debug)]
pub struct ChildGuard {
    /// `None` only after [`ChildGuard::wait_with_output`] has taken it.
    child: Option<Child>,
}

impl ChildGuard {
    pub fn spawn(command: &mut Command) -> ChildGuard {
        let child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        ChildGuard { child: Some(child) }
    }

    /// Returns the exit status if the process has ended.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.try_wait().expect("it is our child")
    }

    /// The caller must not have seen the end of the process: another may have its id since.
    pub fn signal(&self, signal: Signal) {
        super::signals::send(Pid::from_child(self), signal);
    }

    /// Closes the input, waits for the end, and returns what the process has written to its pipes.
    pub fn wait_with_output(mut self) -> Output {
        let child = self.child.take().expect("the guard has its process");
        child.wait_with_output().expect("it is our child")
    }

    /// Reads the standard output, which must be a pipe, on a thread of its own.
    pub fn stdout_lines(&mut self) -> Receiver<String> {
        let output = BufReader::new(self.stdout.take().expect("a pipe"));
        let (sender, lines) = mpsc::channel();
        std::thread::spawn(move || {
            output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
        });
        lines
    }
}

impl Deref for ChildGuard {
    type Target = Child;

    fn deref(&self) -> &Child {
        self.child.as_ref().expect("the guard has its process")
    }
}

impl DerefMut for ChildGuard {
    fn deref_mut(&mut self) -> &mut Child {
        self.child.as_mut().expect("the guard has its process")
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            child.kill().expect("it is our child");
            child.wait().expect("it is our child");
        }
    }
}

/// A process and all that it starts. Dropping it sends SIGKILL to each of them.
#[derive(Debug)]
pub struct ProcessGroup {
    /// Only its drop reaps it, so the group's id stays ours until then.
    leader: ChildGuard,
}

impl ProcessGroup {
    pub fn spawn(command: &mut Command) -> ProcessGroup {
        ProcessGroup { leader: ChildGuard::spawn(command.process_group(0)) }
    }

    /// Returns the standard input of the first process, if that is a pipe.
    pub fn stdin(&mut self) -> &mut Option<ChildStdin> {
        &mut self.leader.stdin
    }

    /// Returns the exit status of the first process as a shell shows it, or `None` while it runs.
    pub fn shell_status(&self) -> Option<i32> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        let leader = WaitId::Pid(Pid::from_child(&self.leader));
        let status = waitid(leader, options).expect("it is our child")?;
        status.exit_status().or(status.terminating_signal().map(|signal| 128 + signal))
    }

    pub fn signal_leader(&self, signal: Signal) {
        self.leader.signal(signal);
    }

    pub fn signal_all(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.leader), signal).expect("the group is ours");
    }
}

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        self.signal_all(Signal::KILL);
    }
}
