// SPDX-License-Identifier: Apache-2.0
//! Finds the names of an address, in the machine's hosts file and in DNS.
//!
//! Owns      one reverse lookup, and the form of a name.
//! Never     decides whether to admit a caller.

use crate::dns::system_resolver;
use hickory_resolver::{
    net::NetError,
    proto::rr::{Name, RData},
};
use std::net::IpAddr;
use tracing::debug;

/// At most this many names of an address are used.
const NAMES_MAX: usize = 64;

/// Returns the names, or none if no DNS server is known or answers.
pub(super) async fn names_of(address: IpAddr) -> Vec<String> {
    let found = lookup_names(address).await;
    found
        .inspect_err(|error| debug!(%address, %error, "cannot find the names of an address"))
        .unwrap_or_default()
}

async fn lookup_names(address: IpAddr) -> Result<Vec<String>, NetError> {
    let found = system_resolver().await?.reverse_lookup(Name::from(address)).await?;
    let names = found.answers().iter().filter_map(|record| match &record.data {
        RData::PTR(name) => Some(name.0.to_utf8().trim_end_matches('.').to_ascii_lowercase()),
        _ => None,
    });
    Ok(names.take(NAMES_MAX).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_loopback_has_its_name_of_the_hosts_file() {
        assert!(names_of(IpAddr::from([127, 0, 0, 1])).await.contains(&"localhost".to_owned()));
    }
}
