// SPDX-License-Identifier: Apache-2.0
//! A watch that outlives its connection.
//!
//! Owns      the revision at which the watch goes on.
//! Holds     each event comes once and in order, from whichever endpoint answers.
//! Never     goes on after the member has cancelled the watch, or has lost its leader.

use crate::{
    connect::Client,
    failure::{Failure, Outcome},
};
use cairn_proto::{errors, etcdserverpb as pb};
use futures_util::{StreamExt as _, stream};
use pb::watch_request::RequestUnion;
use std::sync::Arc;
use tokio::sync::Notify;

/// The watch ends after this many streams in a row have broken without an answer.
const BREAKS_MAX: usize = 100;

pub struct Follower {
    client: Client,
    create: pb::WatchCreateRequest,
    answers: Option<tonic::Streaming<pb::WatchResponse>>,
    /// Notify it to ask the member for its progress.
    pub progress: Arc<Notify>,
}

impl Follower {
    pub fn new(client: &Client, create: pb::WatchCreateRequest) -> Follower {
        Follower { client: client.clone(), create, answers: None, progress: Arc::default() }
    }

    /// Returns the next answer. Each new stream begins with one that says `created`.
    pub async fn next(&mut self) -> Outcome<pb::WatchResponse> {
        for _ in 0..BREAKS_MAX {
            match self.receive().await {
                Err(failure) if failure.transient && !failure.is(errors::NO_LEADER) => {
                    self.client.renew().await?
                }
                answer => return answer,
            }
        }
        self.receive().await
    }

    async fn receive(&mut self) -> Outcome<pb::WatchResponse> {
        let mut answers = match self.answers.take() {
            Some(answers) => answers,
            None => self.client.watch().watch(self.requests()).await?.into_inner(),
        };
        let answer =
            answers.message().await?.ok_or_else(|| Failure::transient("the member ended the watch"))?;
        self.answers = Some(answers);
        let start = &mut self.create.start_revision;
        if !answer.created || *start == 0 {
            let last = answer.events.last().and_then(|event| event.kv.as_ref());
            let seen = last.map_or(answer.header.unwrap_or_default().revision, |pair| pair.mod_revision);
            *start = (seen + 1).max(*start);
        }
        Ok(answer)
    }

    fn requests(&self) -> impl stream::Stream<Item = pb::WatchRequest> + use<> {
        let asked = stream::unfold(self.progress.clone(), |progress| async {
            progress.notified().await;
            Some((RequestUnion::ProgressRequest(pb::WatchProgressRequest {}), progress))
        });
        let all = stream::iter([RequestUnion::CreateRequest(self.create.clone())]).chain(asked);
        all.map(|request| pb::WatchRequest { request_union: Some(request) })
    }
}
