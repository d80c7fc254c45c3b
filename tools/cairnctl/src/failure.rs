// SPDX-License-Identifier: Apache-2.0
//! How a command fails: its exit code and its line.
//!
//! Owns      the table of exit codes, which `--help` prints. Those that etcdctl has are the same (CV-1).
//!           It also owns the advice that follows a refusal or a failed connection.

use crate::{log, program::stands_in};
use cairn_backup::{BackupError, ErrorKind};
use cairn_cli::signals::{StopSignal, StopSignals};
use cairn_client::TransportError;
use cairn_engine_tool::tasks::TaskError;
use cairn_etcd::LoadError;
use cairn_host::security::tls::load::TlsError;
use cairn_proto::errors::{self, WireError};
use std::{error::Error, fmt, io};

/// The exit code of a command that fails. [`FailureCode::meaning`] describes each.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FailureCode {
    Error = 1,
    BadConnection = 2,
    InvalidInput = 3,
    BadFeature = 4,
    Interrupted = 5,
    Io = 6,
    Different = 7,
    Warning = 8,
    Critical = 9,
    BadArguments = 128,
    Sigint = 130,
    Sigterm = 143,
}

impl FailureCode {
    pub const ALL: [FailureCode; 12] = [
        FailureCode::Error,
        FailureCode::BadConnection,
        FailureCode::InvalidInput,
        FailureCode::BadFeature,
        FailureCode::Interrupted,
        FailureCode::Io,
        FailureCode::Different,
        FailureCode::Warning,
        FailureCode::Critical,
        FailureCode::BadArguments,
        FailureCode::Sigint,
        FailureCode::Sigterm,
    ];

    /// Returns the description for `--help`. etcdctl has no exit codes 7 to 9.
    pub const fn meaning(self) -> &'static str {
        match self {
            FailureCode::Error => "request rejected, no response, unknown command or flag, or other error",
            FailureCode::BadConnection => "no endpoint, a failed login or lease request, or a locked file",
            FailureCode::InvalidInput => {
                "invalid input for txn or watch, or check found keys under its prefix"
            }
            FailureCode::BadFeature => "unsupported output format, sort order, filter or load",
            FailureCode::Interrupted => "snapshot interrupted or not written, or the server canceled a watch",
            FailureCode::Io => "a file cannot be read or written",
            FailureCode::Different => {
                "a comparison found differences, undo skipped keys, or a backup is corrupt"
            }
            FailureCode::Warning => "warning: something needs attention, or could not be checked",
            FailureCode::Critical => "critical: status or doctor found that clients get errors",
            FailureCode::BadArguments => "arguments are missing, invalid or in conflict",
            FailureCode::Sigint => "interrupted by SIGINT",
            FailureCode::Sigterm => "terminated by SIGTERM",
        }
    }
}

impl From<StopSignal> for FailureCode {
    fn from(signal: StopSignal) -> FailureCode {
        match signal {
            StopSignal::Interrupt => FailureCode::Sigint,
            StopSignal::Terminate => FailureCode::Sigterm,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    pub code: FailureCode,
    pub text: String,
    /// Whether the usage of the command follows.
    pub usage: bool,
    /// Whether the same request may succeed later, or on a new connection.
    pub transient: bool,
}

pub(crate) type Outcome<T = ()> = Result<T, Failure>;

impl Failure {
    pub fn new(code: FailureCode, text: impl Into<String>) -> Failure {
        Failure { code, text: text.into(), usage: false, transient: false }
    }

    pub fn error(text: impl Into<String>) -> Failure {
        Failure::new(FailureCode::Error, text)
    }

    /// A failure that may pass.
    pub(crate) fn transient(text: impl Into<String>) -> Failure {
        Failure { transient: true, ..Failure::error(text) }
    }

    pub fn deadline() -> Failure {
        Failure::transient(errors::CONTEXT_DEADLINE_EXCEEDED.text)
    }

    /// The failure of a connection. `etcdctl` logs the cause, and reports only that its time ran out (GF-10).
    fn unreachable(self) -> Failure {
        if !stands_in() {
            return self;
        }
        log::line("warn", "retrying of unary invoker failed", &[("error", &self.text)]);
        Failure::deadline()
    }

    pub(crate) fn with_code(self, code: FailureCode) -> Failure {
        Failure { code, ..self }
    }

    /// Says where the failure happened.
    pub fn at(self, place: impl fmt::Display) -> Failure {
        Failure { text: format!("{place}: {}", self.text), ..self }
    }

    /// Adds a last line.
    pub fn and_line(self, line: impl fmt::Display) -> Failure {
        Failure { text: format!("{}\n{line}", self.text), ..self }
    }

    /// Says what to do about a refusal of the server.
    pub fn next_step(&self) -> Option<&'static str> {
        let steps = [
            (errors::USER_EMPTY, "authentication is on: give --user"),
            (errors::PERMISSION_DENIED, "`cairnctl user get NAME --detail` shows what a user may do"),
            (errors::COMPACTED, "`cairnctl history KEY` shows the revisions that are left"),
            (
                errors::NO_SPACE,
                "delete keys and compact, or raise --quota-backend-bytes; see `cairnctl alarm list`",
            ),
            (errors::CORRUPT, "`cairnctl doctor` names the cause"),
            (
                errors::NO_LEADER,
                "start a majority of the members; if they are lost, see `cairnctl recover --help`",
            ),
            (errors::CONTEXT_DEADLINE_EXCEEDED, "see `cairnctl endpoint health`, or raise --command-timeout"),
        ];
        steps.into_iter().find(|(error, _)| self.is(*error)).map(|(_, step)| step)
    }

    pub(crate) fn is_signal(&self) -> bool {
        matches!(self.code, FailureCode::Sigint | FailureCode::Sigterm)
    }

    /// Returns whether a server refused with this error.
    pub fn is(&self, error: WireError) -> bool {
        self.text.ends_with(error.text)
    }

    /// The arguments are wrong in a way that the command itself sees.
    pub fn arguments(text: impl Into<String>) -> Failure {
        Failure::new(FailureCode::BadArguments, text)
    }

    /// A flag or a command does not exist.
    pub fn usage(text: impl Into<String>) -> Failure {
        Failure { usage: true, ..Failure::error(text) }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Error for Failure {}

impl From<Failure> for BackupError {
    fn from(failure: Failure) -> BackupError {
        BackupError::external(failure)
    }
}

/// A failure that has passed through the library keeps its exit code.
impl From<BackupError> for Failure {
    fn from(error: BackupError) -> Failure {
        let text = error.to_string();
        if let Some(failure) = error.source().and_then(|source| source.downcast_ref::<Failure>()) {
            return Failure { text, ..failure.clone() };
        }
        Failure::new(error.kind().into(), text)
    }
}

impl From<ErrorKind> for FailureCode {
    fn from(kind: ErrorKind) -> FailureCode {
        match kind {
            ErrorKind::Usage => FailureCode::BadArguments,
            ErrorKind::Io => FailureCode::Io,
            ErrorKind::Damaged => FailureCode::Different,
            ErrorKind::Other => FailureCode::Error,
        }
    }
}

/// The words of known errors stand alone; of others, grpc-go's head does too (CV-4).
impl From<tonic::Status> for Failure {
    fn from(status: tonic::Status) -> Failure {
        use tonic::Code as Grpc;
        if let Some(error) = TransportError::from_status(&status) {
            return error.clone().into();
        }
        if let Some(sizes) = status.message().strip_prefix("Error, decoded message length too large") {
            let sizes: Vec<&str> = sizes.split(' ').filter(|word| word.parse::<u64>().is_ok()).collect();
            let reason = format!("grpc: received message larger than max ({})", sizes.join(" vs. "));
            return tonic::Status::resource_exhausted(reason).into();
        }
        let text = match status.code() {
            Grpc::DeadlineExceeded => "context deadline exceeded".to_owned(),
            _ if ["etcdserver: ", "cairn: "].iter().any(|head| status.message().starts_with(head)) => {
                status.message().to_owned()
            }
            code => format!("rpc error: code = {code:?} desc = {}", status.message()),
        };
        // A member that stops may end a call as Unknown, Internal or Cancelled. An expired token is Unauthenticated.
        let code_may_pass = matches!(
            status.code(),
            Grpc::Unavailable
                | Grpc::DeadlineExceeded
                | Grpc::Aborted
                | Grpc::Unknown
                | Grpc::Internal
                | Grpc::Cancelled
                | Grpc::Unauthenticated
        );
        let passing_errors = [errors::REQUEST_TOO_MANY_REQUESTS, errors::AUTH_OLD_REVISION];
        let transient = code_may_pass || passing_errors.iter().any(|error| error.text == text);
        Failure { transient, ..Failure::error(text) }
    }
}

impl From<TransportError> for Failure {
    fn from(error: TransportError) -> Failure {
        let reason = error.to_string();
        let step = match error {
            TransportError::NoEndpoint => {
                return Failure::new(FailureCode::BadConnection, format!("{reason}: give --endpoints"));
            }
            TransportError::Connect { .. } => diagnosis(&reason).or(Some("is the member running?")),
            _ if stands_in() => None,
            _ => diagnosis(&reason),
        };
        Failure::transient(step.map_or(reason.clone(), |step| format!("{reason}: {step}"))).unreachable()
    }
}

/// Says what to do about a connection that failed for this reason. The first row that fits counts.
fn diagnosis(reason: &str) -> Option<&'static str> {
    let steps = [
        ("alert: CertificateRequired", "the member wants a client certificate: give --cert and --key"),
        ("alert: CertificateExpired", "the certificate of --cert has ended or not begun: renew it"),
        ("alert: CertificateRevoked", "the certificate of --cert is revoked: issue a new one"),
        ("alert: UnknownCA", "the member does not trust the authority of --cert"),
        ("alert: DecryptError", "the member does not trust the authority of --cert"),
        ("alert: ProtocolVersion", "the member speaks neither TLS 1.2 nor 1.3"),
        ("received fatal alert", "the member refuses --cert, perhaps as revoked: see its log"),
        ("UnknownIssuer", "name the server's authority with --cacert"),
        ("that of its authority", "the server's authority has expired: issue its certificate with a new one"),
        ("not safe, or not known", "issue the server's certificate again, signed with SHA-256"),
        ("signed by unknown authority", "the server has signed its own certificate: name it with --cacert"),
        ("BadSignature", "another authority of the same name signed it: check --cacert"),
        ("not valid for any names", "issue the server's certificate with its hosts: cairn cert issue server"),
        ("not valid for name", "use a name or address that the server's certificate has"),
        ("certificate expired", "renew the server's certificate, or check this machine's clock"),
        ("certificate not valid yet", "check the clocks of this machine and of the issuer"),
        ("invalid peer certificate", "check the server's certificate and --cacert"),
        ("InvalidContentType", "the member does not speak TLS there: use http://"),
        ("tls handshake eof", "the member closed the handshake: if it has no TLS there, use http://"),
        ("speaks TLS there", "use https://"),
        ("closed without an answer", "if the member speaks TLS there, use https://"),
        ("failed to lookup", "check the host's name in --endpoints"),
        ("invalid socket address", "write the endpoint as HOST:PORT"),
    ];
    steps.into_iter().find(|(words, _)| reason.contains(words)).map(|(_, step)| step)
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::new(FailureCode::Io, error.to_string())
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Failure {
        match error {
            TlsError::Read { file, source } | TlsError::Write { file, source } => {
                Failure::from(source).at(file.display())
            }
            error => Failure::error(error.to_string()),
        }
    }
}

impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Failure {
        Failure::error(error.to_string())
    }
}

impl From<TaskError> for Failure {
    fn from(error: TaskError) -> Failure {
        let code = error.backup_error_kind().map_or(FailureCode::Error, FailureCode::from);
        Failure::new(code, error.to_string())
    }
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Failure {
        Failure::error(format!("the snapshot: {error}"))
    }
}

/// Runs `work` until it ends or SIGINT or SIGTERM arrives. The work is dropped before the failure is returned, so its
/// temporary files are gone, but a request that a member has received is not undone.
///
/// # Errors
/// Those of `work`, and the signal.
pub(crate) async fn until_signal<T>(work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let mut signals = StopSignals::catch()?;
    tokio::select! {
        outcome = work => outcome,
        signal = signals.recv() => Err(Failure::new(signal.into(), format!("interrupted by {signal}"))),
    }
}
