// SPDX-License-Identifier: Apache-2.0
//! The questions that migrations and histories ask through etcd's API.
//!
//! Owns      the ways to learn what the API does not say directly, and the stream of all changes.
//! Holds     every question works with etcd 3.4 to 3.7.
//! Never     writes.

use crate::{
    connect::{Client, FIRST_KEY},
    failure::{Failure, Outcome},
};
use cairn_client::Channel;
use cairn_core::mirror::MirrorChange;
use cairn_proto::{
    errors, etcdserverpb as pb,
    mvccpb::{Event, event::EventType},
};
use futures_util::{FutureExt as _, StreamExt as _, stream};
use prost::Message as _;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How many leases are asked about at a time.
const LEASES_AT_ONCE: usize = 64;
/// How long the source may be silent about a change that it has.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// The search for the last write looks this many times further back in each round.
const WINDOW_GROWTH: i64 = 16;

/// Returns whether `revision` is below the compact revision. The user must be allowed to read `key`.
pub(crate) async fn is_compacted(client: &Client, key: &[u8], revision: i64) -> Outcome<bool> {
    match client.read_at(key, revision).await {
        Err(failure) if failure.is(errors::COMPACTED) => Ok(true),
        read => read.map(|_| false),
    }
}

/// Returns the compact revision if it is above `low` and not above `high`. Finds it by bisection, because only
/// `HashKV` names it, and that reads the whole store.
pub(crate) async fn compaction_between(
    client: &Client,
    key: &[u8],
    mut low: i64,
    mut high: i64,
) -> Outcome<Option<i64>> {
    if !is_compacted(client, key, low).await? || is_compacted(client, key, high).await? {
        return Ok(None);
    }
    while high - low > 1 {
        let middle = low.midpoint(high);
        if is_compacted(client, key, middle).await? { low = middle } else { high = middle }
    }
    Ok(Some(high))
}

/// Returns whether authentication is on, and its revision. etcd 3.4 does not report this.
pub(crate) async fn auth_state(client: &Client) -> Outcome<Option<(bool, u64)>> {
    let response = async {
        match client.auth().auth_status(pb::AuthStatusRequest {}).await {
            Err(status) if status.code() == tonic::Code::Unimplemented => Ok(tonic::Response::new(None)),
            response => Ok(response?.map(|state| Some((state.enabled, state.auth_revision.max(1))))),
        }
    };
    client.soon(response).await
}

pub(crate) async fn has_users_or_roles(client: &Client) -> Outcome<bool> {
    let users = client.soon(client.auth().user_list(pb::AuthUserListRequest {})).await?.users;
    let roles = client.soon(client.auth().role_list(pb::AuthRoleListRequest {})).await?.roles;
    Ok(!users.is_empty() || !roles.is_empty())
}

pub(crate) async fn lease_ids(client: &Client) -> Outcome<BTreeSet<i64>> {
    let response = client.soon(client.lease().lease_leases(pb::LeaseLeasesRequest {})).await?;
    Ok(response.leases.iter().map(|lease| lease.id).collect())
}

/// Returns the granted TTLs of those leases that still exist.
pub(crate) async fn lease_ttls(
    client: &Client,
    ids: impl IntoIterator<Item = i64>,
) -> Outcome<BTreeMap<i64, i64>> {
    let query = async |id| {
        client.soon(client.lease().lease_time_to_live(pb::LeaseTimeToLiveRequest { id, keys: false })).await
    };
    let mut responses = stream::iter(ids).map(query).buffer_unordered(LEASES_AT_ONCE);
    let mut ttls = BTreeMap::new();
    while let Some(response) = responses.next().await.transpose()? {
        if response.granted_ttl > 0 {
            ttls.insert(response.id, response.granted_ttl);
        }
    }
    Ok(ttls)
}

pub(crate) async fn hash(client: &Client, revision: i64) -> Outcome<pb::HashKvResponse> {
    client
        .with_long_timeout()
        .after_whole_store(client.maintenance().hash_kv(pb::HashKvRequest { revision }))
        .await
}

/// Returns the hash at a revision and the compact revision, or `None` if a compaction prevents it.
pub(crate) async fn readable_hash(client: &Client, revision: i64) -> Outcome<Option<(u32, i64)>> {
    match hash(client, revision).await {
        Ok(response) => Ok(Some((response.hash, response.compact_revision.max(0)))),
        Err(failure) if failure.is(errors::COMPACTED) => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Returns the last revision that did more than delete keys of ended leases. The search stops at `floor`, and at the
/// compact revision.
pub(crate) async fn last_write(client: &Client, floor: i64) -> Outcome<i64> {
    let now = client.now().await?.revision;
    if now <= floor {
        return Ok(floor);
    }
    let floor = compaction_between(client, FIRST_KEY, floor, now).await?.unwrap_or(floor);
    let leases = lease_ids(client).await?;
    let is_lease_end = |event: &Event| {
        let lease = event.prev_kv.as_ref().map_or(0, |pair| pair.lease);
        event.r#type() == EventType::Delete && lease != 0 && !leases.contains(&lease)
    };
    let mut end = now;
    let mut window = 1_i64;
    while end > floor {
        let start = end.saturating_sub(window).max(floor);
        let create = pb::WatchCreateRequest { start_revision: start + 1, prev_kv: true, ..all_keys() };
        let mut changes = ChangeWatcher::open(client, create).await?;
        let mut seen = start;
        let mut written = None;
        while seen < end {
            for event in in_time(&client.channel, changes.response()).await?.events {
                seen = event.kv.as_ref().map_or(seen, |pair| pair.mod_revision);
                if seen <= end && !is_lease_end(&event) {
                    written = Some(seen);
                }
            }
        }
        if let Some(written) = written {
            return Ok(written);
        }
        end = start;
        window = window.saturating_mul(WINDOW_GROWTH);
    }
    Ok(floor)
}

fn all_keys() -> pb::WatchCreateRequest {
    pb::WatchCreateRequest { key: FIRST_KEY.into(), range_end: FIRST_KEY.into(), ..Default::default() }
}

/// Waits for the response of a watch on `channel`. It may be large, so only silence ends the wait.
pub(crate) async fn in_time<T>(channel: &Channel, response: impl Future<Output = Outcome<T>>) -> Outcome<T> {
    let response = channel.idle_timeout(CHANGE_TIMEOUT, response).await;
    response.map_err(|_| Failure::transient("the watch is silent"))?
}

/// A watcher of an interval.
pub(crate) struct ChangeWatcher {
    pub channel: Channel,
    responses: tonic::Streaming<pb::WatchResponse>,
}

impl ChangeWatcher {
    /// Watches the keys of `read` after its revision.
    pub(crate) async fn after(client: &Client, read: pb::RangeRequest) -> Outcome<ChangeWatcher> {
        let pb::RangeRequest { key, range_end, revision, .. } = read;
        let create =
            pb::WatchCreateRequest { key, range_end, start_revision: revision + 1, ..Default::default() };
        ChangeWatcher::open(client, create).await
    }

    /// Watches all keys from the member's present revision. Returns once the member has made the watcher.
    pub(crate) async fn from_now(client: &Client) -> Outcome<ChangeWatcher> {
        let mut changes = ChangeWatcher::open(client, all_keys()).await?;
        in_time(&client.channel, changes.response()).await?;
        Ok(changes)
    }

    async fn open(client: &Client, create: pb::WatchCreateRequest) -> Outcome<ChangeWatcher> {
        let create =
            pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
        let requests = stream::iter([create]).chain(stream::pending());
        let responses = client.soon(client.requiring_leader().watch().watch(requests)).await?;
        Ok(ChangeWatcher { channel: client.channel.clone(), responses })
    }

    async fn response(&mut self) -> Outcome<pb::WatchResponse> {
        let response =
            self.responses.message().await?.ok_or_else(|| Failure::transient("the watch ended"))?;
        if !response.canceled {
            return Ok(response);
        }
        let reason =
            if response.compact_revision > 0 { "a compaction overtook it" } else { &response.cancel_reason };
        Err(Failure::transient(format!("the watch ended: {reason}")))
    }

    /// Like [`ChangeWatcher::wait`], for a revision that the member is known to have.
    pub(crate) async fn next(&mut self, bytes_max: usize) -> Outcome<Vec<MirrorChange>> {
        in_time(&self.channel.clone(), self.wait(bytes_max)).await
    }

    /// Waits for the next revision, and adds the others that have arrived, until they pass `bytes_max`.
    /// etcd never splits a revision unasked.
    pub(crate) async fn wait(&mut self, bytes_max: usize) -> Outcome<Vec<MirrorChange>> {
        let mut changes = Vec::<MirrorChange>::new();
        let mut bytes = 0;
        while bytes < bytes_max {
            let response = if changes.is_empty() {
                self.response().await?
            } else {
                let Some(response) = self.response().now_or_never() else { break };
                response?
            };
            bytes += response.encoded_len();
            for event in response.events {
                let delete = event.r#type() == EventType::Delete;
                let kv = event.kv.unwrap_or_default();
                let before = changes.last().filter(|before| before.kv.mod_revision == kv.mod_revision);
                changes.push(MirrorChange { sub: before.map_or(0, |before| before.sub + 1), kv, delete });
            }
        }
        Ok(changes)
    }
}
