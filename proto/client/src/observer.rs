// SPDX-License-Identifier: Apache-2.0
//! Follows the leader of an election, through any member.
//!
//! Owns      the leader that was reported last.
//! Holds     a failover to another member reports no leader twice.
//! Never     takes part in the election.

use crate::{
    Channel, ResumingWatcher,
    queue::{head_request, read_one},
    retry,
};
use cairn_proto::{
    etcdserverpb as pb,
    mvccpb::{KeyValue, event::EventType},
    v3electionpb::LeaderResponse,
};
use std::collections::VecDeque;
use tonic::Status;

/// Reports each leader of an election, and each value that it proclaims.
pub struct ElectionObserver {
    channel: Channel,
    first: pb::RangeRequest,
    /// Watches the leader's key, or the whole queue while it is empty.
    watcher: Option<ResumingWatcher>,
    /// The leaders of one response of the watch.
    unreported: VecDeque<LeaderResponse>,
    last: Option<KeyValue>,
}

impl ElectionObserver {
    pub fn new(channel: &Channel, name: &[u8]) -> ElectionObserver {
        ElectionObserver {
            channel: channel.clone(),
            first: head_request(name),
            watcher: None,
            unreported: VecDeque::new(),
            last: None,
        }
    }

    /// Waits for the next leader or value.
    ///
    /// # Errors
    /// If the cluster refuses, or no member answers in time.
    pub async fn next(&mut self) -> Result<LeaderResponse, Status> {
        loop {
            if let Some(leader) = self.unreported.pop_front() {
                return Ok(leader);
            }
            let Some(watcher) = &mut self.watcher else {
                self.read_leader().await?;
                continue;
            };
            match watcher.next_events().await {
                Ok(response) => self.take_events(response),
                Err(status) if retry::is_history_lost(&status) => self.watcher = None,
                Err(status) => return Err(status),
            }
        }
    }

    async fn read_leader(&mut self) -> Result<(), Status> {
        let (leader, header) = read_one(&self.channel, self.first.clone()).await?;
        let (key, range_end) = match &leader {
            Some(leader) => (leader.key.clone(), Default::default()),
            None => (self.first.key.clone(), self.first.range_end.clone()),
        };
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            start_revision: header.revision + 1,
            ..Default::default()
        };
        self.watcher = Some(ResumingWatcher::new(&self.channel, create));
        match leader {
            Some(leader) => self.report(header, leader),
            None => self.last = None,
        }
        Ok(())
    }

    fn take_events(&mut self, response: pb::WatchResponse) {
        for event in response.events {
            let is_deletion = event.r#type() == EventType::Delete;
            // In an empty queue, the first key that appears is the leader.
            let is_leader = |pair: &KeyValue| self.last.as_ref().is_none_or(|last| last.key == pair.key);
            let Some(pair) = event.kv.filter(is_leader) else { continue };
            if is_deletion {
                self.watcher = None;
                return;
            }
            let header =
                pb::ResponseHeader { revision: pair.mod_revision, ..response.header.unwrap_or_default() };
            self.report(header, pair);
        }
    }

    fn report(&mut self, header: pb::ResponseHeader, leader: KeyValue) {
        let is_reported = self.last.as_ref() == Some(&leader);
        self.last = Some(leader.clone());
        if !is_reported {
            self.unreported.push_back(LeaderResponse { header: Some(header), kv: Some(leader) });
        }
    }
}
