// SPDX-License-Identifier: Apache-2.0
//! The commands that report on a cluster's health: `status`, `doctor`, `top`, `du` and `audit`.
//!
//! Owns      their flags, their JSON, and the exit code of a diagnosis.
//! Holds     none of them changes the cluster.
//! Never     evaluates the diagnostic data: `cairn-insight` does, for the console too.

mod audit;
mod disk_test;
mod doctor;
mod du;
mod layout;
mod source;
mod status;
mod top;
mod top_screen;

use super::{CommandAction, CommandSpec, Invocation};
use crate::{
    failure::{Failure, FailureCode, Outcome},
    flags::{FlagKind, FlagSpec, duration, number, switch, text},
    print,
    report::{EventReporter, JSON},
};
use cairn_insight::diagnosis::Severity;
use serde::Serialize;
use tonic::{Code, Status};

pub(super) const STATUS: CommandSpec = CommandSpec {
    name: "status",
    arguments: "",
    about: "Shows the cluster's health on one screen, and what to do about problems",
    flags: &[JSON],
    run: CommandAction::Leaf(|call| Box::pin(status::run(call))),
};

pub(crate) const DOCTOR: CommandSpec = CommandSpec {
    name: "doctor",
    arguments: "",
    about: "Diagnoses cluster problems, or tests a disk before installation",
    flags: &[JSON, text("data-dir", "", "Test the disk of this directory instead of diagnosing a cluster")],
    run: CommandAction::Leaf(|call| {
        if call.values.is_set("data-dir") {
            Box::pin(async move { disk_test::run(&call) })
        } else {
            Box::pin(doctor::run(call))
        }
    }),
};

pub(crate) const TOP: CommandSpec = CommandSpec {
    name: "top",
    arguments: "",
    about: "Shows the live request load by user, address, method and prefix",
    flags: &[
        JSON,
        duration("interval", "2s", "Refresh interval"),
        switch("once", "Print one screen and exit, as when the output is piped"),
    ],
    run: CommandAction::Leaf(|call| Box::pin(top::run(call))),
};

pub(crate) const DU: CommandSpec = CommandSpec {
    name: "du",
    arguments: "[prefix]",
    about: "Shows space usage by prefix, as a tree: keys, live bytes and history",
    flags: &[
        JSON,
        number("depth", "2", "Slash-separated levels to show below the prefix, from 1 to 4"),
        number("top", "8", "Show the N largest entries per level, from 1 to 200"),
        switch("live-only", "Skip the history, which the member has to read from disk"),
    ],
    run: CommandAction::Leaf(|call| Box::pin(du::run(call))),
};

pub(crate) const AUDIT: CommandSpec = CommandSpec {
    name: "audit",
    arguments: "<key>",
    about: "Searches the audit logs for who changed or deleted a key, and when",
    flags: &[
        JSON,
        switch("deleted", "Show only deletions"),
        switch("prefix", "All keys that begin with <key>"),
        number("limit", "20", "Show the N most recent records, from 1 to 1000"),
        text("since", "", "Ignore audit log gaps before this time, such as \"2 hours ago\""),
        FlagSpec::new(
            "files",
            FlagKind::List,
            "",
            "Search these audit log files instead of querying a cluster",
        ),
    ],
    run: CommandAction::Leaf(|call| Box::pin(audit::run(call))),
};

/// Returns whether the user wants JSON.
///
/// # Errors
/// If the command has arguments that it does not take, or a format that it does not have.
pub(super) fn check_usage(call: &Invocation, arguments_max: usize) -> Outcome<bool> {
    if let Some(surplus) = call.arguments.get(arguments_max) {
        return Err(Failure::usage(format!(
            "unexpected argument {}",
            crate::text::quoted(surplus.as_bytes())
        )));
    }
    Ok(EventReporter::new(&call.values)?.json)
}

/// Returns the number of a flag, which must be from 1 to `max`.
fn bounded_flag(call: &Invocation, name: &str, max: u32) -> Outcome<u32> {
    let number = u32::try_from(call.values.number(name)).ok().filter(|number| (1..=max).contains(number));
    number.ok_or_else(|| Failure::arguments(format!("--{name} must be from 1 to {max}")))
}

pub(super) fn print_json(value: &impl Serialize) -> Outcome {
    print::line(cairn_common::syntax::escape_hidden_in_json(
        serde_json::to_string(value).expect("the keys of maps are texts"),
    ))
}

/// Ends a command that has printed its diagnosis.
fn exit_with(severity: Severity) -> Outcome {
    match severity {
        Severity::Healthy => Ok(()),
        Severity::Warning => Err(Failure::new(FailureCode::Warning, "")),
        _ => Err(Failure::new(FailureCode::Critical, "")),
    }
}

/// Explains the refusal of a server that lacks Cairn's own service.
fn explain(status: Status) -> Failure {
    match status.code() {
        Code::Unimplemented => Failure::error("this server is etcd or an older Cairn, and cannot tell that"),
        _ => status.into(),
    }
}
