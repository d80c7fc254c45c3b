// SPDX-License-Identifier: Apache-2.0
//! Locks and elections: a queue of keys under a name, in which the oldest key has its turn.
//!
//! The keys are those of etcd's Go client and of the Lock and Election services, so all three exclude each other. A
//! call of those services loses its place when its connection breaks. A key that the client writes keeps it.
//!
//! Owns      the key of a session in a queue, and the wait for the keys before it.
//! Holds     a turn begins only when a linearizable read has found no older key, and the session's own.
//! Never     removes a key. The end of the session does.

use crate::{Backoff, Channel, LeaseSession, ResumingWatcher, retry};
use bytes::Bytes;
use cairn_proto::{
    errors,
    etcdserverpb::{
        self as pb,
        compare::{CompareTarget, TargetUnion},
        kv_client::KvClient,
        range_request::{SortOrder, SortTarget},
        request_op::Request,
        response_op::Response,
        watch_create_request::FilterType,
    },
    mvccpb::KeyValue,
};
use std::time::Duration;
use tokio::time::sleep;
use tonic::Status;

/// A member of etcd whose disk hangs keeps its watches open and silent, so a wait also reads its key this often.
const REREAD_INTERVAL: Duration = Duration::from_secs(5);

/// The place of a session at the head of a queue.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct QueueHead {
    pub key: Bytes,
    /// A revision at which the session had its turn. It grows from one turn to the next.
    pub revision: i64,
    pub(crate) create_revision: i64,
}

impl QueueHead {
    /// Returns the read of its key. A key that was deleted and written again has lost its place, and is not found.
    pub(crate) fn own_key(&self) -> pb::RangeRequest {
        pb::RangeRequest {
            key: self.key.clone(),
            max_create_revision: self.create_revision,
            ..Default::default()
        }
    }
}

/// Joins the queue `name` with `value`, and waits for the session's turn.
///
/// # Errors
/// If the session is lost meanwhile, or the cluster refuses.
pub async fn wait_until_first(
    session: &mut LeaseSession,
    name: &[u8],
    value: Bytes,
) -> Result<QueueHead, Status> {
    let channel = session.channel().for_control_calls();
    let lease = session.lease();
    let key = Bytes::from([name, format!("/{lease:x}").as_bytes()].concat());
    let expired = || retry::to_status(errors::SESSION_EXPIRED);
    let wait = async {
        let put = pb::PutRequest { key: key.clone(), value, lease, ..Default::default() };
        let (create_revision, first, revision) = enqueue(&channel, name, put).await?;
        let head = QueueHead { key, revision, create_revision };
        if first.is_some_and(|first| first.key == head.key) {
            return Ok(head);
        }
        while wait_for_predecessor(&channel, name, create_revision).await? {}
        match read_one(&channel, head.own_key()).await? {
            (Some(_), header) => Ok(QueueHead { revision: header.revision, ..head }),
            (None, _) => Err(expired()),
        }
    };
    tokio::select! {
        head = wait => head,
        () = session.lost() => Err(expired()),
    }
}

/// Writes the key unless an earlier attempt has. Returns its revision, the head of the queue, and the store's revision.
async fn enqueue(
    channel: &Channel,
    name: &[u8],
    put: pb::PutRequest,
) -> Result<(i64, Option<KeyValue>, i64), Status> {
    let operation = |request| pb::RequestOp { request: Some(request) };
    let is_new = pb::Compare {
        key: put.key.clone(),
        target: CompareTarget::Create.into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Default::default()
    };
    let own = pb::RangeRequest { key: put.key.clone(), ..Default::default() };
    let reads = [own, head_request(name)].map(|read| operation(Request::RequestRange(read)));
    let success = [operation(Request::RequestPut(put))].into_iter().chain(reads.clone()).collect();
    let request = pb::TxnRequest { compare: vec![is_new], success, failure: reads.into() };
    let send = || async { KvClient::new(channel.repeating_writes()).txn(request.clone()).await };
    let response = channel.repeat_if_hung(send).await?.into_inner();
    let mut pairs = response.responses.into_iter().filter_map(|response| match response.response {
        Some(Response::ResponseRange(mut range)) => Some(range.kvs.pop()),
        _ => None,
    });
    let own = pairs.next().flatten().ok_or_else(|| Status::internal("the member did not return the key"))?;
    Ok((own.create_revision, pairs.next().flatten(), response.header.unwrap_or_default().revision))
}

/// Waits until the key in front of `create_revision` may be gone. Returns false if there is none.
async fn wait_for_predecessor(channel: &Channel, name: &[u8], create_revision: i64) -> Result<bool, Status> {
    let last_before = pb::RangeRequest {
        sort_order: SortOrder::Descend.into(),
        max_create_revision: create_revision - 1,
        ..head_request(name)
    };
    wait_for_first_key(channel, last_before).await
}

pub(crate) async fn wait_for_deletion(channel: &Channel, head: &QueueHead) -> Result<(), Status> {
    while wait_for_first_key(channel, head.own_key()).await? {}
    Ok(())
}

/// Waits until the key that `read` finds may be gone. Returns false if there is none.
async fn wait_for_first_key(channel: &Channel, read: pb::RangeRequest) -> Result<bool, Status> {
    let (Some(found), header) = read_one(channel, read).await? else { return Ok(false) };
    let create = pb::WatchCreateRequest {
        key: found.key.clone(),
        // The key exists at this revision. A watch from the next one would miss a deletion that is compacted there.
        start_revision: header.revision,
        filters: vec![FilterType::Noput.into()],
        ..Default::default()
    };
    let mut watcher = ResumingWatcher::new(channel, create);
    tokio::select! {
        watched = watcher.next_events() => match watched {
            Err(status) if !retry::is_history_lost(&status) => Err(status),
            _ => Ok(true),
        },
        () = reread_until_gone(channel, found) => Ok(true),
    }
}

async fn reread_until_gone(channel: &Channel, found: KeyValue) {
    let read =
        pb::RangeRequest { key: found.key, max_create_revision: found.create_revision, ..Default::default() };
    loop {
        sleep(REREAD_INTERVAL).await;
        // The watch reports what keeps the key from being read.
        if let Ok((None, _)) = read_one(channel, read.clone()).await {
            return;
        }
    }
}

/// Returns the read of the key that has its turn.
pub(crate) fn head_request(name: &[u8]) -> pb::RangeRequest {
    pb::RangeRequest {
        key: [name, b"/"].concat().into(),
        // The byte after the slash.
        range_end: [name, b"0"].concat().into(),
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        limit: 1,
        ..Default::default()
    }
}

pub(crate) async fn read_one(
    channel: &Channel,
    request: pb::RangeRequest,
) -> Result<(Option<KeyValue>, pb::ResponseHeader), Status> {
    let client = KvClient::new(channel.clone()).max_decoding_message_size(usize::MAX);
    let send = || async { client.clone().range(request.clone()).await };
    let mut backoff = Backoff::new(channel.retry_timeout);
    let mut response = loop {
        match channel.repeat_if_hung(send).await {
            Err(status) if retry::is_over_rate_limit(&status) && backoff.wait().await => {}
            result => break result?.into_inner(),
        }
    };
    Ok((response.kvs.pop(), response.header.unwrap_or_default()))
}
