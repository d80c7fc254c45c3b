// SPDX-License-Identifier: Apache-2.0
//! Queries all of the machine's DNS servers at once. The system's resolver waits 5 s for each one that is down.
//!
//! Owns      one such lookup, and its timeout.
//! Never     replaces the system's resolver, which also knows sources other than DNS.

use crate::blocking::run_blocking;
use hickory_resolver::{TokioResolver, net::NetError};
use std::{net::SocketAddr, time::Duration};

const TIMEOUT: Duration = Duration::from_secs(2);
/// `resolv.conf` names at most this many servers.
const SERVERS_MAX: usize = 3;

/// Returns the addresses of a host and a port, or `None` if no server has any.
pub(super) async fn race_name_servers(authority: &str) -> Option<Vec<SocketAddr>> {
    let (host, port) = authority.rsplit_once(':')?;
    let port = port.parse().ok()?;
    let found = system_resolver().await.ok()?.lookup_ip(host).await.ok()?;
    let addresses = Vec::from_iter(found.iter().map(|address| SocketAddr::new(address, port)));
    (!addresses.is_empty()).then_some(addresses)
}

/// Returns a resolver that asks each of the machine's DNS servers once, and all at the same time.
#[allow(clippy::disallowed_methods, reason = "it runs on a blocking thread")]
pub(crate) async fn system_resolver() -> Result<TokioResolver, NetError> {
    // The builder reads `resolv.conf` and the hosts file.
    run_blocking(|| {
        let mut builder = TokioResolver::builder_tokio()?;
        builder.options_mut().timeout = TIMEOUT;
        builder.options_mut().attempts = 1;
        builder.options_mut().num_concurrent_reqs = SERVERS_MAX;
        builder.build()
    })
    .await
}
