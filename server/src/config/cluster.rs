// SPDX-License-Identifier: Apache-2.0
//! The member's own identity and addresses, and the members of a new cluster.
//!
//! Owns      the URLs that are advertised by default (BO-9), and the check of `--initial-cluster` (BO-2, BO-3).
//! Holds     1. a member has a listener for clients and one for peers;
//!           2. a member that has data ignores `--initial-cluster` (BO-1).

use super::{ConfigError, DaemonOptions, FlagReader, raw::ConfigWarning, refuse};
use cairn_common::syntax::parse_list;
use cairn_core::founders::parse_initial_cluster;
use cairn_host::{
    dns::resolve,
    net::urls::{self, ListenUrl},
};
use cairn_member::settings::flags::{DEFAULT_CLIENT_URL, DEFAULT_PEER_URL};
use cairn_proto::etcdserverpb::Member;
use std::{
    cell::LazyCell,
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket},
    thread,
};
use tokio::runtime::Builder;

/// The warning for the default name (BO-15).
pub(crate) const NAME_ADVICE: &str = "it isn't recommended to use default name, please set a value for --name. Note that \
                               etcd might run into issue when multiple members have the same default name";

/// Returns the address from which this machine reaches others, IPv4 if it has one. Sends no packet.
pub(crate) fn default_host() -> Option<IpAddr> {
    // The kernel looks up the route when a socket is connected. These addresses are reserved for documentation.
    const ELSEWHERE: [(IpAddr, IpAddr); 2] = [
        (IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V4(Ipv4Addr::new(198, 51, 100, 1))),
        (IpAddr::V6(Ipv6Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))),
    ];
    ELSEWHERE.into_iter().find_map(|(here, there)| {
        let socket = UdpSocket::bind((here, 0)).ok()?;
        socket.connect((there, 9)).ok()?;
        socket.local_addr().ok().map(|address| address.ip()).filter(|ip| !ip.is_unspecified())
    })
}

/// If a member listens on all addresses and advertises `default`, it advertises the machine's address instead. Returns
/// that address.
fn announce_host(
    announced: &mut [String],
    default: &str,
    listen: &[ListenUrl],
    address: impl FnOnce() -> Option<IpAddr>,
) -> Option<IpAddr> {
    let [announced] = announced else { return None };
    let first = listen.first()?;
    let urls::ListenAddress::Tcp { host: urls::ListenHost::Address(IpAddr::V4(Ipv4Addr::UNSPECIFIED)), port } =
        first.place
    else {
        return None;
    };
    if announced != default {
        return None;
    }
    let ip = address()?;
    let scheme = if first.secure { "https" } else { "http" };
    *announced = format!("{scheme}://{}", SocketAddr::new(ip, port));
    Some(ip)
}

/// Returns the members of a new cluster by name, each with its peer URLs (BO-2, BO-3). If no list was given, that is
/// only this member.
pub(super) fn initial_cluster(
    options: &DaemonOptions,
    listed: Option<&str>,
) -> Result<BTreeMap<String, Vec<String>>, ConfigError> {
    let listed =
        listed.filter(|text| !text.is_empty() && !options.has_member() && options.discovery.is_none());
    match listed {
        Some(text) => parse_members(options, text),
        None => Ok(BTreeMap::from([(options.name.clone(), options.advertise_peer.clone())])),
    }
}

/// Checks a list of members (BO-2, BO-3).
pub(crate) fn parse_members(
    options: &DaemonOptions,
    text: &str,
) -> Result<BTreeMap<String, Vec<String>>, ConfigError> {
    let members = parse_initial_cluster(text).map_err(|error| ConfigError(error.to_string()))?;
    let Some(own) = members.get(&options.name) else {
        return refuse(format!(
            "couldn't find local name {:?} in the initial cluster configuration",
            options.name
        ));
    };
    // A member that joins a cluster was announced when an operator added it, so its URLs need not match the flag.
    if !options.found_cluster {
        return check_dialable(options, members);
    }
    let listed = own.join(",");
    let announced = options.advertise_peer.join(",");
    for (urls, others, text) in [
        (own, &options.advertise_peer, "has {} but missing from --initial-advertise-peer-urls"),
        (&options.advertise_peer, own, "lacks {} of --initial-advertise-peer-urls"),
    ] {
        if let Some(url) = urls.iter().find(|url| !wait_for_same_url(others, url)) {
            let text = text.replace("{}", url);
            return refuse(format!(
                "--initial-cluster {text} (--initial-cluster {listed}, announced {announced})"
            ));
        }
    }
    check_dialable(options, members)
}

/// Returns the peer URLs in `--initial-cluster` of the other members, except those that cannot be parsed.
pub(crate) fn others_named(options: &DaemonOptions, text: &str) -> Vec<String> {
    let entries = parse_list(text);
    let named = entries.iter().filter_map(|entry| entry.split_once('='));
    let others = named.map(|(name, url)| (name, urls::printed(url))).filter(|(name, url)| {
        *name != options.name
            && urls::PeerUrl::try_from(url.as_str()).is_ok()
            && !options.advertise_peer.contains(url)
    });
    others.map(|(_, url)| url).collect()
}

/// Checks that this member can dial the others: a secure URL needs settings for TLS.
fn check_dialable(
    options: &DaemonOptions,
    members: BTreeMap<String, Vec<String>>,
) -> Result<BTreeMap<String, Vec<String>>, ConfigError> {
    if options.dialled_tls.is_some() {
        return Ok(members);
    }
    let mut others = members.iter().filter(|(name, _)| **name != options.name).flat_map(|(_, urls)| urls);
    let secure = |url: &&String| urls::PeerUrl::try_from(url.as_str()).is_ok_and(|url| url.secure);
    match others.find(secure) {
        Some(url) => refuse(format!(
            "--initial-cluster: {url} needs --peer-trusted-ca-file, the authorities of the other members' certificates \
             (or --peer-auto-tls, which verifies nobody)"
        )),
        None => Ok(members),
    }
}

/// Like [`has_same_url`], for the configuration, which is read before there is a runtime.
fn wait_for_same_url(urls: &[String], url: &str) -> bool {
    let compare = || {
        let runtime = Builder::new_current_thread().enable_all().build();
        runtime.is_ok_and(|runtime| runtime.block_on(has_same_url(urls, url)))
    };
    // The caller's thread may have a runtime already, and cannot run a second one.
    urls.iter().any(|other| other == url)
        || thread::scope(|scope| scope.spawn(compare).join().unwrap_or(false))
}

/// Returns true if one of `urls` is the same text as `url`, or else shares an address with it.
pub(crate) async fn has_same_url(urls: &[String], url: &str) -> bool {
    if urls.iter().any(|other| other == url) {
        return true;
    }
    let addresses = schemes_and_addresses(url).await;
    if addresses.is_empty() {
        return false;
    }
    for other in urls {
        if !schemes_and_addresses(other).await.is_disjoint(&addresses) {
            return true;
        }
    }
    false
}

/// Returns true if [`has_same_url`] holds for each of `wanted`.
pub(crate) async fn has_same_urls(urls: &[String], wanted: &[String]) -> bool {
    for url in wanted {
        if !has_same_url(urls, url).await {
            return false;
        }
    }
    true
}

/// Returns the position of the member that has one of `urls`. It resolves names only if no text is the same.
pub(crate) async fn position_by_urls(members: &[Member], urls: &[String]) -> Option<usize> {
    let has_same_text = |member: &Member| member.peer_urls.iter().any(|url| urls.contains(url));
    if let Some(position) = members.iter().position(has_same_text) {
        return Some(position);
    }
    for (position, member) in members.iter().enumerate() {
        for url in urls {
            if has_same_url(&member.peer_urls, url).await {
                return Some(position);
            }
        }
    }
    None
}

async fn schemes_and_addresses(url: &str) -> BTreeSet<(&str, SocketAddr)> {
    let Some((scheme, authority)) = url.split_once("://") else { return BTreeSet::new() };
    let addresses = resolve(authority).await.unwrap_or_default();
    addresses.into_iter().map(|address| (scheme, address)).collect()
}

pub(super) struct MemberAddresses {
    pub listen_client: Vec<ListenUrl>,
    pub listen_peer: Vec<ListenUrl>,
    pub advertise_peer: Vec<String>,
    pub advertise_client: Vec<String>,
    pub listen_client_http: Vec<ListenUrl>,
    pub listen_metrics: Vec<ListenUrl>,
}

impl MemberAddresses {
    /// `host` returns the machine's own address.
    pub(super) fn new(
        read: &FlagReader<'_>,
        host: impl FnOnce() -> Option<IpAddr>,
        warnings: &mut Vec<ConfigWarning>,
    ) -> Result<MemberAddresses, ConfigError> {
        let mut all = MemberAddresses {
            listen_client: read.listeners("listen-client-urls")?,
            listen_peer: read.listeners("listen-peer-urls")?,
            advertise_peer: read.announced("initial-advertise-peer-urls")?,
            advertise_client: read.announced("advertise-client-urls")?,
            listen_client_http: read.listeners("listen-client-http-urls")?,
            listen_metrics: read.listeners("listen-metrics-urls")?,
        };
        let host = LazyCell::new(host);
        let for_peers = announce_host(&mut all.advertise_peer, DEFAULT_PEER_URL, &all.listen_peer, || *host);
        let for_clients =
            announce_host(&mut all.advertise_client, DEFAULT_CLIENT_URL, &all.listen_client, || *host);
        if let Some(host) = for_peers.or(for_clients) {
            let message = "detected default host for advertise";
            warnings.push(ConfigWarning { warning: false, message, field: "host", value: host.to_string() });
        }
        Ok(all)
    }

    pub(super) fn check(&self, read: &FlagReader<'_>) -> Result<(), ConfigError> {
        let has = |flag| read.raw.text(flag).is_some();
        // In a config file, etcd does not require the second URL if the first is set.
        if !read.raw.is_of_file() && has("listen-client-urls") && !has("advertise-client-urls") {
            return refuse("--advertise-client-urls is required when --listen-client-urls is set explicitly");
        }
        if self.listen_client.is_empty() || self.listen_peer.is_empty() {
            return refuse("--listen-client-urls and --listen-peer-urls need at least one URL each");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{
        DaemonOptions,
        raw::{Invocation, RawConfig},
    };
    use cairn_member::settings::flags::{DEFAULT_CLIENT_URL, DEFAULT_PEER_URL};
    use std::path::PathBuf;

    const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 1, 2, 3));

    fn parse_config(line: &str) -> (DaemonOptions, Vec<&'static str>) {
        let arguments: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
        match RawConfig::read(&arguments, std::iter::empty()) {
            Ok(Invocation::Serve(listed)) => {
                let (config, warnings) =
                    DaemonOptions::on_host(&listed, || Some(ADDRESS)).expect("it can be served");
                (config, warnings.iter().map(|warning| warning.message).collect())
            }
            other => panic!("{line}: {other:?}"),
        }
    }

    #[tokio::test]
    async fn a_name_and_its_address_are_the_same_url_with_the_same_scheme_and_port() {
        for (url, is_same) in
            [("http://127.0.0.1:1", true), ("https://127.0.0.1:1", false), ("http://127.0.0.1:2", false)]
        {
            assert_eq!(has_same_url(&[url.to_owned()], "http://localhost:1").await, is_same, "{url}");
            assert_eq!(wait_for_same_url(&[url.to_owned()], "http://localhost:1"), is_same, "{url}");
        }
    }

    // rule: BO-9, BO-15
    #[test]
    fn names_and_urls_follow_from_each_other_where_they_are_not_given() {
        let detected = "detected default host for advertise";
        for (line, name, urls, warning) in [
            ("", "default", DEFAULT_PEER_URL, Some(NAME_ADVICE)),
            ("--name=a", "a", DEFAULT_PEER_URL, None),
            ("--name=a --listen-peer-urls=http://0.0.0.0:7380", "a", "http://10.1.2.3:7380", Some(detected)),
            ("--name=a --listen-peer-urls=http://127.0.0.1:7380", "a", DEFAULT_PEER_URL, None),
            (
                "--name=a --listen-peer-urls=http://0.0.0.0:1 --initial-advertise-peer-urls=http://h.example:1",
                "a",
                "http://h.example:1",
                None,
            ),
        ] {
            let (config, warnings) = parse_config(line);
            assert_eq!(config.advertise_peer, [urls], "{line}");
            let members = BTreeMap::from([(name.to_owned(), vec![urls.to_owned()])]);
            assert_eq!(config.initial_cluster, members, "{line}");
            assert_eq!(config.data_dir, PathBuf::from(format!("{name}.etcd")), "{line}");
            assert_eq!(config.advertise_client, [DEFAULT_CLIENT_URL], "{line}");
            assert_eq!(warnings, Vec::from_iter(warning), "{line}");
        }
        let line =
            "--name=a --listen-client-urls=http://0.0.0.0:1 --advertise-client-urls=http://localhost:2379";
        let (config, warnings) = parse_config(line);
        assert_eq!(
            (config.member.advertise_client, warnings),
            (vec!["http://10.1.2.3:1".to_owned()], vec![detected])
        );
    }
}
