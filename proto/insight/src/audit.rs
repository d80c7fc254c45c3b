// SPDX-License-Identifier: Apache-2.0
//! The lines of the audit log, and the search in them.
//!
//! Owns      the fields of a line, and which lines concern a key.
//! Holds     1. a line has no field for a value, a password or a token;
//!           2. a search keeps only the lines that it will return, and skips those that it cannot read.
//! Never     decides which requests get a line.

use crate::{AuditQuery, AuditResult};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::VecDeque,
    io::{self, BufRead, Read as _},
};

/// A line has at most this much of a key, and of the end of a range.
pub const KEY_BYTES_MAX: usize = 1024;
/// A search returns at most this many lines.
pub const LIMIT_MAX: u32 = 1000;
/// A search reads longer lines in pieces, which it cannot understand.
const LINE_BYTES_MAX: u64 = 64 << 10;
/// The results after which a write may have been applied or not.
const UNCERTAIN_RESULTS: [&str; 4] = ["Canceled", "DeadlineExceeded", "Unavailable", "Unknown"];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum AuditOperation {
    Get,
    Watch,
    Put,
    Delete,
    /// The member has dropped `count` lines before this one.
    Dropped,
    /// A call that names no key.
    #[default]
    #[serde(other)]
    Call,
}

/// One operation of one request.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct AuditLine<'a> {
    /// RFC 3339 in UTC, with microseconds.
    pub time: Cow<'a, str>,
    pub user: Cow<'a, str>,
    pub address: Cow<'a, str>,
    pub method: Cow<'a, str>,
    pub op: AuditOperation,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_end: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_end_base64: Option<String>,
    /// The user, role, member or lease that the call is about.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<Cow<'a, str>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<i64>,
    /// The keys that a deletion has removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    pub request_bytes: u64,
    pub response_bytes: u64,
    /// The name of gRPC's code.
    pub result: Cow<'a, str>,
}

impl<'a> AuditLine<'a> {
    /// Sets the keys as etcd's requests name them. Bytes that are not UTF-8 go into a field of their own.
    pub fn set_keys(&mut self, key: &'a [u8], range_end: &'a [u8]) {
        let fields = |bytes: &'a [u8]| match str::from_utf8(cut(bytes)) {
            Ok(text) => ((!text.is_empty()).then_some(text.into()), None),
            Err(_) => (None, Some(STANDARD.encode(cut(bytes)))),
        };
        (self.key, self.key_base64) = fields(key);
        (self.range_end, self.range_end_base64) = fields(range_end);
    }

    /// Returns the key and the end of the range.
    pub fn keys(&self) -> (Vec<u8>, Vec<u8>) {
        let bytes = |text: &Option<Cow<'_, str>>, base64: &Option<String>| match (text, base64) {
            (Some(text), _) => text.as_bytes().to_vec(),
            (None, base64) => base64.as_ref().and_then(|text| STANDARD.decode(text).ok()).unwrap_or_default(),
        };
        (bytes(&self.key, &self.key_base64), bytes(&self.range_end, &self.range_end_base64))
    }

    /// Returns whether the call ended before the member knew its outcome.
    pub fn is_uncertain(&self) -> bool {
        UNCERTAIN_RESULTS.contains(&&*self.result)
    }

    /// Returns the line without its end. It has no character that a terminal obeys.
    pub fn to_json(&self) -> String {
        cairn_syntax::escape_hidden_in_json(
            serde_json::to_string(self).expect("all fields are text or numbers"),
        )
    }

    pub fn from_json(json: &[u8]) -> Option<AuditLine<'static>> {
        let json = json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json);
        serde_json::from_slice::<AuditLine<'_>>(json).ok().filter(|line| !line.time.is_empty())
    }
}

fn cut(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(KEY_BYTES_MAX)]
}

/// Returns whether a range in etcd's form has a key at or after `key`.
fn reaches((start, end): (&[u8], &[u8]), key: &[u8]) -> bool {
    match end {
        [] => key <= start,
        [0] => true,
        // The rest of an end that was cut is unknown.
        end => start <= end && (key < end || end.len() == KEY_BYTES_MAX && key == end),
    }
}

/// Collects the newest lines that concern some keys.
pub struct AuditSearch {
    query: AuditQuery,
    lines: VecDeque<String>,
    result: AuditResult,
}

impl AuditSearch {
    pub fn new(query: AuditQuery) -> AuditSearch {
        AuditSearch { query, lines: VecDeque::new(), result: AuditResult::default() }
    }

    /// Reads one file. The caller gives the oldest first.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn read(&mut self, mut file: impl BufRead) -> io::Result<()> {
        let mut json = Vec::new();
        while (&mut file).take(LINE_BYTES_MAX).read_until(b'\n', &mut json)? > 0 {
            if let Some(line) = self.may_matter(&json).then(|| AuditLine::from_json(&json)).flatten() {
                self.add(&line);
            }
            json.clear();
        }
        Ok(())
    }

    /// Spares the parser most lines of a search for deletions. Only `delete` and `dropped` begin with that letter.
    fn may_matter(&self, json: &[u8]) -> bool {
        let is_deletion_or_gap = || str::from_utf8(json).is_ok_and(|text| text.contains("\"d"));
        !self.query.only_deletions || self.result.since.is_empty() || is_deletion_or_gap()
    }

    fn add(&mut self, line: &AuditLine<'_>) {
        if self.result.since.is_empty() {
            self.result.since = cairn_syntax::escape_bytes(line.time.as_bytes());
        }
        if line.op == AuditOperation::Dropped {
            self.result.dropped_lines += line.count.unwrap_or_default();
        } else if self.matches(line) {
            self.lines.push_back(line.to_json());
            if self.lines.len() > self.query.limit.clamp(1, LIMIT_MAX) as usize {
                self.lines.pop_front();
            }
        }
    }

    fn matches(&self, line: &AuditLine<'_>) -> bool {
        let has_deleted = line.op == AuditOperation::Delete && (line.count > Some(0) || line.is_uncertain());
        let (key, range_end) = line.keys();
        let (logged, wanted) =
            ((&key[..], &range_end[..]), (cut(&self.query.key), cut(&self.query.range_end)));
        (has_deleted || !self.query.only_deletions)
            && line.op != AuditOperation::Call
            && reaches(logged, wanted.0)
            && reaches(wanted, logged.0)
    }

    pub fn finish(self) -> AuditResult {
        AuditResult { lines: self.lines.into(), ..self.result }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deletion(key: &[u8], range_end: &[u8], count: Option<u64>, result: &str) -> String {
        let (time, op) = ("t".into(), AuditOperation::Delete);
        let mut line = AuditLine { time, op, count, result: result.into(), ..AuditLine::default() };
        line.set_keys(key, range_end);
        line.to_json() + "\n"
    }

    fn finds(log: &str, key: &[u8], range_end: &[u8]) -> usize {
        let (key, range_end) = (key.to_vec().into(), range_end.to_vec().into());
        let mut search = AuditSearch::new(AuditQuery { key, range_end, only_deletions: true, limit: 2 });
        search.read(log.as_bytes()).expect("memory");
        search.finish().lines.len()
    }

    #[test]
    fn a_search_finds_the_deletions_whose_range_meets_its_own() {
        let range = deletion(b"b", b"d", Some(1), "OK");
        assert_eq!([b"a", b"b", b"c", b"d"].map(|key| finds(&range, key, b"")), [0, 1, 1, 0]);
        assert_eq!([&b"b"[..], b"c", b"\0"].map(|end| finds(&range, b"a", end)), [0, 1, 1]);
        let (binary, long) = (b"\xff\xfe", vec![b'k'; 5000]);
        assert_eq!(finds(&deletion(binary, b"", Some(1), "OK"), binary, b""), 1);
        assert_eq!(finds(&deletion(&long, b"", Some(1), "OK"), &long, b""), 1);
    }

    #[test]
    fn a_deletion_counts_if_it_has_removed_a_key_or_may_have() {
        let found = |count, result| finds(&deletion(b"k", b"", count, result), b"k", b"");
        assert_eq!(
            [found(Some(0), "OK"), found(None, "PermissionDenied"), found(None, "Canceled")],
            [0, 0, 1]
        );
    }

    #[test]
    fn lines_that_another_program_has_saved_are_found() {
        let line = deletion(b"k", b"", Some(1), "OK").replace("\":", "\": ").replace('\n', "\r\n");
        assert_eq!(finds(&format!("\u{feff}{line}{line}"), b"k", b""), 2);
    }

    #[test]
    fn torn_lines_are_skipped_and_the_limit_holds() {
        let line = deletion(b"k", b"", Some(1), "OK");
        assert_eq!(finds(&format!("{}\n{}\n{line}", &line[..30], "x".repeat(200_000)), b"k", b""), 1);
        assert_eq!(finds(&line.repeat(5), b"k", b""), 2);
    }
}
