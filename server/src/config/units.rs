// SPDX-License-Identifier: Apache-2.0
//! Advice for a value with a unit that its flag does not take, such as `8GB` or `1d`.
//!
//! Owns      the units that people write, and the form that works instead.
//! Never     accepts such a value: etcd refuses it too, and a configuration must also work on the way back.

use super::flags::{Flag, Kind};
use crate::value;

const BYTES: [(&str, u32); 4] = [("k", 1), ("m", 2), ("g", 3), ("t", 4)];
const HOURS: [(&str, f64); 6] =
    [("d", 24.0), ("day", 24.0), ("days", 24.0), ("w", 168.0), ("week", 168.0), ("weeks", 168.0)];

/// Returns the advice for a value that the flag cannot read, if the value begins with a number.
pub(super) fn advice(flag: &Flag, text: &str) -> Option<String> {
    let (number, unit) = split(text)?;
    match flag.kind {
        Kind::Duration => Some(duration_advice(text)),
        Kind::Uint | Kind::Uint32 | Kind::Int if !unit.is_empty() => Some(match flag.name {
            name if name.ends_with("-bytes") || name == "scrub-rate" => match unit_bytes(&unit) {
                Some(bytes) => format!("write it in bytes, as {:.0}", number * bytes),
                None => "write it in bytes, without a unit".to_owned(),
            },
            "heartbeat-interval" | "election-timeout" => match value::parse_duration_ns(text) {
                Some(ns) => format!("write it in milliseconds, as {}", ns / 1_000_000),
                None => "write it in milliseconds, without a unit".to_owned(),
            },
            _ => "write a whole number without a unit".to_owned(),
        }),
        _ => None,
    }
}

/// Returns the advice for a duration that cannot be read.
pub(super) fn duration_advice(text: &str) -> String {
    let hours = split(text).and_then(|(number, unit)| {
        HOURS.iter().find(|(known, _)| *known == unit).map(|(_, hours)| number * hours)
    });
    match hours {
        Some(hours) => format!("write it in hours, as {hours}h"),
        None => "write a number with the unit ms, s, m or h, such as 90s".to_owned(),
    }
}

/// Splits a value into its number and its unit in lower case.
fn split(text: &str) -> Option<(f64, String)> {
    let end = text.find(|c: char| c != '.' && !c.is_ascii_digit()).unwrap_or(text.len());
    Some((text[..end].parse().ok()?, text[end..].trim().to_ascii_lowercase()))
}

/// Returns the bytes in a unit such as `g`, `gb`, `gi` or `gib`.
fn unit_bytes(unit: &str) -> Option<f64> {
    let unit = unit.strip_suffix('b').unwrap_or(unit);
    let (prefix, base) = unit.strip_suffix('i').map_or((unit, 1000u64), |prefix| (prefix, 1024));
    BYTES.iter().find(|(known, _)| *known == prefix).map(|(_, power)| base.pow(*power) as f64)
}
