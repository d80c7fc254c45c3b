// SPDX-License-Identifier: Apache-2.0
//! Sizes as people write them.
//!
//! Owns      the units of bytes. As in GNU's tools, `MB` is a power of 1000, and `M` and `MiB` are powers of 1024.
//! Never     reads Go's prefixes: a caller that takes `0x10` tries Go's numbers first.

use crate::syntax::{scaled, split_number};

/// Parses a decimal number of bytes, with or without a unit: `4096`, `8GB`, `1.5MiB`, `8Gi`, `512M`, `2.1 gb`.
///
/// A part of a byte is dropped. A size that would become 0 by that is refused, because 0 often means "no limit".
pub fn parse_size(text: &str) -> Option<u64> {
    let (digits, unit) = split_number(text.strip_prefix('+').unwrap_or(text));
    let unit = unit.strip_prefix(' ').filter(|unit| !unit.is_empty()).unwrap_or(unit);
    let unit = unit_bytes(&unit.to_ascii_lowercase())?;
    if unit == 1 && digits.contains('.') {
        return None;
    }
    let bytes = u64::try_from(scaled(digits, unit)?).ok()?;
    (bytes > 0 || digits.trim_matches(['0', '.']).is_empty()).then_some(bytes)
}

fn unit_bytes(unit: &str) -> Option<u64> {
    if matches!(unit, "" | "b") {
        return Some(1);
    }
    let mut powers = ["k", "m", "g", "t", "p"].into_iter().zip(1..);
    match powers.find_map(|(prefix, power)| Some((unit.strip_prefix(prefix)?, power)))? {
        ("b", power) => Some(1000u64.pow(power)),
        ("" | "i" | "ib", power) => Some(1024u64.pow(power)),
        _ => None,
    }
}

/// Returns a size in SI units: `20 kB`, `2.1 GB`.
pub fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
    if bytes < 10 {
        return format!("{bytes} B");
    }
    let unit = (bytes.ilog10() / 3) as usize;
    // Rounded as go-humanize does it, to a tenth and then for show.
    let value = (bytes as f64 / 1000f64.powi(unit as i32) * 10.0 + 0.5).floor() / 10.0;
    if value < 10.0 { format!("{value:.1} {}", UNITS[unit]) } else { format!("{value:.0} {}", UNITS[unit]) }
}
