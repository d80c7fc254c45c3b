// SPDX-License-Identifier: Apache-2.0
//! The search in the files of an audit log.
//!
//! Owns      which lines concern a key, the compressions that a file may have, and the count of the lines after a mark.
//! Holds     1. a search keeps only the lines that it will return;
//!           2. the order of the files does not matter, nor does it if two files have the same lines;
//!           3. a line that it cannot read is not counted, so it shows as a gap.
//! Never     decides what is a gap: `coverage` does.

use super::{
    AuditLine, AuditMark, AuditOperation, KEY_BYTES_MAX, LIMIT_MAX, MarkEvent,
    coverage::{self, DroppedLines, LiveEnd, Stretch},
    cut,
};
use crate::{AuditQuery, AuditResult};
use cairn_common::syntax::decoding_reader;
use flate2::bufread::MultiGzDecoder;
use std::{
    collections::{HashSet, VecDeque},
    io::{self, BufRead, BufReader, Read},
    mem,
};

/// A search reads longer lines in pieces, which it cannot understand.
const LINE_BYTES_MAX: u64 = 1 << 20;
const GZIP_MAGIC: &[u8] = b"\x1f\x8b";
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
/// The first bytes of other compressed files, and the tools that create them.
const UNREAD_COMPRESSIONS: [(&[u8], &str); 3] =
    [(b"\xfd7zXZ\0", "xz"), (b"BZh", "bzip2"), (b"\x04\x22\x4d\x18", "lz4")];

/// Why a file was not searched to its end.
#[derive(Debug, thiserror::Error)]
pub enum AuditFileError {
    #[error("it has no line of an audit log: if it is compressed, unpack it")]
    NoLines,
    #[error("it is compressed with {0}: unpack it, or compress it with gzip or zstd")]
    Compression(&'static str),
    #[error("it has no line that can be read: {0}")]
    Unreadable(io::Error),
    /// The search has the lines before the corruption.
    #[error("only its first part can be read: {0}")]
    Damaged(io::Error),
}

/// Collects the newest lines that concern some keys, and finds out which time the files cover.
pub struct AuditSearch {
    query: AuditQuery,
    lines: Vec<FoundLine>,
    /// The time of the oldest line.
    since: Option<String>,
    dropped_lines: u64,
    stretches: Vec<Stretch>,
    files: usize,
}

struct FoundLine {
    time: String,
    json: String,
}

/// What the search has learned from one file so far.
#[derive(Default)]
struct FileScan {
    found: VecDeque<FoundLine>,
    first_time: Option<String>,
    is_empty: bool,
    /// The lines since the last mark, or since the beginning of the file.
    lines: u64,
    dropped: Option<DroppedLines>,
    /// The last whole line. Its time is parsed only at a mark or a gap.
    previous: Vec<u8>,
    stretches: Vec<Stretch>,
}

impl AuditSearch {
    pub fn new(query: AuditQuery) -> AuditSearch {
        AuditSearch {
            query,
            lines: Vec::new(),
            since: None,
            dropped_lines: 0,
            stretches: Vec::new(),
            files: 0,
        }
    }

    /// Reads one file like [`AuditSearch::read_file`], and accepts one that has no line.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub fn read(&mut self, file: impl BufRead) -> io::Result<()> {
        match self.read_file(file) {
            Ok(()) | Err(AuditFileError::NoLines | AuditFileError::Compression(_)) => Ok(()),
            Err(AuditFileError::Unreadable(error) | AuditFileError::Damaged(error)) => Err(error),
        }
    }

    /// Reads one file, which may be compressed with gzip or zstd. Files may come in any order.
    ///
    /// # Errors
    /// If a part of the file was not searched. The search can go on with other files.
    pub fn read_file(&mut self, mut file: impl BufRead) -> Result<(), AuditFileError> {
        let head = file.fill_buf().map_err(AuditFileError::Unreadable)?;
        if let Some((_, program)) = UNREAD_COMPRESSIONS.iter().find(|(magic, _)| head.starts_with(magic)) {
            return Err(AuditFileError::Compression(program));
        }
        let mut scan = FileScan { is_empty: true, ..FileScan::default() };
        let result = if head.starts_with(GZIP_MAGIC) {
            self.scan(&mut MultiGzDecoder::new(file), &mut scan)
        } else if head.starts_with(ZSTD_MAGIC) {
            let mut decoder = zstd::Decoder::with_buffer(file).map_err(AuditFileError::Unreadable)?;
            self.scan(&mut decoder, &mut scan)
        } else {
            self.scan(&mut file, &mut scan)
        };
        let has_lines = scan.first_time.is_some();
        let is_empty = scan.is_empty;
        self.merge(scan);
        match result {
            Ok(()) if has_lines || is_empty => Ok(()),
            Ok(()) => Err(AuditFileError::NoLines),
            Err(error) if has_lines => Err(AuditFileError::Damaged(error)),
            Err(error) => Err(AuditFileError::Unreadable(error)),
        }
    }

    /// Tells the search how far a running member has written its audit log, after all its files were read. `position`
    /// is the mark that the member would have written at `time_ms`, before the first file was opened. `has_backlog`
    /// says that earlier lines still waited for the disk.
    pub fn end_at(&mut self, position: AuditMark, time_ms: i64, has_backlog: bool) {
        let is_later =
            |stretch: &Stretch| stretch.is_of_run(&position) && stretch.first_line() >= position.line;
        self.stretches.retain(|stretch| !is_later(stretch));
        let mut end = Stretch::new(position, time_ms);
        end.live_end = Some(LiveEnd { has_backlog, has_rotated_files: self.files > 1 });
        self.stretches.push(end);
    }

    pub fn finish(self) -> AuditResult {
        AuditResult {
            lines: self.lines.into_iter().map(|line| line.json).collect(),
            since: cairn_common::syntax::escape_bytes(self.since.unwrap_or_default().as_bytes()),
            dropped_lines: self.dropped_lines,
            coverage: coverage::of_each_member(self.stretches, &self.query),
            ..AuditResult::default()
        }
    }

    fn scan(&mut self, file: &mut dyn Read, scan: &mut FileScan) -> io::Result<()> {
        let mut file = BufReader::new(decoding_reader(file));
        let mut json = Vec::new();
        while file.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut json)? > 0 {
            scan.is_empty = false;
            if self.scan_line(&json, scan) {
                mem::swap(&mut json, &mut scan.previous);
            }
            json.clear();
        }
        Ok(())
    }

    /// Returns whether the line is whole.
    fn scan_line(&mut self, json: &[u8], scan: &mut FileScan) -> bool {
        let Ok(text) = str::from_utf8(json) else { return false };
        let text = text.trim_ascii();
        if !text.starts_with('{') || !text.ends_with('}') {
            return false;
        }
        // This spares the parser most lines of a search for deletions. Only `delete` and `dropped` begin with `d`.
        let may_matter = !self.query.only_deletions || text.contains("\"d") || text.contains("\"mark\"");
        if !may_matter && scan.first_time.is_some() {
            scan.lines += 1;
            return true;
        }
        let Some(mut line) = AuditLine::from_json(json) else { return false };
        scan.first_time.get_or_insert_with(|| line.time.to_string());
        if let Some(mark) = line.mark.take() {
            let Some(time_ms) = unix_ms(&line) else { return false };
            scan.begin_stretch(*mark, time_ms);
            return true;
        }
        scan.lines += 1;
        if line.op == AuditOperation::Dropped {
            self.dropped_lines = self.dropped_lines.saturating_add(line.count.unwrap_or_default());
            scan.add_dropped(&line);
        } else if self.matches(&line) {
            scan.found.push_back(FoundLine { time: line.time.to_string(), json: line.to_json() });
            if scan.found.len() > self.limit() {
                scan.found.pop_front();
            }
        }
        true
    }

    fn matches(&self, line: &AuditLine<'_>) -> bool {
        let has_deleted = line.op == AuditOperation::Delete && (line.count > Some(0) || line.is_uncertain());
        let (key, range_end) = line.keys();
        let logged = (&key[..], &range_end[..]);
        let wanted = (cut(&self.query.key), cut(&self.query.range_end));
        (has_deleted || !self.query.only_deletions)
            && !matches!(line.op, AuditOperation::Call | AuditOperation::Mark)
            && reaches(logged, wanted.0)
            && reaches(wanted, logged.0)
    }

    fn merge(&mut self, mut scan: FileScan) {
        self.files += 1;
        scan.end_stretch();
        self.stretches.append(&mut scan.stretches);
        self.since = self.since.take().into_iter().chain(scan.first_time).min();
        // While a file is copied or compressed, two files have its lines.
        let known: HashSet<&str> = self.lines.iter().map(|line| line.json.as_str()).collect();
        scan.found.retain(|line| !known.contains(line.json.as_str()));
        self.lines.extend(scan.found);
        self.lines.sort_by(|one, other| one.time.cmp(&other.time));
        let surplus = self.lines.len().saturating_sub(self.limit());
        self.lines.drain(..surplus);
    }

    fn limit(&self) -> usize {
        self.query.limit.clamp(1, LIMIT_MAX) as usize
    }
}

impl FileScan {
    fn begin_stretch(&mut self, mark: AuditMark, time_ms: i64) {
        let mut stretch = Stretch::new(mark, time_ms);
        self.end_stretch();
        match self.stretches.last_mut() {
            Some(before) => {
                let is_continued = before.is_of_run(&stretch.mark) && before.mark.line < stretch.mark.line;
                before.has_foreign_lines = is_continued && before.end_line() > stretch.mark.line;
            }
            // The member had written these lines before it noticed that the file was new or truncated.
            None if stretch.mark.event != MarkEvent::Start && self.lines <= stretch.mark.line => {
                stretch.lines_before = self.lines;
                stretch.dropped.extend(self.dropped);
            }
            // An older version has written them.
            None => {}
        }
        self.lines = 0;
        self.dropped = None;
        self.stretches.push(stretch);
    }

    fn end_stretch(&mut self) {
        let end_ms = self.previous_ms();
        if let Some(stretch) = self.stretches.last_mut() {
            stretch.lines = self.lines;
            stretch.dropped.extend(self.dropped);
            stretch.end_ms = end_ms.unwrap_or(stretch.begin_ms);
        }
    }

    fn add_dropped(&mut self, line: &AuditLine<'_>) {
        let to_ms = unix_ms(line).unwrap_or_default();
        let from_ms = self.previous_ms().unwrap_or(to_ms);
        let dropped = self.dropped.get_or_insert(DroppedLines { from_ms, to_ms, count: 0 });
        dropped.to_ms = dropped.to_ms.max(to_ms);
        dropped.count = dropped.count.saturating_add(line.count.unwrap_or_default());
    }

    fn previous_ms(&self) -> Option<i64> {
        unix_ms(&AuditLine::from_json(&self.previous)?)
    }
}

fn unix_ms(line: &AuditLine<'_>) -> Option<i64> {
    line.time.parse().ok().map(|time: jiff::Timestamp| time.as_millisecond())
}

/// Returns whether a range in etcd's form has a key at or after `key`.
fn reaches((start, end): (&[u8], &[u8]), key: &[u8]) -> bool {
    match end {
        [] => key <= start,
        [0] => true,
        // The rest of an end that was cut is unknown.
        end => start <= end && (key < end || (end.len() == KEY_BYTES_MAX && key == end)),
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

    fn finds(log: &(impl AsRef<[u8]> + ?Sized), key: &[u8], range_end: &[u8]) -> usize {
        let (key, range_end) = (key.to_vec().into(), range_end.to_vec().into());
        let mut search = AuditSearch::new(AuditQuery { key, range_end, only_deletions: true, limit: 2 });
        search.read(log.as_ref()).expect("memory");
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
        let saved = format!("\u{feff}{line}{line}");
        assert_eq!(finds(&saved, b"k", b""), 2);
        let utf16 = Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes));
        assert_eq!(finds(&utf16, b"k", b""), 2);
    }

    #[test]
    fn torn_lines_are_skipped_and_the_limit_holds() {
        let line = deletion(b"k", b"", Some(1), "OK");
        assert_eq!(finds(&format!("{}\n{}\n{line}", &line[..30], "x".repeat(200_000)), b"k", b""), 1);
        assert_eq!(finds(&line.repeat(5), b"k", b""), 2);
    }
}
