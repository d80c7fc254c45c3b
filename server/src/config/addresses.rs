// SPDX-License-Identifier: Apache-2.0
//! The flags that say where a member listens, and which URLs it advertises.
//!
//! Owns      the checks between these flags.
//! Holds     a member has a listener for clients and one for peers.
//! Never     binds an address.

use super::{ConfigError, FlagReader, cluster::announce_host, raw::ConfigWarning, refuse};
use cairn_host::net::urls::ListenUrl;
use cairn_member::settings::flags::{DEFAULT_CLIENT_URL, DEFAULT_PEER_URL};
use std::{cell::LazyCell, net::IpAddr};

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
