// SPDX-License-Identifier: Apache-2.0
//! A moment of a cluster as a person names it: a revision, a date, or a time ago.
//!
//! Owns      the forms of such a text, how times are printed, and the error for a time that names no revision.
//! Holds     a time without an offset is in the zone of this machine, and every printed time names its zone.
//! Never     guesses the revision of a time that the cluster has not recorded, or that its clock has shown twice.

mod clock;

use crate::{
    error::{BackupError, Result},
    mutants::planted,
};
use cairn_insight::{
    ClockStep,
    times::{UnknownTime, step_repeating, step_since},
};
use jiff::{Span, SpanRelativeTo, Timestamp, Unit, ZonedDateTime, tz::TimeZone};
use std::{fmt, str::FromStr};

const FORMS: &str = "write a revision, or a time such as \"10 min ago\", 14:30, \"2026-01-31 14:30:05\" or \
                     2026-01-31T14:30:05Z";

const NAME_A_REVISION: &str = "name a revision instead: `cairnctl history` shows what each has changed";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    Revision(i64),
    /// Unix time.
    Second(i64),
    /// In seconds.
    Ago(i64),
}

/// Why a text names no moment. Each message continues a sentence that begins with that text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ParseMomentError {
    #[error("is below revision 1")]
    BelowFirstRevision,
    #[error("has no fixed length: {FORMS}")]
    NoFixedLength,
    #[error("is no revision and no time: {FORMS}")]
    UnknownForm,
    #[error("falls into a change of the clocks: add an offset, such as +01:00")]
    Ambiguous,
    #[error("names a zone that this machine does not know or have: write an offset, such as +01:00")]
    UnknownZone,
    #[error("has no offset, and TZ names a zone that this machine does not know: add one, such as +01:00")]
    NoLocalZone,
}

impl FromStr for Moment {
    type Err = ParseMomentError;

    fn from_str(text: &str) -> Result<Moment, ParseMomentError> {
        let local = match TimeZone::try_system() {
            Ok(zone) => Some(zone),
            // Without TZ and without a zone of its own, a machine runs on UTC.
            Err(_) if std::env::var_os("TZ").is_none() => Some(TimeZone::UTC),
            Err(_) => None,
        };
        Moment::parse_at(text.trim(), Timestamp::now(), local.as_ref())
    }
}

impl Moment {
    fn parse_at(text: &str, now: Timestamp, local: Option<&TimeZone>) -> Result<Moment, ParseMomentError> {
        if let Ok(revision) = text.parse() {
            return if revision > 0 {
                Ok(Moment::Revision(revision))
            } else {
                Err(ParseMomentError::BelowFirstRevision)
            };
        }
        if let Some(span) = text.strip_suffix("ago").and_then(|span| span.trim_end().parse::<Span>().ok()) {
            let seconds = span.total((Unit::Second, SpanRelativeTo::days_are_24_hours()));
            let seconds = seconds.ok().filter(|seconds| *seconds >= 0.0);
            return seconds
                .map(|seconds| Moment::Ago(seconds.ceil() as i64))
                .ok_or(ParseMomentError::NoFixedLength);
        }
        clock::parse(text, now, local).map(|timestamp| Moment::Second(timestamp.as_second()))
    }

    /// Turns "ago" into a time.
    pub fn counted_from(self, now_ms: i64) -> Moment {
        match self {
            Moment::Ago(seconds) => Moment::Second(now_ms.div_euclid(1000) - seconds),
            other => other,
        }
    }

    /// Refuses a time that the steps of the leader's clock make doubtful. That clock says `now_ms`. `found` is the
    /// revision that the marks give for the time.
    pub fn check_against_steps(self, steps: &[ClockStep], now_ms: i64, found: Option<i64>) -> Result {
        let Moment::Second(second) = self.counted_from(now_ms) else { return Ok(()) };
        if planted("clock-steps-ignored") {
            return Ok(());
        }
        if let Some(step) = step_repeating(steps, second) {
            let first = found.filter(|revision| *revision <= step.revision);
            return Err(repeated_time(second, first, step.revision));
        }
        match step_since(steps, second, now_ms.div_euclid(1000)) {
            Some(step) if matches!(self, Moment::Ago(_)) => Err(self.across_step(step.revision)),
            _ => Ok(()),
        }
    }

    /// Refuses a time ago, because the clock went back at `revision`.
    pub(crate) fn across_step(self, revision: i64) -> BackupError {
        BackupError::other(format!(
            "{self} is not certain: the clock went back since, at revision {revision}"
        ))
        .and_line(NAME_A_REVISION)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Moment::Revision(revision) => write!(f, "revision {revision}"),
            Moment::Second(second) => f.write_str(&local_time(*second)),
            Moment::Ago(seconds) => write!(f, "{seconds} s ago"),
        }
    }
}

/// Refuses a time that came first at the revision `first`, and again after the clock went back at `stepped`.
pub(crate) fn repeated_time(second: i64, first: Option<i64>, stepped: i64) -> BackupError {
    let first = first.map_or("an earlier revision".to_owned(), |revision| format!("revision {revision}"));
    BackupError::other(format!("the leader's clock went back, and has shown {} twice", local_time(second)))
        .and_line(format!("that was at {first}, and again at revision {stepped} or later"))
        .and_line(NAME_A_REVISION)
}

pub fn unknown_time(unknown: UnknownTime, second: i64) -> BackupError {
    let known = match unknown {
        UnknownTime::Before(first) => {
            format!("the times begin at {} with revision {}", local_time(first.second), first.revision)
        }
        UnknownTime::Between(mark, revision) => format!(
            "it lies between {} and {revision}, for which the leader kept no times, or had a clock that was behind",
            mark.revision
        ),
        _ => "no times are recorded yet".to_owned(),
    };
    BackupError::other(format!("the revision at {} is unknown: {known}", local_time(second)))
        .and_line(NAME_A_REVISION)
}

pub(crate) fn zoned(second: i64) -> ZonedDateTime {
    Timestamp::from_second(second).unwrap_or_default().to_zoned_datetime(TimeZone::system())
}

/// Returns a time with its zone, such as `2026-01-31 14:30:05 +01:00 (CET)`. It can be parsed as a [`Moment`].
pub fn local_time(second: i64) -> String {
    zoned(second).strftime("%F %T %:z (%Z)").to_string()
}

/// Returns a time for a column whose zone [`zone_name`] names.
pub fn short_time(second: i64) -> String {
    zoned(second).strftime("%F %T").to_string()
}

pub fn zone_name() -> String {
    ZonedDateTime::now().strftime("%:Q").to_string()
}

/// Returns a time for JSON.
pub fn utc_time(second: i64) -> String {
    zoned(second).timestamp().to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads a text at noon of a day on which Berlin's clocks went back from three to two.
    fn parse(text: &str) -> Result<Moment, ParseMomentError> {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").expect("a zone");
        Moment::parse_at(text, "2026-10-25T11:00:00Z".parse().expect("a time"), Some(&berlin))
    }

    #[test]
    fn a_moment_is_a_revision_a_time_ago_or_a_date() {
        let second = |utc: &str| Ok(Moment::Second(utc.parse::<Timestamp>().expect("a time").as_second()));
        assert_eq!(parse("1430"), Ok(Moment::Revision(1430)));
        assert_eq!(
            ["10 min ago", "1h30m ago", "2 days ago"].map(parse),
            [600, 5400, 172_800].map(|s| Ok(Moment::Ago(s)))
        );
        for (text, utc) in [
            ("11:30", "2026-10-25T10:30:00Z"),
            ("14:30", "2026-10-24T12:30:00Z"),
            ("2026-01-31", "2026-01-30T23:00:00Z"),
            ("2026-01-31 14:30:05", "2026-01-31T13:30:05Z"),
            ("2026-01-31T14:30:05.9Z", "2026-01-31T14:30:05Z"),
            ("2026-10-25 02:30:00 +02:00 (CEST)", "2026-10-25T00:30:00Z"),
            ("2026-10-25 02:30:00 CEST", "2026-10-25T00:30:00Z"),
            ("2026-10-25 02:30:00 CET", "2026-10-25T01:30:00Z"),
            ("2026-01-31 14:30:05 UTC", "2026-01-31T14:30:05Z"),
            ("2026-01-31 14:30:05 +0400", "2026-01-31T10:30:05Z"),
            ("2026-01-31 14:30:05 +04 (+04)", "2026-01-31T10:30:05Z"),
            ("2026-01-31 14:30:05 -0500 EST", "2026-01-31T19:30:05Z"),
            ("05:10:17-05:00", "2026-10-25T10:10:17Z"),
            ("06:10:17-05:00", "2026-10-24T11:10:17Z"),
            ("10:30Z", "2026-10-25T10:30:00Z"),
        ] {
            assert_eq!(parse(text), second(utc), "{text}");
        }
    }

    #[test]
    fn a_text_with_no_meaning_or_with_two_is_refused() {
        for text in ["", "0", "-3", "yesterday", "10 min", "1 month ago", "-5m ago", "02:30", "2026-13-01"] {
            assert!(parse(text).is_err(), "{text}: {:?}", parse(text));
        }
    }

    #[test]
    fn no_zone_is_dropped() {
        for text in
            ["11:30 PST", "11:30 pm", "11:30+1", "T1130-05", "11:30[UTC]", "2026-01-31T14:30:05[No/Where]"]
        {
            assert!(parse(text).is_err(), "{text}: {:?}", parse(text));
        }
        let without_zone = |text| Moment::parse_at(text, Timestamp::UNIX_EPOCH, None);
        assert_eq!(without_zone("11:30"), Err(ParseMomentError::NoLocalZone));
        assert_eq!(without_zone("00:00Z"), Ok(Moment::Second(0)));
    }
}
