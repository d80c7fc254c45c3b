// SPDX-License-Identifier: Apache-2.0
//! Command lines that an operator can paste into a shell.
//!
//! Owns      the quoting of a word, and the command line of this process.
//! Holds     that command line has no credentials, because a member may log it.
//! Never     runs a command.

use cairn_common::text::shell_word;

/// The flags of `cairnctl` whose values may be secret. Commands on files do not need them.
const SECRET_FLAGS: [&str; 3] = ["--user", "--password", "--auth-jwt-token"];

/// Returns a command line that repeats this process.
pub(crate) fn own_command() -> String {
    let mut words = std::env::args_os().map(|word| word.to_string_lossy().into_owned());
    let mut words_left = Vec::new();
    while let Some(word) = words.next() {
        if SECRET_FLAGS.contains(&word.as_str()) {
            words.next();
        } else if word.split_once('=').is_none_or(|(flag, _)| !SECRET_FLAGS.contains(&flag)) {
            words_left.push(shell_word(&word));
        }
    }
    match std::env::current_dir() {
        Ok(dir) => format!("cd {} && {}", shell_word(&dir.to_string_lossy()), words_left.join(" ")),
        // A process without a working directory can only have used absolute paths.
        Err(_) => words_left.join(" "),
    }
}
