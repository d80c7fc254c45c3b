// SPDX-License-Identifier: Apache-2.0
//! The address of a member, as people write it for etcd's tools.
//!
//! Holds     every string is an endpoint. As in etcd's client, one that names no address fails when it is dialled.

use std::{fmt, path::PathBuf};

/// The host of an endpoint that names none.
const LOCALHOST: &str = "localhost";

/// `HOST:PORT`, `:PORT`, a URL with `http` or `https`, or a socket file after `unix:` or `unixs:`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Endpoint {
    name: String,
    address: EndpointAddress,
    tls: Option<bool>,
}

/// Where an endpoint listens.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum EndpointAddress {
    /// `HOST:PORT`.
    Tcp(String),
    Unix(PathBuf),
}

impl Endpoint {
    /// Parses one endpoint. Spaces and quotes around it are ignored, as are the user and the path of a URL.
    pub fn new(text: &str) -> Endpoint {
        let name = text.trim().trim_matches('"').trim();
        let socket = name.split_once(':').filter(|(scheme, _)| matches!(*scheme, "unix" | "unixs"));
        let (scheme, rest) = name.split_once("://").or(socket).unwrap_or(("", name));
        let (address, tls) = match scheme.to_ascii_lowercase().as_str() {
            "unix" => (EndpointAddress::Unix(rest.into()), None),
            "unixs" => (EndpointAddress::Unix(rest.into()), Some(true)),
            "http" => (tcp_address(rest), Some(false)),
            "https" => (tcp_address(rest), Some(true)),
            _ => (tcp_address(rest), None),
        };
        Endpoint { name: name.to_owned(), address, tls }
    }

    /// Parses a comma-separated list of endpoints, and skips empty ones.
    pub fn list(text: &str) -> Vec<Endpoint> {
        text.split(',').map(Endpoint::new).filter(|endpoint| !endpoint.name.is_empty()).collect()
    }

    /// Returns the endpoint as it was written.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn address(&self) -> &EndpointAddress {
        &self.address
    }

    /// Returns whether the connection needs TLS. `by_default` decides where the scheme does not.
    pub fn uses_tls(&self, by_default: bool) -> bool {
        self.tls.unwrap_or(by_default)
    }

    /// Returns the host and the port, for the `:authority` of a request.
    pub fn authority(&self) -> &str {
        match &self.address {
            EndpointAddress::Tcp(authority) => authority,
            EndpointAddress::Unix(_) => LOCALHOST,
        }
    }

    /// Returns the host that the member's certificate must match.
    pub fn host(&self) -> &str {
        let authority = self.authority();
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
        host.trim_start_matches('[').trim_end_matches(']')
    }

    /// Returns a URL with a scheme, a host and a port, and nothing else. A socket file has TLS only with `unixs`.
    pub fn to_url(&self, tls_by_default: bool) -> String {
        let suffix = |tls: bool| if tls { "s" } else { "" };
        match &self.address {
            EndpointAddress::Tcp(authority) => {
                format!("http{}://{authority}", suffix(self.uses_tls(tls_by_default)))
            }
            EndpointAddress::Unix(path) => {
                format!("unix{}://{}", suffix(self.uses_tls(false)), path.display())
            }
        }
    }
}

fn tcp_address(text: &str) -> EndpointAddress {
    let authority = text.split(['/', '?', '#']).next().unwrap_or(text);
    let authority = authority.rsplit('@').next().unwrap_or(authority);
    let host = if authority.starts_with(':') { LOCALHOST } else { "" };
    EndpointAddress::Tcp(format!("{host}{authority}"))
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // rule: GF-1
    #[test]
    fn endpoints_are_read_as_people_write_them() {
        for (text, url, host) in [
            ("127.0.0.1:2379", "http://127.0.0.1:2379", "127.0.0.1"),
            (":2379", "http://localhost:2379", "localhost"),
            ("https://:2379", "https://localhost:2379", "localhost"),
            ("HTTPS://m1.example:2379/", "https://m1.example:2379", "m1.example"),
            ("http://me@[::1]:2379/v3?a=b@c", "http://[::1]:2379", "::1"),
            (" \"a:1\" ", "http://a:1", "a"),
            ("unix://s.sock:1", "unix://s.sock:1", "localhost"),
            ("unix:s.sock", "unix://s.sock", "localhost"),
            ("unixs:///run/s", "unixs:///run/s", "localhost"),
        ] {
            let endpoint = Endpoint::new(text);
            assert_eq!((endpoint.to_url(false).as_str(), endpoint.host()), (url, host), "{text}");
        }
    }

    // rule: GF-5
    #[test]
    fn only_an_endpoint_that_does_not_say_takes_the_default_for_tls() {
        for (text, without, with) in [
            ("a:1", false, true),
            ("unix://a", false, true),
            ("http://a:1", false, false),
            ("https://a:1", true, true),
            ("unixs://a", true, true),
        ] {
            let endpoint = Endpoint::new(text);
            assert_eq!((endpoint.uses_tls(false), endpoint.uses_tls(true)), (without, with), "{text}");
        }
    }

    #[test]
    fn a_list_may_have_quotes_and_a_last_comma() {
        assert_eq!(Endpoint::list("\"a:1, b:2,\""), [Endpoint::new("a:1"), Endpoint::new("b:2")]);
    }
}
