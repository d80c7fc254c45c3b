// SPDX-License-Identifier: Apache-2.0
//! The flags with which the new member starts.
//!
//! Owns      their text, and the client URL that is proposed if the operator names none.
//! Holds     a member listens only at an IP address or at localhost.

use super::{plan::MemberProbe, request::ReplaceRequest};
use cairn_core::urls::{split_port, split_url};
use cairn_proto::etcdserverpb::Member;
use std::net::IpAddr;

const CLIENT_PORT_DEFAULT: u16 = 2379;

/// Returns the flags that say who the new member is, and which cluster it joins.
pub(crate) fn join_flags(request: &ReplaceRequest, members: &[MemberProbe]) -> String {
    let mut cluster = Vec::new();
    for seen in members {
        let name = if request.has_new_urls(seen) { request.new_name.clone() } else { seen.label() };
        cluster.extend(seen.member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    let name = &request.new_name;
    let cluster = cluster.join(",");
    let urls = request.peer_urls.join(",");
    format!(
        "--name={name} --initial-cluster-state=existing --initial-cluster={cluster} --initial-advertise-peer-urls={urls}"
    )
}

/// Returns the flags that say where it listens. `model` is a member that has started.
pub(crate) fn listen_flags(request: &ReplaceRequest, model: &Member) -> String {
    let proposed = [proposed_client_url(&request.peer_urls[0], model)];
    let clients = if request.client_urls.is_empty() { &proposed[..] } else { &request.client_urls };
    format!(
        "--listen-peer-urls={} --listen-client-urls={} --advertise-client-urls={}",
        listen_urls(&request.peer_urls),
        listen_urls(clients),
        clients.join(",")
    )
}

/// Returns whether the new member or its `model` speaks TLS.
pub(super) fn needs_tls(request: &ReplaceRequest, model: &Member) -> bool {
    let all = [&request.peer_urls, &request.client_urls, &model.peer_urls, &model.client_urls];
    all.into_iter().flatten().any(|url| is_secure(url))
}

fn is_secure(url: &str) -> bool {
    split_url(url).is_ok_and(|parts| parts.scheme.is_secure())
}

fn host_and_port(url: &str) -> Option<(&str, u16)> {
    split_port(split_url(url).ok().filter(|parts| parts.scheme.has_port())?.authority)
}

fn url(secure: bool, host: &str, port: u16) -> String {
    let scheme = if secure { "https" } else { "http" };
    if host.contains(':') {
        format!("{scheme}://[{host}]:{port}")
    } else {
        format!("{scheme}://{host}:{port}")
    }
}

/// The host is that of the peer URL. The port lies as far from the peer port as it does at the `model`.
fn proposed_client_url(peer_url: &str, model: &Member) -> String {
    let port = |urls: &[String]| Some(i32::from(host_and_port(urls.first()?)?.1));
    let peer = host_and_port(peer_url);
    let shifted =
        || u16::try_from(i32::from(peer?.1) + port(&model.client_urls)? - port(&model.peer_urls)?).ok();
    let secure = model.client_urls.first().is_some_and(|url| is_secure(url));
    url(secure, peer.map_or("localhost", |(host, _)| host), shifted().unwrap_or(CLIENT_PORT_DEFAULT))
}

fn listen_urls(announced: &[String]) -> String {
    let mut urls: Vec<String> = announced
        .iter()
        .map(|text| match host_and_port(text) {
            Some((host, port)) if host != "localhost" && host.parse::<IpAddr>().is_err() => {
                url(is_secure(text), "0.0.0.0", port)
            }
            _ => text.clone(),
        })
        .collect();
    urls.sort();
    urls.dedup();
    urls.join(",")
}
