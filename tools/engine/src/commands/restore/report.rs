// SPDX-License-Identifier: Apache-2.0
//! What a restore has made or would make, and how each command prints that.

use cairn_common::text::{grouped, shell_word};
use cairn_restore::{Accepted, Plan};
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::cli::RestoreArgs;
use crate::commands::founding::NewCluster;
use crate::commands::next_step;
use crate::outcome::Outcome;
use crate::output::{FactList, Output};

#[derive(Default)]
pub struct RestoreReport {
    /// It is `None` after a dry run, and if the restored member is the one that was copied.
    pub cluster: Option<NewCluster>,
    /// Only a dry run has it.
    pub plan: Option<Plan>,
    /// The last lines for people.
    pub closing: Vec<String>,
    pub(super) facts: FactList,
    pub(super) warnings: Vec<String>,
    /// The flags of `cairn` for a recovered member.
    pub(super) start_flags: Vec<String>,
    /// The accepted losses, for people.
    notices: Vec<String>,
    fields: Map<String, Value>,
}

impl RestoreReport {
    /// Begins a report with `facts` for people, and `fields` for JSON.
    pub(super) fn new(facts: FactList, fields: &impl Serialize) -> RestoreReport {
        let fields = match to_json(fields) {
            Value::Object(fields) => fields,
            _ => Map::new(),
        };
        RestoreReport { facts, fields, ..RestoreReport::default() }
    }

    pub(super) fn of_plan(plan: Plan, fields: Value) -> RestoreReport {
        let losses = [plan.losses.clone(), plan.choose_users(false).losses].concat();
        let mut report = RestoreReport::new(FactList(plan.facts.clone()), &fields);
        report.add_field("plan", &json!({ "facts": plan.facts, "end": plan.end, "losses": losses }));
        report.closing.extend(losses.iter().map(|loss| format!("{}\n", loss.with_remedy())));
        report.closing.push("nothing was written: this is only the plan".to_owned());
        report.plan = Some(plan);
        report
    }

    /// Adds what all kinds of sources have in common.
    pub(super) fn of_member(mut self, accepted: &Accepted, member: &RestoreArgs) -> RestoreReport {
        self.add_accepted(accepted);
        let dir = member.dir.display().to_string();
        if let Some(by) = member.bump_revision {
            self.facts.add("revisions", format!("{} are skipped and compacted", grouped(by.get())));
            self.add_field("bump_revision", &by);
        }
        if let Some(cluster) = &self.cluster {
            cluster.facts(&mut self.facts);
            self.fields.insert("new_cluster".to_owned(), to_json(cluster));
        }
        let mut lines = Vec::new();
        let mut verb = "restored";
        if !self.start_flags.is_empty() {
            let flags = Vec::from_iter(self.start_flags.iter().map(|flag| shell_word(flag)));
            lines.push("Make all new members from the same directories and with the same flags.".to_owned());
            lines.push(
                "Check the client URLs below, and add the old member's other flags, such as TLS:".to_owned(),
            );
            lines.push(format!("  cairn {}\n", flags.join(" \\\n    ")));
            self.fields.insert("start_flags".to_owned(), to_json(&self.start_flags));
            verb = "recovered";
        }
        lines.push(format!("{verb} to {dir}: {}", next_step(&member.dir)));
        self.closing.splice(0..0, lines);
        self
    }

    pub fn add_accepted(&mut self, accepted: &Accepted) {
        if !accepted.losses().is_empty() {
            self.notices = accepted.notices();
            self.add_field("accepted_losses", &accepted.losses());
        }
    }

    pub fn add_field(&mut self, name: &str, value: &impl Serialize) {
        self.fields.insert(name.to_owned(), to_json(value));
    }

    pub(crate) fn print(self, output: &mut Output) -> Outcome<()> {
        for warning in &self.warnings {
            eprintln!("{warning}");
        }
        if output.json {
            return output.json(&self.fields);
        }
        self.facts.print(output)?;
        output.line("")?;
        self.notices.iter().try_for_each(|notice| output.line(&format!("{notice}\n")))?;
        self.closing.iter().try_for_each(|line| output.line(line))
    }
}

pub(super) fn to_json(value: &impl Serialize) -> Value {
    serde_json::to_value(value).expect("its keys are texts")
}
