// SPDX-License-Identifier: Apache-2.0
//! The log lines of etcd's tools, which scripts search for (CV-4, UT-1).
//!
//! Owns      their two forms on standard error: columns as `etcdutl`, and JSON otherwise.
//! Never     prints a result.

use crate::{
    json::{self, Object},
    program::ProgramName,
    text::timestamp,
};

#[track_caller]
pub(crate) fn line(level: &str, message: &str, fields: &[(&str, &str)]) {
    let time = timestamp();
    let location = std::panic::Location::caller();
    let caller = format!("{}:{}", location.file().rsplit("src/").next().unwrap_or_default(), location.line());
    if ProgramName::called() == ProgramName::Etcdutl {
        let fields: Vec<String> =
            fields.iter().map(|(name, value)| format!("\"{name}\": {}", json::to_string(value))).collect();
        let fields = if fields.is_empty() { String::new() } else { format!("\t{{{}}}", fields.join(", ")) };
        return eprintln!("{time}\t{level}\t{caller}\t{message}{fields}");
    }
    let head = [("level", level), ("ts", &time), ("caller", &caller), ("msg", message)];
    eprintln!(
        "{}",
        head.iter().chain(fields).fold(Object::new(), |line, (name, value)| line.optional(name, value))
    );
}
