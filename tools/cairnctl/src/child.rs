// SPDX-License-Identifier: Apache-2.0
//! The child processes that a command runs: for each event of a watch, or while a lock is held.

use rustix::process::Signal;
use std::{
    ffi::OsString,
    io,
    os::unix::{ffi::OsStringExt as _, process::ExitStatusExt as _},
    process::{Command, ExitStatus, Stdio},
};

/// Runs a program to its end, with the command's own output. As with etcdctl, it gets no input: that may belong to a
/// loop around the command.
///
/// # Errors
/// If it cannot be started.
pub async fn run(
    command: &[String],
    environment: impl IntoIterator<Item = (&'static str, String)>,
) -> io::Result<ExitStatus> {
    let (program, arguments) = command.split_first().ok_or(io::ErrorKind::InvalidInput)?;
    let mut child = Command::new(program);
    child.args(arguments.iter().map(|word| OsString::from_vec(crate::raw::bytes(word)))).envs(environment);
    child.stdin(Stdio::null());
    tokio::task::spawn_blocking(move || child.status()).await.map_err(io::Error::other)?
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
