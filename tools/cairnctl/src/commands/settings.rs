// SPDX-License-Identifier: Apache-2.0
//! The flags that are not on the command line: those from environment variables, DNS and a context.
//!
//! Owns      the order in which these count, and the output of `--debug`.
//! Holds     1. an environment variable sets only a global flag, `--cluster` or a login, so none can widen a `del`;
//!           2. no environment variable of `cairnctl` leads to another cluster than a flag names.
//! Never     prints a password or a token.

use super::{GLOBAL, endpoint};
use crate::{
    connect::srv,
    contexts,
    failure::{Failure, Outcome},
    flags::{self, FlagValues},
    log,
    program::{ProgramName, stands_in},
    raw,
};

const PREFIX: &str = "ETCDCTL";
/// The environment variables of `cairnctl` that keep a second cluster's password out of the process list.
const OTHER_LOGINS: [&str; 4] =
    ["ETCDCTL_FROM_USER", "ETCDCTL_FROM_PASSWORD", "ETCDCTL_DEST_USER", "ETCDCTL_DEST_PASSWORD"];

/// Completes the flags of a command, or of a command in the group of this name. A completion gives no name.
pub(super) async fn complete(values: &mut FlagValues, command: &str) -> Outcome {
    if ProgramName::called() == ProgramName::Etcdutl
        || matches!(command, "version" | "help" | "options" | "completion")
    {
        return Ok(());
    }
    let ignored = if stands_in() || command == "ctx" { Vec::new() } else { overruled_variables(values)? };
    if !ignored.is_empty()
        && !command.is_empty()
        && let Some(context) = values.explicit("context")
    {
        eprintln!("Note: --context {context} overrules {}", ignored.join(", "));
    }
    variables(values, command, &ignored)?;
    if command != "ctx" {
        srv::discover(values).await?;
        if !stands_in() {
            contexts::apply(values, command)?;
        }
    }
    if values.switch("debug") {
        show(values);
    }
    Ok(())
}

/// Returns the name of a flag's environment variable.
pub(crate) fn variable_name(flag: &str) -> String {
    flags::variable_name(PREFIX, flag)
}

/// Returns the value of a flag's environment variable, unless it is empty.
pub(super) fn variable(flag: &str) -> Option<String> {
    let wanted = variable_name(flag);
    raw::variables().find(|(name, value)| *name == wanted && !value.is_empty()).map(|(_, value)| value)
}

/// Returns the environment variables that are set, and that `--context` overrules.
///
/// # Errors
/// If two clusters are named, and neither comes first.
fn overruled_variables(values: &FlagValues) -> Outcome<Vec<String>> {
    let conflict = |first: &str, flag: &str| {
        let second = variable_name(flag);
        Err(Failure::error(format!("{first} and {second} both name a cluster: unset {second}")))
    };
    let cluster_flag = ["endpoints", "discovery-srv"].into_iter().find(|flag| variable(flag).is_some());
    let Some(context) = contexts::selected_context(values)? else {
        return match cluster_flag {
            Some(flag) if variable("context").is_some() => conflict("ETCDCTL_CONTEXT", flag),
            Some(flag @ "discovery-srv") if values.is_set("endpoints") => conflict("--endpoints", flag),
            _ => Ok(Vec::new()),
        };
    };
    if let Some(flag) = cluster_flag
        && !context.contains_key("endpoints")
        && !values.is_set("endpoints")
    {
        return conflict("--context", flag);
    }
    let overruled = contexts::overruled(&context, variable);
    let flags = GLOBAL.iter().filter(|flag| overruled.contains(&flag.name) && variable(flag.name).is_some());
    Ok(flags.map(|flag| flag.variable(PREFIX)).collect())
}

fn variables(values: &mut FlagValues, command: &str, ignored: &[String]) -> Outcome {
    let flags = [GLOBAL, if command == "endpoint" { endpoint::CLUSTER } else { &[] }].concat();
    for (name, value) in
        raw::variables().filter(|(name, _)| name.starts_with("ETCDCTL_") && !ignored.contains(name))
    {
        let flag = flags.iter().find(|flag| flag.is_offered() && flag.variable(PREFIX) == name);
        let field = [("environment-variable", name.as_str())];
        if stands_in() && flag.is_some_and(|flag| values.is_set(flag.name)) {
            let reason = "conflicting environment variable is shadowed by corresponding command-line flag (either unset \
                       environment variable or disable flag))";
            log::line("fatal", reason, &field);
            return Err(Failure::error(""));
        }
        let is_other_login = !stands_in() && OTHER_LOGINS.contains(&name.as_str());
        if flag.is_some() || is_other_login {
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

fn show(values: &FlagValues) {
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
