// SPDX-License-Identifier: Apache-2.0
//! Questions at a terminal.

use crate::failure::{Failure, FailureCode, Outcome};

/// Asks for a password at the terminal, without showing it.
///
/// # Errors
/// If there is no terminal.
pub fn password(question: &str) -> Outcome<String> {
    rpassword::prompt_password(question).map_err(|error| {
        let text = format!("a password is needed, and there is no terminal to ask at: {error}");
        Failure::new(FailureCode::Error, text)
    })
}
