// SPDX-License-Identifier: Apache-2.0
//! Why a measurement failed.

use std::fmt::Display;
use std::process::ExitStatus;
use std::time::Duration;

pub(crate) type Result<T = (), E = BenchError> = std::result::Result<T, E>;

type Cause = Box<dyn std::error::Error + Send + Sync>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    /// A call of the system or of a library failed. `subject` is the file, the server or the step.
    #[error("{subject}: {source}")]
    Context { subject: String, source: Cause },
    #[error(transparent)]
    Call(#[from] CallError),
    #[error(transparent)]
    Response(#[from] InvalidResponse),
    #[error(transparent)]
    Decode(#[from] prost::DecodeError),

    #[error("must be {min} to {max}")]
    OutOfRange { min: String, max: String },
    #[error("not a size, such as 500MB or 15GiB")]
    NotASize,
    #[error("not a time, such as 90s or 5m")]
    NotADuration,
    #[error("this command has no TLS flags; give an http:// endpoint, or use --mtls")]
    TlsEndpoint,
    #[error("an https:// endpoint needs --cacert")]
    MissingCa,
    #[error("--cacert needs an https:// endpoint")]
    UnusedCa,
    #[error("HOST:PORT is needed")]
    EndpointWithoutPort,
    #[error("no program in {0:?}")]
    NoProgram(String),
    #[error("a quote is open in {0:?}")]
    OpenQuote(String),
    #[error("no group or workload {0:?} in cairn-bench matrix --list")]
    UnknownWorkload(String),
    #[error("no objects; make the file with etcdctl get /registry/ --prefix -w protobuf")]
    NoSamples,

    #[error("interrupted")]
    Interrupted,
    #[error("terminated")]
    Terminated,
    #[error("the thread {0} panicked")]
    ThreadPanicked(&'static str),
    #[error("--pinned needs two CPUs, and this process may use one")]
    OneCpu,
    #[error("no {0} free ports on 127.0.0.1")]
    NoPorts(usize),
    #[error("the disk is almost full; lower --flood-seconds, or give another --dir")]
    DiskFull,

    #[error("{server} ended before it was ready ({status}){log}")]
    ExitedAtStart { server: String, status: ExitStatus, log: String },
    #[error("{server} ended while it was measured ({status}){log}")]
    Exited { server: String, status: ExitStatus, log: String },
    #[error("{server} is not ready after {} s{log}", timeout.as_secs())]
    NotReady { server: String, timeout: Duration, log: String },
    #[error("{server} did not end in {} s after SIGTERM", timeout.as_secs())]
    StillRunning { server: String, timeout: Duration },
    #[error("{server}: no leader that all agree on after {} s", timeout.as_secs())]
    NoLeader { server: String, timeout: Duration },
    #[error("{0} does not report its status")]
    NoStatus(String),
    #[error("none of {names} in {dir}")]
    NoDataFile { names: String, dir: String },

    #[error("no answer in {0:?}")]
    RequestTimeout(Duration),
    #[error("no end after {} s", .0.as_secs())]
    WorkloadTimeout(Duration),
    #[error("the server answered nothing for {} s", .0.as_secs())]
    Stalled(Duration),
    #[error("a watcher lacks events {} s after the load", .0.as_secs())]
    MissingEvents(Duration),

    #[error("the server gave {found} {unit}, not {expected}")]
    WrongCount { unit: &'static str, found: u64, expected: u64 },
    #[error("a list had {found} bytes, not {expected} or more")]
    ShortList { found: u64, expected: u64 },
    #[error("the list of {0} lacks a key")]
    MissingKey(&'static str),
    #[error("an update failed its compare {0} times")]
    Conflicts(usize),
    #[error("the store holds {0}, which the bench has not written; use a store without a real cluster")]
    ForeignKey(String),
    #[error("the server cancelled it (reason {reason:?}, compact revision {compacted})")]
    WatchCancelled { reason: String, compacted: i64 },
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum CallError {
    /// The server responded with an error.
    #[error("grpc-status {code}: {message}")]
    Status { code: String, message: String },
    /// The connection can no longer be used.
    #[error("connection lost: {0}")]
    Lost(String),
}

impl CallError {
    /// Returns the gRPC status, if the server sent one.
    pub(crate) fn code(&self) -> Option<tonic::Code> {
        let CallError::Status { code, .. } = self else { return None };
        code.parse().ok().map(tonic::Code::from_i32)
    }
}

/// The reason why a body is not a correct response.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct InvalidResponse(pub &'static str);

pub(crate) trait ErrorContext<T> {
    /// Names the subject of an error.
    fn context(self, subject: impl Display) -> Result<T>;
}

impl<T, E: Into<Cause>> ErrorContext<T> for Result<T, E> {
    fn context(self, subject: impl Display) -> Result<T> {
        self.map_err(|error| BenchError::Context { subject: subject.to_string(), source: error.into() })
    }
}
