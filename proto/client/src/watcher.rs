// SPDX-License-Identifier: Apache-2.0
//! A watch that survives member failover and token expiry.
//!
//! Owns      the revision at which the watch continues.
//! Holds     each event is delivered exactly once and in order, from whichever member answers.
//! Never     continues after a member has cancelled the watch for a permanent reason, or in a cluster that is below a
//!           revision that the watch has seen.

use crate::{Backoff, Channel, TransportError, retry};
use bytes::Bytes;
use cairn_proto::{
    errors,
    etcdserverpb::{self as pb, kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion},
};
use futures_util::{Stream, StreamExt as _, stream};
use std::{fmt, sync::Arc, time::Duration};
use tokio::{sync::Notify, task::JoinSet, time::timeout};
use tonic::{Status, Streaming};

/// A running watch that requires a leader ends when no member has had one for this long, in a near cluster.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// A watch that takes this long to open gets a new token. A restored etcd never answers one with an older token.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(20);
const TOKEN_TIMEOUT_MAX: Duration = Duration::from_secs(640);
/// The watch ID of the response to a request for progress.
const ALL_WATCHES: i64 = -1;

/// One watch on a stream of its own.
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let server = cairn::TestServer::start()?;
/// # let client = cairn_client::Client::connect(server.url()).await?;
/// let (jobs, revision) = client.get_prefix("job/").await?;
/// client.put("job/1", "build").await?;
///
/// let mut watcher = client.watch_prefix("job/", Some(revision + 1)).await?;
/// assert_eq!((jobs.len(), watcher.next_events().await?.events.len()), (0, 1));
/// # Ok(()) }
/// ```
pub struct ResumingWatcher {
    channel: Channel,
    create: pb::WatchCreateRequest,
    response_bytes_max: usize,
    responses: Option<Streaming<pb::WatchResponse>>,
    /// The call that opens the next stream, if one is under way. It goes on when a wait for it is cancelled.
    opening: JoinSet<Result<Option<Streaming<pb::WatchResponse>>, Status>>,
    /// The revision from which the current stream was asked for, or the one after its last event.
    first_unseen: i64,
    /// The highest revision that a member has reported.
    newest_revision: i64,
    /// The error for a cluster that has gone back. It stays, because new writes soon hide the gap.
    history_loss: Option<Status>,
    has_begun: bool,
    /// The logins since the last good response, also in waits that were cancelled.
    logins: u32,
    /// It doubles each time it runs out, because the response may only wait behind the client's downloads.
    token_timeout: Duration,
    progress: Arc<Notify>,
}

impl fmt::Debug for ResumingWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ResumingWatcher").field("create", &self.create).finish_non_exhaustive()
    }
}

impl ResumingWatcher {
    /// Creates a watcher. It gives up when it has failed for the channel's retry timeout.
    pub fn new(channel: &Channel, create: pb::WatchCreateRequest) -> ResumingWatcher {
        ResumingWatcher {
            channel: channel.clone(),
            // A fragment is no place at which a watch could continue.
            create: pb::WatchCreateRequest { fragment: false, ..create },
            response_bytes_max: usize::MAX,
            responses: None,
            opening: JoinSet::new(),
            first_unseen: 0,
            newest_revision: 0,
            history_loss: None,
            has_begun: false,
            logins: 0,
            token_timeout: TOKEN_TIMEOUT,
            progress: Arc::default(),
        }
    }

    pub fn with_response_bytes_max(self, response_bytes_max: usize) -> ResumingWatcher {
        ResumingWatcher { response_bytes_max, ..self }
    }

    /// Returns a handle. Each notification asks the member for a progress notification.
    pub fn progress_requests(&self) -> Arc<Notify> {
        self.progress.clone()
    }

    /// Returns the next response. Each new stream begins with one that says `created`.
    ///
    /// # Errors
    /// If no member serves the watch in time, or `OutOfRange` if the cluster has gone back to an earlier revision. A
    /// cancellation is a response.
    pub async fn next(&mut self) -> Result<pb::WatchResponse, Status> {
        if let Some(status) = &self.history_loss {
            return Err(status.clone());
        }
        let mut backoff = Backoff::new(self.channel.retry_timeout);
        let mut election = Backoff::new(self.channel.allow_for_distance(ELECTION_TIMEOUT));
        loop {
            let received = self.receive().await;
            let reason = match &received {
                Ok(response) if !response.canceled => return received,
                Ok(response) => &response.cancel_reason,
                Err(status) => status.message(),
            };
            self.responses = None;
            if received.as_ref().is_err_and(retry::is_rejection) {
                self.channel.redial();
            }
            let tokens = &self.channel.tokens;
            let goes_on = match &received {
                _ if tokens.should_log_in(reason, self.logins) => {
                    self.logins += 1;
                    tokens.forget(None);
                    true
                }
                Err(status) if self.channel.requires_leader && retry::is_error(status, errors::NO_LEADER) => {
                    self.has_begun && election.wait().await
                }
                Err(status) => self.channel.may_reopen_after(status) && backoff.wait().await,
                Ok(_) => false,
            };
            if !goes_on {
                self.logins = 0;
                self.history_loss =
                    received.as_ref().err().filter(|status| retry::is_history_lost(status)).cloned();
                return received;
            }
        }
    }

    /// Returns the next response that has events. It is cancel-safe: a call that `select!` cancels loses no event.
    ///
    /// # Errors
    /// Those of [`ResumingWatcher::next`], and the reason of a cancellation.
    pub async fn next_events(&mut self) -> Result<pb::WatchResponse, Status> {
        loop {
            match self.next().await? {
                response if response.compact_revision > 0 => return Err(retry::to_status(errors::COMPACTED)),
                response if response.canceled => {
                    return Err(Status::failed_precondition(response.cancel_reason));
                }
                response if response.events.is_empty() => {}
                response => return Ok(response),
            }
        }
    }

    async fn receive(&mut self) -> Result<pb::WatchResponse, Status> {
        if self.responses.is_none() {
            self.responses = Some(self.open().await?);
        }
        let responses = self.responses.as_mut().expect("it was just opened");
        let response = loop {
            let response = responses.message().await?;
            let mut response =
                response.ok_or_else(|| TransportError::broken("the member ended the watch"))?;
            let had_events = !response.events.is_empty();
            // A member of etcd that catches up by a snapshot sends events again, and some from before the stream.
            response
                .events
                .retain(|event| event.kv.as_ref().is_none_or(|pair| pair.mod_revision >= self.first_unseen));
            if !had_events || !response.events.is_empty() || response.canceled {
                break response;
            }
        };
        if !response.canceled {
            if let Some(last) = response.events.last().and_then(|event| event.kv.as_ref()) {
                self.first_unseen = last.mod_revision + 1;
            }
            self.advance_past(&response);
            let revision = response.header.unwrap_or_default().revision;
            if response.created && revision < self.newest_revision {
                self.hold_stream_for_revision_check();
            }
            self.newest_revision = self.newest_revision.max(revision);
            self.has_begun = true;
            self.logins = 0;
        }
        Ok(response)
    }

    /// A member that is below a revision that the watch has seen may only lag. But if its whole cluster is, it was
    /// restored, and the stream would skip the next writes. A linearizable read tells the two apart.
    fn hold_stream_for_revision_check(&mut self) {
        let responses = self.responses.take();
        let channel = self.channel.for_resumable_stream();
        let newest = self.newest_revision;
        // The user may read what it may watch. A read takes no empty key.
        let key =
            if self.create.key.is_empty() { Bytes::from_static(b"\0") } else { self.create.key.clone() };
        self.opening.spawn(async move {
            let read = pb::RangeRequest { key, count_only: true, ..Default::default() };
            let send = || async { KvClient::new(channel.clone()).range(read.clone()).await };
            let header = channel.repeat_if_hung(send).await?.into_inner().header.unwrap_or_default();
            if header.revision < newest {
                return Err(Status::out_of_range(format!(
                    "cairn: the cluster went back from revision {newest} to {}, as after a restore: \
                     read the keys again, and watch from there",
                    header.revision
                )));
            }
            Ok(responses)
        });
    }

    async fn open(&mut self) -> Result<Streaming<pb::WatchResponse>, Status> {
        if self.opening.is_empty() {
            let mut client = WatchClient::new(self.channel.for_resumable_stream())
                .max_decoding_message_size(self.response_bytes_max);
            let requests = self.requests();
            self.first_unseen = self.create.start_revision;
            let tokens = self.channel.tokens.clone();
            let limit = self.channel.allow_for_distance(self.token_timeout);
            self.opening.spawn(async move {
                let call = client.watch(requests);
                let opened = if tokens.has_password() { timeout(limit, call).await } else { Ok(call.await) };
                let Ok(response) = opened else {
                    tokens.forget(None);
                    return Ok(None);
                };
                Ok(Some(response?.into_inner()))
            });
        }
        let opened = self.opening.join_next().await.expect("a call is under way");
        let Some(responses) =
            opened.map_err(|_| TransportError::broken("the runtime of the watch has ended"))??
        else {
            self.token_timeout = TOKEN_TIMEOUT_MAX.min(2 * self.token_timeout);
            return Err(TransportError::broken("no member has opened the watch in time"));
        };
        self.token_timeout = TOKEN_TIMEOUT;
        Ok(responses)
    }

    /// Moves the revision at which the next stream begins.
    fn advance_past(&mut self, response: &pb::WatchResponse) {
        let start = &mut self.create.start_revision;
        // A new stream names the store's revision before it has sent the history. Only a watch from "now" has none.
        if response.created && *start != 0 {
            return;
        }
        // Older releases of etcd answer a request for progress before they have sent the history.
        if response.watch_id == ALL_WATCHES {
            return;
        }
        let last = response.events.last().and_then(|event| event.kv.as_ref());
        let seen = last.map_or(response.header.unwrap_or_default().revision, |pair| pair.mod_revision);
        *start = (seen + 1).max(*start);
    }

    fn requests(&self) -> impl Stream<Item = pb::WatchRequest> + use<> {
        let progress = stream::unfold(self.progress.clone(), |progress| async {
            progress.notified().await;
            Some((RequestUnion::ProgressRequest(pb::WatchProgressRequest {}), progress))
        });
        let all = stream::iter([RequestUnion::CreateRequest(self.create.clone())]).chain(progress);
        all.map(|request| pb::WatchRequest { request_union: Some(request) })
    }
}
