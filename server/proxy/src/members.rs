// SPDX-License-Identifier: Apache-2.0
//! The members that the proxy calls, and the members that it shows to clients.
//!
//! Owns      the sync of endpoints, and the keys under which proxies find each other.
//! Holds     a sync never leaves the proxy without endpoints, and never takes it from TLS to plain text.

use crate::{namespace::Namespace, upstream::Upstream};
use bytes::Bytes;
use cairn_common::syntax::JsonField;
use cairn_proto::{etcdserverpb as pb, keys::end_of_prefix};
use serde_json::{Value, json};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::time::sleep;
use tonic::Status;
use tracing::debug;

/// The pause before a lost registration is retried.
const REGISTER_PAUSE: Duration = Duration::from_secs(1);
const RENEWALS_PER_TTL: u32 = 3;
const PROXIES_MAX: i64 = 1024;

/// How a proxy shows itself to clients.
#[derive(Clone, Debug)]
pub struct ProxyRegistration {
    pub name: String,
    pub url: String,
    /// The prefix under which all proxies register, and the TTL of an entry in seconds.
    pub shared: Option<(String, u32)>,
}

/// Syncs the endpoints from the cluster's voters, for as long as the process runs.
pub(crate) async fn sync(upstream: Arc<Upstream>, every: Duration) {
    let is_secure = |url: &String| url.starts_with("https://") || url.starts_with("unixs://");
    let needs_tls = upstream.urls().iter().all(is_secure);
    loop {
        sleep(every).await;
        let request = pb::MemberListRequest { linearizable: true };
        match upstream.own_call::<pb::MemberListResponse>("/etcdserverpb.Cluster/MemberList", request).await {
            Ok(list) => {
                let urls = list.members.into_iter().filter(|m| !m.is_learner).flat_map(|m| m.client_urls);
                let urls: Vec<String> = urls.filter(|url| !needs_tls || is_secure(url)).collect();
                if !urls.is_empty() && urls != upstream.urls() {
                    upstream.set_urls(&urls);
                    tracing::info!(
                        endpoints = JsonField::wrap(serde_json::json!(urls).to_string()),
                        "took the endpoints from the list of members"
                    );
                }
            }
            Err(status) => tracing::warn!(error = status.message(), "cannot sync the endpoints"),
        }
    }
}

impl ProxyRegistration {
    /// Keeps this proxy's entry alive, for as long as the process runs.
    pub(crate) async fn keep(self, upstream: Arc<Upstream>, namespace: Namespace) {
        let Some((prefix, ttl_s)) = &self.shared else { return };
        let mut key = Bytes::from(format!("{prefix}/{}", self.url));
        namespace.add(&mut key);
        loop {
            let Err(status) = self.register(&upstream, key.clone(), *ttl_s).await;
            tracing::warn!(error = status.message(), "the proxy is not registered");
            sleep(REGISTER_PAUSE).await;
        }
    }

    async fn register(&self, upstream: &Upstream, key: Bytes, ttl_s: u32) -> Result<Infallible, Status> {
        let grant = pb::LeaseGrantRequest { ttl: ttl_s.into(), id: 0 };
        let lease =
            upstream.own_call::<pb::LeaseGrantResponse>("/etcdserverpb.Lease/LeaseGrant", grant).await?.id;
        // The resolver of etcd's Go client reads this form.
        let value = json!({"Op": 0, "Addr": self.url, "Metadata": json!({"name": self.name}).to_string()});
        let put = pb::PutRequest { key, value: value.to_string().into(), lease, ..Default::default() };
        upstream.own_call::<pb::PutResponse>("/etcdserverpb.KV/Put", put).await?;
        tracing::info!(addr = &*self.url, "registered session with lease");
        loop {
            sleep(Duration::from_secs(ttl_s.into()) / RENEWALS_PER_TTL).await;
            let renew = pb::LeaseKeepAliveRequest { id: lease };
            let renewed: pb::LeaseKeepAliveResponse =
                upstream.own_call("/etcdserverpb.Lease/LeaseKeepAlive", renew).await?;
            if renewed.ttl <= 0 {
                return Err(Status::not_found("its lease has ended"));
            }
        }
    }

    /// Returns the registered proxies, or this one alone if it can read none.
    pub(crate) async fn list(&self, upstream: &Upstream, namespace: &Namespace) -> pb::MemberListResponse {
        let mut members = Vec::new();
        if let Some((prefix, _)) = &self.shared {
            let mut key = Bytes::from(format!("{prefix}/"));
            namespace.add(&mut key);
            let range = pb::RangeRequest {
                range_end: end_of_prefix(&key).into(),
                key,
                limit: PROXIES_MAX,
                ..Default::default()
            };
            let found = upstream.own_call::<pb::RangeResponse>("/etcdserverpb.KV/Range", range).await;
            let found = found
                .inspect_err(|status| debug!(error = status.message(), "cannot list the proxies"))
                .unwrap_or_default();
            members.extend(found.kvs.iter().filter_map(|pair| registered(&pair.value)));
        }
        if members.is_empty() {
            members.push(member(&self.name, &self.url));
        }
        pb::MemberListResponse { header: Some(pb::ResponseHeader::default()), members }
    }
}

fn registered(value: &[u8]) -> Option<pb::Member> {
    let entry: Value = serde_json::from_slice(value).ok()?;
    let about: Value = serde_json::from_str(entry["Metadata"].as_str()?).ok()?;
    Some(member(about["name"].as_str()?, entry["Addr"].as_str()?))
}

fn member(name: &str, url: &str) -> pb::Member {
    pb::Member { name: name.to_owned(), client_urls: vec![url.to_owned()], ..Default::default() }
}
