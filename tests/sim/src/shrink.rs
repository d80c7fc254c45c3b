// SPDX-License-Identifier: Apache-2.0
//! Reduces a failing run to a short run that also fails.
//!
//! Owns      the search for unnecessary steps. Each step has its own random numbers, so the others do the same
//!           without it.
//! Holds     the result is a run that fails.
//! Never     runs forever: the number of runs is bounded.

use std::fmt::Write as _;

/// The most runs in one search.
const RUNS_MAX: usize = 400;

/// Removes steps while the run still fails. `fails` runs only the given steps, and returns the failure. Returns
/// `None` if even the run with all steps does not fail.
pub fn shrink<V>(steps: Vec<u64>, mut fails: impl FnMut(&[u64]) -> Option<V>) -> Option<(Vec<u64>, V)> {
    let mut remaining = steps;
    let mut found = fails(&remaining)?;
    let mut runs = 1;
    let mut part = remaining.len().div_ceil(2);
    while part > 0 && runs < RUNS_MAX {
        let mut at = 0;
        while at < remaining.len() && runs < RUNS_MAX {
            let end = (at + part).min(remaining.len());
            let without = [&remaining[..at], &remaining[end..]].concat();
            runs += 1;
            match fails(&without) {
                Some(other) => (remaining, found) = (without, other),
                None => at = end,
            }
        }
        part /= 2;
    }
    Some((remaining, found))
}

/// Formats steps as `3,7-9`.
pub fn listed(steps: &[u64]) -> String {
    let mut out = String::new();
    for run in steps.chunk_by(|a, b| a + 1 == *b) {
        let comma = if out.is_empty() { "" } else { "," };
        match run {
            [one] => write!(out, "{comma}{one}"),
            _ => write!(out, "{comma}{}-{}", run[0], run[run.len() - 1]),
        }
        .expect("a string takes all that is written");
    }
    out
}

/// Parses the output of [`listed`].
///
/// # Errors
/// The part that is not a number.
pub fn read(list: &str) -> Result<Vec<u64>, ParseStepError> {
    let number =
        |text: &str| text.parse::<u64>().map_err(|source| ParseStepError { text: text.to_owned(), source });
    let mut steps = Vec::new();
    for part in list.split(',').filter(|part| !part.is_empty()) {
        match part.split_once('-') {
            None => steps.push(number(part)?),
            Some((from, to)) => steps.extend(number(from)?..=number(to)?),
        }
    }
    Ok(steps)
}

/// A part of a list of steps that is not a number.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("step {text:?}: {source}")]
pub struct ParseStepError {
    text: String,
    source: std::num::ParseIntError,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_left_is_what_it_takes_to_fail() {
        let fails = |steps: &[u64]| [17, 40, 41].iter().all(|s| steps.contains(s)).then_some(steps.len());
        assert_eq!(shrink((0..1000).collect(), fails), Some((vec![17, 40, 41], 3)));
        assert_eq!(shrink((0..40).collect(), fails), None);
    }

    #[test]
    fn a_list_of_steps_comes_back() {
        let steps = vec![1, 2, 3, 9, 11, 12];
        assert_eq!(listed(&steps), "1-3,9,11-12");
        assert_eq!(read("1-3,9,11-12").expect("a list"), steps);
        assert_eq!(read("").expect("none"), [0; 0]);
        read("x").expect_err("no number");
    }
}
