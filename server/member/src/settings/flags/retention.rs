// SPDX-License-Identifier: Apache-2.0
//! The text form of `auto-compaction-retention`.

use super::value::FromText;
use cairn_common::syntax::{TimeUnits, format_duration, parse_int, parse_time_ns};
use cairn_core::AutoCompaction;
use std::time::Duration;

/// A plain number counts hours, as in the flag.
pub(crate) fn parse_retention(text: &str) -> Option<AutoCompaction> {
    let ns = match parse_int(text) {
        Some(hours) => hours.checked_mul(3_600_000_000_000)?,
        None => parse_time_ns(text, TimeUnits::WithDays).ok()?,
    };
    match u64::try_from(ns).ok()?.div_ceil(1_000_000) {
        0 => Some(AutoCompaction::Off),
        period_ms => Some(AutoCompaction::Periodic { period_ms }),
    }
}

pub(crate) fn retention_text(compaction: AutoCompaction) -> String {
    match compaction {
        AutoCompaction::Off => "0".to_owned(),
        AutoCompaction::Revision { retention } => format!("{retention} revisions"),
        AutoCompaction::Periodic { period_ms } => {
            let text = format_duration(Duration::from_millis(period_ms));
            let text = text.strip_suffix("m0s").map_or(text.clone(), |start| format!("{start}m"));
            text.strip_suffix("h0m").map_or(text.clone(), |start| format!("{start}h"))
        }
    }
}

impl FromText for AutoCompaction {
    fn from_text(text: &str) -> Option<Self> {
        parse_retention(text)
    }
}
