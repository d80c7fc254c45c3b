// SPDX-License-Identifier: Apache-2.0
//! Many plain values in one response: a list as JSON lines, and a watch as server-sent events.
//!
//! Owns      the form of a pair and of an event.
//! Holds     only the last event of a revision has an id, so a client that resumes misses no part of a transaction.
//! Never     holds more of a list than one chunk.

use super::{query::KeyQuery, typed_response, with_revision};
use crate::api::web::{local_call::LocalClient, text::body_after};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use cairn_host::net::transport::body::ResponseBody;
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, watch_request::RequestUnion},
    mvccpb::{Event, KeyValue, event::EventType},
    policy::Rpc,
};
use futures_util::{StreamExt as _, stream};
use http::Response;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// A quiet watch sends a comment this often, so that proxies keep its connection.
const QUIET_MAX: Duration = Duration::from_secs(15);

pub(super) async fn list(caller: &LocalClient, query: KeyQuery) -> Result<Response<ResponseBody>, Status> {
    let KeyQuery { key, range_end, revision, .. } = query;
    let range = pb::RangeRequest { key, range_end, revision, ..Default::default() };
    let mut reply = caller.send(Rpc::RangeStream, range).await?;
    let first = lines(reply.message().await?.unwrap_or_default());
    let first = reply.text(first);
    let when_unread = reply.when_unread();
    let rest = stream::try_unfold(reply, |mut reply| async {
        Ok(reply.message().await?.map(|chunk| (reply.text(lines(chunk)), reply)))
    });
    Ok(typed_response("application/x-ndjson", body_after(first, rest, when_unread)))
}

fn lines(chunk: pb::RangeStreamResponse) -> String {
    let pairs = chunk.range_response.unwrap_or_default().kvs;
    pairs.iter().map(|pair| pair_to_json(pair, true).to_string() + "\n").collect()
}

pub(super) async fn watch(caller: &LocalClient, query: KeyQuery) -> Result<Response<ResponseBody>, Status> {
    let KeyQuery { key, range_end, revision, .. } = query;
    // A browser opens a stream that has ended again and again. Only a status stops it.
    if revision > 0 {
        let probe = pb::RangeRequest {
            key: key.clone(),
            revision,
            count_only: true,
            serializable: true,
            ..Default::default()
        };
        if let Err(status) = caller.unary::<pb::RangeResponse>(Rpc::Range, probe).await
            && status.message() == errors::COMPACTED.text
        {
            return Err(status);
        }
    }
    let create = pb::WatchCreateRequest { key, range_end, start_revision: revision, ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let mut reply = caller.send(Rpc::Watch, request).await?;
    let created = unless_cancelled(reply.message().await?)?;
    let before = if revision == 0 { created.header.unwrap_or_default().revision } else { revision - 1 };
    let first = reply.text(format!("id: {before}\n\n"));
    let when_unread = reply.when_unread();
    let rest = stream::unfold(Some(reply), |reply| async {
        let mut reply = reply?;
        let (text, goes_on) =
            match timeout(QUIET_MAX, reply.message()).await.map(|next| unless_cancelled(next?)) {
                Ok(Ok(response)) => (events(&response.events), true),
                Ok(Err(status)) => {
                    (format!("event: error\ndata: {}\n\n", json!({"message": status.message()})), false)
                }
                Err(_) => (":\n\n".to_owned(), true),
            };
        Some((Ok(reply.text(text)), goes_on.then_some(reply)))
    });
    let body = body_after(first, rest.fuse(), when_unread);
    Ok(with_revision(typed_response("text/event-stream", body), created.header, None))
}

fn unless_cancelled(response: Option<pb::WatchResponse>) -> Result<pb::WatchResponse, Status> {
    match response.ok_or_else(|| Status::unavailable(errors::STOPPED.text))? {
        response if response.compact_revision != 0 => Err(Status::out_of_range(errors::COMPACTED.text)),
        response if response.canceled => Err(Status::invalid_argument(response.cancel_reason)),
        response => Ok(response),
    }
}

fn events(events: &[Event]) -> String {
    let mut text = String::new();
    let mut changes = events
        .iter()
        .filter_map(|event| Some((event.r#type() == EventType::Put, event.kv.as_ref()?)))
        .peekable();
    while let Some((is_put, pair)) = changes.next() {
        text += &format!(
            "event: {}\ndata: {}\n",
            if is_put { "put" } else { "delete" },
            pair_to_json(pair, is_put)
        );
        if changes.peek().is_none_or(|(_, next)| next.mod_revision != pair.mod_revision) {
            text += &format!("id: {}\n", pair.mod_revision);
        }
        text.push('\n');
    }
    text
}

/// Shows key and value as text. One that is not UTF-8 appears in base64, under another name.
fn pair_to_json(pair: &KeyValue, has_value: bool) -> Value {
    let mut object = json!({"revision": pair.mod_revision});
    for (name, bytes) in [("key", &pair.key)].into_iter().chain(has_value.then_some(("value", &pair.value))) {
        match std::str::from_utf8(bytes) {
            Ok(text) => object[name] = text.into(),
            Err(_) => object[format!("{name}_base64")] = STANDARD.encode(bytes).into(),
        }
    }
    object
}
