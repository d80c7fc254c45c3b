// SPDX-License-Identifier: Apache-2.0
//! A moment of a cluster as a person names it: a revision, a date, or a time ago.
//!
//! Owns      the forms of such a text, the question for its revision, and how times are printed.
//! Holds     1. a time without an offset is in the zone of this machine, and every printed time names its zone;
//!           2. "ago" counts from the cluster's clock where a cluster is asked.
//! Never     guesses the revision of a time that the cluster has not recorded.

use crate::{
    connect::Client,
    failure::{Failure, Outcome},
    flags::{FlagSpec, FlagValues, text},
    text::quoted,
};
use cairn_insight::{
    TimeMark, TimesRequest, TimesResponse, message,
    times::{UnknownTime, revision_at},
};
use jiff::{Span, SpanRelativeTo, Timestamp, Unit, ZonedDateTime, civil, tz::TimeZone};
use std::fmt;
use tonic::{Code, Response};

pub const AT: FlagSpec =
    text("at", "", "The revision of this time, such as \"10 min ago\", 14:30 or \"2026-01-31 14:30:05\"")
        .own();

const FORMS: &str = "write a revision, or a time such as \"10 min ago\", 14:30, \"2026-01-31 14:30:05\" or \
                     2026-01-31T14:30:05Z";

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
enum ParseMomentError {
    #[error("is below revision 1")]
    BelowFirstRevision,
    #[error("has no fixed length: {FORMS}")]
    NoFixedLength,
    #[error("is no revision and no time: {FORMS}")]
    UnknownForm,
    #[error("falls into a change of the clocks: add an offset, such as +01:00")]
    Ambiguous,
}

impl Moment {
    /// Returns the moment of a flag, if the flag was given.
    pub fn of_flag(values: &FlagValues, name: &str) -> Outcome<Option<Moment>> {
        let parse =
            || Moment::parse(values.text(name)).map_err(|failure| failure.at(format_args!("--{name}")));
        values.is_set(name).then(parse).transpose()
    }

    pub fn parse(text: &str) -> Outcome<Moment> {
        Moment::parse_at(text.trim(), &ZonedDateTime::now())
            .map_err(|reason| Failure::arguments(format!("{} {reason}", quoted(text.as_bytes()))))
    }

    fn parse_at(text: &str, now: &ZonedDateTime) -> Result<Moment, ParseMomentError> {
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
        // This is how `local_time` prints a time.
        let printed = Timestamp::strptime("%F %T %:z", text.split(" (").next().unwrap_or(text));
        let exact =
            text.parse().or(printed).or_else(|_| text.parse().map(|zoned: ZonedDateTime| zoned.timestamp()));
        if let Ok(timestamp) = exact {
            return Ok(Moment::Second(timestamp.as_second()));
        }
        let local = text.parse::<civil::DateTime>().or_else(|_| {
            let today = now.date().to_datetime(text.parse()?);
            if today > now.datetime() { today.yesterday() } else { Ok(today) }
        });
        let local = local.map_err(|_| ParseMomentError::UnknownForm)?;
        let timestamp = now.time_zone().to_ambiguous_timestamp(local).unambiguous();
        let timestamp = timestamp.map_err(|_| ParseMomentError::Ambiguous)?;
        Ok(Moment::Second(timestamp.as_second()))
    }

    /// Turns "ago" into a time.
    pub fn counted_from(self, now_ms: i64) -> Moment {
        match self {
            Moment::Ago(seconds) => Moment::Second(now_ms.div_euclid(1000) - seconds),
            other => other,
        }
    }

    /// Returns the revision of this moment. For a time, says on standard error which revision and zone that is.
    pub async fn revision(self, client: &Client) -> Outcome<i64> {
        if let Moment::Revision(revision) = self {
            return Ok(revision);
        }
        let lacks_times =
            || Failure::error("this server is etcd or an older Cairn, and keeps no times: name a revision");
        let now_ms = times(client, TimesRequest::default()).await?.ok_or_else(lacks_times)?.time_ms;
        let Moment::Second(second) = self.counted_from(now_ms) else { unreachable!("it is a time") };
        if second > now_ms.div_euclid(1000) {
            let (time, now) = (local_time(second), local_time(now_ms.div_euclid(1000)));
            return Err(Failure::arguments(format!(
                "{time} lies in the future: the cluster's clock says {now}"
            )));
        }
        let request = message!(TimesRequest { from_second: Some(second), limit: 2 });
        let response = times(client, request).await?.ok_or_else(lacks_times)?;
        let revision = revision_at(&response.marks, second, response.revision)
            .map_err(|unknown| unknown_time(unknown, second))?;
        eprintln!("At {}, the revision was {revision}.", local_time(second));
        Ok(revision)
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

/// Returns the revision of `--at`, if the command has it.
///
/// # Errors
/// Also if it has `--rev` too.
pub async fn revision_at_flag(values: &FlagValues, client: &Client) -> Outcome<Option<i64>> {
    match Moment::of_flag(values, AT.name)? {
        Some(_) if values.is_set("rev") => {
            Err(Failure::arguments("`--at` and `--rev` cannot be set at the same time, choose one"))
        }
        Some(moment) => moment.revision(client).await.map(Some),
        None => Ok(None),
    }
}

/// Returns `None` from a server that keeps no times.
async fn times(client: &Client, request: TimesRequest) -> Outcome<Option<TimesResponse>> {
    let response = async {
        match client.history().times(request).await {
            Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
            response => Ok(response?.map(Some)),
        }
    };
    client.soon(response).await
}

/// Returns the marks for the revisions from `first` to `last`, or `None` from a server that keeps no times.
pub async fn marks_between(client: &Client, first: i64, last: i64) -> Outcome<Option<Vec<TimeMark>>> {
    let mut marks: Vec<TimeMark> = Vec::new();
    loop {
        let known = marks.last().map(|mark| mark.revision);
        let request =
            message!(TimesRequest { from_revision: known.map_or(first, |known| known + 1), limit: u32::MAX });
        let Some(response) = times(client, request).await? else { return Ok(None) };
        marks.extend(response.marks.into_iter().filter(|mark| Some(mark.revision) > known));
        if marks.last().is_none_or(|mark| mark.revision >= last || Some(mark.revision) == known) {
            return Ok(Some(marks));
        }
    }
}

pub fn unknown_time(unknown: UnknownTime, second: i64) -> Failure {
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
    Failure::error(format!("the revision at {} is unknown: {known}", local_time(second)))
        .and_line("name a revision instead")
}

pub fn zoned(second: i64) -> ZonedDateTime {
    Timestamp::from_second(second).unwrap_or_default().to_zoned_datetime(TimeZone::system())
}

/// Returns a time with its zone, such as `2026-01-31 14:30:05 +01:00 (CET)`. [`Moment::parse`] reads it again.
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
        Moment::parse_at(
            text,
            &civil::date(2026, 10, 25).at(12, 0, 0, 0).to_zoned_datetime(berlin).expect("a time"),
        )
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
}
