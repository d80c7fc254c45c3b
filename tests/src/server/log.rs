// SPDX-License-Identifier: Apache-2.0
//! Reads the log of a server as lines of JSON.
//!
//! Holds     1. each line that a test reads is an object with etcd's keys (LG-5);
//!           2. a wait reads no further than its own line, so the next wait may ask for a later one.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Seek as _, SeekFrom};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::{Server, WAIT_MAX, WaitError};

const POLL: Duration = Duration::from_millis(1);

/// The last message in the start of a member, of `gateway` and of `grpc-proxy`.
const READY_MESSAGES: [&str; 3] = ["notifying init daemon", GATEWAY_READY, GRPC_PROXY_READY];
const GATEWAY_READY: &str = "ready to proxy client requests";
const GRPC_PROXY_READY: &str = "started gRPC proxy";

/// Whom a listener serves.
#[derive(Clone, Copy, Debug)]
pub enum Listener {
    Client,
    Peer,
    Metrics,
}

impl Listener {
    /// Returns the beginnings of the messages that name the address of such a listener.
    fn messages(self) -> &'static [&'static str] {
        match self {
            Listener::Client => &["serving client traffic", GATEWAY_READY, GRPC_PROXY_READY],
            Listener::Peer => &["serving peer traffic"],
            Listener::Metrics => &["serving metrics"],
        }
    }
}

impl Server {
    /// Returns the lines that the test has read since the last start.
    pub fn lines(&self) -> &[Value] {
        &self.lines
    }

    /// Returns true if one of [`Server::lines()`] has this text in its message or its cause.
    pub fn has_logged(&self, text: &str) -> bool {
        mentions(&self.lines, text)
    }

    /// Returns the addresses that [`Server::lines()`] name for these listeners, in the order of the flags.
    pub fn addresses(&self, listener: Listener) -> Vec<&str> {
        let is_wanted = |message: &str| listener.messages().iter().any(|begin| message.starts_with(begin));
        let lines = self.lines.iter().filter(|line| line["msg"].as_str().is_some_and(is_wanted));
        let mut addresses = Vec::from_iter(lines.map(|line| line["address"].as_str().expect("an address")));
        // A listener that serves with and without TLS has two lines.
        addresses.dedup();
        addresses
    }

    /// Returns the first address for clients.
    pub fn address(&self) -> &str {
        self.addresses(Listener::Client).first().copied().expect("a ready server has logged its address")
    }

    /// Waits for a line with this text in its message or its cause.
    pub async fn wait_for(&mut self, text: &str) {
        self.wait_for_lines(text, |lines| mentions(lines, text)).await;
    }

    /// Waits for a line for which `is_wanted` returns true.
    pub async fn wait_for_line(&mut self, what: &str, is_wanted: impl Fn(&Value) -> bool) {
        self.wait_for_lines(what, |lines| lines.iter().any(&is_wanted)).await;
    }

    /// Waits for a line with this message and this field that the test has not read yet.
    pub async fn wait_for_new(&mut self, message: &str, field: &str, value: &str) {
        let read = self.lines.len();
        let is_wanted = |line: &Value| line["msg"] == message && line[field] == value;
        self.wait_for_lines(message, |lines| lines[read..].iter().any(is_wanted)).await;
    }

    /// Reads the log until `is_done` returns true for [`Server::lines()`].
    ///
    /// # Panics
    /// If the server ends before, or the time is over.
    pub async fn wait_for_lines(&mut self, what: &str, is_done: impl Fn(&[Value]) -> bool) {
        if let Err(reason) = self.read_until(is_done).await {
            panic!("waited in vain for {what:?}: {reason}");
        }
    }

    /// Reads all lines that the server has written so far.
    pub fn read_all(&mut self) {
        while self.try_read_line(!self.is_running()) {}
    }

    pub(super) async fn read_until_ready(&mut self) -> Result<(), WaitError> {
        self.read_until(|lines| READY_MESSAGES.iter().any(|message| mentions(lines, message))).await
    }

    async fn read_until(&mut self, is_done: impl Fn(&[Value]) -> bool) -> Result<(), WaitError> {
        let deadline = Instant::now() + WAIT_MAX;
        while !is_done(&self.lines) {
            self.read_line(deadline).await?;
        }
        Ok(())
    }

    async fn read_line(&mut self, deadline: Instant) -> Result<(), WaitError> {
        while Instant::now() < deadline {
            // The order matters: a server that has ended before the read adds nothing after it.
            let status = self.process.as_mut().expect("it was started").try_wait();
            if self.try_read_line(status.is_some()) {
                return Ok(());
            }
            if let Some(status) = status {
                return Err(WaitError::Ended(status));
            }
            tokio::time::sleep(POLL).await;
        }
        Err(WaitError::TimedOut)
    }

    /// Reads the next line if the server has written all of it. Returns false otherwise.
    fn try_read_line(&mut self, has_ended: bool) -> bool {
        let mut log = File::open(self.log_path()).expect("it was started");
        log.seek(SeekFrom::Start(self.read_bytes)).expect("the log is ours");
        let mut line = Vec::new();
        BufReader::new(log).read_until(b'\n', &mut line).expect("the log is ours");
        let is_last_line = has_ended && !line.is_empty();
        let is_whole = line.ends_with(b"\n") || is_last_line;
        if is_whole {
            self.read_bytes += line.len() as u64;
            self.lines.push(parse(str::from_utf8(&line).expect("the log is text")));
        }
        is_whole
    }
}

fn parse(line: &str) -> Value {
    let value: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line:?}"));
    for key in ["level", "ts", "caller", "msg"] {
        assert!(value[key].as_str().is_some_and(|text| !text.is_empty()), "{key} is missing: {line}");
    }
    value
}

fn mentions(lines: &[Value], text: &str) -> bool {
    let contains = |value: &Value| value.as_str().is_some_and(|value| value.contains(text));
    lines.iter().any(|line| contains(&line["msg"]) || contains(&line["error"]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::Program;

    /// Starts a script in which `$HEAD` is a line up to the text of its message, and `$TAIL` the rest.
    fn shell(script: &str) -> Server {
        let mut server = Server::idle_isolated(Program::at("env".into()).arg("sh").arg("-c").arg(script));
        server.set_env("HEAD", Some(r#"{"level":"info","ts":"now","caller":"sh","msg":""#));
        server.set_env("TAIL", Some(r#""}"#));
        server.begin();
        server
    }

    fn messages(server: &Server) -> Vec<&str> {
        server.lines().iter().filter_map(|line| line["msg"].as_str()).collect()
    }

    #[tokio::test]
    async fn a_line_that_is_written_in_parts_is_read_whole_and_the_last_needs_no_end() {
        let mut server = shell(r#"printf ${HEAD}a; sleep 0.05; printf "b$TAIL\n${HEAD}c$TAIL"; exit 3"#);
        server.wait_for("ab").await;
        assert_eq!(messages(&server), ["ab"]);
        assert_eq!(server.ended().await.code(), Some(3));
        assert_eq!(messages(&server), ["ab", "c"]);
    }

    #[tokio::test]
    async fn the_lines_are_those_of_the_last_start() {
        let mut server = shell("echo $HEAD${0}$TAIL; echo ${HEAD}unread$TAIL; exec sleep 60");
        server.wait_for("sh").await;
        server.kill();
        server.begin_with(&["again"]);
        server.wait_for("again").await;
        assert_eq!(messages(&server), ["again"]);
    }

    #[tokio::test]
    #[should_panic = "caller is missing"]
    async fn a_line_without_one_of_etcds_keys_fails_the_test_at_the_end_of_the_server() {
        shell(r#"echo '{"level":"info","ts":"now","msg":"last"}'"#).ended().await;
    }
}
