// SPDX-License-Identifier: Apache-2.0
//! The flags with which a recovered member starts.
//!
//! Owns      the choice of its client URLs, and of the addresses to listen on.
//! Never     knows the old member's other flags, such as its certificates: a store does not record them.

use std::net::IpAddr;

use cairn_core::founders::name_of;
use cairn_core::state::members::peer_urls_of;
use cairn_core::urls::split_port;
use cairn_proto::membershippb::Member;

use super::founding::NewCluster;
use crate::cli;

/// The default of etcd.
const CLIENT_PORT: u16 = 2379;

/// Returns the flags for the member that was made with `args`, each as `--name=value`. `old` are the members of the old
/// cluster.
pub(super) fn start_flags(args: &cli::RestoreArgs, new: &NewCluster, old: &[Member]) -> Vec<String> {
    let peer_urls = new.peer_urls();
    let client_urls = client_urls(&new.name, peer_urls, old);
    let flags = [
        ("name", Some(new.name.clone())),
        ("data-dir", Some(args.dir.display().to_string())),
        ("wal-dir", args.wal_dir.as_ref().map(|dir| dir.display().to_string())),
        ("initial-cluster", args.initial_cluster.clone()),
        ("initial-advertise-peer-urls", Some(peer_urls.join(","))),
        ("listen-peer-urls", Some(listen_urls(peer_urls))),
        ("advertise-client-urls", Some(client_urls.join(","))),
        ("listen-client-urls", Some(listen_urls(&client_urls))),
    ];
    flags.into_iter().filter_map(|(flag, value)| Some(format!("--{flag}={}", value?))).collect()
}

/// Returns the client URLs of the old member in the same place. For a new place, returns its host with etcd's port.
fn client_urls(name: &str, peer_urls: &[String], old: &[Member]) -> Vec<String> {
    let published = |member: &Member| member.member_attributes.clone().unwrap_or_default().client_urls;
    let host = |url: &str| parts(url).map(|(_, host, _)| host.to_owned());
    let has_url = |member: &&Member| peer_urls_of(member).iter().any(|url| peer_urls.contains(url));
    let has_name_and_host = |member: &&Member| {
        let on_host = |old: &String| peer_urls.iter().any(|new| host(new) == host(old));
        name_of(member) == name && peer_urls_of(member).iter().any(on_host)
    };
    let same = old.iter().find(has_url).or_else(|| old.iter().find(has_name_and_host));
    same.map(published).filter(|urls| !urls.is_empty()).unwrap_or_else(|| {
        let is_secure = old.iter().flat_map(published).any(|url| url.starts_with("https:"));
        let host = peer_urls.iter().find_map(|url| host(url)).unwrap_or_else(|| "localhost".to_owned());
        vec![format!("{}://{host}:{CLIENT_PORT}", if is_secure { "https" } else { "http" })]
    })
}

/// Returns the URLs to listen on. A member cannot listen on the name of a host, so that becomes 0.0.0.0.
fn listen_urls(urls: &[String]) -> String {
    let is_address =
        |host: &str| host == "localhost" || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok();
    let mut listened: Vec<String> = Vec::new();
    for url in urls {
        let url = match parts(url) {
            Some((scheme, host, port)) if !is_address(host) => format!("{scheme}://0.0.0.0:{port}"),
            _ => url.clone(),
        };
        if !listened.contains(&url) {
            listened.push(url);
        }
    }
    listened.join(",")
}

/// Returns the scheme, host and port of a TCP URL. An IPv6 host keeps its brackets.
fn parts(url: &str) -> Option<(&str, &str, u16)> {
    let (scheme, authority) = url.split_once("://").filter(|(scheme, _)| scheme.starts_with("http"))?;
    let (_, port) = split_port(authority)?;
    Some((scheme, authority.rsplit_once(':')?.0, port))
}
