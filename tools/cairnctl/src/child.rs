// SPDX-License-Identifier: Apache-2.0
//! Programs that a command runs: for each event of a watch, or while a lock is held.

use std::{
    ffi::OsString,
    io,
    os::unix::ffi::OsStringExt as _,
    process::{Command, ExitStatus},
};

/// Runs a program to its end, with the command's own standard streams.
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
    tokio::task::spawn_blocking(move || child.status()).await.map_err(io::Error::other)?
}
