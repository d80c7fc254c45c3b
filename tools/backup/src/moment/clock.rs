// SPDX-License-Identifier: Apache-2.0
//! Reads a date or a time of day, with or without a zone.
//!
//! Owns      the forms of a zone after a time.
//! Holds     a text is read whole or refused. jiff's civil types would drop an offset or a zone.
//! Never     reads a revision, or a time ago.

use super::ParseMomentError;
use jiff::{
    Timestamp, ZonedDateTime, civil,
    tz::{Offset, TimeZone},
};

/// What follows the time.
enum WrittenZone<'t> {
    None,
    Offset(Offset),
    /// Such as `CET`. Only the zone of this machine can explain it.
    Abbreviation(&'t str),
}

/// `local` is the zone of this machine, or `None` if `TZ` names one that is unknown.
pub(super) fn parse(
    text: &str,
    now: Timestamp,
    local: Option<&TimeZone>,
) -> Result<Timestamp, ParseMomentError> {
    if let Ok(timestamp) = text.parse() {
        return Ok(timestamp);
    }
    if text.ends_with(']') {
        let zoned = text.parse::<ZonedDateTime>().map_err(|_| ParseMomentError::UnknownZone)?;
        return Ok(zoned.timestamp());
    }
    let (clock, written) = split_zone(text)?;
    let zone = match written {
        WrittenZone::Offset(offset) => TimeZone::fixed(offset),
        WrittenZone::None | WrittenZone::Abbreviation(_) => {
            local.ok_or(ParseMomentError::NoLocalZone)?.clone()
        }
    };
    let datetime = parse_civil(clock, zone.to_datetime(now)).ok_or(ParseMomentError::UnknownForm)?;
    let candidates = || zone.to_ambiguous_timestamp(datetime);
    let WrittenZone::Abbreviation(abbreviation) = written else {
        return candidates().unambiguous().map_err(|_| ParseMomentError::Ambiguous);
    };
    let fits = |timestamp: &Timestamp| {
        let zoned = timestamp.to_zoned_datetime(zone.clone());
        zoned.datetime() == datetime && zoned.strftime("%Z").to_string() == abbreviation
    };
    let both = [candidates().earlier(), candidates().later()];
    both.into_iter().flatten().find(fits).ok_or(ParseMomentError::UnknownZone)
}

fn split_zone(text: &str) -> Result<(&str, WrittenZone<'_>), ParseMomentError> {
    let Some(colon) = text.find(':') else { return Ok((text, WrittenZone::None)) };
    let is_of_time = |c: char| c.is_ascii_digit() || ":.,".contains(c);
    let end = text[colon..].find(|c| !is_of_time(c)).map_or(text.len(), |at| colon + at);
    let (clock, zone) = text.split_at(end);
    let zone = match zone.trim() {
        "" => WrittenZone::None,
        "Z" | "z" | "UTC" | "GMT" => WrittenZone::Offset(Offset::UTC),
        word if word.chars().all(|c| c.is_ascii_alphabetic()) => WrittenZone::Abbreviation(word),
        // Cairn prints the abbreviation after an offset, and so does Go.
        offset => {
            let (offset, comment) = offset.split_once(' ').unwrap_or((offset, ""));
            let is_comment = comment.starts_with('(') || comment.chars().all(|c| c.is_ascii_uppercase());
            if !is_comment {
                return Err(ParseMomentError::UnknownForm);
            }
            WrittenZone::Offset(parse_offset(offset).ok_or(ParseMomentError::UnknownForm)?)
        }
    };
    Ok((clock, zone))
}

/// Reads `+01`, `+0100` or `+01:00`.
fn parse_offset(text: &str) -> Option<Offset> {
    let sign = match text.as_bytes().first()? {
        b'+' => 1,
        b'-' => -1,
        _ => return None,
    };
    let digits = text[1..].replacen(':', "", 1);
    if !matches!(digits.len(), 2 | 4) || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let hours: i32 = digits[..2].parse().ok()?;
    let minutes: i32 = digits[2..].parse().unwrap_or(0);
    if minutes >= 60 {
        return None;
    }
    Offset::from_seconds(sign * (hours * 3600 + minutes * 60)).ok()
}

/// A time of day means the last moment at which the clock has shown it.
fn parse_civil(text: &str, now: civil::DateTime) -> Option<civil::DateTime> {
    if !text.chars().all(|c| c.is_ascii_digit() || "-:.,Tt ".contains(c)) {
        return None;
    }
    if let Ok(datetime) = text.parse() {
        return Some(datetime);
    }
    // A dash in a time of day can only begin an offset.
    if text.contains('-') {
        return None;
    }
    let today = now.date().to_datetime(text.parse().ok()?);
    if today > now { today.yesterday().ok() } else { Some(today) }
}
