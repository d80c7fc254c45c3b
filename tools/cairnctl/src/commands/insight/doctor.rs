// SPDX-License-Identifier: Apache-2.0
//! `cairnctl doctor`: each cause of trouble, its measurements, and the next step.
//!
//! Owns      the form of a finding on a terminal.
//! Never     measures: the members have.

use super::{
    Invocation, check_usage, exit_with,
    layout::{headline, wrapped},
    print_json,
    source::{ClusterReport, FactsSource},
};
use crate::{failure::Outcome, print};
use cairn_insight::diagnosis::{Diagnosis, Finding};
use serde::Serialize;

const CHECKED: &str = "The quorum, links, disks, the quota, settings, alarms, clocks, certificates, clients and watchers show no trouble.";

#[derive(Serialize)]
struct DoctorReport<'a> {
    #[serde(flatten)]
    diagnosis: &'a Diagnosis,
    note: Option<&'a str>,
}

pub(super) async fn run(call: Invocation) -> Outcome {
    let is_json = check_usage(&call, 0)?;
    let ClusterReport { diagnosis, note, .. } = FactsSource::new(&call.values)?.report().await?;
    if is_json {
        print_json(&DoctorReport { diagnosis: &diagnosis, note })?;
    } else {
        let last = note.or(diagnosis.findings.is_empty().then_some(CHECKED));
        print::write(
            (describe(&diagnosis) + &last.map(|text| format!("\n{}", wrapped("", text))).unwrap_or_default())
                .as_bytes(),
        )?;
    }
    exit_with(diagnosis.severity)
}

pub(super) fn describe(diagnosis: &Diagnosis) -> String {
    let mut paragraphs = Vec::new();
    if diagnosis.findings.is_empty() {
        paragraphs.push(headline(diagnosis.severity, &diagnosis.verdict));
    }
    for finding in &diagnosis.findings {
        paragraphs.push(headline(finding.severity, &finding.cause) + &details(finding));
    }
    for notice in &diagnosis.notices {
        paragraphs.push(wrapped("Notice: ", &notice.cause) + &details(notice));
    }
    paragraphs.join("\n")
}

fn details(finding: &Finding) -> String {
    let measurements: String =
        finding.measurements.iter().map(|measurement| wrapped("  - ", measurement)).collect();
    measurements + &wrapped("  Next: ", &finding.next_step)
}
