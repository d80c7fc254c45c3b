// SPDX-License-Identifier: Apache-2.0
//! Checks the flags of discovery.
//!
//! Owns      the settings of discovery, and which of the flags belong together (BO-11, DI-1, DI-4).
//! Holds     a discovery service with an https URL is only contacted over TLS, with a known CA, or not at all.

use super::{ConfigError, FlagReader, refuse};
use cairn_host::{
    net::urls,
    security::tls::settings::{AllowedSubjects, DialTlsSettings, ServerTrust, TlsProtocol},
};
use std::{net::SocketAddr, path::PathBuf, time::Duration};

/// How to find the other members (BO-11).
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DiscoveryMethod {
    Srv(SrvDomain),
    Service(Box<DiscoveryService>),
}

/// The settings of `--discovery-srv` and its related flags.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SrvDomain {
    pub name: String,
    /// `--discovery-srv-name`: added to the names of the services.
    pub suffix: String,
    /// `--discovery-srv-server`, or `None` for the system's DNS servers.
    pub server: Option<SocketAddr>,
}

/// The settings of the flags `--discovery-*`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DiscoveryService {
    pub token: String,
    /// The URLs of the cluster that keeps the registry.
    pub endpoints: Vec<String>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    pub keepalive_time: Duration,
    pub keepalive_timeout: Duration,
    /// `None` for a connection without TLS.
    pub tls: Option<DialTlsSettings>,
    /// Name and password.
    pub user: Option<(String, Password)>,
}

/// A password. Its debug form does not show it.
#[derive(Clone, PartialEq, Eq)]
pub struct Password(pub String);

impl std::fmt::Debug for Password {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a password")
    }
}

const CONFLICT: &str = "multiple discovery or bootstrap flags are set. Choose one of \"initial-cluster\", \
                        \"discovery-endpoints\" or \"discovery-srv\"";
const INCOMPLETE: &str = "both --discovery-token and --discovery-endpoints must be set";

/// Returns how to find the other members, if the flags ask for it. `founds` is true if the member may bootstrap a
/// cluster.
pub(super) fn discovery(read: &FlagReader<'_>, founds: bool) -> Result<Option<DiscoveryMethod>, ConfigError> {
    let is_set = |name: &str| !read.text(name).is_empty();
    let listed = read.raw.text("initial-cluster").is_some_and(|text| !text.is_empty());
    let ways = [listed, is_set("discovery-srv"), is_set("discovery-endpoints")];
    if ways.into_iter().filter(|way| *way).count() > 1 {
        return refuse(CONFLICT);
    }
    if is_set("discovery-token") || is_set("discovery-endpoints") {
        return service(read, founds).map(|service| Some(DiscoveryMethod::Service(Box::new(service))));
    }
    if is_set("discovery-srv") {
        return domain(read).map(|domain| Some(DiscoveryMethod::Srv(domain)));
    }
    for name in ["discovery-srv-name", "discovery-srv-server"] {
        if is_set(name) {
            return refuse(format!("--{name} needs --discovery-srv, the domain that is asked about"));
        }
    }
    Ok(None)
}

fn domain(read: &FlagReader<'_>) -> Result<SrvDomain, ConfigError> {
    let server = read.text("discovery-srv-server");
    let server = Some(server).filter(|text| !text.is_empty()).map(|text| {
        text.parse()
            .map_err(|_| ConfigError(format!("--discovery-srv-server must be ADDRESS:PORT, not {text:?}")))
    });
    Ok(SrvDomain {
        name: read.text("discovery-srv").to_owned(),
        suffix: read.text("discovery-srv-name").to_owned(),
        server: server.transpose()?,
    })
}

fn service(read: &FlagReader<'_>, founds: bool) -> Result<DiscoveryService, ConfigError> {
    let token = read.text("discovery-token").to_owned();
    let endpoints = read.text("discovery-endpoints").split(',').map(|endpoint| endpoint.trim().to_owned());
    if token.is_empty() || read.text("discovery-endpoints").is_empty() {
        return refuse(INCOMPLETE);
    }
    if token.contains('/') {
        return refuse(format!("--discovery-token must be one name, without a slash, not {token:?}"));
    }
    if !founds {
        return refuse("discovery URL should not be set when joining existing initial cluster");
    }
    let file = |name: &str| Some(PathBuf::from(read.text(name))).filter(|path| !path.as_os_str().is_empty());
    let authorities = file("discovery-cacert");
    let verifies_nobody = read.bool("discovery-insecure-skip-tls-verify");
    let wants_tls = authorities.is_some() || !read.bool("discovery-insecure-transport");
    let mut urls = Vec::new();
    for endpoint in endpoints {
        if endpoint.is_empty() {
            return refuse("--discovery-endpoints must not contain empty endpoints");
        }
        let url = cairn_client::Endpoint::new(&endpoint).to_url(wants_tls);
        let secure = urls::PeerUrl::try_from(url.as_str())
            .map_err(|reason| ConfigError(format!("--discovery-endpoints: {reason}")))?
            .secure;
        if secure && authorities.is_none() && !verifies_nobody {
            return refuse(format!(
                "--discovery-endpoints: {url} needs --discovery-cacert, the authorities of its certificate"
            ));
        }
        if !secure && !read.bool("discovery-insecure-transport") {
            return refuse(format!(
                "--discovery-endpoints: {url} is not under TLS, as --discovery-insecure-transport=false asks for"
            ));
        }
        urls.push(url);
    }
    let identity = match (file("discovery-cert"), file("discovery-key")) {
        (Some(cert), Some(key)) => Some((cert, key)),
        (None, None) => None,
        _ => return refuse("--discovery-cert and --discovery-key must both be present, or both absent"),
    };
    let trust = match authorities {
        _ if verifies_nobody => Some(ServerTrust::Anyone),
        Some(file) => Some(ServerTrust::Authorities { file, revoked: None, allowed: AllowedSubjects::Any }),
        None => None,
    };
    let tls = trust.map(|trust| DialTlsSettings { shown: identity, trust, protocol: TlsProtocol::default() });
    Ok(DiscoveryService {
        token,
        endpoints: urls,
        dial_timeout: read.duration("discovery-dial-timeout")?,
        request_timeout: read.duration("discovery-request-timeout")?,
        keepalive_time: read.duration("discovery-keepalive-time")?,
        keepalive_timeout: read.duration("discovery-keepalive-timeout")?,
        tls,
        user: user(read)?,
    })
}

/// Splits `--discovery-user`, which may hold the password after a colon.
fn user(read: &FlagReader<'_>) -> Result<Option<(String, Password)>, ConfigError> {
    let user = read.text("discovery-user");
    let password = read.text("discovery-password");
    if user.is_empty() {
        return if password.is_empty() {
            Ok(None)
        } else {
            refuse("--discovery-password needs --discovery-user")
        };
    }
    let (name, password) = match user.split_once(':') {
        Some((name, own)) if password.is_empty() => (name, own),
        _ => (user, password),
    };
    if password.is_empty() {
        return refuse("--discovery-user needs a password: --discovery-password, or NAME:PASSWORD");
    }
    Ok(Some((name.to_owned(), Password(password.to_owned()))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{
        DaemonOptions,
        raw::{Invocation, RawConfig},
    };

    fn parse_discovery(line: &str) -> Result<Option<DiscoveryMethod>, String> {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        match RawConfig::read(&arguments, std::iter::empty()) {
            Ok(Invocation::Serve(raw)) => {
                DaemonOptions::new(&raw).map(|(config, _)| config.discovery).map_err(|error| error.0)
            }
            other => panic!("{line}: {other:?}"),
        }
    }

    // rule: BO-11, DI-1
    #[test]
    fn one_way_of_finding_others_is_taken_and_a_whole_one() {
        for (line, reason) in [
            ("--initial-cluster=default=http://localhost:2380 --discovery-srv=example.com", CONFLICT),
            ("--discovery-srv=example.com --discovery-token=t --discovery-endpoints=http://a:1", CONFLICT),
            ("--initial-cluster=default=http://localhost:2380 --discovery-endpoints=http://a:1", CONFLICT),
            ("--discovery-token=t", INCOMPLETE),
            ("--discovery-endpoints=http://a:1", INCOMPLETE),
            (
                "--discovery-token=t --discovery-endpoints=http://a:1,,http://b:1",
                "--discovery-endpoints must not contain empty endpoints",
            ),
            (
                "--discovery-token=a/b --discovery-endpoints=http://a:1",
                "--discovery-token must be one name, without a slash, not \"a/b\"",
            ),
            (
                "--discovery-token=t --discovery-endpoints=http://a:1 --initial-cluster-state=existing",
                "discovery URL should not be set when joining existing initial cluster",
            ),
            (
                "--discovery-srv-name=x",
                "--discovery-srv-name needs --discovery-srv, the domain that is asked about",
            ),
            (
                "--discovery-srv=a --discovery-srv-server=b",
                "--discovery-srv-server must be ADDRESS:PORT, not \"b\"",
            ),
        ] {
            assert_eq!(parse_discovery(line), Err(reason.to_owned()), "{line}");
        }
        // An empty `--initial-cluster` counts as not given, and so does the default value.
        assert!(matches!(
            parse_discovery("--initial-cluster= --discovery-srv=example.com"),
            Ok(Some(DiscoveryMethod::Srv(_)))
        ));
        assert_eq!(parse_discovery(""), Ok(None));
    }

    // rule: DI-4
    #[test]
    fn a_register_is_talked_to_as_its_urls_and_flags_say() {
        let service = |more: &str| match parse_discovery(&format!("--discovery-token=t {more}")) {
            Ok(Some(DiscoveryMethod::Service(service))) => Ok(*service),
            Ok(other) => panic!("{other:?}"),
            Err(reason) => Err(reason),
        };
        let plain = service("--discovery-endpoints=a:1,http://b:2").expect("it can be asked");
        assert_eq!(plain.endpoints, ["http://a:1", "http://b:2"]);
        assert_eq!((plain.tls, plain.user), (None, None));
        let times =
            [plain.dial_timeout, plain.request_timeout, plain.keepalive_time, plain.keepalive_timeout];
        assert_eq!(times.map(|time| time.as_secs()), [2, 5, 2, 6]);
        let secure =
            service("--discovery-endpoints=a:1 --discovery-cacert=ca --discovery-user=u:p:q").expect("asked");
        assert_eq!(secure.endpoints, ["https://a:1"]);
        assert_eq!(secure.user, Some(("u".to_owned(), Password("p:q".to_owned()))));
        let apart =
            service("--discovery-endpoints=a:1 --discovery-user=u:v --discovery-password=p").expect("asked");
        assert_eq!(apart.user, Some(("u:v".to_owned(), Password("p".to_owned()))));
        let anyone = service("--discovery-endpoints=https://a:1 --discovery-insecure-skip-tls-verify");
        assert_eq!(anyone.expect("asked").tls.expect("under TLS").trust, ServerTrust::Anyone);
        for (more, reason) in [
            ("--discovery-endpoints=https://a:1", "needs --discovery-cacert"),
            ("--discovery-endpoints=http://a:1 --discovery-insecure-transport=false", "is not under TLS"),
            ("--discovery-endpoints=a", "does not have the form \"host:port\""),
            ("--discovery-endpoints=http://a:1 --discovery-cert=c", "must both be present"),
            ("--discovery-endpoints=http://a:1 --discovery-user=u", "needs a password"),
            ("--discovery-endpoints=http://a:1 --discovery-password=p", "needs --discovery-user"),
        ] {
            let refused = service(more).expect_err(more);
            assert!(refused.contains(reason), "{more}: {refused}");
        }
    }
}
