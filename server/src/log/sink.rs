// SPDX-License-Identifier: Apache-2.0
//! The outputs of the log: standard streams, files, the systemd journal (LG-3).
//!
//! Owns      the open outputs.
//! Holds     files are appended to, never truncated. Only the owner can read a file that the log creates.
//! Never     reports its own failures, because it has no place to report them.

use super::{Level, LogOutput, file::LogFile};
use std::{
    io::{self, Write as _},
    os::unix::net::UnixDatagram,
};

const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

pub enum Sink {
    Stderr,
    Stdout,
    File(LogFile),
    Journal(UnixDatagram),
}

impl Sink {
    pub fn open(output: &LogOutput) -> Result<Sink, String> {
        match output {
            LogOutput::Stderr => Ok(Sink::Stderr),
            LogOutput::Stdout => Ok(Sink::Stdout),
            LogOutput::File(path) => LogFile::open(path)
                .map(Sink::File)
                .map_err(|error| format!("cannot open log file {}: {error}", path.display())),
            LogOutput::Journal => journal(JOURNAL_SOCKET)
                .map(Sink::Journal)
                .map_err(|error| format!("cannot reach the systemd journal at {JOURNAL_SOCKET}: {error}")),
        }
    }

    pub fn write(&mut self, level: Level, line: &str) {
        // The log drops a line that it cannot write; see the log module's rule 2.
        let _lost = match self {
            Sink::Stderr => io::stderr().lock().write_all(line.as_bytes()),
            Sink::Stdout => io::stdout().lock().write_all(line.as_bytes()),
            Sink::File(file) => file.write(line.as_bytes()),
            Sink::Journal(socket) => socket.send(&journal_entry(level, line)).map(drop),
        };
    }
}

fn journal(path: &str) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.connect(path)?;
    Ok(socket)
}

/// Formats one entry in the journal's own protocol: `NAME=value` lines. A log line has no newline except the last.
fn journal_entry(level: Level, line: &str) -> Vec<u8> {
    let priority = match level {
        Level::Debug => 7,
        Level::Info => 6,
        Level::Warn => 4,
        Level::Error => 3,
        // The journal shows entries of priority 0 and 1 on the terminals of all logged-in users.
        Level::Panic | Level::Fatal => 2,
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
        Sink::Journal(client).write(Level::Warn, "{\"level\":\"warn\"}\n");
        let mut bytes = [0; 256];
        let len = server.recv(&mut bytes).expect("an entry");
        assert_eq!(
            std::str::from_utf8(&bytes[..len]),
            Ok("PRIORITY=4\nSYSLOG_IDENTIFIER=cairn\nMESSAGE={\"level\":\"warn\"}\n")
        );
        for level in [Level::Panic, Level::Fatal] {
            assert!(journal_entry(level, "").starts_with(b"PRIORITY=2\n"), "{level:?} is crit");
        }
    }

    // rule: LG-3
    #[test]
    fn files_are_appended_to() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("log");
        std::fs::write(&path, "old\n").expect("written");
        Sink::open(&LogOutput::File(path.clone())).expect("open").write(Level::Info, "new\n");
        assert_eq!(std::fs::read_to_string(&path).expect("read"), "old\nnew\n");
        let made = dir.path().join("made");
        Sink::open(&LogOutput::File(made.clone())).expect("open");
        assert_eq!(std::fs::metadata(made).expect("there").permissions().mode() & 0o777, 0o600);
        let missing = dir.path().join("no/such/log");
        assert!(Sink::open(&LogOutput::File(missing)).is_err_and(|text| text.contains("no/such/log")));
    }
}
