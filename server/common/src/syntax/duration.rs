// SPDX-License-Identifier: Apache-2.0
//! Durations as Go reads and prints them, and with days of 24 hours.

use crate::syntax::{scaled, split_number};
use std::{fmt, time::Duration};

/// The units that a duration may have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TimeUnits {
    /// From `ns` to `h`.
    Go,
    /// Also `d`.
    WithDays,
}

/// Why a text is no duration. It prints in Go's words, which the quoted text follows there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DurationError {
    Invalid,
    MissingUnit,
    UnknownUnit(String),
}

impl fmt::Display for DurationError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            DurationError::Invalid => write!(formatter, "time: invalid duration"),
            DurationError::MissingUnit => write!(formatter, "time: missing unit in duration"),
            DurationError::UnknownUnit(unit) => write!(formatter, "time: unknown unit {unit:?} in duration"),
        }
    }
}

impl std::error::Error for DurationError {}

/// Parses as `time.ParseDuration` does, into nanoseconds: `1h2m3.5s`, `300ms`, `-1.5h`, `0`.
pub fn parse_duration_ns(text: &str) -> Option<i64> {
    parse_time_ns(text, TimeUnits::Go).ok()
}

/// Parses a duration with these units into nanoseconds.
///
/// # Errors
/// If it has a wrong form, or does not fit into 64 bits with a sign.
pub fn parse_time_ns(text: &str, units: TimeUnits) -> Result<i64, DurationError> {
    let (sign, mut rest) = match text.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    match rest {
        "0" => return Ok(0),
        "" => return Err(DurationError::Invalid),
        _ => {}
    }
    let mut total: u64 = 0;
    while !rest.is_empty() {
        let (digits, after) = split_number(rest);
        if !digits.contains(|c: char| c.is_ascii_digit()) {
            return Err(DurationError::Invalid);
        }
        let unit = after.find(|c: char| c == '.' || c.is_ascii_digit()).unwrap_or(after.len());
        let (unit, after) = after.split_at(unit);
        let part = scaled(digits, unit_ns(unit, units)?).and_then(|ns| u64::try_from(ns).ok());
        total = part.and_then(|ns| total.checked_add(ns)).ok_or(DurationError::Invalid)?;
        rest = after;
    }
    i64::try_from(sign * i128::from(total)).map_err(|_| DurationError::Invalid)
}

fn unit_ns(unit: &str, units: TimeUnits) -> Result<u64, DurationError> {
    Ok(match unit {
        "ns" => 1,
        "us" | "µs" | "μs" => 1_000,
        "ms" => 1_000_000,
        "s" => 1_000_000_000,
        "m" => 60_000_000_000,
        "h" => 3_600_000_000_000,
        "d" if units == TimeUnits::WithDays => 86_400_000_000_000,
        "" => return Err(DurationError::MissingUnit),
        _ => return Err(DurationError::UnknownUnit(unit.to_owned())),
    })
}

/// Parses a duration, which may have days, for a flag that counts periods such as seconds. Returns `None` if the
/// duration is negative, or not a whole number of periods.
pub fn parse_periods(text: &str, period: Duration) -> Option<u64> {
    let ns = u64::try_from(parse_time_ns(text, TimeUnits::WithDays).ok()?).ok()?;
    let period_ns = u64::try_from(period.as_nanos()).ok()?;
    (ns.checked_rem(period_ns)? == 0).then(|| ns / period_ns)
}

/// Prints a duration as Go does: `1h0m0s`, `1.5s`, `300ms`, `0s`.
pub fn format_duration(duration: Duration) -> String {
    let ns = duration.as_nanos();
    let with_fraction = |unit_ns: u128, unit: &str| {
        let fraction = format!("{:0width$}", ns % unit_ns, width = unit_ns.ilog10() as usize);
        let fraction = fraction.trim_end_matches('0');
        let point = if fraction.is_empty() || unit_ns == 1 { "" } else { "." };
        let fraction = if unit_ns == 1 { "" } else { fraction };
        format!("{}{point}{fraction}{unit}", ns / unit_ns)
    };
    match ns {
        0 => "0s".into(),
        1..1_000 => with_fraction(1, "ns"),
        1_000..1_000_000 => with_fraction(1_000, "µs"),
        1_000_000..1_000_000_000 => with_fraction(1_000_000, "ms"),
        _ => {
            let minutes = duration.as_secs() / 60;
            let rest = Duration::from_nanos((ns % 60_000_000_000) as u64);
            let seconds = format!("{}.{:09}", rest.as_secs(), rest.subsec_nanos());
            let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
            match (minutes / 60, minutes % 60) {
                (0, 0) => format!("{seconds}s"),
                (0, m) => format!("{m}m{seconds}s"),
                (h, m) => format!("{h}h{m}m{seconds}s"),
            }
        }
    }
}
