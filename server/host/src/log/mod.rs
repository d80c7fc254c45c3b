// SPDX-License-Identifier: Apache-2.0
//! Log output: one line for each event, with etcd's keys, so that tools for etcd's logs can read it.
//!
//! Code logs through the macros of `tracing`, and [`Log::install`] turns their events into lines.
//!
//! Owns      levels, the two formats (LG-1, LG-2), sampling (LG-4), and the outputs (LG-3).
//! Holds     1. a line is written whole, in one write, or not at all;
//!           2. if an output fails or hangs, lines are lost, and the member continues;
//!           3. the length of a line is bounded, and it has no terminal control characters.
//! Never     formats a key's value or a password: callers only pass fields that may be seen.

#[allow(clippy::disallowed_methods, reason = "a log output has a thread of its own")]
mod file;
mod line;
mod queue;
mod sampler;
pub(crate) mod sink;
mod subscriber;
mod text;

pub use file::LogFile;
pub use line::timestamp;
pub use sampler::LogThrottle;
pub use sink::{first_write_error, lost_log_lines};
pub use subscriber::json;
pub use text::{key, sent};

use cairn_common::syntax::UnknownName;
use parking_lot::Mutex;
use queue::LineQueue;
use sampler::{LogSampler, SamplingDecision};
use serde_json::Value;
use sink::LogSink;
use std::{
    io,
    panic::Location,
    path::PathBuf,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering::Relaxed},
    },
    time::{Duration, SystemTime},
};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LogLevel {
    Debug,
    Info,
    Warn,
    Error,
    Panic,
    Fatal,
}

impl LogLevel {
    const NAMES: [(&'static str, LogLevel); 6] = [
        ("debug", LogLevel::Debug),
        ("info", LogLevel::Info),
        ("warn", LogLevel::Warn),
        ("error", LogLevel::Error),
        ("panic", LogLevel::Panic),
        ("fatal", LogLevel::Fatal),
    ];

    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize].0
    }
}

/// Parses a level as zap does: in upper or lower case, and an empty name is `info`. `dpanic` means `panic`, from which
/// it only differs in tests.
impl FromStr for LogLevel {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<LogLevel, UnknownName> {
        match name.to_ascii_lowercase().as_str() {
            "" => Ok(LogLevel::Info),
            "warning" => Ok(LogLevel::Warn),
            "dpanic" => Ok(LogLevel::Panic),
            name => Self::NAMES
                .iter()
                .find(|(known, _)| *known == name)
                .map(|(_, level)| *level)
                .ok_or(UnknownName),
        }
    }
}

/// A key and its value.
pub type Field<'a> = (&'a str, Value);

/// A handle to the logger. All clones write to the same outputs.
#[derive(Clone)]
pub struct Log {
    shared: Arc<LogState>,
}

struct LogState {
    /// A [`LogLevel`].
    level: AtomicU8,
    console: bool,
    outputs: Vec<OpenOutput>,
    /// Its lock also gives all outputs the same order of lines.
    sampler: Mutex<LogSampler>,
}

struct OpenOutput {
    sink: Arc<Mutex<LogSink>>,
    is_file: bool,
    /// `None` if the writer thread could not be spawned. Each caller then writes its own line.
    queue: Option<LineQueue>,
}

impl OpenOutput {
    fn new(sink: LogSink) -> OpenOutput {
        let is_file = matches!(sink, LogSink::File(_));
        let sink = Arc::new(Mutex::new(sink));
        let written = Arc::clone(&sink);
        let queue = LineQueue::start(move |level, line| written.lock().write(level, line)).ok();
        OpenOutput { sink, is_file, queue }
    }
}

impl Log {
    /// Opens every output. If one cannot be opened, the error names it.
    pub fn new(config: &LogConfig) -> io::Result<Log> {
        let sinks = config.outputs.iter().map(LogSink::open).collect::<Result<Vec<_>, _>>()?;
        Ok(Self::with(config.level, config.console, sinks))
    }

    /// Returns a log on standard error, for use before the configuration is read.
    pub fn fallback() -> Log {
        Self::with(LogLevel::Info, false, vec![LogSink::Stderr])
    }

    fn with(level: LogLevel, console: bool, sinks: Vec<LogSink>) -> Log {
        let level = AtomicU8::new(level as u8);
        let outputs = sinks.into_iter().map(OpenOutput::new).collect();
        Log { shared: Arc::new(LogState { level, console, outputs, sampler: Mutex::default() }) }
    }

    /// Returns true if lines of this level are written. Check it before building expensive fields.
    pub fn enabled(&self, level: LogLevel) -> bool {
        level as u8 >= self.shared.level.load(Relaxed)
    }

    pub fn set_level(&self, level: LogLevel) {
        self.shared.level.store(level as u8, Relaxed);
        tracing::callsite::rebuild_interest_cache();
    }

    /// Rotates the log files from now on.
    pub fn rotate_by(&self, rotation: LogRotation) -> io::Result<()> {
        self.each_file(|file| file.rotate_by(rotation))
    }

    /// Reopens the files by path. A file that cannot be opened stays as it is.
    pub fn reopen(&self) {
        match self.each_file(LogFile::reopen) {
            Ok(()) => self.write(LogLevel::Info, Location::caller(), "reopened the log files", &[]),
            Err(error) => {
                let fields = [("error", error.to_string().into())];
                self.write(LogLevel::Warn, Location::caller(), "cannot reopen a log file", &fields);
            }
        }
    }

    /// Changes every file, also after an error, and returns the first error.
    fn each_file(&self, change: impl Fn(&mut LogFile) -> io::Result<()>) -> io::Result<()> {
        let mut result = Ok(());
        // Another output may hang with its lock.
        for output in self.shared.outputs.iter().filter(|output| output.is_file) {
            if let LogSink::File(file) = &mut *output.sink.lock() {
                result = result.and(change(file));
            }
        }
        result
    }

    /// Writes the last line of a process that cannot continue. The caller then ends the process.
    #[track_caller]
    pub fn fatal(&self, message: &str, fields: &[Field<'_>]) {
        self.write(LogLevel::Fatal, Location::caller(), message, fields);
    }

    /// Writes a line that `tracing` cannot carry: one above its levels, or one whose keys vary.
    pub fn write(&self, level: LogLevel, location: &Location<'_>, message: &str, fields: &[Field<'_>]) {
        self.write_line(level, (location.file(), location.line()), message, fields);
    }

    fn write_line(&self, level: LogLevel, (file, number): (&str, u32), message: &str, fields: &[Field<'_>]) {
        if !self.enabled(level) {
            return;
        }
        let now = SystemTime::now();
        let format = if self.shared.console { line::console } else { line::json };
        let text = format(now, level, &line::caller(file, number), message, fields);
        let report_gap = |lines: u64| {
            let message = "dropped log lines, because the output did not take them";
            format(now, LogLevel::Warn, &line::caller(file!(), line!()), message, &[("lines", lines.into())])
        };
        let mut sampler = self.shared.sampler.lock();
        let decision = sampler.sample(level, message, now);
        if decision == SamplingDecision::Dropped {
            return;
        }
        for output in &self.shared.outputs {
            match &output.queue {
                Some(queue) => queue.push(level, &text, report_gap),
                None => output.sink.lock().write(level, &text),
            }
        }
        drop(sampler);
        if level == LogLevel::Fatal {
            self.queues().for_each(LineQueue::flush);
        } else if decision == SamplingDecision::Rare {
            // On a busy machine this wait takes milliseconds. One for each slow request would make the next ones slow.
            self.queues().for_each(LineQueue::wait_if_quick);
        }
    }

    fn queues(&self) -> impl Iterator<Item = &LineQueue> {
        self.shared.outputs.iter().filter_map(|output| output.queue.as_ref())
    }

    /// Gives each slow output a second for its last lines, before the process ends.
    pub fn flush(&self) {
        self.queues().for_each(LineQueue::flush);
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogConfig {
    pub level: LogLevel,
    pub console: bool,
    pub outputs: Vec<LogOutput>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LogOutput {
    Stderr,
    Stdout,
    Journal,
    File(PathBuf),
}

/// When a log file is rotated, and which rotated files (backups) are kept.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LogRotation {
    pub bytes_max: u64,
    pub age_max: Option<Duration>,
    pub backups_max: Option<usize>,
    /// True if the names of backups have the local time instead of UTC.
    pub local_time: bool,
    pub compress: bool,
}
