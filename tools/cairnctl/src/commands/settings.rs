// SPDX-License-Identifier: Apache-2.0
//! The flags that are not on the command line: those from variables, DNS and a context.
//!
//! Owns      the order in which these count, and the output of `--debug`.
//! Holds     a variable sets only a global flag, `--cluster` or a login, so none can widen a `del`.
//! Never     prints a password or a token.

use super::{GLOBAL, endpoint};
use crate::{
    connect::srv,
    contexts,
    failure::{Failure, Outcome},
    flags::Values,
    log,
    program::{Program, stands_in},
    raw,
};

const PREFIX: &str = "ETCDCTL";
/// The variables of `cairnctl` that keep a second cluster's password out of the process list.
const OTHER_LOGINS: [&str; 4] =
    ["ETCDCTL_FROM_USER", "ETCDCTL_FROM_PASSWORD", "ETCDCTL_DEST_USER", "ETCDCTL_DEST_PASSWORD"];

/// Completes the flags of a command, or of a command in the group of this name. A completion gives no name.
pub async fn complete(values: &mut Values, command: &str) -> Outcome {
    if Program::called() == Program::Etcdutl
        || matches!(command, "version" | "help" | "options" | "completion")
    {
        return Ok(());
    }
    variables(values, command)?;
    if command != "ctx" {
        srv::discover(values).await?;
        if !stands_in() {
            contexts::apply(values)?;
        }
    }
    if values.switch("debug") {
        show(values);
    }
    Ok(())
}

fn variables(values: &mut Values, command: &str) -> Outcome {
    let flags = [GLOBAL, if command == "endpoint" { endpoint::CLUSTER } else { &[] }].concat();
    for (name, value) in raw::variables().filter(|(name, _)| name.starts_with("ETCDCTL_")) {
        let flag = flags.iter().find(|flag| flag.is_offered() && flag.variable(PREFIX) == name);
        let field = [("environment-variable", name.as_str())];
        if stands_in() && flag.is_some_and(|flag| values.is_set(flag.name)) {
            let why = "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
                       environment variable or disable flag))";
            log::line("fatal", why, &field);
            return Err(Failure::error(""));
        }
        if flag.is_some() || !stands_in() && OTHER_LOGINS.contains(&name.as_str()) {
            values.take_variables(PREFIX, [(name, value)].into_iter())?;
        } else if stands_in()
            && !command.is_empty()
            && !(command == "watch" && name.starts_with("ETCDCTL_WATCH_"))
        {
            log::line("warn", "unrecognized environment variable", &field);
        }
    }
    Ok(())
}

fn show(values: &Values) {
    let mut flags: Vec<_> = GLOBAL.iter().filter(|flag| flag.is_offered()).collect();
    flags.sort_by_key(|flag| flag.name);
    for flag in flags {
        let value = match (flag.name, values.text(flag.name)) {
            ("endpoints", list) => format!("[{list}]"),
            ("password" | "auth-jwt-token", secret) if !secret.is_empty() => "***".to_owned(),
            ("user", user) => user.split_once(':').map_or(user.to_owned(), |(name, _)| format!("{name}:***")),
            (_, value) => value.to_owned(),
        };
        eprintln!("{}={value}", flag.variable(PREFIX));
    }
}
