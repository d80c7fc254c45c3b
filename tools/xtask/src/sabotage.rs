// SPDX-License-Identifier: Apache-2.0
//! `cargo xtask sabotage [NAME]`: runs the tests that must catch the planted mistakes, and prints a table of the
//! results.
//!
//! Owns      the lists of mistakes in the sources, the reading of the lines `sabotage: …` that the tests print, and
//!           the table.
//! Holds     1. a listed mistake that no test searched for counts as not caught;
//!           2. a list that cannot be read, or is too short, is a failure.
//! Never     plants a mistake itself.

pub mod first_tier;

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use crate::programs::cargo_with_lints;
use crate::runner::{self, at};
use crate::{Outcome, TaskError, root};

/// The files that list mistakes, and the least number in each.
const LISTS: &[(&str, usize)] = &[
    ("engine/src/mutants.rs", 25),
    ("engine/mvcc/src/mutants.rs", 3),
    ("server/core/src/mutants.rs", 24),
    ("tools/backup/src/mutants.rs", 8),
];

/// The environment variable that makes tests search for all mistakes, with as many seeds as needed.
const ALL: (&str, &str) = ("CAIRN_MUTANTS", "all");

/// The environment variable that limits tests to one mistake.
const ONLY: &str = "CAIRN_MUTANT";

/// One search for one mistake.
#[derive(Clone, PartialEq, Eq, Debug)]
struct MutantSearch {
    mistake: String,
    by: String,
    seconds: String,
    /// The place where the mistake showed. `None` if it did not.
    location: Option<String>,
}

/// Printed by a test whose search found nothing.
const NOT_CAUGHT: &str = "NOT CAUGHT";

/// Searches for all mistakes, or for the named one. Returns true if every search caught its mistake.
pub fn run(only: Option<&str>) -> Outcome<bool> {
    let root = root();
    let listed = names(&root)?;
    let mut command = cargo_with_lints(
        &root,
        &["test", "--no-fail-fast", "--test=storage", "--test=mutants", "--test=model"],
    );
    command.args(["--", "--include-ignored", "--nocapture", "--test-threads=1", "mistake"]);
    command.env(ALL.0, ALL.1);
    if let Some(name) = only {
        command.env(ONLY, name);
    }
    let ran = runner::tests(&root, command)?;
    let searches = ran.sabotage.iter().map(|line| MutantSearch::parse(line)).collect::<Outcome<Vec<_>>>()?;
    if let (Some(name), true) = (only, searches.is_empty()) {
        return Err(TaskError::Usage(format!(
            "no mistake is called {name:?}; there are:\n{}",
            listed.join("\n")
        )));
    }
    let wanted: Vec<&str> =
        listed.iter().map(String::as_str).filter(|n| only.is_none_or(|o| o == *n)).collect();
    print!("{}", table(&wanted, &searches));
    let missed = missed(&wanted, &searches);
    println!("{} mistakes, {} not caught", mistakes(&wanted, &searches).len(), missed.len());
    Ok(missed.is_empty() && ran.counts.failed == 0)
}

/// Returns the names in all lists.
///
/// # Errors
/// If a list is missing in its source, or shorter than its least length.
pub fn names(root: &Path) -> Outcome<Vec<String>> {
    let mut all = Vec::new();
    for &(list, least) in LISTS {
        all.extend(names_of(root, list, least)?);
    }
    Ok(all)
}

fn names_of(root: &Path, list: &str, least: usize) -> Outcome<Vec<String>> {
    let path = root.join(list);
    let names = names_in(&fs::read_to_string(&path).map_err(|e| at(&path, &e))?);
    if names.len() < least {
        return Err(TaskError::Malformed(format!("{list}: {} mistakes, not {least}", names.len())));
    }
    Ok(names)
}

/// Returns the first string of each pair in the constant `ALL`.
fn names_in(source: &str) -> Vec<String> {
    let list = source.split_once("pub const ALL:").map_or("", |(_, rest)| rest);
    let list = list.split_once("];").map_or("", |(list, _)| list);
    let pairs = list.split('(').skip(1);
    pairs
        .filter_map(|pair| pair.trim_start().strip_prefix('"')?.split('"').next().map(str::to_owned))
        .collect()
}

impl MutantSearch {
    fn parse(line: &str) -> Outcome<MutantSearch> {
        let cells: Vec<&str> = line.split('\t').collect();
        let [mistake, by, seconds, location] = cells.as_slice() else {
            return Err(TaskError::Malformed(format!("four cells, not {line:?}")));
        };
        let location = (*location != NOT_CAUGHT).then(|| (*location).to_owned());
        Ok(MutantSearch {
            mistake: (*mistake).to_owned(),
            by: (*by).to_owned(),
            seconds: (*seconds).to_owned(),
            location,
        })
    }
}

/// Returns the listed mistakes in their order, then those that only tests name.
fn mistakes<'a>(listed: &[&'a str], searches: &'a [MutantSearch]) -> Vec<&'a str> {
    let mut all = listed.to_vec();
    for search in searches {
        if !all.contains(&search.mistake.as_str()) {
            all.push(&search.mistake);
        }
    }
    all
}

/// Returns the mistakes that a search missed, or that no test searched for.
fn missed<'a>(listed: &[&'a str], searches: &'a [MutantSearch]) -> Vec<&'a str> {
    let caught = |name: &str| {
        let mut of = searches.iter().filter(|search| search.mistake == name).peekable();
        of.peek().is_some() && of.all(|search| search.location.is_some())
    };
    mistakes(listed, searches).into_iter().filter(|name| !caught(name)).collect()
}

/// Formats one line for each search, grouped by mistake.
fn table(listed: &[&str], searches: &[MutantSearch]) -> String {
    let mut rows = vec![["mistake", "caught by", "seconds", "first seen"].map(str::to_owned)];
    for name in mistakes(listed, searches) {
        let mut was_searched = false;
        for search in searches.iter().filter(|search| search.mistake == name) {
            was_searched = true;
            let location = search.location.as_deref().unwrap_or(NOT_CAUGHT);
            rows.push([name, &search.by, &search.seconds, location].map(str::to_owned));
        }
        if !was_searched {
            rows.push([name, "-", "-", NOT_CAUGHT].map(str::to_owned));
        }
    }
    let width = |cell: usize| rows.iter().map(|row| row[cell].chars().count()).max().unwrap_or(0);
    let name = width(0);
    let by = width(1);
    let seconds = width(2);
    let mut out = String::new();
    for [mistake, who, took, location] in &rows {
        let location: String = location.chars().take(LOCATION_CHARS_MAX).collect();
        writeln!(out, "{mistake:<name$}  {who:<by$}  {took:>seconds$}  {location}")
            .expect("a string takes all that is written");
    }
    out
}

/// Most characters shown of a location. The test's own output has all of it.
const LOCATION_CHARS_MAX: usize = 120;

#[cfg(test)]
mod tests {
    use super::*;

    fn searches(lines: &[&str]) -> Vec<MutantSearch> {
        lines.iter().map(|line| MutantSearch::parse(line).expect("four cells")).collect()
    }

    #[test]
    fn the_list_is_read_as_it_stands_in_the_source() {
        let source = "x (\"no\", \"\")\npub const ALL: &[(&str, &str)] = &[\n    (\"a-b\", \"one\"),\n    (\n        \"c\",\n        \"two\",\n    ),\n];\n(\"d\", 1)";
        assert_eq!(names_in(source), ["a-b", "c"]);
        let names = names(&root()).expect("the list is read");
        assert!(names.contains(&"wal-sync-skipped".to_owned()), "{names:?}");
    }

    #[test]
    fn what_nobody_looked_for_and_what_one_search_missed_is_not_caught() {
        let searches = searches(&[
            "a\tx\t1.0\tseed 1",
            "b\tx\t1.0\tseed 2",
            "b\ty\t2.0\tNOT CAUGHT",
            "h\tz\t0.1\tseed 3",
        ]);
        assert_eq!(missed(&["a", "b", "c"], &searches), ["b", "c"]);
        assert_eq!(missed(&["a"], &searches[..1]), [""; 0]);
        MutantSearch::parse("a\tb").expect_err("two cells");
    }

    #[test]
    fn the_table_has_a_line_for_each_search() {
        let text = table(&["a", "c"], &searches(&["a\tcrash\t12.5\tseed 1", "hh\tsim\t0.1\tseed 3"]));
        let lines = [
            "mistake  caught by  seconds  first seen",
            "a        crash         12.5  seed 1",
            "c        -                -  NOT CAUGHT",
            "hh       sim            0.1  seed 3",
        ];
        assert_eq!(text.lines().collect::<Vec<_>>(), lines);
    }
}
