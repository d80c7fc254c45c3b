// SPDX-License-Identifier: Apache-2.0
//! Calls whose response has many messages.
//!
//! Owns      the events that end a stream from outside.
//! Holds     a stream ends when its deadline passes, and an endless one when the process stops. If it requires a
//!           leader, it also ends after three election timeouts without one, or with a hung disk, unless a peer serves it.

use super::{
    GrpcCall,
    message::{MeteredCodec, RequestStream},
    observed::StreamLoad,
    recorder::CallRecorder,
    status::RpcStatus,
    writer::{MessageWriter, StreamMessage, WriterSettings},
};
use crate::api::wait_until_true;
use cairn_host::net::{
    dormant::Dormant,
    transport::{
        body::{ResponseBody, WhenUnread},
        upload::IncomingBody,
    },
};
use cairn_member::{Forwarder, StreamPacer, paced};
use cairn_proto::{errors, policy::Rpc};
use futures_util::{FutureExt as _, Stream, StreamExt as _, future::BoxFuture, stream};
use prost::Message;
use std::{
    sync::{Arc, OnceLock, atomic::Ordering::Relaxed},
    task::{Poll, ready},
    time::Duration,
};
use tokio::{
    sync::watch as channel,
    time::{Instant, sleep, sleep_until},
};

/// A stream that always has a message ready looks for its end after this many.
const MESSAGES_PER_END_CHECK: u32 = 16;
/// While a peer serves a stream that would otherwise end, it is checked this often.
const FORWARDED_CHECK: Duration = Duration::from_secs(1);

impl GrpcCall {
    /// Serves a stream. `open` gets the messages of the request and returns those of the response, with
    /// what becomes of them while the client does not read.
    pub(super) fn stream<'a, Q, M, S, F>(
        &'a self,
        upload: IncomingBody,
        load: &'a Arc<StreamLoad>,
        open: impl FnOnce(RequestStream<Q>) -> F + Send + 'a,
    ) -> BoxFuture<'a, Result<ResponseBody, RpcStatus>>
    where
        Q: Message + Default + 'static,
        M: StreamMessage,
        S: Stream<Item = Result<M, RpcStatus>> + Send + 'static,
        F: Future<Output = Result<(WhenUnread, S), RpcStatus>> + Send + 'a,
    {
        Box::pin(async move {
            let recorder = self.start_recorder();
            let request_memory = Arc::new(OnceLock::new());
            let mut end = self.stream_end(load);
            let opened = async {
                let rate = self.member.wait_for_rate(self.route.rpc, 0, self.deadline).await?;
                self.admit_to_audit(0).await;
                self.check_permission().await?;
                let codec = MeteredCodec::new(self.api.metrics.clone(), self.route.rpc.index());
                let reader = self.reader(upload).with_pacer(rate.clone().map(StreamPacer::new));
                let messages = RequestStream::from_reader(reader, codec, request_memory.clone());
                let (when_unread, responses) = open(messages).await?;
                self.recheck_permission().await?;
                Ok((when_unread, paced(rate, responses)))
            };
            // The request may never be complete.
            let opened = tokio::select! {
                opened = opened => opened,
                status = end.wait() => Err(status),
            };
            load.count(1, 0);
            self.finish_audit(opened.as_ref().map_or_else(|status| status.code, |_| 0), 0);
            match opened {
                Ok((when_unread, inner)) => {
                    let messages = bounded(inner, end, recorder).inspect(move |_| {
                        let _lives_with_the_stream = &request_memory;
                    });
                    let settings = self.writer_settings(when_unread, load);
                    let body = tonic::body::Body::new(MessageWriter::new(messages.boxed(), settings));
                    Ok(ResponseBody::from(body).when_unread(when_unread))
                }
                Err(status) => {
                    recorder.finish(status.code);
                    Err(status)
                }
            }
        })
    }

    pub(super) fn stream_end(&self, load: &StreamLoad) -> StreamEnd {
        // Renewals need no disk here, and each is forwarded by itself.
        let renews = self.route.rpc == Rpc::LeaseKeepAlive;
        let member = self.member.clone();
        let has_moved = load.is_forwarded.clone();
        StreamEnd {
            stalled: (self.requires_leader && !renews).then(|| self.api.stalled.subscribe()),
            is_served: Box::new(move || {
                let is_forwarded =
                    if renews { Forwarder(&member).is_active() } else { has_moved.load(Relaxed) };
                is_forwarded || (member.has_leader() && member.health().follows_leader())
            }),
            error_without_leader: super::redirect::leaderless_error(self.route.rpc, self.deadline.is_some()),
            stopping: self.api.stopping(),
            retirement: self.retirement.clone(),
            error_at_stop: self.stream_error_at_stop(),
            leaderless: self.requires_leader.then(|| self.api.leaderless()),
            deadline: self.deadline,
        }
    }

    fn writer_settings(&self, when_unread: WhenUnread, load: &Arc<StreamLoad>) -> WriterSettings {
        WriterSettings {
            account: self.account.clone(),
            when_unread,
            owns_messages: self.route.rpc != Rpc::Watch,
            encoding: self.encoding,
            metrics: self.api.metrics.clone(),
            method: self.route.rpc.index(),
            load: load.clone(),
        }
    }
}

/// Passes on the stream until it or `end` ends it, and then counts the call.
pub(super) fn bounded<M>(
    inner: impl Stream<Item = Result<M, RpcStatus>>,
    mut end: StreamEnd,
    recorder: CallRecorder,
) -> impl Stream<Item = Result<M, tonic::Status>> {
    // One wait for the whole stream. A new one for each message would take locks that all streams share.
    let end = Dormant::new(Box::pin(async move { end.wait().await }));
    let mut open = Some((Box::pin(inner), end, recorder));
    let mut in_a_row = 0;
    stream::poll_fn(move |context| {
        let Some((inner, end, _)) = &mut open else { return Poll::Ready(None) };
        let before = std::mem::take(&mut in_a_row);
        let checks_end_first = before == 0;
        let ended = if checks_end_first { end.poll_unpin(context) } else { Poll::Pending };
        let item = match ended {
            Poll::Ready(status) => Some(Err(status)),
            Poll::Pending => match inner.poll_next_unpin(context) {
                Poll::Ready(item) => item,
                Poll::Pending if checks_end_first => return Poll::Pending,
                // The end must be able to wake a stream that waits.
                Poll::Pending => Some(Err(ready!(end.poll_unpin(context)))),
            },
        };
        let failure = match item {
            Some(Ok(message)) => {
                in_a_row = (before + 1) % MESSAGES_PER_END_CHECK;
                return Poll::Ready(Some(Ok(message)));
            }
            last => last.and_then(Result::err),
        };
        if let Some((.., recorder)) = open.take() {
            recorder.finish(failure.as_ref().map_or(0, |status| status.code));
        }
        Poll::Ready(failure.map(|status| Err(status.into())))
    })
}

/// The events that end a stream from outside.
pub(crate) struct StreamEnd {
    pub stopping: channel::Receiver<bool>,
    pub retirement: Option<channel::Receiver<bool>>,
    /// `None` if the stream may finish while the process stops.
    pub error_at_stop: Option<errors::WireError>,
    pub leaderless: Option<channel::Receiver<bool>>,
    pub stalled: Option<channel::Receiver<bool>>,
    /// Whether a peer serves the stream, or the member has recovered. The two switches go off only at their next check.
    pub is_served: Box<dyn Fn() -> bool + Send + Sync>,
    pub error_without_leader: errors::WireError,
    pub deadline: Option<Instant>,
}

impl StreamEnd {
    async fn wait(&mut self) -> RpcStatus {
        let deadline = async {
            match self.deadline {
                Some(deadline) => sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        let no_progress = async {
            loop {
                tokio::select! {
                    () = until_on(&mut self.leaderless) => {}
                    () = until_on(&mut self.stalled) => {}
                }
                if !(self.is_served)() {
                    return;
                }
                Box::pin(sleep(FORWARDED_CHECK)).await;
            }
        };
        tokio::select! {
            Some(error) = wait_until_true(&mut self.stopping).map(|()| self.error_at_stop) => error.into(),
            Some(error) = until_on(&mut self.retirement).map(|()| self.error_at_stop) => error.into(),
            () = no_progress => self.error_without_leader.into(),
            () = deadline => errors::CONTEXT_DEADLINE_EXCEEDED.into(),
        }
    }
}

async fn until_on(switch: &mut Option<channel::Receiver<bool>>) {
    match switch {
        Some(switch) => wait_until_true(switch).await,
        None => std::future::pending().await,
    }
}
