// SPDX-License-Identifier: Apache-2.0
//! Questions at a terminal.

use crate::failure::{Failure, FailureCode, Outcome};
use std::io::{self, IsTerminal as _};

/// Asks for a password at the terminal, without showing it.
///
/// # Errors
/// If there is no terminal.
pub(crate) fn password(question: &str) -> Outcome<String> {
    rpassword::prompt_password(question).map_err(|error| {
        let text = format!("a password is needed, and there is no terminal to ask at: {error}");
        Failure::new(FailureCode::Error, text)
    })
}

/// Asks a question on standard error. Returns `None` unless it and standard input are a terminal.
///
/// # Errors
/// If the answer cannot be read.
pub(crate) fn confirm(question: &str) -> Outcome<Option<bool>> {
    if !io::stdin().is_terminal() || !io::stderr().is_terminal() {
        return Ok(None);
    }
    eprint!("{question} [y/N] ");
    let mut reply = String::new();
    io::stdin().read_line(&mut reply)?;
    Ok(Some(matches!(reply.trim().to_lowercase().as_str(), "y" | "yes")))
}
