// SPDX-License-Identifier: Apache-2.0
//! The watcher that an API server has on one resource.
//!
//! Owns      its stream, its requests for progress, and the record of what it saw.
//! Holds     1. after a lost stream it resumes behind the last event or progress response;
//!           2. an event that does not follow these is a fault.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cairn_proto::etcdserverpb::watch_request::RequestUnion;
use cairn_proto::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use cairn_proto::mvccpb::event::EventType;
use prost::Message as _;
use tokio::time::{MissedTickBehavior, interval_at};

use super::model::KubeResource;
use super::storage_client::StorageClient;
use super::verify::KeyChange;
use crate::client::RpcCaller;
use crate::error::{BenchError, InvalidResponse, Result};
use crate::request::encode_frame;

/// kube-apiserver asks whenever a consistent list waits for its cache.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
/// A watcher leaves a member that sends nothing for this long, although it asks for progress.
const SILENCE_MAX: Duration = Duration::from_secs(5);

/// What a watcher has seen.
#[derive(Default)]
pub(crate) struct WatchLedger {
    pub is_created: bool,
    /// It has all events up to this revision.
    pub revision: i64,
    pub events: u64,
    pub resumes: u64,
    pub progress_responses: u64,
    /// The first thing that went wrong.
    pub fault: Option<String>,
    pub has_ended: bool,
    /// Each event, if the load is verified.
    pub changes: Option<Vec<KeyChange>>,
}

impl WatchLedger {
    fn accept(&mut self, resource: KubeResource, response: &WatchResponse) -> Result {
        if response.canceled {
            return Err(BenchError::WatchCancelled {
                reason: response.cancel_reason.clone(),
                compacted: response.compact_revision,
            });
        }
        if response.created {
            self.is_created = true;
        } else if response.events.is_empty() {
            self.progress_responses += 1;
            self.revision = self.revision.max(response.header.as_ref().map_or(0, |header| header.revision));
        }
        // The events of one revision come in one response.
        let mut least = self.revision + 1;
        for event in &response.events {
            let pair = event.kv.as_ref().ok_or(InvalidResponse("an event has no pair"))?;
            let revision = pair.mod_revision;
            if revision < least {
                self.fault.get_or_insert_with(|| format!("revision {revision} came after {}", self.revision));
            }
            least = least.max(revision);
            self.revision = self.revision.max(revision);
            self.events += 1;
            if let Some(changes) = &mut self.changes {
                let is_deletion = event.r#type == i32::from(EventType::Delete);
                changes.push(KeyChange { revision, id: resource.key_id(&pair.key)?, is_deletion });
            }
        }
        Ok(())
    }
}

pub(crate) struct ResourceWatcher {
    pub resource: KubeResource,
    pub has_prev_kv: bool,
    /// The requests of the resource share its connection.
    pub client: StorageClient,
    pub ledger: RefCell<WatchLedger>,
}

impl ResourceWatcher {
    /// Watches until an error that no retry fixes, and records it as a fault.
    pub(crate) async fn run(&self) {
        let error = loop {
            let (caller, connection) = match self.client.caller("/etcdserverpb.Watch/Watch").await {
                Ok(connected) => connected,
                Err(error) => break error,
            };
            match self.follow(caller).await {
                Err(BenchError::Call(error)) if self.client.may_retry(&error) => {
                    self.client.prepare_retry(&error, connection).await;
                    self.ledger.borrow_mut().resumes += 1;
                }
                Err(error) => break error,
            }
        };
        let ledger = &mut *self.ledger.borrow_mut();
        ledger.fault.get_or_insert_with(|| error.to_string());
        ledger.has_ended = true;
    }

    /// Reads one stream until it fails.
    async fn follow(&self, mut caller: RpcCaller) -> Result<std::convert::Infallible> {
        let start_revision = self.ledger.borrow().revision + 1;
        let create =
            WatchCreateRequest { start_revision, prev_kv: self.has_prev_kv, ..self.resource.watch_request() };
        let mut stream = caller.stream(frame(RequestUnion::CreateRequest(create)), false).await?;
        let mut last_message = Instant::now();
        let mut ticks = interval_at((last_message + PROGRESS_INTERVAL).into(), PROGRESS_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                message = stream.message() => {
                    self.ledger.borrow_mut().accept(self.resource, &WatchResponse::decode(message?)?)?;
                    last_message = Instant::now();
                }
                _ = ticks.tick() => {
                    self.client.leave_member_if_idle(last_message, SILENCE_MAX);
                    stream.send(frame(RequestUnion::ProgressRequest(WatchProgressRequest {})))?;
                }
            }
        }
    }
}

fn frame(request: RequestUnion) -> Bytes {
    encode_frame(&WatchRequest { request_union: Some(request) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_proto::etcdserverpb::ResponseHeader;
    use cairn_proto::mvccpb::{Event, KeyValue};

    /// Each response is at revision 9, and has events of these revisions. Returns the fault.
    fn check(responses: &[&[i64]]) -> Option<String> {
        let event = |&mod_revision: &i64| Event {
            kv: Some(KeyValue { mod_revision, ..Default::default() }),
            ..Default::default()
        };
        let mut ledger = WatchLedger::default();
        for revisions in responses {
            let header = Some(ResponseHeader { revision: 9, ..Default::default() });
            let events = revisions.iter().map(event).collect();
            let response = WatchResponse { header, events, ..Default::default() };
            ledger.accept(KubeResource::leases(1), &response).expect("it is well formed");
        }
        ledger.fault
    }

    #[test]
    fn an_event_must_follow_all_earlier_responses() {
        assert_eq!(check(&[&[2, 3, 3], &[5], &[], &[10]]), None);
        assert_eq!(check(&[&[3, 2]]).as_deref(), Some("revision 2 came after 3"));
        assert_eq!(check(&[&[3], &[3]]).as_deref(), Some("revision 3 came after 3"));
        assert_eq!(check(&[&[], &[8]]).as_deref(), Some("revision 8 came after 9"));
    }
}
