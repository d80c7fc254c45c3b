// SPDX-License-Identifier: Apache-2.0
//! What every comparison reports as JSON.
//!
//! Owns      the fields that all these reports have.
//! Holds     such a field has the same name and meaning in every report.
//! Never     measures or judges.

use serde_json::{Value, json};

use crate::load::FailureCounts;
use crate::presets::single::Others;
use crate::request::DataShape;
use crate::table::Goal;

/// The conditions of a run, and its verdicts.
pub struct Head<'a> {
    pub shape: &'a DataShape,
    pub pinned: bool,
    pub goals: &'a [Goal],
    pub others: Others,
    pub failures: &'a FailureCounts,
}

impl Head<'_> {
    /// Adds the common fields to the object with a command's own figures.
    pub fn with(self, mut report: Value) -> Value {
        report["keys"] = json!(self.shape.keys);
        report["key_bytes"] = json!(self.shape.key_bytes);
        report["value_bytes"] = json!(self.shape.value_bytes);
        report["pinned"] = json!(self.pinned);
        report["goals"] = json!(goals_json(self.goals));
        report["others_busy"] = json!(self.others.most);
        report["failed"] = json!(self.failures.count);
        report["failures"] = json!(self.failures.reasons);
        report
    }
}

fn goals_json(goals: &[Goal]) -> Vec<Value> {
    let goal = |goal: &Goal| {
        json!({
            "name": goal.name,
            "value": goal.value,
            "target": goal.target(),
            "verdict": goal.status_word(),
        })
    };
    goals.iter().map(goal).collect()
}
