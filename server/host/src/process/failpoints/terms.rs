// SPDX-License-Identifier: Apache-2.0
//! The terms of gofail: `2*sleep(100)->50.0%panic("now")->off`.
//!
//! Holds     unsupported terms are refused. These are `break`, which would call a debugger, a `sleep` without a time,
//!           and a count before a probability, because gofail also counts the times when the probability skips the
//!           action.

use cairn_common::syntax::parse_duration_ns;
use cairn_engine::failpoints::{FailAction, FailTerm};
use std::time::Duration;

/// What is wrong with a term.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct TermError(String);

/// Parses a chain of terms.
///
/// # Errors
/// Says what is wrong with the first bad term.
pub(super) fn read(text: &str) -> Result<Vec<FailTerm>, TermError> {
    let mut chain = Vec::new();
    let mut rest = text;
    loop {
        let (term, after) = term(rest)?;
        chain.push(term);
        if after.is_empty() {
            return Ok(chain);
        }
        rest = after
            .strip_prefix("->")
            .ok_or_else(|| TermError(format!("{after:?} does not begin with \"->\"")))?;
    }
}

/// Parses `[P%][N*]act[(value)]`. Returns the term and the rest of the text.
fn term(text: &str) -> Result<(FailTerm, &str), TermError> {
    let mut percent = None;
    let mut times = None;
    let mut rest = text;
    loop {
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, after) = rest.split_at(end);
        if number.is_empty() {
            break;
        }
        let wrong = || TermError(format!("{number:?} is not a number before {after:?}"));
        match after.chars().next() {
            Some('%') if percent.is_none() && times.is_none() => {
                percent = Some(number.parse().map_err(|_| wrong())?)
            }
            Some('*') if times.is_none() => times = Some(number.parse().map_err(|_| wrong())?),
            Some('%' | '*') => {
                return Err(TermError("one chance at most, and one count behind it".to_owned()));
            }
            _ => return Err(wrong()),
        }
        rest = &after[1..];
    }
    let acts = ["off", "return", "sleep", "panic", "print"];
    let act = acts.into_iter().find(|act| rest.starts_with(act));
    let act = act.ok_or_else(|| TermError(format!("{rest:?} begins with none of {}", acts.join(", "))))?;
    let (value, after) = value(&rest[act.len()..])?;
    let act = match (act, value) {
        ("off", _) => FailAction::Off,
        ("return", value) => FailAction::Return(value.unwrap_or_default()),
        ("sleep", value) => FailAction::Sleep(time(&value.unwrap_or_default())?),
        ("panic", value) => FailAction::Panic(value),
        (_, _) => FailAction::Print,
    };
    Ok((FailTerm { percent, times, act }, after))
}

/// Parses `("text")`, `(7)`, `(true)`, `()` or nothing. Returns the value and the rest of the text.
fn value(text: &str) -> Result<(Option<String>, &str), TermError> {
    let Some(inner) = text.strip_prefix('(') else { return Ok((None, text)) };
    let open = || TermError(format!("{text:?} is not closed"));
    if let Some(quoted) = inner.strip_prefix('"') {
        let mut value = String::new();
        let mut chars = quoted.char_indices();
        while let Some((at, c)) = chars.next() {
            match c {
                '"' => {
                    let after = quoted[at + 1..].strip_prefix(')').ok_or_else(open)?;
                    return Ok((Some(value), after));
                }
                '\\' => match chars.next() {
                    Some((_, c @ ('"' | '\\'))) => value.push(c),
                    _ => return Err(TermError(format!("{text:?} has an escape other than \\\" and \\\\"))),
                },
                c => value.push(c),
            }
        }
        return Err(open());
    }
    let (value, after) = inner.split_once(')').ok_or_else(open)?;
    match value {
        "" => Ok((None, after)),
        value if value.parse::<i64>().is_ok() || matches!(value, "true" | "false") => {
            Ok((Some(value.to_owned()), after))
        }
        value => Err(TermError(format!("{value:?} is neither quoted, a number nor true or false"))),
    }
}

/// Parses milliseconds, or a duration in Go's syntax.
fn time(value: &str) -> Result<Duration, TermError> {
    if let Ok(ms) = value.parse() {
        return Ok(Duration::from_millis(ms));
    }
    let ns = parse_duration_ns(value).and_then(|ns| u64::try_from(ns).ok());
    ns.map(Duration::from_nanos).ok_or_else(|| TermError(format!("sleep({value}) has no time")))
}
