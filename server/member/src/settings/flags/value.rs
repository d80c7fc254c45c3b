// SPDX-License-Identifier: Apache-2.0
//! The types that the value of a flag or of a cluster setting can have.
//!
//! Owns      the conversion from text, in Go's syntax, to each of them.

use super::row::Flag;
use cairn_common::syntax::{parse_bool, parse_duration_ns, parse_int, parse_list, parse_uint};
use std::{path::PathBuf, time::Duration};

/// A well-formed value does not fit the type of its field. A negative duration is an example.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
#[error("--{name}={text} is out of range")]
pub struct FlagRangeError {
    name: &'static str,
    text: String,
}

/// A type that a row of the flag table or of the setting table can name.
pub(crate) trait FromText: Sized {
    fn from_text(text: &str) -> Option<Self>;
}

/// Parses the given value of a flag, or else its default.
pub(super) fn parse_flag<'a, T: FromText>(
    flag: &Flag,
    given: impl Fn(&str) -> Option<&'a str>,
) -> Result<T, FlagRangeError> {
    let text = given(flag.name).unwrap_or(flag.default);
    T::from_text(text).ok_or_else(|| FlagRangeError { name: flag.name, text: text.to_owned() })
}

impl FromText for bool {
    fn from_text(text: &str) -> Option<Self> {
        parse_bool(text)
    }
}

impl FromText for i64 {
    fn from_text(text: &str) -> Option<Self> {
        parse_int(text)
    }
}

impl FromText for u64 {
    fn from_text(text: &str) -> Option<Self> {
        parse_uint(text)
    }
}

impl FromText for u32 {
    fn from_text(text: &str) -> Option<Self> {
        parse_uint(text)?.try_into().ok()
    }
}

impl FromText for usize {
    fn from_text(text: &str) -> Option<Self> {
        parse_uint(text)?.try_into().ok()
    }
}

impl FromText for Duration {
    fn from_text(text: &str) -> Option<Self> {
        let ns = parse_duration_ns(text)?;
        u64::try_from(ns).ok().map(Duration::from_nanos)
    }
}

impl FromText for String {
    fn from_text(text: &str) -> Option<Self> {
        Some(text.to_owned())
    }
}

impl FromText for Vec<String> {
    fn from_text(text: &str) -> Option<Self> {
        Some(parse_list(text))
    }
}

/// An empty text means that there is no path.
impl FromText for Option<PathBuf> {
    fn from_text(text: &str) -> Option<Self> {
        let path = (!text.is_empty()).then(|| PathBuf::from(text));
        Some(path)
    }
}
