// SPDX-License-Identifier: Apache-2.0
//! The log outputs: standard streams, files, the systemd journal (LG-3).
//!
//! Owns      the open outputs, and the first error of a write.
//! Holds     files are appended to, never truncated. Only the owner can read a file that the logger creates.
//! Never     logs its own failures: the daemon polls for them, and reports them to `doctor`.

use super::{LogLevel, LogOutput, file::LogFile};
use std::{
    io::{self, Write as _},
    os::unix::net::UnixDatagram,
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

static FIRST_WRITE_ERROR: OnceLock<String> = OnceLock::new();
static LOST_LINES: AtomicU64 = AtomicU64::new(0);

/// Returns how many lines the log outputs of this process have dropped.
pub fn lost_log_lines() -> u64 {
    LOST_LINES.load(Relaxed)
}

/// Returns why this process first lost a log line.
pub fn first_write_error() -> Option<&'static str> {
    FIRST_WRITE_ERROR.get().map(String::as_str)
}

pub(super) fn note_lost_line(cause: impl FnOnce() -> String) {
    LOST_LINES.fetch_add(1, Relaxed);
    FIRST_WRITE_ERROR.get_or_init(cause);
}

pub(crate) enum LogSink {
    Stderr,
    Stdout,
    File(LogFile),
    Journal(UnixDatagram),
}

impl LogSink {
    pub(crate) fn open(output: &LogOutput) -> io::Result<LogSink> {
        match output {
            LogOutput::Stderr => Ok(LogSink::Stderr),
            LogOutput::Stdout => Ok(LogSink::Stdout),
            LogOutput::File(path) => LogFile::open(path).map(LogSink::File).map_err(|error| {
                io::Error::other(format!("cannot open log file {}: {error}", path.display()))
            }),
            LogOutput::Journal => journal(JOURNAL_SOCKET).map(LogSink::Journal).map_err(|error| {
                io::Error::other(format!("cannot reach the systemd journal at {JOURNAL_SOCKET}: {error}"))
            }),
        }
    }

    pub(crate) fn write(&mut self, level: LogLevel, line: &str) {
        let written = match self {
            LogSink::Stderr => io::stderr().lock().write_all(line.as_bytes()),
            LogSink::Stdout => io::stdout().lock().write_all(line.as_bytes()),
            LogSink::File(file) => file.write(line.as_bytes()),
            LogSink::Journal(socket) => socket.send(&journal_entry(level, line)).map(drop),
        };
        // The log drops a line that it cannot write; see the log module's rule 2.
        if let Err(error) = written {
            note_lost_line(|| error.to_string());
        }
    }
}

fn journal(path: &str) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(path)?;
    Ok(socket)
}

/// Formats one entry in the journal's own protocol: `NAME=value` lines. A log line has no newline except the last.
fn journal_entry(level: LogLevel, line: &str) -> Vec<u8> {
    let priority = match level {
        LogLevel::Debug => 7,
        LogLevel::Info => 6,
        LogLevel::Warn => 4,
        LogLevel::Error => 3,
        // The journal shows entries of priority 0 and 1 on the terminals of all logged-in users.
        LogLevel::Panic | LogLevel::Fatal => 2,
    };
    format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=cairn\nMESSAGE={}\n", line.trim_end()).into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    // rule: LG-3
    #[test]
    fn the_journal_gets_one_datagram_a_line() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("socket");
        let server = UnixDatagram::bind(&path).expect("a socket");
        let client = journal(path.to_str().expect("text")).expect("connected");
        LogSink::Journal(client).write(LogLevel::Warn, "{\"level\":\"warn\"}\n");
        let mut bytes = [0; 256];
        let len = server.recv(&mut bytes).expect("an entry");
        assert_eq!(
            std::str::from_utf8(&bytes[..len]),
            Ok("PRIORITY=4\nSYSLOG_IDENTIFIER=cairn\nMESSAGE={\"level\":\"warn\"}\n")
        );
        for level in [LogLevel::Panic, LogLevel::Fatal] {
            assert!(journal_entry(level, "").starts_with(b"PRIORITY=2\n"), "{level:?} is crit");
        }
    }

    // rule: LG-3
    #[test]
    fn files_are_appended_to() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        std::fs::write(&path, "old\n").expect("written");
        LogSink::open(&LogOutput::File(path.clone())).expect("open").write(LogLevel::Info, "new\n");
        assert_eq!(std::fs::read_to_string(&path).expect("read"), "old\nnew\n");
        let made = dir.path().join("made");
        LogSink::open(&LogOutput::File(made.clone())).expect("open");
        assert_eq!(std::fs::metadata(made).expect("there").permissions().mode() & 0o777, 0o600);
        let missing = dir.path().join("no/such/log");
        assert!(
            LogSink::open(&LogOutput::File(missing))
                .is_err_and(|error| error.to_string().contains("no/such/log"))
        );
    }
}
