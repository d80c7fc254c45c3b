// SPDX-License-Identifier: Apache-2.0
//! URLs that a member listens on or advertises.
//!
//! Owns      the address to bind for a listener, and the address to dial for another member. `core` checks the form
//!           of URLs.
//! Holds     an advertised URL is kept as Go prints it: unchanged, except for the case of its scheme. Member ids are
//!           derived from these texts (ID-1).
//! Never     resolves a name or opens a socket.

use cairn_core::urls::{UrlError, UrlParts, split_port, split_url};
pub use cairn_core::urls::{printed, validate_url};
use std::{fmt, net::IpAddr, path::PathBuf, str::FromStr};

/// The host name that also stands for the other end of a Unix socket.
const LOCALHOST: &str = "localhost";

/// A listen address.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListenUrl {
    /// The URL as given.
    pub text: String,
    pub place: ListenAddress,
    /// `https` or `unixs`.
    pub secure: bool,
}

impl ListenUrl {
    /// Returns the host that a client asks for, as a certificate names it.
    pub fn host(&self) -> String {
        match &self.place {
            ListenAddress::Tcp { host: ListenHost::Address(address), .. } => address.to_string(),
            ListenAddress::Tcp { host: ListenHost::Localhost, .. } | ListenAddress::Unix(_) => {
                LOCALHOST.into()
            }
        }
    }
}

/// The address to bind.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListenAddress {
    /// `localhost` or a literal address, and a port.
    Tcp {
        host: ListenHost,
        port: u16,
    },
    Unix(PathBuf),
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ListenHost {
    Localhost,
    Address(IpAddr),
}

impl fmt::Display for ListenUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The address of another member.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerUrl<'a> {
    /// Host and port, as in a request.
    pub authority: &'a str,
    /// The host, as a certificate names it.
    pub host: &'a str,
    /// The path of a Unix socket; `None` for a host and a port.
    pub file: Option<PathBuf>,
    /// `https` or `unixs`.
    pub secure: bool,
}

/// Why a string is not a valid URL for its purpose.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum UrlParseError {
    #[error(transparent)]
    Malformed(#[from] UrlError),
    #[error("expected IP in URL for binding ({0})")]
    NotAnAddress(String),
}

fn checked_parts(text: &str) -> Result<UrlParts<'_>, UrlParseError> {
    validate_url(text)?;
    Ok(split_url(text)?)
}

impl<'a> TryFrom<&'a str> for PeerUrl<'a> {
    type Error = UrlParseError;

    fn try_from(text: &'a str) -> Result<PeerUrl<'a>, UrlParseError> {
        // An operator may have added the member with a slash at the end.
        let text = text.trim_end_matches('/');
        let UrlParts { scheme, authority, path } = checked_parts(text)?;
        let secure = scheme.is_secure();
        if !scheme.has_port() {
            let file = Some(PathBuf::from(format!("{authority}{path}")));
            return Ok(PeerUrl { authority: LOCALHOST, host: LOCALHOST, file, secure });
        }
        let (host, _) = split_port(authority).expect("checked above");
        Ok(PeerUrl { authority, host, file: None, secure })
    }
}

impl FromStr for ListenUrl {
    type Err = UrlParseError;

    fn from_str(text: &str) -> Result<ListenUrl, UrlParseError> {
        let UrlParts { scheme, authority, path } = checked_parts(text)?;
        let place = if scheme.has_port() {
            let (host, port) = split_port(authority).expect("checked above");
            let host = match host {
                LOCALHOST => ListenHost::Localhost,
                _ => ListenHost::Address(
                    host.parse().map_err(|_| UrlParseError::NotAnAddress(text.to_owned()))?,
                ),
            };
            ListenAddress::Tcp { host, port }
        } else {
            // Host and path together are the name of the file (E2-13).
            ListenAddress::Unix(PathBuf::from(format!("{authority}{path}")))
        };
        Ok(ListenUrl { text: printed(text), place, secure: scheme.is_secure() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: E2-13
    #[test]
    fn listeners_are_addresses_or_files() {
        let place = |text: &str| ListenUrl::from_str(text).map(|url| url.place);
        assert_eq!(
            place("http://localhost:2379"),
            Ok(ListenAddress::Tcp { host: ListenHost::Localhost, port: 2379 })
        );
        assert_eq!(
            place("http://[::1]:0"),
            Ok(ListenAddress::Tcp { host: ListenHost::Address("::1".parse().expect("an address")), port: 0 })
        );
        assert_eq!(place("unix://etcd.unix:1"), Ok(ListenAddress::Unix("etcd.unix:1".into())));
        assert_eq!(place("unix:///run/x.sock"), Ok(ListenAddress::Unix("/run/x.sock".into())));
    }

    // rule: TL-13
    #[test]
    fn two_schemes_of_four_are_secure() {
        for (text, secure, host) in [
            ("http://[::1]:1", false, "::1"),
            ("https://127.0.0.1:1", true, "127.0.0.1"),
            ("unix://a:1", false, "localhost"),
            ("unixs://a:1", true, "localhost"),
            ("HTTPS://127.0.0.1:1", true, "127.0.0.1"),
        ] {
            let url = ListenUrl::from_str(text).expect("a URL");
            assert_eq!((url.secure, url.host().as_str()), (secure, host), "{text}");
        }
    }

    #[test]
    fn members_are_reached_by_host_and_port_or_by_a_file() {
        for (text, authority, host, file, secure) in [
            ("http://a.example:1", "a.example:1", "a.example", None, false),
            ("https://[::1]:2380", "[::1]:2380", "::1", None, true),
            ("https://10.0.0.1:1", "10.0.0.1:1", "10.0.0.1", None, true),
            ("unix://a:1", "localhost", "localhost", Some("a:1"), false),
            ("unixs:///run/x.sock", "localhost", "localhost", Some("/run/x.sock"), true),
        ] {
            let url = PeerUrl { authority, host, file: file.map(PathBuf::from), secure };
            assert_eq!(PeerUrl::try_from(text), Ok(url), "{text}");
        }
        assert!(PeerUrl::try_from("https://a").is_err());
    }

    // rule: ID-1
    #[test]
    fn a_url_is_printed_as_go_does() {
        for (text, as_printed) in [
            ("HTTP://Host.Example:1", "http://Host.Example:1"),
            ("Unix://A:1", "unix://A:1"),
            ("http://a:1", "http://a:1"),
        ] {
            assert_eq!((validate_url(text), printed(text).as_str()), (Ok(()), as_printed));
        }
    }

    #[test]
    fn other_urls_are_refused_with_their_text() {
        for (text, expected) in [
            ("localhost:2379", "URL scheme must be http, https, unix, or unixs: localhost:2379"),
            ("ftp://a:1", "URL scheme must be http, https, unix, or unixs: ftp://a:1"),
            ("http://a", "URL address does not have the form \"host:port\": http://a"),
            ("http://a:b", "URL address does not have the form \"host:port\": http://a:b"),
            ("http://::1:2379", "URL address does not have the form \"host:port\": http://::1:2379"),
            ("http://1.2.3.4:1/x", "URL must not contain a path: http://1.2.3.4:1/x"),
            ("http://example.com:1", "expected IP in URL for binding (http://example.com:1)"),
            ("https://example.com:1", "expected IP in URL for binding (https://example.com:1)"),
        ] {
            assert_eq!(ListenUrl::from_str(text).expect_err(text).to_string(), expected, "{text}");
        }
    }
}
