// SPDX-License-Identifier: Apache-2.0
//! Checks the flags of TLS.
//!
//! Owns      which of the flags belong together (TL-2, TL-6, TL-8, TL-9, TL-10, TL-12).
//! Holds     the requested protection is in force, or the start fails. No listener opens without the certificates that
//!           its flags ask for, and no member is dialled over TLS unless the flags name a CA.
//! Never     reads a file.

use super::{ConfigError, DaemonOptions, FlagReader, raw::ConfigWarning, refuse, warn};
use cairn_common::syntax::parse_list;
use cairn_host::{
    net::urls::{ListenAddress, ListenHost, ListenUrl},
    security::tls::{
        self_signed,
        settings::{
            AllowedSubjects, DialTlsSettings, ListenerTlsSettings, ServerTrust, SuiteSupport, TlsProtocol,
            TlsVersion,
        },
    },
};
use std::path::{Path, PathBuf};

/// TLS for one kind of listener.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsConfig {
    pub settings: ListenerTlsSettings,
    /// Set if the certificate should be generated when it is missing: for which hosts, and for how many years (TL-8).
    pub make: Option<SelfSignedConfig>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SelfSignedConfig {
    pub dir: PathBuf,
    pub hosts: Vec<String>,
    pub years: u32,
}

/// The names of the flags for one kind of listener.
struct TlsFlagNames {
    /// The name of the kind in messages.
    kind: &'static str,
    cert: &'static str,
    key: &'static str,
    authorities: &'static str,
    client_auth: &'static str,
    revoked: &'static str,
    common_names: &'static str,
    hosts: &'static str,
    /// The flag that also admits client-only certificates. Empty for listeners that serve clients.
    any_client: &'static str,
    auto: &'static str,
    ignoring_auto: &'static str,
}

const CLIENT: TlsFlagNames = TlsFlagNames {
    kind: "client",
    cert: "cert-file",
    key: "key-file",
    authorities: "trusted-ca-file",
    client_auth: "client-cert-auth",
    revoked: "client-crl-file",
    common_names: "client-cert-allowed-cn",
    hosts: "client-cert-allowed-hostname",
    any_client: "",
    auto: "auto-tls",
    ignoring_auto: "ignoring client auto TLS since certs given",
};

const PEER: TlsFlagNames = TlsFlagNames {
    kind: "peer",
    cert: "peer-cert-file",
    key: "peer-key-file",
    authorities: "peer-trusted-ca-file",
    client_auth: "peer-client-cert-auth",
    revoked: "peer-crl-file",
    common_names: "peer-cert-allowed-cn",
    hosts: "peer-cert-allowed-hostname",
    any_client: "peer-allow-client-certs",
    auto: "peer-auto-tls",
    ignoring_auto: "ignoring peer auto TLS since certs given",
};

/// Reads TLS for clients. Listeners for metrics use the same certificate.
pub(super) fn client(
    read: &FlagReader<'_>,
    urls: &[&ListenUrl],
    metrics: &[ListenUrl],
    data_dir: &Path,
    warnings: &mut Vec<ConfigWarning>,
) -> Result<Option<TlsConfig>, ConfigError> {
    let secure_metrics = metrics.iter().any(|url| url.secure);
    if secure_metrics && path(read, CLIENT.cert).is_none() && !read.bool(CLIENT.auto) {
        return refuse(
            "client TLS key/cert (--cert-file, --key-file) must be provided for metrics secure url",
        );
    }
    listener_tls(&CLIENT, read, urls, secure_metrics, data_dir, warnings)
}

/// Reads TLS for peers: for those that call this member, and for those that it dials.
pub(super) fn peer(
    read: &FlagReader<'_>,
    urls: &[&ListenUrl],
    data_dir: &Path,
    warnings: &mut Vec<ConfigWarning>,
) -> Result<(Option<TlsConfig>, Option<DialTlsSettings>), ConfigError> {
    let listening = listener_tls(&PEER, read, urls, false, data_dir, warnings)?;
    Ok((listening, dialled(read, warnings)?))
}

const CLIENT_CERT: &str = "peer-client-cert-file";
const CLIENT_KEY: &str = "peer-client-key-file";
const VERIFIES_NOBODY: &str =
    "peer auto TLS encrypts and verifies nobody: whoever reaches a peer port can pose as a member";

/// Reads TLS for dialled members (TL-8, TL-12). Returns `None` if no flag names a CA.
fn dialled(
    read: &FlagReader<'_>,
    warnings: &mut Vec<ConfigWarning>,
) -> Result<Option<DialTlsSettings>, ConfigError> {
    let pair = |cert, key| match (path(read, cert), path(read, key)) {
        (Some(cert), Some(key)) => Ok(Some((cert, key))),
        (None, None) => Ok(None),
        _ => refuse(format!("--{cert} and --{key} must both be present, or both absent")),
    };
    let own = pair(PEER.cert, PEER.key)?;
    let of_client = pair(CLIENT_CERT, CLIENT_KEY)?;
    let authorities = path(read, PEER.authorities);
    let makes_its_own = own.is_none() && read.bool(PEER.auto);
    if makes_its_own && authorities.is_some() && of_client.is_none() {
        return refuse(format!(
            "--{} with --{}: no authority has issued the certificate that a member makes for itself; give --{} and \
             --{} instead",
            PEER.auto, PEER.authorities, PEER.cert, PEER.key
        ));
    }
    if of_client.is_some() && authorities.is_none() && !makes_its_own {
        return refuse(format!(
            "--{CLIENT_CERT} needs --{}: the authorities of the other members",
            PEER.authorities
        ));
    }
    let trust = match authorities {
        _ if makes_its_own => {
            let advice = "give certificates of an authority: cairn cert makes both";
            warnings.push(warn(VERIFIES_NOBODY, "advice", advice));
            ServerTrust::Anyone
        }
        Some(file) => {
            let revoked = path(read, PEER.revoked);
            let allowed = allowed(&PEER, read)?;
            ServerTrust::Authorities { file, revoked, allowed }
        }
        None => return Ok(None),
    };
    // The listeners have already reported what is wrong with versions and suites.
    let protocol = protocol(read, &mut Vec::new())?;
    Ok(Some(DialTlsSettings { shown: of_client.or(own), trust, protocol }))
}

fn listener_tls(
    names: &TlsFlagNames,
    read: &FlagReader<'_>,
    urls: &[&ListenUrl],
    has_other_secure_url: bool,
    data_dir: &Path,
    warnings: &mut Vec<ConfigWarning>,
) -> Result<Option<TlsConfig>, ConfigError> {
    let cert = path(read, names.cert);
    let key = path(read, names.key);
    if cert.is_some() != key.is_some() {
        return refuse(format!("--{} and --{} must both be present, or both absent", names.cert, names.key));
    }
    let asks_for_certificates = read.bool(names.client_auth) || path(read, names.authorities).is_some();
    let has_certificate = cert.is_some() || read.bool(names.auto);
    check_schemes(names, read, urls, has_certificate, warnings)?;
    let protocol = protocol(read, warnings)?;
    let has_secure_url = has_other_secure_url || urls.iter().any(|url| url.secure);
    if !has_certificate || !has_secure_url {
        return Ok(None);
    }
    let authorities = path(read, names.authorities);
    if asks_for_certificates && authorities.is_none() {
        return refuse(format!(
            "--{} needs --{}: the authorities whose certificates are accepted",
            names.client_auth, names.authorities
        ));
    }
    let revoked = path(read, names.revoked);
    if revoked.is_some() && authorities.is_none() {
        return refuse(format!("--{} needs --{}", names.revoked, names.authorities));
    }
    let allowed = allowed(names, read)?;
    if allowed != AllowedSubjects::Any && authorities.is_none() {
        return refuse(format!("--{} needs --{}", names.hosts, names.authorities));
    }
    let mut make = None;
    let (cert, key) = match cert.zip(key) {
        Some(files) => {
            if read.bool(names.auto) {
                warnings.push(warn(names.ignoring_auto, "flag", format!("--{}", names.auto)));
            }
            files
        }
        None => {
            let dir = data_dir.join("fixtures").join(names.kind);
            let files = self_signed::paths(&dir);
            let hosts = urls.iter().map(|url| url.host()).collect();
            make = Some(SelfSignedConfig { dir, hosts, years: years(read)? });
            files
        }
    };
    let names_users = read.bool(names.client_auth);
    let allowed = if allowed == AllowedSubjects::Any { callers(names, read, warnings) } else { allowed };
    let settings = ListenerTlsSettings { cert, key, authorities, revoked, allowed, names_users, protocol };
    Ok(Some(TlsConfig { settings, make }))
}

/// Refuses a secure URL without a certificate. Warns of a plain URL, on which the flags of TLS have no effect.
fn check_schemes(
    names: &TlsFlagNames,
    read: &FlagReader<'_>,
    urls: &[&ListenUrl],
    has_certificate: bool,
    warnings: &mut Vec<ConfigWarning>,
) -> Result<(), ConfigError> {
    for url in urls {
        if url.secure && !has_certificate {
            return refuse(format!(
                "TLS key/cert (--{}, --{}) must be provided for {} url {url} with HTTPS scheme",
                names.cert, names.key, names.kind
            ));
        }
        if !url.secure && path(read, names.cert).is_some() {
            warnings.push(warn(
                "scheme is http or unix while key and cert files are present; ignoring key and cert files",
                "url",
                url,
            ));
        }
        if !url.secure && read.bool(names.client_auth) {
            warnings.push(warn(
                "scheme is http or unix while client certificates are required; this URL asks for none",
                "url",
                url,
            ));
        }
    }
    Ok(())
}

/// Refuses a new member that would check no certificate although a flag asks for that. One with data must still start,
/// for an upgrade or a takeover, so `doctor` reports it instead.
pub(super) fn check_cert_auth(options: &DaemonOptions) -> Result<(), ConfigError> {
    for port in [ListenPort::of_clients(options), ListenPort::of_peers(options)] {
        if port.ignores_cert_auth() && !options.has_member() {
            let TlsFlagNames { client_auth, kind, .. } = port.names;
            return refuse(format!(
                "--{client_auth} has no effect without TLS, so every caller would be served: use https in \
                 --listen-{kind}-urls, or remove the flag"
            ));
        }
    }
    Ok(())
}

/// The listeners for clients, or those for peers.
pub(crate) struct ListenPort<'a> {
    names: &'static TlsFlagNames,
    urls: Vec<&'a ListenUrl>,
    tls: Option<&'a TlsConfig>,
    wants_certificates: bool,
}

impl<'a> ListenPort<'a> {
    pub(crate) fn of_clients(options: &'a DaemonOptions) -> ListenPort<'a> {
        ListenPort {
            names: &CLIENT,
            urls: options.listen_client.iter().chain(&options.listen_client_http).collect(),
            tls: options.client_tls.as_ref(),
            wants_certificates: options.flags.client_cert_auth,
        }
    }

    pub(crate) fn of_peers(options: &'a DaemonOptions) -> ListenPort<'a> {
        ListenPort {
            names: &PEER,
            urls: options.listen_peer.iter().collect(),
            tls: options.peer_tls.as_ref(),
            wants_certificates: options.flags.peer_cert_auth,
        }
    }

    /// Returns the URLs that serve callers without a certificate. One that only this machine can reach counts only if
    /// the operator has asked for certificates in vain.
    pub(crate) fn open_urls(&self) -> Vec<String> {
        let has_trusted_ca = self.tls.is_some_and(|tls| tls.settings.authorities.is_some());
        let unchecked = self.urls.iter().filter(|url| !(url.secure && has_trusted_ca));
        unchecked
            .filter(|url| is_on_network(url) || self.ignores_cert_auth())
            .map(ToString::to_string)
            .collect()
    }

    fn ignores_cert_auth(&self) -> bool {
        self.wants_certificates && self.tls.is_none()
    }
}

fn is_on_network(url: &ListenUrl) -> bool {
    match url.place {
        ListenAddress::Tcp { host: ListenHost::Address(address), .. } => {
            !address.to_canonical().is_loopback()
        }
        ListenAddress::Tcp { host: ListenHost::Localhost, .. } | ListenAddress::Unix(_) => false,
    }
}

fn path(read: &FlagReader<'_>, name: &str) -> Option<PathBuf> {
    Some(read.text(name)).filter(|text| !text.is_empty()).map(PathBuf::from)
}

/// Reads which certificates are allowed (TL-6).
fn allowed(names: &TlsFlagNames, read: &FlagReader<'_>) -> Result<AllowedSubjects, ConfigError> {
    let list = |name: &str| parse_list(read.text(name));
    let common_names = list(names.common_names);
    let hosts = list(names.hosts);
    match (common_names.is_empty(), hosts.is_empty()) {
        (true, true) => Ok(AllowedSubjects::Any),
        (false, true) => Ok(AllowedSubjects::CommonNames(common_names)),
        (true, false) => Ok(AllowedSubjects::Hosts(hosts)),
        (false, false) => refuse(format!(
            "AllowedCNs and AllowedHostnames are mutually exclusive (cns=[{}], hostnames=[{}])",
            common_names.join(" "),
            hosts.join(" ")
        )),
    }
}

const OPEN_TO_CLIENTS: &str =
    "any client with a certificate of an authority in --peer-trusted-ca-file can pose as a member";

/// Decides which callers count as members if the flags list no certificates by name (TL-14). If they list any, no
/// other test is needed.
fn callers(
    names: &TlsFlagNames,
    read: &FlagReader<'_>,
    warnings: &mut Vec<ConfigWarning>,
) -> AllowedSubjects {
    if names.any_client.is_empty() {
        return AllowedSubjects::Any;
    }
    if read.bool(names.any_client) {
        let advice = format!("name the members by --{}, or by --{}", names.common_names, names.hosts);
        warnings.push(warn(OPEN_TO_CLIENTS, "advice", advice));
        return AllowedSubjects::Any;
    }
    AllowedSubjects::Members { own: path(read, CLIENT_CERT) }
}

/// Reads the versions and cipher suites (TL-10).
fn protocol(read: &FlagReader<'_>, warnings: &mut Vec<ConfigWarning>) -> Result<TlsProtocol, ConfigError> {
    let suites = parse_list(read.text("cipher-suites"));
    protocol_of(read.text("tls-min-version"), read.text("tls-max-version"), &suites, warnings)
}

pub(crate) fn protocol_of(
    min_text: &str,
    max_text: &str,
    names: &[String],
    warnings: &mut Vec<ConfigWarning>,
) -> Result<TlsProtocol, ConfigError> {
    let version = |name: &str, text: &str, default: TlsVersion| match text {
        "" => Ok(default),
        text => text.parse::<TlsVersion>().map_err(|_| {
            ConfigError(format!("--{name}: unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)"))
        }),
    };
    let min = version("tls-min-version", min_text, TlsVersion::Tls12)?;
    let max = version("tls-max-version", max_text, TlsVersion::Tls13)?;
    if min > max {
        return refuse(format!("min version ({min_text}) is greater than max version ({max_text})"));
    }
    if !names.is_empty() && min == TlsVersion::Tls13 {
        return refuse("cipher suites cannot be configured when only TLS1.3 is enabled");
    }
    let mut suites = Vec::new();
    for name in names {
        match name.parse() {
            Ok(SuiteSupport::Offered(suite)) => suites.push(suite),
            Ok(SuiteSupport::Tls13) => {}
            Ok(SuiteSupport::Weak) => {
                let known = warnings.iter().any(|r| r.message == WEAK_SUITE && r.value == *name);
                if !known {
                    warnings.push(warn(WEAK_SUITE, "cipher-suite", name));
                }
            }
            Err(_) => return refuse(format!("unexpected TLS cipher suite {name:?}")),
        }
    }
    if !names.is_empty() && suites.is_empty() && max == TlsVersion::Tls12 {
        return refuse(format!(
            "--cipher-suites={} leaves no suite of TLS1.2 that is offered: name one with ECDHE and GCM or CHACHA20",
            names.join(",")
        ));
    }
    // The flags name only TLS 1.2 suites that are not offered, so only TLS 1.3 remains.
    let min = if !names.is_empty() && suites.is_empty() { TlsVersion::Tls13 } else { min };
    Ok(TlsProtocol { min, max, suites })
}

const WEAK_SUITE: &str = "cipher suite is not offered: it lacks forward secrecy or authenticated encryption";

fn years(read: &FlagReader<'_>) -> Result<u32, ConfigError> {
    match u32::try_from(read.uint("self-signed-cert-validity")) {
        Ok(years @ 1..=100) => Ok(years),
        _ => refuse(format!(
            "--self-signed-cert-validity={} must be from 1 to 100 years",
            read.text("self-signed-cert-validity")
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_open_if_it_is_on_the_network_and_asks_for_no_certificate() {
        let texts =
            ["http://0.0.0.0:1", "https://[::]:2", "http://localhost:3", "http://[::1]:4", "unix://a:5"];
        let urls = texts.map(|text| text.parse::<ListenUrl>().expect("a URL"));
        let open_urls = |authorities: Option<&str>| {
            let settings = ListenerTlsSettings {
                cert: "m.pem".into(),
                key: "m.key".into(),
                authorities: authorities.map(PathBuf::from),
                revoked: None,
                allowed: AllowedSubjects::Any,
                names_users: false,
                protocol: TlsProtocol::default(),
            };
            let tls = TlsConfig { settings, make: None };
            ListenPort {
                names: &CLIENT,
                urls: urls.iter().collect(),
                tls: Some(&tls),
                wants_certificates: false,
            }
            .open_urls()
        };
        assert_eq!(open_urls(None), texts[..2]);
        assert_eq!(open_urls(Some("ca.pem")), texts[..1]);
    }
}
