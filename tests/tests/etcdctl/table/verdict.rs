// SPDX-License-Identifier: Apache-2.0
//! The verdict on each cell, and the printed table.
//!
//! Owns      the list of cells that ours need not pass.
//! Holds     ours must succeed in every try of every cell, however lucky etcd's was. An excuse lifts that only while
//!           etcd's fails a try of the same cell.
//! Never     passes a cell without tries.

use std::fmt::Write as _;

use super::rows::Row;
use super::{Fault, Subject};
use crate::etcdctl::process::Outcome;

const COLUMNS: usize = 80;

/// Cells in which etcd's tool or proxy cannot succeed either.
struct Excuse {
    rows: &'static [&'static str],
    faults: &'static [Fault],
    proxy: bool,
    /// True if success is a matter of luck on both sides. A comparison would then fail by chance, so there is none.
    luck: bool,
    reason: &'static str,
}

const EXCUSES: &[Excuse] = &[Excuse {
    rows: &["move-leader"],
    faults: Fault::ALL,
    proxy: true,
    luck: true,
    reason: "the client needs two calls in a row to reach the leader",
}];

/// The result of one try.
pub(super) struct Record {
    pub row: &'static str,
    pub fault: Fault,
    pub subject: Subject,
    pub outcome: Outcome,
}

pub(super) struct Table<'a> {
    pub rows: &'a [&'static Row],
    pub faults: &'a [Fault],
    /// etcd's comes first.
    pub subjects: Vec<Subject>,
    pub records: &'a [Record],
}

#[derive(Clone, Copy)]
struct Tally {
    passed: usize,
    tries: usize,
}

impl Tally {
    fn is_perfect(self) -> bool {
        self.tries > 0 && self.passed == self.tries
    }
}

impl Table<'_> {
    /// Returns a line for each cell in which ours fails, with the first cause.
    pub(super) fn faults_of_ours(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (row, fault) in self.cells() {
            for &subject in self.subjects[1..].iter().filter(|subject| !self.passes(row, fault, **subject)) {
                lines.push(self.cause(row, fault, subject));
            }
        }
        lines
    }

    /// Returns a line for each cell in which etcd's fails a try, with the first cause.
    pub(super) fn faults_of_etcd(&self) -> Vec<String> {
        let failed =
            self.cells().filter(|(row, fault)| !self.tally(row, *fault, self.subjects[0]).is_perfect());
        failed.map(|(row, fault)| self.cause(row, fault, self.subjects[0])).collect()
    }

    pub(super) fn text(&self) -> String {
        let subjects: Vec<&str> = self.subjects.iter().map(|subject| subject.name()).collect();
        let mut lines = vec![format!("Tries that succeed: {}", subjects.join(" / "))];
        let heads = self.faults.iter().map(|fault| fault.name().to_owned());
        lines.push(line("command", "of", heads));
        for row in self.rows {
            let tries = self.tally(row.name, self.faults[0], self.subjects[0]).tries;
            let cells = self.faults.iter().map(|fault| self.cell(row.name, *fault));
            lines.push(line(row.name, &tries.to_string(), cells));
        }
        lines.push("! ours fails   * excused   ~ luck on both sides, not compared".to_owned());
        for excuse in EXCUSES.iter().filter(|excuse| excuse.proxy == self.subjects[0].is_proxy()) {
            let mark = if excuse.luck { '~' } else { '*' };
            for row in self.rows.iter().filter(|row| excuse.rows.contains(&row.name)) {
                lines.push(format!("{mark} {}: {}", row.name, excuse.reason));
            }
        }
        assert!(lines.iter().all(|line| line.len() <= COLUMNS), "a line is too long: {lines:#?}");
        lines.join("\n")
    }

    fn cells(&self) -> impl Iterator<Item = (&'static str, Fault)> {
        self.faults.iter().flat_map(|fault| self.rows.iter().map(|row| (row.name, *fault)))
    }

    fn tries(&self, row: &str, fault: Fault, subject: Subject) -> impl Iterator<Item = &Outcome> {
        let same =
            move |record: &&Record| record.row == row && (record.fault, record.subject) == (fault, subject);
        self.records.iter().filter(same).map(|record| &record.outcome)
    }

    fn tally(&self, row: &str, fault: Fault, subject: Subject) -> Tally {
        let passed = self.tries(row, fault, subject).filter(|outcome| outcome.is_ok()).count();
        Tally { passed, tries: self.tries(row, fault, subject).count() }
    }

    fn excuse(&self, row: &str, fault: Fault) -> Option<&'static Excuse> {
        let proxy = self.subjects[0].is_proxy();
        EXCUSES.iter().find(|e| e.proxy == proxy && e.rows.contains(&row) && e.faults.contains(&fault))
    }

    fn passes(&self, row: &str, fault: Fault, subject: Subject) -> bool {
        let theirs = self.tally(row, fault, self.subjects[0]);
        let ours = self.tally(row, fault, subject);
        let excused = self.excuse(row, fault).is_some_and(|excuse| excuse.luck || !theirs.is_perfect());
        ours.is_perfect() || (excused && ours.tries > 0 && theirs.tries > 0)
    }

    fn cell(&self, row: &str, fault: Fault) -> String {
        let counts = self.subjects.iter().map(|subject| self.tally(row, fault, *subject).passed.to_string());
        let mark = match self.excuse(row, fault) {
            _ if self.subjects[1..].iter().any(|subject| !self.passes(row, fault, *subject)) => "!",
            Some(excuse) if excuse.luck => "~",
            Some(_) => "*",
            None => "",
        };
        counts.collect::<Vec<_>>().join("/") + mark
    }

    fn cause(&self, row: &str, fault: Fault, subject: Subject) -> String {
        let failure = self.tries(row, fault, subject).find_map(|outcome| outcome.as_ref().err());
        let cause = failure.map_or("no try".to_owned(), ToString::to_string);
        format!("{}, {}, {row}: {cause}", subject.name(), fault.name())
    }
}

fn line(name: &str, tries: &str, cells: impl Iterator<Item = String>) -> String {
    let mut line = format!("{name:<23}{tries:>2}");
    for cell in cells {
        write!(line, "  {cell:<7}").expect("a string takes text");
    }
    line.trim_end().to_owned()
}
