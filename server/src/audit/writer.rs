// SPDX-License-Identifier: Apache-2.0
//! The thread that writes the audit log.
//!
//! Owns      the JSON of the queued lines, and the marks between them.
//! Holds     1. every file gets a mark, and each mark has the count of the lines that the run has written before it;
//!           2. a mark of a stop is the last line only if the file has all lines of the run.
//! Never     fsyncs before shutdown: a power failure may lose the newest lines, and a reader then finds a gap.

use super::{
    AuditLog,
    output::AuditOutput,
    queue::{EntryTotals, LineGroup, QueueEntry},
    timestamp,
};
use cairn_insight::audit::{AuditLine, AuditOperation, MarkEvent};
use jiff::Timestamp;
use std::{
    io, mem,
    sync::{Arc, atomic::Ordering::Relaxed},
    thread,
    time::{Duration, Instant},
};

/// The pause after a write, in which the next lines accumulate.
const GATHER: Duration = Duration::from_millis(20);
/// An idle writer looks this often whether its file is still there.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// One write has at most this much, so that a slow disk shows its progress.
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// A small file takes at least this many writes, so that it is nearly full when it is rotated.
const CHUNKS_PER_FILE_MIN: u64 = 8;
/// The wall clock has stepped if it has gained or lost more than this on the monotonic one.
const CLOCK_STEP_MS_MIN: u64 = 2000;

struct AuditWriter {
    log: Arc<AuditLog>,
    output: AuditOutput,
    chunk: LineChunk,
    chunk_bytes_max: usize,
    /// Both clocks at the start of the run.
    started: (Instant, Timestamp),
    has_stopped: bool,
}

/// The lines of the next write.
#[derive(Default)]
struct LineChunk {
    text: Vec<u8>,
    lines: u64,
    /// Those of them that record a call.
    call_lines: u64,
    /// The entries of the queue that are done after this write.
    entries: EntryTotals,
}

/// Starts the thread. It writes nothing until the run has begun.
pub(super) fn start(log: Arc<AuditLog>, output: AuditOutput) -> io::Result<()> {
    let share = output.file_bytes_max().map_or(u64::MAX, |bytes| bytes / CHUNKS_PER_FILE_MIN);
    let chunk_bytes_max = share.min(CHUNK_BYTES_MAX as u64) as usize;
    let run = move || {
        log.position.wait();
        let started = (Instant::now(), Timestamp::now());
        AuditWriter {
            log,
            output,
            chunk: LineChunk::default(),
            chunk_bytes_max,
            started,
            has_stopped: false,
        }
        .run();
    };
    thread::Builder::new().name("audit".into()).spawn(run).map(drop)
}

impl AuditWriter {
    fn run(mut self) {
        self.output.follow_path();
        self.write_mark(MarkEvent::Start);
        loop {
            let first_line = self.log.position().line;
            let mut stops = false;
            // A member inside another program ends long before its process.
            let is_last_round = Arc::strong_count(&self.log) == 1;
            for entry in self.log.queue.take(CHECK_EVERY) {
                stops |= matches!(entry, QueueEntry::Stop);
                self.add_entry(entry);
            }
            self.write_chunk();
            // A call that outlived the stop has added lines after its mark.
            if self.has_stopped && !stops && self.log.position().line > first_line {
                self.write_mark(MarkEvent::Stop);
            }
            if is_last_round {
                return;
            }
            if !self.log.queue.is_filling() {
                thread::sleep(GATHER);
            }
        }
    }

    fn add_entry(&mut self, entry: QueueEntry) {
        let totals = entry.totals();
        match entry {
            QueueEntry::Lines(group) => self.add_group(&group),
            QueueEntry::Dropped { count, time } => {
                let op = AuditOperation::Dropped;
                self.add_line(&AuditLine { time: time.into(), op, count: Some(count), ..Default::default() });
            }
            QueueEntry::Members(members) => {
                self.write_chunk();
                self.log.position().members = members;
                self.write_mark(MarkEvent::Members);
            }
            QueueEntry::Levels(level, prefix_levels) => {
                self.write_chunk();
                self.log.position().level = level;
                self.log.position().prefix_levels = prefix_levels;
                self.write_mark(MarkEvent::Levels);
            }
            QueueEntry::Reopen => self.output.reopen(),
            // Every write begins with the check.
            QueueEntry::Check => {}
            QueueEntry::Stop => {
                self.write_chunk();
                self.write_mark(MarkEvent::Stop);
                self.output.sync();
                self.has_stopped = true;
            }
        }
        self.chunk.entries.add(totals);
    }

    fn add_group(&mut self, group: &LineGroup) {
        if group.keys.is_empty() {
            return self.add_line(&group.line);
        }
        let mut line: AuditLine<'_> = group.line.clone();
        for key in &group.keys {
            line.op = key.op;
            line.count = key.count;
            line.set_keys(&key.key, &key.range_end);
            self.add_line(&line);
        }
    }

    fn add_line(&mut self, line: &AuditLine<'_>) {
        let json = line.to_json();
        if self.chunk.lines > 0 && self.chunk.text.len() + json.len() >= self.chunk_bytes_max {
            self.write_chunk();
        }
        self.chunk.text.extend_from_slice(json.as_bytes());
        self.chunk.text.push(b'\n');
        self.chunk.lines += 1;
        self.chunk.call_lines += u64::from(line.op != AuditOperation::Dropped);
    }

    /// Writes the marks that are due, and then the chunk, which may be empty.
    fn write_chunk(&mut self) {
        let chunk = mem::take(&mut self.chunk);
        self.output.follow_path();
        if let Some(step_ms) = self.new_clock_step_ms() {
            self.log.position().clock_step_ms = step_ms;
            self.write_mark(MarkEvent::Clock);
        }
        self.write_missing_mark();
        if chunk.lines > 0 {
            self.output.rotate_if_full(chunk.text.len());
            self.write_missing_mark();
            self.output.write(&chunk.text);
            self.log.position().line += chunk.lines;
            self.log.written_lines.fetch_add(chunk.call_lines, Relaxed);
            // A write that had failed may have ended in a new file.
            self.write_missing_mark();
        }
        self.log.queue.note_written(chunk.entries);
    }

    fn write_missing_mark(&mut self) {
        if let Some(event) = self.output.take_missing_mark() {
            self.write_mark(event);
        }
    }

    fn write_mark(&mut self, event: MarkEvent) {
        let mut mark = Box::new(self.log.position().clone());
        mark.event = event;
        let line = AuditLine {
            time: timestamp().into(),
            op: AuditOperation::Mark,
            mark: Some(mark),
            ..Default::default()
        };
        let text = line.to_json() + "\n";
        self.output.rotate_if_full(text.len());
        // Any mark tells a reader where a new file belongs.
        self.output.take_missing_mark();
        self.output.write(text.as_bytes());
        self.log.position().line += 1;
    }

    /// Returns how far the wall clock has stepped in this run, if the last mark says something else.
    fn new_clock_step_ms(&self) -> Option<i64> {
        let (monotonic, wall) = self.started;
        let wall_ms = Timestamp::now().as_millisecond() - wall.as_millisecond();
        let step_ms = wall_ms - monotonic.elapsed().as_millis() as i64;
        (step_ms.abs_diff(self.log.position().clock_step_ms) >= CLOCK_STEP_MS_MIN).then_some(step_ms)
    }
}
