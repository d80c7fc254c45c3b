// SPDX-License-Identifier: Apache-2.0
//! `cairnctl audit`: who has changed or deleted a key, and when.
//!
//! Owns      the words for a line of the audit log, and the merge of the members' logs.
//! Holds     the status is 0 only if every log was searched and none has dropped a line.
//! Never     decides which lines match: `cairn-insight` does, for members and files alike.

use super::{Invocation, bounded_flag, check_usage, explain, layout::wrapped, print_json};
use crate::{
    failure::{Failure, FailureCode, Outcome},
    print, raw,
};
use cairn_engine_tool::progress::{Progress, ProgressUnit};
use cairn_insight::{
    AuditQuery, AuditResult,
    audit::{AuditLine, AuditOperation, AuditSearch, LIMIT_MAX},
    message,
    text::counted,
};
use cairn_proto::keys::end_of_prefix;
use cairn_syntax::escape_bytes;
use jiff::{Timestamp, tz::TimeZone};
use serde::Serialize;
use std::{
    fs::File,
    io::{BufRead as _, BufReader},
    pin::pin,
    time::Duration,
};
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

pub async fn run(call: Invocation) -> Outcome {
    let is_json = check_usage(&call, 1)?;
    let query = query(&call)?;
    let files = call.values.list("files");
    let logs = if files.is_empty() {
        search_members(&call, query.clone()).await?
    } else {
        vec![search_files(&files, &query)?]
    };
    let lines = logs
        .iter()
        .flat_map(|log| log.lines.iter().map(move |json| (log, AuditLine::from_json(json.as_bytes()))));
    let mut found: Vec<_> =
        lines.filter_map(|(log, line)| Some(FoundLine { source: &log.source, line: line? })).collect();
    found.sort_by(|one, other| one.line.time.cmp(&other.line.time));
    let newest = &found[found.len().saturating_sub(query.limit as usize)..];
    let searched = || logs.iter().filter(|log| log.error.is_empty());
    if is_json {
        newest.iter().try_for_each(print_json)?;
    } else if newest.is_empty() && searched().next().is_some() {
        let what = if query.only_deletions { "deletion" } else { "line" };
        let since = searched().map(|log| &log.since).filter(|since| !since.is_empty()).max();
        let since = since.map(|time| format!(" since {}", local_time(time))).unwrap_or_default();
        print::write(wrapped("", &format!("The audit log has no {what} for that{since}.")).as_bytes())?;
    } else {
        print::write(String::from_iter(newest.iter().map(describe)).as_bytes())?;
    }
    check_complete(&logs)
}

fn query(call: &Invocation) -> Outcome<AuditQuery> {
    let (key, is_prefix) = (call.arguments.first().map(|key| raw::bytes(key)), call.values.switch("prefix"));
    let (key, range_end) = match key {
        Some(key) if is_prefix && key.is_empty() => (vec![0], vec![0]),
        Some(key) if is_prefix => (key.clone(), end_of_prefix(&key)),
        Some(key) if !key.is_empty() => (key, Vec::new()),
        _ => return Err(Failure::arguments("audit needs a key, or a prefix with --prefix")),
    };
    let (only_deletions, limit) = (call.values.switch("deleted"), bounded_flag(call, "limit", LIMIT_MAX)?);
    Ok(message!(AuditQuery { key: key.into(), range_end: range_end.into(), only_deletions, limit }))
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

/// Each file has its own search, so their order does not matter.
fn search_files(paths: &[String], query: &AuditQuery) -> Outcome<AuditResult> {
    let (mut all, mut progress) =
        (AuditResult::default(), Progress::new("searching", ProgressUnit::Bytes, 0));
    for path in paths {
        let found = search_file(path, query, &mut progress).map_err(|failure| failure.at(path))?;
        if all.since.is_empty() || !found.since.is_empty() && found.since < all.since {
            all.since = found.since;
        }
        all.dropped_lines += found.dropped_lines;
        all.lines.extend(found.lines);
    }
    Ok(all)
}

fn search_file(path: &str, query: &AuditQuery, progress: &mut Progress) -> Outcome<AuditResult> {
    let (file, mut search) = (File::open(path)?, AuditSearch::new(query.clone()));
    progress.tick(file.metadata()?.len());
    let mut file = BufReader::new(file);
    let is_empty = file.fill_buf()?.is_empty();
    search.read(file)?;
    let found = search.finish();
    if found.since.is_empty() && !is_empty {
        return Err(Failure::error("it has no line of an audit log: if it is compressed, unpack it"));
    }
    Ok(found)
}

fn check_complete(logs: &[AuditResult]) -> Outcome {
    let gap = |log: &AuditResult| match (log.error.as_str(), log.dropped_lines) {
        ("", 0) => None,
        ("", dropped) => Some(format!("{}: the log has dropped {}", log.source, counted(dropped, "line"))),
        (error, _) => Some(format!("{}: {error}", log.source)),
    };
    let gaps = Vec::from_iter(
        logs.iter().filter_map(gap).map(|gap| format!("\n  {}", gap.trim_start_matches(": "))),
    )
    .concat();
    match () {
        () if gaps.is_empty() => Ok(()),
        () if logs.iter().all(|log| !log.error.is_empty()) => {
            Err(Failure::error(format!("no audit log was searched:{gaps}")))
        }
        () => Err(Failure::new(FailureCode::Warning, format!("the answer may be incomplete:{gaps}"))),
    }
}

fn local_time(time: &str) -> String {
    let local = |time: Timestamp| {
        time.to_zoned_datetime(TimeZone::system()).strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
    };
    time.parse().map_or_else(|_| escape_bytes(time.as_bytes()), local)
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
    let (count, start) =
        (line.count.map_or("the keys".to_owned(), |count| counted(count, "key")), escape_bytes(&key));
    match &range_end[..] {
        [] if line.count == Some(0) => format!("{start}, which did not exist"),
        [] => start,
        [0] if key == [0] => format!("{count} of the whole store"),
        [0] => format!("{count} from {start} on"),
        end if end == end_of_prefix(&key) => format!("{count} below {start}"),
        end => format!("{count} from {start} to {}", escape_bytes(end)),
    }
}
