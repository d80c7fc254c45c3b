// SPDX-License-Identifier: Apache-2.0
//! The failpoints of a server, through gofail's HTTP interface, and the table of all failpoints.
//!
//! Owns      one hand-written request on each connection, so that a test sees the exact answer.
//! Never     tries again.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// How long a request may take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The exit status of a process that a failpoint ended.
pub const PANICKED: i32 = 2;

/// One row of `tests/rules/failpoints.tsv`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FailpointRow {
    pub name: String,
    pub is_there: bool,
}

/// Reads the table, sorted by name.
///
/// # Panics
/// If the file is not such a table.
pub fn table() -> Vec<FailpointRow> {
    let text = std::fs::read_to_string(xtask::root().join("tests/rules/failpoints.tsv")).expect("a table");
    let row = |line: &str| {
        let cells: Vec<&str> = line.split('\t').collect();
        let [name, there, what] = cells.as_slice() else { panic!("three cells, not {line:?}") };
        assert!(!what.is_empty() && matches!(*there, "yes" | "no"), "{line:?}");
        FailpointRow { name: (*name).to_owned(), is_there: *there == "yes" }
    };
    let rows: Vec<FailpointRow> = text.lines().skip(1).map(row).collect();
    assert!(rows.is_sorted_by(|a, b| a.name < b.name), "the table is not in order");
    rows
}

/// The port where a server offers its failpoints.
#[derive(Clone, Copy, Debug)]
pub struct Failpoints {
    pub port: u16,
}

/// Status, headers and body of an answer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HttpResponse {
    pub status: u16,
    pub head: String,
    pub body: String,
}

impl Failpoints {
    /// Sends one request. Returns `None` if no complete answer arrives.
    pub async fn ask(&self, method: &str, path: &str, body: &str) -> Option<HttpResponse> {
        let asking = async {
            let mut stream = TcpStream::connect(("127.0.0.1", self.port)).await.ok()?;
            let request = format!(
                "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}",
                body.len()
            );
            stream.write_all(request.as_bytes()).await.ok()?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.ok()?;
            let (head, body) = answer.split_once("\r\n\r\n")?;
            let status = head.split(' ').nth(1)?.parse().ok()?;
            Some(HttpResponse { status, head: head.to_ascii_lowercase(), body: body.to_owned() })
        };
        tokio::time::timeout(RESPONSE_TIMEOUT, asking).await.ok().flatten()
    }

    /// Sets the terms of a failpoint.
    ///
    /// # Panics
    /// If the server refuses them.
    pub async fn set(&self, name: &str, terms: &str) {
        let response = self.ask("PUT", &format!("/{name}"), terms).await;
        assert_eq!(response.map(|response| response.status), Some(204), "{name}={terms}");
    }

    /// Clears the terms of a failpoint.
    ///
    /// # Panics
    /// If it has none.
    pub async fn clear(&self, name: &str) {
        let response = self.ask("DELETE", &format!("/{name}"), "").await;
        assert_eq!(response.map(|response| response.status), Some(204), "{name}");
    }

    /// Returns how often a term was carried out since it was set.
    ///
    /// # Panics
    /// If no term is set.
    pub async fn count(&self, name: &str) -> u64 {
        let response = self.ask("GET", &format!("/{name}/count"), "").await.expect("an answer");
        response.body.parse().unwrap_or_else(|_| panic!("{name}: {response:?}"))
    }
}
