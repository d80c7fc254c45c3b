// SPDX-License-Identifier: Apache-2.0
//! "Did you mean" for a mistyped command or flag.
//!
//! Owns      which names count as close.
//! Holds     under one of etcd's names there is no suggestion.
//! Never     runs what it suggests.

use crate::program::stands_in;

/// Returns a line break and a question with the closest of `names`, or nothing if none is close.
pub(crate) fn did_you_mean<'a>(typed: &str, prefix: &str, names: impl Iterator<Item = &'a str>) -> String {
    let edits_max = (typed.chars().count() / 3).clamp(1, 3);
    let shares_start =
        |name: &str| typed.len().min(name.len()) >= 3 && (name.starts_with(typed) || typed.starts_with(name));
    let closest = names
        .map(|name| (strsim::osa_distance(typed, name), name))
        .filter(|(edits, name)| *edits <= edits_max || shares_start(name))
        .min();
    match closest {
        Some((_, name)) if !stands_in() => format!("\nDid you mean {prefix}{name}?"),
        _ => String::new(),
    }
}
