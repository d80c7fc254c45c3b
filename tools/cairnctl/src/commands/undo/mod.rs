// SPDX-License-Identifier: Apache-2.0
//! `undo`: brings keys back as they were, by new writes.
//!
//! Holds     1. nothing is written before the plan was shown and accepted;
//!           2. the command that continues a plan is printed before the first of several transactions.
//! Never     keeps a file: `--planned-at` makes the same plan again.

mod apply;
mod plan;

use super::{CommandAction, CommandSpec, Invocation, RANGE, backup::source::READ_FLAGS, kv, past};
use crate::{
    failure::{Failure, FailureCode, Outcome, until_signal},
    flags::{FlagSpec, FlagValues, joined, number, switch, text},
    json::{Array, Base64, Object},
    moment, print,
    report::{EventReporter, JSON},
};
use apply::UndoWriter;
use cairn_common::text::{counted, shell_word};
use plan::{UndoPlan, UndoStep};

const FLAGS: &[FlagSpec] = &[
    text("to", "", "The revision or time to revert to, such as \"10 min ago\""),
    RANGE[0],
    RANGE[1],
    switch("only-deleted", "Restore only deleted keys, and leave all others unchanged"),
    switch("dry-run", "Show what would change, and write nothing"),
    switch("yes", "Do not ask for confirmation").short('y'),
    number("planned-at", "0", "Resume an interrupted undo that was planned at this revision"),
    JSON,
    past::FULL,
    text("from", "", "Read the old keys from this backup or snapshot"),
];

pub(super) const COMMAND: CommandSpec = CommandSpec {
    name: "undo",
    arguments: "<key> [range_end] --to <revision or time> [options]",
    about: "Reverts a key or a prefix to an earlier revision or time, using new writes",
    flags: &joined::<12>(FLAGS, READ_FLAGS),
    run: CommandAction::Leaf(|call| Box::pin(undo(call))),
};

/// How many steps, and how many leases, a terminal gets.
const LINES_MAX: usize = 20;
/// The flags that say which cluster and which keys a command means. No secret is among them.
const REPEATED_FLAGS: [&str; 16] = [
    "context",
    "endpoints",
    "discovery-srv",
    "discovery-srv-name",
    "cacert",
    "cert",
    "key",
    "insecure-transport",
    "insecure-skip-tls-verify",
    "max-request-bytes",
    "prefix",
    "from-key",
    "only-deleted",
    "from",
    "identity-file",
    "line",
];

/// Returns an `undo` for the same keys of the same cluster as this command line.
pub(super) fn command_line(call: &Invocation, more: &str) -> String {
    let typed = |name: &str| call.values.typed(name).map(str::to_owned);
    let flag = |name: &str, value: String| match value.as_str() {
        "true" => format!("--{name}"),
        value => format!("--{name}={}", shell_word(value)),
    };
    let user = typed("user").map(|user| flag("user", user.split(':').next().unwrap_or_default().to_owned()));
    let flags = REPEATED_FLAGS.iter().filter_map(|name| Some(flag(name, typed(name)?))).chain(user);
    let keys = Vec::from_iter(call.arguments.iter().map(|key| crate::raw::shell_word(key))).join(" ");
    let flags = Vec::from_iter(flags.chain([more.to_owned()])).join(" ");
    if call.arguments.iter().any(|key| key.starts_with('-')) {
        format!("cairnctl undo {flags} -- {keys}")
    } else {
        format!("cairnctl undo {keys} {flags}")
    }
}

async fn undo(call: Invocation) -> Outcome {
    let values = &call.values;
    let report = EventReporter::new(&call.values)?;
    let keys = kv::interval(values, &call.arguments, "undo")?;
    let to = moment::of_flag(values, "to")?;
    if let Some(flag) = READ_FLAGS.iter().find(|flag| values.is_set(flag.name) && !values.is_set("from")) {
        return Err(Failure::arguments(format!("--{} needs --from", flag.name)));
    }
    let client = call.client().await?;
    let plan = UndoPlan::make(&client, values, keys, to).await?;
    let mut writer = UndoWriter::new(&client, values, &plan).await?;
    show(&call, &report, &plan, writer.is_atomic())?;
    if plan.steps.is_empty() || values.switch("dry-run") {
        return Ok(());
    }
    let resume_command =
        command_line(&call, &format!("--to={} --planned-at={} --yes", plan.to, plan.planned_at));
    confirm(values, &resume_command)?;
    if !writer.is_atomic() {
        let sentence = format!("After an interruption, this continues:\n  {resume_command}");
        report.event("writing", Object::new().optional("continue_with", &resume_command), &sentence)?;
    }
    let written = until_signal(writer.run()).await;
    let done = format!("{} of {}", writer.done, counted(plan.steps.len() as u64, "key"));
    written.map_err(|failure| {
        failure.and_line(format!("{done} are known to be back: continue with `{resume_command}`"))
    })?;
    finish(&call, &report, &plan, &writer)
}

fn show(call: &Invocation, report: &EventReporter, plan: &UndoPlan, is_atomic: bool) -> Outcome {
    let lines_max = if past::line_columns(call).is_some() { LINES_MAX } else { usize::MAX };
    for step in plan.steps.iter().take(lines_max) {
        let line = past::key_line(call, report.json, &step.change());
        print::write_or_fail(print::formatted_line(&line).as_bytes())?;
    }
    let mut lines = Vec::new();
    if plan.steps.len() > lines_max {
        lines.push(format!("… and {} more: --full shows them", plan.steps.len() - lines_max));
    }
    let count = |word: &str| plan.steps.iter().filter(|step| step.word() == word).count();
    let [restore, revert, delete] = ["restore", "revert", "delete"].map(count);
    lines.push(match plan.steps.len() {
        0 => format!("Nothing to undo: the keys are as they were at revision {}.", plan.to),
        _ => format!(
            "Back to revision {}: {restore} to restore, {revert} to revert, {delete} to delete.",
            plan.to
        ),
    });
    for (lease, keys) in plan.gone_leases.iter().take(lines_max) {
        lines.push(format!("Lease {lease:016x} is gone: {} without a lease.", counted(*keys, "key")));
    }
    if plan.gone_leases.len() > lines_max {
        lines.push(format!("… and {} more leases are gone.", plan.gone_leases.len() - lines_max));
    }
    if !plan.steps.is_empty() {
        lines.push(match is_atomic {
            true => "One transaction changes all of them, or none.".to_owned(),
            false => "That takes several transactions, so clients will see a part of it first.".to_owned(),
        });
    }
    let fields =
        Object::new().field("to", plan.to).field("planned_at", plan.planned_at).field("atomic", is_atomic);
    let fields = fields.field("restore", restore).field("revert", revert).field("delete", delete);
    let gone = plan.gone_leases.keys().map(|lease| format!("{lease:016x}"));
    report.event("planned", fields.optional("gone_leases", Array(gone)), &lines.join("\n"))
}

fn confirm(values: &FlagValues, resume_command: &str) -> Outcome {
    match if values.switch("yes") { Some(true) } else { print::confirm("Go on?")? } {
        Some(true) => Ok(()),
        Some(false) => Err(Failure::error("nothing was changed")),
        None => Err(Failure::arguments(format!(
            "nothing was changed, because there is no terminal to ask at: run `{resume_command}`"
        ))),
    }
}

fn finish(call: &Invocation, report: &EventReporter, plan: &UndoPlan, writer: &UndoWriter<'_>) -> Outcome {
    for lease in &writer.ended_leases {
        let sentence =
            format!("Lease {lease:016x} has ended meanwhile, so its keys came back without a lease.");
        report.event("lease-ended", Object::new().optional("lease", format!("{lease:016x}")), &sentence)?;
    }
    for UndoStep { key, .. } in &writer.changed {
        let sentence = format!("left     {}  changed after the plan", call.printer.display(key));
        report.event("left", Object::new().optional("key", Base64(key)), &sentence)?;
    }
    let fields = Object::new()
        .field("keys", writer.done)
        .field("left", writer.changed.len())
        .field("revision", writer.revision);
    let done = counted(writer.done as u64, "key");
    let revision = writer.revision;
    if writer.changed.is_empty() {
        return report.event(
            "undone",
            fields,
            &format!("Done: {done} as at revision {}, now at revision {revision}.", plan.to),
        );
    }
    report.event("incomplete", fields, &format!("Done for {done}."))?;
    let changed = counted(writer.changed.len() as u64, "key");
    let anew = command_line(call, &format!("--to={}", plan.to));
    Err(Failure::new(
        FailureCode::Different,
        format!("{changed} changed after the plan was made: for a new plan, run `{anew}`"),
    ))
}
