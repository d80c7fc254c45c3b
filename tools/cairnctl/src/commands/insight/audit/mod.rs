// SPDX-License-Identifier: Apache-2.0
//! `cairnctl audit`: who has changed or deleted a key, and when.
//!
//! Owns      the display of an audit record, and the merge of the members' logs.
//! Holds     it says that there is no line only if no log has a gap, and then names the time.
//! Never     decides which lines match: `cairn-insight` does, for members and files alike.

mod coverage;

use super::{Invocation, bounded_flag, check_usage, explain, layout::wrapped, print_json};
use crate::{
    failure::{Failure, FailureCode, Outcome},
    moment, print, raw,
};
use cairn_backup::moment::Moment;
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::{syntax::escape_bytes, text::counted};
use cairn_insight::{
    AuditQuery, AuditResult,
    audit::{AuditFileError, AuditLine, AuditOperation, AuditSearch, LIMIT_MAX},
};
use cairn_proto::keys::end_of_prefix;
use coverage::{SearchCoverage, next_second};
use jiff::{Timestamp, tz::TimeZone};
use serde::Serialize;
use std::{collections::HashSet, fs::File, io::BufReader, ops::RangeInclusive, pin::pin, time::Duration};
use tokio::time::timeout;
use tonic::Response;

const PROGRESS_EVERY: Duration = Duration::from_millis(10);

#[derive(Serialize)]
struct FoundLine<'a> {
    /// The member or the files.
    source: &'a str,
    #[serde(flatten)]
    line: AuditLine<'static>,
}

pub(super) async fn run(call: Invocation) -> Outcome {
    let is_json = check_usage(&call, 1)?;
    let query = query(&call)?;
    let began_ms = Timestamp::now().as_millisecond();
    let since_ms = since_ms(&call, began_ms)?;
    let files = call.values.list("files");
    let logs = if files.is_empty() {
        search_members(&call, query.clone()).await?
    } else {
        vec![search_files(&files, &query)?]
    };
    let coverage = SearchCoverage::new(&logs, since_ms, &(began_ms..=Timestamp::now().as_millisecond()));
    if logs.iter().all(|log| !log.error.is_empty()) {
        return Err(Failure::error(format!("no audit log was searched:{}", indented(&coverage.doubts))));
    }
    let found = merged_lines(&logs);
    let newest = &found[found.len().saturating_sub(query.limit as usize)..];
    let time = coverage.time_ms.as_ref().map(describe_time);
    if newest.is_empty() && !is_json {
        let what = if query.only_deletions { "deletion" } else { "line" };
        let sentence = match time {
            Some(time) if coverage.doubts.is_empty() => {
                format!("The audit log has no {what} for that {time}.")
            }
            Some(time) => format!("Nothing was found {time}, but a {what} may be missing."),
            None => format!("Nothing was found, but a {what} may be missing."),
        };
        print::write(wrapped("", &sentence).as_bytes())?;
    } else {
        if is_json {
            newest.iter().try_for_each(print_json)?;
        } else {
            print::write(String::from_iter(newest.iter().map(describe)).as_bytes())?;
        }
        // Programs read the lines from standard output.
        if let Some(time) = time {
            eprint!("{}", wrapped("", &format!("The search covers the time {time}.")));
        }
    }
    check_complete(&coverage)
}

fn since_ms(call: &Invocation, now_ms: i64) -> Outcome<Option<i64>> {
    match moment::of_flag(&call.values, "since")?.map(|moment| moment.counted_from(now_ms)) {
        None => Ok(None),
        Some(Moment::Second(second)) => Ok(Some(second.saturating_mul(1000))),
        Some(_) => Err(Failure::arguments("--since needs a time, such as \"2 hours ago\", and no revision")),
    }
}

fn query(call: &Invocation) -> Outcome<AuditQuery> {
    let key = call.arguments.first().map(|key| raw::bytes(key));
    let is_prefix = call.values.switch("prefix");
    let (key, range_end) = match key {
        Some(key) if is_prefix && key.is_empty() => (vec![0], vec![0]),
        Some(key) if is_prefix => (key.clone(), end_of_prefix(&key)),
        Some(key) if !key.is_empty() => (key, Vec::new()),
        _ => return Err(Failure::arguments("audit needs a key, or a prefix with --prefix")),
    };
    let only_deletions = call.values.switch("deleted");
    let limit = bounded_flag(call, "limit", LIMIT_MAX)?;
    Ok(AuditQuery { key: key.into(), range_end: range_end.into(), only_deletions, limit })
}

async fn search_members(call: &Invocation, query: AuditQuery) -> Outcome<Vec<AuditResult>> {
    let client = call.client().await?.with_long_timeout();
    let mut search =
        pin!(client.soon(async { Ok(Response::new(client.insight().search_audit(query).await)) }));
    let mut progress = Progress::waiting("the members search their audit logs");
    loop {
        match timeout(PROGRESS_EVERY, &mut search).await {
            Ok(response) => return Ok(response?.map_err(explain)?.into_inner().members),
            Err(_) => progress.tick(1),
        }
    }
}

/// A file without any line that can be read is a mistake of the caller, and fails the command.
fn search_files(paths: &[String], query: &AuditQuery) -> Outcome<AuditResult> {
    let mut search = AuditSearch::new(query.clone());
    let mut progress = Progress::new("searching", ProgressUnit::Bytes, 0);
    let mut unread_files = Vec::new();
    for path in paths {
        let file = File::open(path).map_err(|error| Failure::from(error).at(path))?;
        progress.tick(file.metadata()?.len());
        match search.read_file(BufReader::new(file)) {
            Ok(()) => {}
            Err(error @ AuditFileError::Damaged(_)) => unread_files.push(format!("{path}: {error}")),
            Err(error) => return Err(Failure::error(error.to_string()).at(path)),
        }
    }
    let mut result = search.finish();
    result.unread_files = unread_files;
    Ok(result)
}

/// Returns the lines of all audit logs, the oldest first.
fn merged_lines(logs: &[AuditResult]) -> Vec<FoundLine<'_>> {
    let mut found = Vec::new();
    for log in logs {
        let lines = log.lines.iter().filter_map(|json| AuditLine::from_json(json.as_bytes()));
        found.extend(lines.map(|line| FoundLine { source: &log.source, line }));
    }
    found.sort_by(|one, other| one.line.time.cmp(&other.line.time));
    // Around an election, two leaders may log the end of the same lease.
    let mut lease_ends = HashSet::new();
    found.retain(|FoundLine { line, .. }| {
        let is_lease_end = line.op == AuditOperation::Delete && line.method.starts_with("Lease/");
        if !is_lease_end {
            return true;
        }
        lease_ends.insert((line.target.clone(), line.revision, line.keys()))
    });
    found
}

fn check_complete(coverage: &SearchCoverage) -> Outcome {
    if !coverage.notes.is_empty() {
        eprintln!("These files were not searched:{}", indented(&coverage.notes));
    }
    if coverage.doubts.is_empty() {
        return Ok(());
    }
    let text = format!("the answer may be incomplete:{}", indented(&coverage.doubts));
    let failure = Failure::new(FailureCode::Warning, text);
    Err(match coverage.gaps_end_ms.and_then(|end_ms| Timestamp::from_second(next_second(end_ms)).ok()) {
        Some(end) => failure.and_line(format!("--since={end} asks only about the time after the gaps")),
        None => failure,
    })
}

fn indented(lines: &[String]) -> String {
    lines.iter().flat_map(|line| ["\n  ", line]).collect()
}

/// Rounds both ends inwards, so that the words claim no moment that the logs do not cover.
fn describe_time(time_ms: &RangeInclusive<i64>) -> String {
    let since = next_second(time_ms.start().saturating_sub(1));
    let until = time_ms.end().div_euclid(1000);
    if since > until {
        return format!("in a part of the second {}", local_second(until));
    }
    format!("since {}, up to {}", local_second(since), local_second(until))
}

fn local_time(time: &str) -> String {
    time.parse()
        .map_or_else(|_| escape_bytes(time.as_bytes()), |time: Timestamp| local_second(time.as_second()))
}

fn local_second(second: i64) -> String {
    let local = |time: Timestamp| {
        time.to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
    };
    Timestamp::from_second(second).map_or_else(|_| format!("second {second}"), local)
}

fn describe(FoundLine { source, line }: &FoundLine<'_>) -> String {
    let text = |text: &str| escape_bytes(text.as_bytes());
    let optional = |before: &str, part: &str| {
        if part.is_empty() { String::new() } else { format!("{before}{}", text(part)) }
    };
    let user = match (&*line.user, &*line.method) {
        ("", "Lease/Expiry") => "an expired lease".to_owned(),
        ("", _) => "a client without a login".to_owned(),
        (user, _) => format!("user {}", text(user)),
    };
    let verbs = match line.op {
        AuditOperation::Delete => ["deleted", "delete"],
        AuditOperation::Put => ["wrote", "write"],
        AuditOperation::Watch => ["watched", "watch"],
        _ => ["read", "read"],
    };
    let (action, result) = match &*line.result {
        "OK" => (verbs[0].to_owned(), String::new()),
        result if line.is_uncertain() => {
            (format!("asked to {}", verbs[1]), format!(", with an unknown outcome ({})", text(result)))
        }
        result => (format!("failed to {}", verbs[1]), optional(": ", result)),
    };
    let revision = line.revision.map(|revision| format!(", at revision {revision}")).unwrap_or_default();
    let how = [
        optional("", &line.method),
        optional(" of ", line.target.as_deref().unwrap_or("")),
        optional(" from ", &line.address),
    ];
    let through = if source.is_empty() { String::new() } else { format!(", through {source}") };
    wrapped(
        &format!("{}  ", super::layout::fitted(&local_time(&line.time), 28)),
        &format!("{user} {action} {}{result}", keys(line)),
    ) + &wrapped("    ", &format!("{}{through}{revision}", how.concat()))
}

fn keys(line: &AuditLine<'_>) -> String {
    let (key, range_end) = line.keys();
    let count = line.count.map_or("the keys".to_owned(), |count| counted(count, "key"));
    let start = escape_bytes(&key);
    match &range_end[..] {
        [] if line.count == Some(0) => format!("{start}, which did not exist"),
        [] => start,
        [0] if key == [0] => format!("{count} of the whole store"),
        [0] => format!("{count} from {start} on"),
        end if end == end_of_prefix(&key) => format!("{count} below {start}"),
        end => format!("{count} from {start} to {}", escape_bytes(end)),
    }
}
