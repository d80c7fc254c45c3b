// SPDX-License-Identifier: Apache-2.0
//! Programs that a command runs: for each event of a watch, or while a lock is held.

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

/// Says how a program has ended, in Go's words.
pub fn describe(status: ExitStatus) -> String {
    use signal_hook::consts::{SIGHUP, SIGINT, SIGKILL, SIGTERM};
    match status.signal() {
        None => format!("exit status {}", status.code().unwrap_or(-1)),
        Some(SIGHUP) => "signal: hangup".to_owned(),
        Some(SIGINT) => "signal: interrupt".to_owned(),
        Some(SIGKILL) => "signal: killed".to_owned(),
        Some(SIGTERM) => "signal: terminated".to_owned(),
        Some(_) => status.to_string(),
    }
}
