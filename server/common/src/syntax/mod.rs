// SPDX-License-Identifier: Apache-2.0
//! The text formats that the daemon and the tools share: values of flags, and metrics.
//!
//! Owns      Go's syntax of booleans, numbers, durations and comma-separated lists, and Cairn's own sizes and days.
//! Holds     a function that reads Go's syntax accepts sizes or days only if its caller asks for them.
//! Never     knows which flag a value belongs to.

mod duration;
mod encoding;
mod json_field;
mod metrics;
mod visible;

pub use duration::{
    DurationError, TimeUnits, format_duration, parse_duration_ns, parse_periods, parse_time_ns,
};
pub use encoding::{decode_text, decoding_reader};
pub use json_field::JsonField;
pub use metrics::{HistogramValues, MetricsText};
pub use visible::{escape_bytes, escape_hidden_in_json, is_hidden};

/// A text is none of the names of a type. The caller knows the flag, and so words the message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UnknownName;

impl std::fmt::Display for UnknownName {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("unknown name")
    }
}

impl std::error::Error for UnknownName {}

/// Parses as `strconv.ParseBool` does.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

/// Parses as `strconv.ParseUint(text, 0, 64)` does: decimal, `0x`, `0o` or `0`, `0b`, with underscores between
/// digits.
pub fn parse_uint(text: &str) -> Option<u64> {
    let lower = text.to_ascii_lowercase();
    let (digits, radix) = match lower.as_bytes() {
        [b'0', b'x', ..] => (&lower[2..], 16),
        [b'0', b'b', ..] => (&lower[2..], 2),
        [b'0', b'o', ..] => (&lower[2..], 8),
        [b'0', _, ..] => (&lower[1..], 8),
        _ => (lower.as_str(), 10),
    };
    // An underscore may also separate a prefix from the first digit.
    let digits = if radix == 10 { digits } else { digits.strip_prefix('_').unwrap_or(digits) };
    if digits.starts_with('_') || digits.ends_with('_') || digits.contains("__") {
        return None;
    }
    let digits = digits.replace('_', "");
    // `from_str_radix` would accept a sign.
    if !digits.starts_with(|c: char| c.is_ascii_alphanumeric()) {
        return None;
    }
    u64::from_str_radix(&digits, radix).ok()
}

/// Turns a float from a file into a whole number in plain digits: templates write 8589934592 as `8.589934592e+09`.
pub fn whole_number(text: &str) -> Option<String> {
    /// More digits than any flag accepts.
    const DIGITS_MAX: usize = 30;
    let (sign, rest) =
        text.strip_prefix('-').map_or(("", text.strip_prefix('+').unwrap_or(text)), |r| ("-", r));
    let (mantissa, exponent) = rest.split_once(['e', 'E']).unwrap_or((rest, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let mut digits = format!("{whole}{fraction}");
    let point = i64::try_from(whole.len()).ok()?.checked_add(exponent.parse().ok()?)?;
    let point = usize::try_from(point).ok().filter(|point| *point <= DIGITS_MAX)?;
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    while digits.len() < point {
        digits.push('0');
    }
    let (whole, fraction) = digits.split_at(point);
    if fraction.bytes().any(|byte| byte != b'0') {
        return None;
    }
    let whole = whole.trim_start_matches('0');
    Some(if whole.is_empty() { "0".to_owned() } else { format!("{sign}{whole}") })
}

/// Parses as `strconv.ParseInt(text, 0, 64)` does.
pub fn parse_int(text: &str) -> Option<i64> {
    match text.strip_prefix('-') {
        Some(rest) => 0i64.checked_sub_unsigned(parse_uint(rest)?),
        None => parse_uint(text.strip_prefix('+').unwrap_or(text))?.try_into().ok(),
    }
}

/// Returns `digits` (with at most one point) times `unit`, rounded down.
fn scaled(digits: &str, unit: u64) -> Option<u128> {
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    if (whole.is_empty() && fraction.is_empty()) || fraction.contains('.') {
        return None;
    }
    let whole: u128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let unit = u128::from(unit);
    let part = fraction.bytes().rev().fold(0, |part, digit| (part + u128::from(digit - b'0') * unit) / 10);
    whole.checked_mul(unit)?.checked_add(part)
}

/// Splits a text after its first digits and points.
fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c: char| c != '.' && !c.is_ascii_digit()).unwrap_or(text.len()))
}

/// Splits a comma-separated list. Skips empty parts, because templates often leave a comma at the end.
pub fn parse_list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

/// Explains why a value is probably wrong: it still holds quotes or a carriage return from the file that it came
/// from.
pub fn wrapping(text: &str) -> Option<&'static str> {
    let quoted = |quote: char| text.len() > 1 && text.starts_with(quote) && text.ends_with(quote);
    if text.contains('\r') {
        Some("it holds a carriage return: save the file that it comes from with Unix line ends")
    } else if text.contains(|c: char| c.is_control() && !matches!(c, '\n' | '\t')) {
        Some("it holds a control character")
    } else if quoted('"') || quoted('\'') {
        Some("the quotes are part of it, as docker --env-file leaves them: write the value without quotes")
    } else {
        None
    }
}

/// Returns the candidate nearest to `word`, if it is near enough to be a typing error.
pub fn nearest<'a>(word: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let edits_max = |candidate: &str| 1 + candidate.len() / 4;
    let length = word.chars().count();
    candidates
        // The difference in length is a lower bound of the distance, and costs nothing for a very long word.
        .filter(|candidate| candidate.chars().count().abs_diff(length) <= edits_max(candidate))
        .map(|candidate| (strsim::levenshtein(word, candidate), candidate))
        .filter(|(distance, candidate)| *distance <= edits_max(candidate))
        .min()
        .map(|(_, candidate)| candidate)
}

/// Parses a decimal number of bytes, with or without a unit: `4096`, `8GB`, `1.5MiB`, `8Gi`, `512M`, `2.1 gb`.
///
/// As in GNU's tools, `MB` is a power of 1000, and `M` and `MiB` are powers of 1024. Go's prefixes are not read, so a
/// caller that takes `0x10` tries Go's numbers first.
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

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    // rule: FL-1
    #[test]
    fn durations_are_read_and_printed_as_go_does() {
        for (text, ns, printed) in [
            ("0", 0, "0s"),
            ("1s", 1_000_000_000, "1s"),
            ("300ms", 300_000_000, "300ms"),
            ("1.5h", 5_400_000_000_000, "1h30m0s"),
            ("2h0m0s", 7_200_000_000_000, "2h0m0s"),
            ("1m1.25s", 61_250_000_000, "1m1.25s"),
            ("1500us", 1_500_000, "1.5ms"),
            ("17ns", 17, "17ns"),
            ("1.5us", 1_500, "1.5µs"),
        ] {
            assert_eq!(parse_duration_ns(text), Some(ns), "{text}");
            assert_eq!(format_duration(Duration::from_nanos(ns as u64)), printed, "{text}");
        }
        assert_eq!(parse_duration_ns("-2s"), Some(-2_000_000_000));
        for text in ["", "1", "s", "1x", ".s", "1..2s", "300000000h"] {
            assert_eq!(parse_duration_ns(text), None, "{text}");
        }
    }

    // rule: FL-1
    #[test]
    fn numbers_are_read_as_go_does() {
        for (text, value) in [
            ("0", 0),
            ("128", 128),
            ("0x10", 16),
            ("010", 8),
            ("0b11", 3),
            ("0o17", 15),
            ("8_589_934_592", 8_589_934_592),
            ("0x_f", 15),
            ("0_7", 7),
        ] {
            assert_eq!(parse_uint(text), Some(value), "{text}");
        }
        for text in [
            "",
            "-1",
            "+1",
            "1.5",
            "1e3",
            "0x",
            "18446744073709551616",
            "a",
            "_1",
            "1_",
            "1__0",
            "0x__1",
            "0x_",
        ] {
            assert_eq!(parse_uint(text), None, "{text}");
        }
        assert_eq!(parse_int("-9223372036854775808"), Some(i64::MIN));
        assert_eq!(parse_int("9223372036854775808"), None);
        assert_eq!(parse_int("--1"), None);
    }

    #[test]
    fn whole_numbers_are_read_however_a_template_prints_them() {
        for (text, digits) in [
            ("8.589934592e+09", "8589934592"),
            ("1e3", "1000"),
            ("100.0", "100"),
            ("-2.5E1", "-25"),
            ("1200e-2", "12"),
            ("0.0", "0"),
            ("1.8446744073709551615e19", "18446744073709551615"),
        ] {
            assert_eq!(whole_number(text).as_deref(), Some(digits), "{text}");
        }
        for text in ["", ".", "1.5", "1e-1", "1e31", "e3", "1e", "0x1", "1e99999999999999999999", "5m", "--1"]
        {
            assert_eq!(whole_number(text), None, "{text}");
        }
    }

    #[test]
    fn what_a_file_left_in_a_value_is_named() {
        for (text, expected) in [
            ("\"/var/lib/etcd\"", "quotes"),
            ("'m1'", "quotes"),
            ("m1\r", "carriage return"),
            ("m1\0", "control character"),
            ("\u{1b}[32mm1", "control character"),
        ] {
            assert!(wrapping(text).is_some_and(|message| message.contains(expected)), "{text:?}");
        }
        for text in ["", "\"", "a\"b\"", "m1=http://a:1,\n m2=http://b:1\n"] {
            assert_eq!(wrapping(text), None, "{text:?}");
        }
    }

    #[test]
    fn a_comma_too_many_names_nothing() {
        assert_eq!(parse_list(" a,, b ,"), ["a", "b"]);
        assert!(parse_list("").is_empty() && parse_list(",").is_empty());
    }

    #[test]
    fn the_nearest_name_is_one_that_may_have_been_meant() {
        let names = ["data-dir", "wal-dir", "name"];
        assert_eq!(nearest("data-dri", names.into_iter()), Some("data-dir"));
        assert_eq!(nearest("frobnicate", names.into_iter()), None);
    }
}
