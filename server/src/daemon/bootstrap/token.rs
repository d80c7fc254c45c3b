// SPDX-License-Identifier: Apache-2.0
//! Finds the members of a cluster in a registry that another cluster keeps: etcd's discovery protocol, version 3.
//!
//! Owns      the keys of the registry, and how this member registers (DI-2, DI-3).
//! Holds     1. a member only registers if the cluster has a place for it;
//!           2. the first registered members form the cluster, and all members read the same list;
//!           3. an entry is only ever read as a list of URLs, because anyone may have written it.
//! Never     removes an entry from the registry: a token is good for one cluster.

use crate::config::DaemonOptions;
use crate::config::discovery::{DiscoveryService, Password};
use backon::{ExponentialBuilder, Retryable as _};
use bytes::Bytes;
use cairn_client::{Channel, ConnectionOptions, Credentials, Endpoint, EndpointEvent, ResumingWatcher};
use cairn_host::security::tls::{DialTls, load::TlsError};
use cairn_member::{MemberId, peer::transport::dialer::PeerDialer};
use cairn_proto::etcdserverpb::{self as pb, kv_client::KvClient};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tonic::Status;
use tracing::{info, warn};

/// Why this member cannot register.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServiceError {
    #[error("discovery: size key not found: put the number of members at {0}")]
    SizeNotFound(String),
    #[error("discovery: size key is bad: {value:?} at {key} is not a number of members")]
    SizeBad { key: String, value: String },
    #[error(
        "discovery: cluster is full: {0} members are registered under this token; begin another with a new one"
    )]
    Full(usize),
    #[error("discovery: invalid peer URL: {0:?} is registered")]
    Url(String),
    #[error("discovery: {0:?} is registered by two members: give each a --name of its own")]
    NameTwice(String),
    #[error("discovery: {0}")]
    Tls(#[from] TlsError),
    /// One attempt failed. The next may succeed.
    #[error("{0}")]
    Asked(String),
}

impl From<Status> for ServiceError {
    fn from(status: Status) -> ServiceError {
        ServiceError::Asked(status.message().to_owned())
    }
}

/// The pause after a failed attempt doubles each time.
const BACKOFF: ExponentialBuilder = ExponentialBuilder::new()
    .with_min_delay(Duration::from_secs(1))
    .with_max_delay(Duration::from_secs(256))
    .without_max_times();
const REGISTRY: &str = "/_etcd/registry";
/// No cluster has more members than this.
const SIZE_MAX: usize = 1 << 10;

/// The keys that the member reads and writes in the registry.
struct RegistryKeys {
    size: String,
    /// The prefix of all members' entries, with a slash at its end.
    members: String,
    own: String,
}

impl RegistryKeys {
    fn new(token: &str, own: MemberId) -> RegistryKeys {
        let members = format!("{REGISTRY}/{token}/members/");
        RegistryKeys {
            size: format!("{REGISTRY}/{token}/_config/size"),
            own: format!("{members}{own}"),
            members,
        }
    }
}

/// An entry of the registry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct RegistryEntry {
    create_revision: i64,
    key: String,
    /// `NAME=URL`, one or more, separated by commas.
    value: String,
}

/// Registers this member and waits for the others. Returns all of them in the form of `--initial-cluster`.
///
/// # Errors
/// If the cluster has no place for this member. Transient errors are retried without a limit.
pub(crate) async fn register(
    options: &DaemonOptions,
    service: &DiscoveryService,
) -> Result<String, ServiceError> {
    let tls = service.tls.clone().map(DialTls::new).transpose()?.map(Arc::new);
    let registry = RegistryClient::new(service, PeerDialer::new(tls));
    let own = MemberId::at_bootstrap(&options.advertise_peer, &service.token);
    let keys = RegistryKeys::new(&service.token, own);
    let value: Vec<String> =
        options.advertise_peer.iter().map(|url| format!("{}={url}", options.name)).collect();
    let value = value.join(",");
    let endpoint = service.endpoints.join(",");
    (|| attempt(&registry, &keys, &value))
        .retry(BACKOFF)
        .sleep(tokio::time::sleep)
        .when(|error| matches!(error, ServiceError::Asked(_)))
        .notify(|error, backoff| warn!(endpoint, %error, ?backoff, "failed to talk to the discovery service"))
        .await
}

async fn attempt(
    registry: &RegistryClient,
    keys: &RegistryKeys,
    value: &str,
) -> Result<String, ServiceError> {
    let size = registry.size(&keys.size).await?;
    let (entries, _) = registry.entries(&keys.members).await?;
    check_capacity(&entries, size, &keys.own)?;
    registry.put(&keys.own, value).await?;
    let (mut entries, revision) = registry.entries(&keys.members).await?;
    // Another member may have taken the last place since the first check.
    check_capacity(&entries, size, &keys.own)?;
    if entries.len() < size {
        info!(
            found = entries.len(),
            needed = size,
            "waiting for other members of the cluster at the discovery service"
        );
        registry.wait(&keys.members, revision + 1, size, &mut entries).await?;
    }
    assert!(entries.len() >= size, "a cluster begins only with all its members");
    let members = members(&entries, size)?;
    info!(members, "found all members at the discovery service");
    Ok(members)
}

/// Checks that this member is one of the first `size`, or would be.
fn check_capacity(entries: &[RegistryEntry], size: usize, own: &str) -> Result<(), ServiceError> {
    let ahead = entries.iter().position(|entry| entry.key == own).unwrap_or(entries.len());
    if ahead < size { Ok(()) } else { Err(ServiceError::Full(size)) }
}

/// Returns the first `size` entries. Refuses two members with the same name, because they would count as one.
fn members(entries: &[RegistryEntry], size: usize) -> Result<String, ServiceError> {
    let mut owners: BTreeMap<&str, &str> = BTreeMap::new();
    let mut listed = Vec::new();
    for entry in entries.iter().take(size) {
        for part in entry.value.split(',') {
            let (name, _) = part.split_once('=').ok_or_else(|| ServiceError::Url(entry.value.clone()))?;
            let earlier_owner = owners.insert(name, &entry.key);
            if earlier_owner.is_some_and(|owner| owner != entry.key) {
                return Err(ServiceError::NameTwice(name.to_owned()));
            }
        }
        listed.push(entry.value.as_str());
    }
    Ok(listed.join(","))
}

fn log_failure(endpoint: &Endpoint, event: EndpointEvent<'_>) {
    if let EndpointEvent::Failed(cause) = event {
        warn!(%endpoint, error = %cause, "failed to talk to the discovery service");
    }
}

/// A client of the cluster that keeps the registry.
struct RegistryClient {
    channel: Channel,
    request_timeout: Duration,
}

impl RegistryClient {
    fn new(service: &DiscoveryService, dialer: PeerDialer) -> RegistryClient {
        let mut connection_options = ConnectionOptions::default();
        connection_options.dial_timeout = service.dial_timeout;
        connection_options.handshake_timeout = service.dial_timeout;
        connection_options.keep_alive_interval = Some(service.keepalive_time).filter(|time| !time.is_zero());
        connection_options.keep_alive_timeout = service.keepalive_timeout;
        connection_options.reporter = log_failure;
        let credentials = service
            .user
            .clone()
            .map_or(Credentials::None, |(user, Password(password))| Credentials::Password { user, password });
        let endpoints = service.endpoints.iter().map(|url| Endpoint::new(url)).collect();
        let channel = Channel::new(endpoints, Arc::new(dialer), connection_options);
        // The only write puts this member's own entry, which stays the same.
        let channel = channel.with_credentials(credentials).repeating_writes();
        RegistryClient { channel, request_timeout: service.request_timeout }
    }

    fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
    }

    async fn in_time<T>(
        &self,
        response: impl Future<Output = Result<tonic::Response<T>, Status>>,
    ) -> Result<T, ServiceError> {
        let response = tokio::time::timeout(self.request_timeout, response).await;
        Ok(response.map_err(|_| ServiceError::Asked("no answer in time".to_owned()))??.into_inner())
    }

    async fn size(&self, key: &str) -> Result<usize, ServiceError> {
        let range = pb::RangeRequest { key: Bytes::from(key.to_owned()), ..Default::default() };
        let response = self.in_time(self.kv().range(range)).await?;
        let Some(pair) = response.kvs.first() else { return Err(ServiceError::SizeNotFound(key.to_owned())) };
        let value = String::from_utf8_lossy(&pair.value).into_owned();
        let size = value.parse().ok().filter(|size| (1..=SIZE_MAX).contains(size));
        size.ok_or_else(|| ServiceError::SizeBad { key: key.to_owned(), value })
    }

    /// Returns all registered members, the first one first, and the revision of the answer.
    async fn entries(&self, prefix: &str) -> Result<(Vec<RegistryEntry>, i64), ServiceError> {
        let (key, range_end) = interval(prefix);
        let range = pb::RangeRequest { key, range_end, ..Default::default() };
        let response = self.in_time(self.kv().range(range)).await?;
        let mut entries: Vec<RegistryEntry> = response.kvs.iter().filter_map(entry).collect();
        entries.sort_unstable();
        Ok((entries, response.header.unwrap_or_default().revision))
    }

    async fn put(&self, key: &str, value: &str) -> Result<(), ServiceError> {
        let key = Bytes::from(key.to_owned());
        let value = Bytes::from(value.to_owned());
        let put = pb::PutRequest { key, value, ..Default::default() };
        self.in_time(self.kv().put(put)).await?;
        Ok(())
    }

    /// Adds members that register from `revision` on, until the list has `size` entries.
    async fn wait(
        &self,
        prefix: &str,
        revision: i64,
        size: usize,
        entries: &mut Vec<RegistryEntry>,
    ) -> Result<(), ServiceError> {
        let (key, range_end) = interval(prefix);
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision: revision, ..Default::default() };
        let mut watcher =
            ResumingWatcher::new(&self.channel.with_retry_timeout(self.request_timeout), create);
        while entries.len() < size {
            for pair in watcher.next_events().await?.events.iter().filter_map(|event| event.kv.as_ref()) {
                let Some(new) = entry(pair) else { continue };
                if entries.iter().all(|known| known.key != new.key) {
                    entries.push(new);
                }
            }
        }
        entries.sort_unstable();
        Ok(())
    }
}

/// Returns the range of all keys under a prefix.
fn interval(prefix: &str) -> (Bytes, Bytes) {
    let mut end = prefix.as_bytes().to_vec();
    // A prefix ends with a slash, so the last byte cannot overflow.
    *end.last_mut().expect("a prefix") += 1;
    (Bytes::from(prefix.to_owned()), end.into())
}

/// Returns `None` for an entry that no member writes.
fn entry(pair: &cairn_proto::mvccpb::KeyValue) -> Option<RegistryEntry> {
    let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).ok().filter(|text| !text.trim().is_empty());
    Some(RegistryEntry {
        create_revision: pair.create_revision,
        key: text(&pair.key)?,
        value: text(&pair.value)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn registered(values: &[&str]) -> Vec<RegistryEntry> {
        let entry = |(i, value): (usize, &&str)| RegistryEntry {
            create_revision: i as i64,
            key: format!("/k/{i}"),
            value: (*value).to_owned(),
        };
        values.iter().enumerate().map(entry).collect()
    }

    // rule: DI-2
    #[test]
    fn the_keys_are_those_of_etcd() {
        let keys = RegistryKeys::new("tkn", MemberId(0xab));
        assert_eq!(keys.size, "/_etcd/registry/tkn/_config/size");
        assert_eq!(keys.own, "/_etcd/registry/tkn/members/ab");
        let (from, to) = interval(&keys.members);
        assert!(from < keys.own && keys.own < to);
        assert!(Bytes::from_static(b"/_etcd/registry/tkn/memberships") > to);
    }

    // rule: DI-3
    #[test]
    fn only_the_first_have_a_place() {
        let entries = registered(&["a=u", "b=u", "c=u"]);
        for (size, own, fits) in
            [(3, "/k/2", true), (2, "/k/2", false), (2, "/k/1", true), (3, "/new", false), (4, "/new", true)]
        {
            assert_eq!(check_capacity(&entries, size, own).is_ok(), fits, "{size} {own}");
        }
        assert_eq!(members(&entries, 2).expect("a list"), "a=u,b=u");
    }

    #[test]
    fn what_is_registered_badly_is_named() {
        let why = |values: &[&str]| members(&registered(values), 3).expect_err("refused").to_string();
        assert_eq!(why(&["a=u", "nonsense"]), "discovery: invalid peer URL: \"nonsense\" is registered");
        assert!(why(&["a=u", "b=u", "a=v"]).contains("\"a\" is registered by two members"));
        assert_eq!(members(&registered(&["a=u,a=v", "b=u"]), 3).expect("a list"), "a=u,a=v,b=u");
    }

    #[test]
    fn a_password_is_not_written_down() {
        let service = Password("very secret".to_owned());
        assert!(!format!("{service:?}").contains("secret"));
    }
}
