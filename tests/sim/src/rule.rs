// SPDX-License-Identifier: Apache-2.0
//! The error of a check that compares a run with the rules.
//!
//! Owns      the description of a broken rule, for the person who repeats the run.
//! Never     is parsed, or handled: the run ends.

/// A rule that a run broke.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{0}")]
pub struct RuleError(String);

impl RuleError {
    pub(crate) fn new(what: impl ToString) -> RuleError {
        RuleError(what.to_string())
    }
}

/// Returns an error that describes a broken rule, with the arguments of `format!`.
macro_rules! broken {
    ($($text:tt)*) => {
        Err($crate::rule::RuleError::new(format_args!($($text)*)))
    };
}
pub(crate) use broken;
