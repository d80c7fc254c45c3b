// SPDX-License-Identifier: Apache-2.0
//! A failed handshake: the error in the words of Go's TLS, and advice.
//!
//! Operators and test suites search the log for Go's words (TL-7). The other end receives only the TLS alert.

use super::policy::PolicyViolation;
use crate::log::json;
use cairn_tls::{ChainError, describe_error, x509::CertificateInfo};
use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};
use std::io;
use tracing::{Level, event};

/// A failed handshake, for the log.
#[derive(Clone, Debug, Default)]
pub struct HandshakeError {
    pub error: String,
    cause: HandshakeCause,
    /// The host that the client asked for.
    server_name: String,
    /// True if the other end closed the connection. That is only worth a debug line.
    pub quiet: bool,
    /// The details of a certificate whose addresses were checked.
    facts: Option<CertificateInfo>,
}

/// This end of the handshake. It decides which flags the advice names.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HandshakeSide {
    /// A listener for clients or for metrics.
    Clients,
    /// A listener for peers.
    Peers,
    /// A connection to another member.
    Dialled,
}

/// The causes for which an operator can do something.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum HandshakeCause {
    #[default]
    Other,
    NoCertificate,
    UnknownAuthority,
    SelfMade,
    NotInForce,
    Purpose,
    Revoked,
    NotAllowed,
    /// A client's certificate at the peer port.
    Client,
    /// A CA has expired.
    Ended,
    /// The certificate's SANs do not include the dialled host.
    OtherHost,
    /// The certificate's SANs do not include the address that it comes from.
    OtherAddress,
    NoTls,
    /// The other end refuses our certificate.
    OwnCertificateRejected,
    /// The other end requires a certificate, and we have none.
    CertificateRequired,
    NothingInCommon,
}

impl HandshakeError {
    pub fn new(error: impl Into<String>) -> HandshakeError {
        HandshakeError { error: error.into(), ..HandshakeError::default() }
    }

    /// For a certificate that does not name the address that it comes from (TL-5).
    pub(crate) fn of_address(error: String, facts: CertificateInfo) -> HandshakeError {
        HandshakeError {
            cause: HandshakeCause::OtherAddress,
            facts: Some(facts),
            ..HandshakeError::new(error)
        }
    }

    /// Adds the host that the client asked for.
    #[must_use]
    pub(crate) fn with_server_name(self, server_name: &str) -> HandshakeError {
        HandshakeError { server_name: server_name.to_owned(), ..self }
    }

    /// Logs the failure (TL-7).
    pub fn log_rejection(&self, by_peer: bool, remote: &str) {
        let (end, message) = if by_peer {
            (HandshakeSide::Peers, "rejected connection on peer endpoint")
        } else {
            (HandshakeSide::Clients, "rejected connection on client endpoint")
        };
        let addresses =
            |facts: &CertificateInfo| Vec::from_iter(facts.ip_addresses.iter().map(ToString::to_string));
        // The level of an event is a constant.
        macro_rules! log_at {
            ($level:expr) => {
                event!(
                    $level,
                    "remote-addr" = remote,
                    "server-name" = self.server_name,
                    "ip-addresses" = self.facts.as_ref().map(|facts| json(addresses(facts))),
                    "dns-names" = self.facts.as_ref().map(|facts| json(facts.dns_names.clone())),
                    "error" = self.error,
                    "advice" = Some(advice(self.cause, end)).filter(|advice| !advice.is_empty()),
                    "{message}"
                )
            };
        }
        if self.quiet { log_at!(Level::DEBUG) } else { log_at!(Level::WARN) }
    }

    /// Returns true if the operator should do something about it.
    pub fn has_advice(&self) -> bool {
        self.cause != HandshakeCause::Other
    }

    /// Returns one line with the error and the advice.
    pub fn line(&self, end: HandshakeSide) -> String {
        match advice(self.cause, end) {
            "" => self.error.clone(),
            advice => format!("{}: {advice}", self.error),
        }
    }
}

impl From<&io::Error> for HandshakeError {
    fn from(error: &io::Error) -> HandshakeError {
        match of_tls(error) {
            Some(error) => {
                HandshakeError { cause: classify(error), ..HandshakeError::new(error_text(error)) }
            }
            None if error.kind() == io::ErrorKind::UnexpectedEof => {
                HandshakeError { quiet: true, ..HandshakeError::new("EOF") }
            }
            None => HandshakeError::new(error.to_string()),
        }
    }
}

/// Returns the TLS error inside a connection's error, if TLS failed.
pub fn of_tls(error: &io::Error) -> Option<&Error> {
    error.get_ref().and_then(|inner| inner.downcast_ref())
}

fn advice(cause: HandshakeCause, end: HandshakeSide) -> &'static str {
    match (cause, end) {
        (HandshakeCause::Other, _) => "",
        (HandshakeCause::NoCertificate, HandshakeSide::Clients) => {
            "show a certificate of an authority in --trusted-ca-file"
        }
        (HandshakeCause::NoCertificate, _) => {
            "start the other member with --peer-cert-file or --peer-client-cert-file"
        }
        (HandshakeCause::UnknownAuthority, HandshakeSide::Clients) => {
            "add its authority to --trusted-ca-file, if it may enter"
        }
        (HandshakeCause::UnknownAuthority, _) => {
            "add its authority to --peer-trusted-ca-file, if it is a member"
        }
        (HandshakeCause::SelfMade, HandshakeSide::Clients) => "add it to --trusted-ca-file, if it may enter",
        (HandshakeCause::SelfMade, _) => {
            "add it to --peer-trusted-ca-file, if it is a member's; with --peer-auto-tls give that to all members, or \
             better to none"
        }
        (HandshakeCause::Ended, HandshakeSide::Clients) => {
            "issue it again with a valid authority, and add that authority to --trusted-ca-file"
        }
        (HandshakeCause::Ended, _) => {
            "issue it again with a valid authority, and add that authority to --peer-trusted-ca-file"
        }
        (HandshakeCause::NotInForce, _) => {
            "check the clocks, and issue it again with the command that has made it"
        }
        (HandshakeCause::Purpose, HandshakeSide::Clients) => "issue it for a client: cairn cert issue client",
        (HandshakeCause::Purpose, _) => {
            "issue it for both ends, cairn cert issue peer, or give --peer-client-cert-file too"
        }
        (HandshakeCause::Revoked, HandshakeSide::Clients) => "it is in the CRL for clients",
        (HandshakeCause::Revoked, _) => {
            "it is in the CRL for peers: issue another one, if its holder is a member"
        }
        (HandshakeCause::NotAllowed, HandshakeSide::Clients) => {
            "it is for no host of --client-cert-allowed-hostname"
        }
        (HandshakeCause::NotAllowed, _) => {
            "neither --peer-cert-allowed-cn nor --peer-cert-allowed-hostname names its holder"
        }
        (HandshakeCause::Client, _) => {
            "if its holder is a member, issue it for both ends, with cairn cert issue peer, or name it in \
             --peer-cert-allowed-cn; --peer-allow-client-certs takes all, as etcd does"
        }
        (HandshakeCause::OtherHost, _) => {
            "issue it for the host of its peer URL, or announce a host that it names"
        }
        (HandshakeCause::OtherAddress, HandshakeSide::Clients) => {
            "issue it for the address that it comes from"
        }
        (HandshakeCause::OtherAddress, _) => {
            "issue it for the address that it comes from, or give --peer-skip-client-san-verification"
        }
        (HandshakeCause::NoTls, HandshakeSide::Dialled) => {
            "have it listen on an https URL, or announce an http one"
        }
        (HandshakeCause::NoTls, _) => "have it call an https URL",
        (HandshakeCause::OwnCertificateRejected, _) => {
            "it does not take the certificate that is shown here: its log says why"
        }
        (HandshakeCause::CertificateRequired, HandshakeSide::Dialled) => {
            "give --peer-cert-file or --peer-client-cert-file"
        }
        (HandshakeCause::CertificateRequired, _) => "",
        (HandshakeCause::NothingInCommon, _) => {
            "compare --tls-min-version, --tls-max-version and --cipher-suites"
        }
    }
}

fn classify(error: &Error) -> HandshakeCause {
    use AlertDescription as Alert;
    match error {
        Error::NoCertificatesPresented => HandshakeCause::NoCertificate,
        Error::InvalidCertificate(error) => match error {
            CertificateError::Other(cause) => match cause.0.downcast_ref() {
                Some(PolicyViolation::Revoked(_)) => HandshakeCause::Revoked,
                Some(PolicyViolation::Name) => HandshakeCause::NotAllowed,
                Some(PolicyViolation::Client(_)) => HandshakeCause::Client,
                None => match cause.0.downcast_ref() {
                    Some(ChainError::SelfMade) => HandshakeCause::SelfMade,
                    Some(ChainError::AuthorityNotInForce(_)) => HandshakeCause::Ended,
                    _ => HandshakeCause::Other,
                },
            },
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                HandshakeCause::UnknownAuthority
            }
            CertificateError::Expired
            | CertificateError::ExpiredContext { .. }
            | CertificateError::NotValidYet
            | CertificateError::NotValidYetContext { .. } => HandshakeCause::NotInForce,
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                HandshakeCause::Purpose
            }
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                HandshakeCause::OtherHost
            }
            _ => HandshakeCause::Other,
        },
        Error::InvalidMessage(_) => HandshakeCause::NoTls,
        Error::PeerIncompatible(_)
        | Error::AlertReceived(Alert::ProtocolVersion | Alert::HandshakeFailure) => {
            HandshakeCause::NothingInCommon
        }
        Error::AlertReceived(Alert::CertificateRequired) => HandshakeCause::CertificateRequired,
        Error::AlertReceived(
            Alert::BadCertificate
            | Alert::UnsupportedCertificate
            | Alert::CertificateRevoked
            | Alert::CertificateExpired
            | Alert::CertificateUnknown
            | Alert::UnknownCA
            | Alert::DecryptError
            | Alert::AccessDenied,
        ) => HandshakeCause::OwnCertificateRejected,
        _ => HandshakeCause::Other,
    }
}

fn error_text(error: &Error) -> String {
    match error {
        Error::AlertReceived(alert) => format!("remote error: tls: {}", describe_alert(*alert)),
        Error::NoCertificatesPresented => "tls: client didn't provide a certificate".into(),
        Error::InvalidCertificate(CertificateError::Other(cause)) if cause.0.is::<PolicyViolation>() => {
            cause.to_string()
        }
        Error::InvalidCertificate(cause) => {
            format!("tls: failed to verify certificate: x509: {}", describe_error(cause))
        }
        Error::InvalidMessage(_) => "tls: first record does not look like a TLS handshake".into(),
        Error::NoApplicationProtocol => "tls: client requested unsupported application protocols".into(),
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => "tls: client offered only unsupported versions".into(),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "tls: no cipher suite supported by both client and server".into()
        }
        other => format!("tls: {other}"),
    }
}

fn describe_alert(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::CloseNotify => "close notify",
        AlertDescription::HandshakeFailure => "handshake failure",
        AlertDescription::BadCertificate => "bad certificate",
        AlertDescription::UnsupportedCertificate => "unsupported certificate",
        AlertDescription::CertificateRevoked => "revoked certificate",
        AlertDescription::CertificateExpired => "expired certificate",
        AlertDescription::CertificateUnknown => "unknown certificate",
        AlertDescription::UnknownCA => "unknown certificate authority",
        AlertDescription::AccessDenied => "access denied",
        AlertDescription::DecodeError => "error decoding message",
        AlertDescription::DecryptError => "error decrypting message",
        AlertDescription::ProtocolVersion => "protocol version not supported",
        AlertDescription::InternalError => "internal error",
        AlertDescription::UserCanceled => "user canceled",
        AlertDescription::UnrecognisedName => "unrecognized name",
        AlertDescription::CertificateRequired => "certificate required",
        AlertDescription::NoApplicationProtocol => "no application protocol",
        other => return format!("alert({})", u8::from(other)),
    }
    .into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(error: Error) -> HandshakeError {
        HandshakeError::from(&io::Error::new(io::ErrorKind::InvalidData, error))
    }

    // rule: TL-7
    #[test]
    fn failures_are_told_in_the_words_of_go() {
        for (error, expected) in [
            (Error::AlertReceived(AlertDescription::BadCertificate), "remote error: tls: bad certificate"),
            (Error::NoCertificatesPresented, "tls: client didn't provide a certificate"),
            (
                Error::InvalidCertificate(CertificateError::UnknownIssuer),
                "tls: failed to verify certificate: x509: certificate signed by unknown authority",
            ),
            (
                Error::InvalidCertificate(CertificateError::Expired),
                "tls: failed to verify certificate: x509: certificate has expired or is not yet valid",
            ),
            (
                Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon),
                "tls: no cipher suite supported by both client and server",
            ),
            (PolicyViolation::Name.into(), "client certificate authentication failed"),
        ] {
            let refused = refused(error);
            assert_eq!((refused.error.as_str(), refused.quiet), (expected, false));
        }
        let gone = HandshakeError::from(&io::Error::from(io::ErrorKind::UnexpectedEof));
        assert_eq!((gone.error.as_str(), gone.quiet), ("EOF", true));
    }

    #[test]
    fn a_line_says_what_to_do_by_the_flags_of_its_end() {
        let line = |error: Error, end| refused(error).line(end);
        let unknown = || Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let text = "tls: failed to verify certificate: x509: certificate signed by unknown authority";
        assert_eq!(
            line(unknown(), HandshakeSide::Dialled),
            format!("{text}: add its authority to --peer-trusted-ca-file, if it is a member")
        );
        assert_eq!(
            line(unknown(), HandshakeSide::Clients),
            format!("{text}: add its authority to --trusted-ca-file, if it may enter")
        );
        let revoked = || PolicyViolation::Revoked("ab".into()).into();
        assert_eq!(
            line(revoked(), HandshakeSide::Peers),
            "transport: certificate serial ab revoked: it is in the CRL for peers: issue another one, if its holder is a \
             member"
        );
        let other = Error::General("odd".into());
        assert_eq!(line(other, HandshakeSide::Dialled), "tls: unexpected error: odd");
        assert!(refused(revoked()).has_advice() && !HandshakeError::new("EOF").has_advice());
    }
}
