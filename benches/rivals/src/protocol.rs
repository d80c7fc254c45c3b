// SPDX-License-Identifier: Apache-2.0
//! The protocol between the comparison and its workers: one line for each request and each reply.
//!
//! Owns      the lines. `bbolt/main.go` uses them too.
//! Holds     a line that is written parses back to the same value.
//! Never     carries a key or a value: each side computes them from the revision.

use std::fmt;
use std::time::Instant;

use crate::store::{BenchResult, Size};

/// A piece of work for a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    /// Open the store, and read revision `newest` unless that is 0.
    Open {
        newest: u64,
    },
    /// Insert `count` revisions, `batch` in each commit.
    Insert {
        first: u64,
        count: u64,
        batch: u64,
    },
    /// Delete the revisions from `lo` to before `hi`, and finish the work that this left for later.
    Delete {
        lo: u64,
        hi: u64,
        batch: u64,
    },
    Settle,
    /// Read all `count` entries.
    Scan {
        count: u64,
    },
    /// Read `count` random revisions between `lo` and `hi`.
    Read {
        lo: u64,
        hi: u64,
        count: u64,
        seed: u64,
    },
    Size,
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Request::Open { newest } => write!(f, "open {newest}"),
            Request::Insert { first, count, batch } => write!(f, "insert {first} {count} {batch}"),
            Request::Delete { lo, hi, batch } => write!(f, "delete {lo} {hi} {batch}"),
            Request::Settle => write!(f, "settle"),
            Request::Scan { count } => write!(f, "scan {count}"),
            Request::Read { lo, hi, count, seed } => write!(f, "read {lo} {hi} {count} {seed}"),
            Request::Size => write!(f, "size"),
        }
    }
}

impl Request {
    pub(crate) fn parse(line: &str) -> BenchResult<Request> {
        let mut words = line.split_whitespace();
        let verb = words.next().unwrap_or_default();
        let numbers = words.map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        Ok(match (verb, &numbers[..]) {
            ("open", &[newest]) => Request::Open { newest },
            ("insert", &[first, count, batch]) => Request::Insert { first, count, batch },
            ("delete", &[lo, hi, batch]) => Request::Delete { lo, hi, batch },
            ("settle", []) => Request::Settle,
            ("scan", &[count]) => Request::Scan { count },
            ("read", &[lo, hi, count, seed]) => Request::Read { lo, hi, count, seed },
            ("size", []) => Request::Size,
            _ => return Err(format!("no request {line:?}").into()),
        })
    }
}

/// The time of a piece of work, and of the commits in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WorkTime {
    pub ns: u64,
    pub commit_p50_ns: u64,
    pub commit_p99_ns: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Took(WorkTime),
    Size(Size),
    Failed(String),
}

impl Reply {
    /// Makes a reply with the time since `begin`.
    pub(crate) fn timed(begin: Instant) -> Reply {
        Reply::Took(WorkTime { ns: begin.elapsed().as_nanos() as u64, ..WorkTime::default() })
    }

    /// Sets the total time to the time since `begin`.
    pub(crate) fn timed_since(self, begin: Instant) -> Reply {
        match self {
            Reply::Took(took) => Reply::Took(WorkTime { ns: begin.elapsed().as_nanos() as u64, ..took }),
            other => other,
        }
    }

    pub(crate) fn with_commits(self, mut commits_ns: Vec<u64>) -> Reply {
        commits_ns.sort_unstable();
        let part = |percent: usize| {
            let at = (commits_ns.len() * percent / 100).min(commits_ns.len().saturating_sub(1));
            commits_ns.get(at).copied().unwrap_or_default()
        };
        match self {
            Reply::Took(took) => {
                Reply::Took(WorkTime { commit_p50_ns: part(50), commit_p99_ns: part(99), ..took })
            }
            other => other,
        }
    }

    pub(crate) fn parse(line: &str) -> BenchResult<Reply> {
        let (verb, rest) = line.split_once(' ').unwrap_or((line, ""));
        if verb == "failed" {
            return Ok(Reply::Failed(rest.to_owned()));
        }
        let numbers = rest.split_whitespace().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
        Ok(match (verb, &numbers[..]) {
            ("took", &[ns, commit_p50_ns, commit_p99_ns]) => {
                Reply::Took(WorkTime { ns, commit_p50_ns, commit_p99_ns })
            }
            ("size", &[data, log]) => Reply::Size(Size { data, log }),
            _ => return Err(format!("no answer {line:?}").into()),
        })
    }
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reply::Took(WorkTime { ns, commit_p50_ns, commit_p99_ns }) => {
                write!(f, "took {ns} {commit_p50_ns} {commit_p99_ns}")
            }
            Reply::Size(Size { data, log }) => write!(f, "size {data} {log}"),
            Reply::Failed(error) => write!(f, "failed {}", error.replace('\n', "; ")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read_back() {
        let requests = [
            Request::Open { newest: 7 },
            Request::Insert { first: 1, count: 2, batch: 3 },
            Request::Delete { lo: 1, hi: 2, batch: 3 },
            Request::Settle,
            Request::Scan { count: 5 },
            Request::Read { lo: 1, hi: 2, count: 3, seed: 4 },
            Request::Size,
        ];
        for request in requests {
            assert_eq!(Request::parse(&request.to_string()).ok(), Some(request));
        }
        let took = WorkTime { ns: 1, commit_p50_ns: 2, commit_p99_ns: 3 };
        for reply in [Reply::Took(took), Reply::Size(Size { data: 1, log: 2 }), Reply::Failed("a b".into())] {
            assert_eq!(Reply::parse(&reply.to_string()).ok(), Some(reply));
        }
        assert!(Request::parse("insert 1").is_err() && Reply::parse("took 1").is_err());
    }

    #[test]
    fn commits_are_reported_by_their_middle_and_their_slowest_hundredth() {
        let reply = Reply::Took(WorkTime::default()).with_commits((1..=200).rev().collect());
        assert_eq!(reply, Reply::Took(WorkTime { ns: 0, commit_p50_ns: 101, commit_p99_ns: 199 }));
    }
}
