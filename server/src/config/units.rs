// SPDX-License-Identifier: Apache-2.0
//! Values with a unit that etcd does not take, such as `8GB` or `1d`.
//!
//! Owns      which flags count bytes or time, the form of such a value for etcd, and the advice for a wrong one.
//! Holds     that form is logged, because a configuration must also work after a rollback to etcd.
//! Never     changes a value that etcd reads.

use cairn_common::syntax::{
    TimeUnits, format_duration, parse_duration_ns, parse_int, parse_periods, parse_size, parse_time_ns,
    parse_uint,
};
use cairn_member::settings::flags::{Flag, FlagKind};
use std::time::Duration;

const HOURS: [(&str, f64); 5] =
    [("day", 24.0), ("days", 24.0), ("w", 168.0), ("week", 168.0), ("weeks", 168.0)];

/// What a flag that takes a number counts.
enum FlagUnit {
    Bytes,
    Periods(Duration),
    Other,
}

fn quantity(flag: &Flag) -> FlagUnit {
    match flag.name {
        name if name.ends_with("-bytes") || name == "scrub-rate" => FlagUnit::Bytes,
        "heartbeat-interval" | "election-timeout" => FlagUnit::Periods(Duration::from_millis(1)),
        "auth-token-ttl" => FlagUnit::Periods(Duration::from_secs(1)),
        _ => FlagUnit::Other,
    }
}

/// Returns etcd's form of a value that only Cairn reads, and `None` for any other value.
pub(super) fn in_etcd_form(flag: &Flag, text: &str) -> Option<String> {
    match flag.kind {
        FlagKind::Duration => days_as_hours(text),
        FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int
            if parse_int(text).is_none() && parse_uint(text).is_none() =>
        {
            let number = match quantity(flag) {
                FlagUnit::Bytes => parse_size(text),
                FlagUnit::Periods(period) => parse_periods(text, period),
                FlagUnit::Other => None,
            };
            number.map(|number| number.to_string())
        }
        _ => None,
    }
}

/// Returns Go's form of a duration with days, and `None` for any other text.
pub(super) fn days_as_hours(text: &str) -> Option<String> {
    let is_go_form = parse_duration_ns(text).is_some();
    if is_go_form {
        return None;
    }
    let ns = parse_time_ns(text, TimeUnits::WithDays).ok()?;
    let sign = if ns < 0 { "-" } else { "" };
    Some(format!("{sign}{}", format_duration(Duration::from_nanos(ns.unsigned_abs()))))
}

/// Returns the advice for a value that the flag cannot read, if the value begins with a number.
pub(super) fn advice(flag: &Flag, text: &str) -> Option<String> {
    let (_, unit) = split(text)?;
    match flag.kind {
        FlagKind::Duration => Some(duration_advice(text)),
        FlagKind::Uint | FlagKind::Uint32 | FlagKind::Int if !unit.is_empty() => Some(match quantity(flag) {
            FlagUnit::Bytes => "write a number of bytes, or a size such as 512MiB or 8GB".to_owned(),
            FlagUnit::Periods(period) => {
                format!("write a multiple of {}, such as 90s", format_duration(period))
            }
            FlagUnit::Other => "write a whole number without a unit".to_owned(),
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
        None => "write a number with the unit ms, s, m, h or d, such as 90s".to_owned(),
    }
}

/// Splits a value into its number and its unit in lower case.
fn split(text: &str) -> Option<(f64, String)> {
    let end = text.find(|c: char| c != '.' && !c.is_ascii_digit()).unwrap_or(text.len());
    Some((text[..end].parse().ok()?, text[end..].trim().to_ascii_lowercase()))
}
