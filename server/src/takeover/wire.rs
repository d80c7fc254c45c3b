// SPDX-License-Identifier: Apache-2.0
//! What members send each other during a takeover, at one path of the peer port.

use super::{Takeover, auth_digest::AuthDigest};
use cairn_member::{peer::transport::http::request_peer, printable};
use cairn_takeover::{
    DatabasePosition, HashScope,
    agreement::{Acceptor, Ballot, LogSummary, Origin, Proposal},
};
use http::{Method, StatusCode};
use prost::{Enumeration, Message, Oneof};
use std::time::Duration;

pub(super) const TAKEOVER_PATH: &str = "/members/takeover";

/// How far a swapped member is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Enumeration)]
#[repr(i32)]
pub(crate) enum Stage {
    /// It converts its own database, or catches up with etcd.
    Copying = 0,
    /// Its copy is as new as it can get before the decision.
    Ready = 1,
    /// It takes part in Cairn's cluster without data.
    Witness = 2,
    /// It has a store of Cairn.
    Open = 3,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct PeerRequest {
    #[prost(uint64, tag = "1")]
    pub cluster_id: u64,
    /// Without a step the caller only asks for a report.
    #[prost(oneof = "Step", tags = "2, 3, 4, 5, 6")]
    pub step: Option<Step>,
    /// The receiver's attempt, as the caller last saw it. It is zero only for a seal that 0.3.0 has written.
    #[prost(uint64, tag = "7")]
    pub attempt_id: u64,
    /// The caller's attempt, while the caller waits for a ballot.
    #[prost(uint64, optional, tag = "8")]
    pub waiting_attempt_id: Option<u64>,
}

#[derive(Clone, PartialEq, Oneof)]
pub(super) enum Step {
    #[prost(message, tag = "2")]
    Prepare(Ballot),
    #[prost(message, tag = "3")]
    Accept(Proposal),
    #[prost(message, tag = "4")]
    Decide(Origin),
    /// The answer is a page of the source, and no report.
    #[prost(message, tag = "5")]
    Fetch(CopyPosition),
    /// The answer is a [`HashResponse`].
    #[prost(message, tag = "6")]
    Hash(HashScope),
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct HashResponse {
    /// It is `None` if the database does not cover the scope.
    #[prost(uint32, optional, tag = "20")]
    pub hash: Option<u32>,
}

#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct CopyPosition {
    #[prost(int64, tag = "1")]
    pub revision: i64,
    #[prost(uint64, tag = "2")]
    pub entry_count: u64,
}

/// A hash of a member's store. It was computed ahead, because a compaction may remove its revision.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct EarlyHash {
    #[prost(message, required, tag = "1")]
    pub scope: HashScope,
    #[prost(uint32, tag = "2")]
    pub hash: u32,
}

/// A member's state after a step.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Report {
    #[prost(uint64, tag = "1")]
    pub member_id: u64,
    #[prost(enumeration = "Stage", tag = "2")]
    pub stage: i32,
    /// A member counts for no quorum until it has checked its WAL, and reports it here.
    #[prost(message, optional, tag = "3")]
    pub log: Option<LogSummary>,
    #[prost(message, required, tag = "4")]
    pub acceptor: Acceptor,
    #[prost(message, optional, tag = "5")]
    pub origin: Option<Origin>,
    /// It has promised or accepted as asked.
    #[prost(bool, tag = "6")]
    pub is_granted: bool,
    #[prost(string, repeated, tag = "7")]
    pub client_urls: Vec<String>,
    #[prost(uint64, tag = "8")]
    pub attempt_id: u64,
    #[prost(message, optional, tag = "9")]
    pub position: Option<DatabasePosition>,
    /// As in its seal.
    #[prost(string, tag = "10")]
    pub release: String,
    #[prost(bool, tag = "11")]
    pub is_comparing: bool,
    /// What an operator must fix before the next swap, if anything.
    #[prost(string, tag = "12")]
    pub obstacle: String,
    /// As in its seal.
    #[prost(uint64, repeated, tag = "13")]
    pub arrived_ids: Vec<u64>,
    #[prost(message, optional, tag = "14")]
    pub auth: Option<AuthDigest>,
    #[prost(message, repeated, tag = "15")]
    pub early_hashes: Vec<EarlyHash>,
    /// The swapped members whose files have passed this one's comparison.
    #[prost(uint64, repeated, tag = "16")]
    pub accepted_ids: Vec<u64>,
    /// These have skipped writes, which their files alone may not show. They count for nobody's quorum.
    #[prost(uint64, repeated, tag = "17")]
    pub skipping_ids: Vec<u64>,
    #[prost(message, optional, tag = "18")]
    pub committed_bound: Option<DatabasePosition>,
}

#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum CallError {
    /// etcd does not know the path.
    #[error("it runs etcd")]
    Etcd,
    /// It has converted a restored directory by itself, or has joined after the takeover.
    #[error("it runs Cairn, and has no seal")]
    Unsealed,
    #[error("it runs Cairn 0.3.0 or older: upgrade it through 0.4.0")]
    OldRelease,
    #[error("{0}")]
    Failed(String),
}

impl Takeover {
    pub(super) async fn call<M: Message + Default>(
        &self,
        url: &str,
        step: Option<Step>,
        timeout: Duration,
    ) -> Result<M, CallError> {
        let attempt_id = match self.survey.borrow().answers.get(url) {
            Some(Ok(report)) => report.attempt_id,
            _ => u64::MAX,
        };
        let is_waiting = self.is_log_checked() && self.origin().is_none();
        let waiting_attempt_id = is_waiting.then(|| self.attempt.lock().id);
        let request = PeerRequest { cluster_id: self.cluster_id, step, attempt_id, waiting_attempt_id };
        let body = request.encode_to_vec().into();
        let response =
            request_peer(&self.options.dialer, url, Method::POST, TAKEOVER_PATH, &[], body, timeout).await;
        let response = response.map_err(|error| CallError::Failed(error.to_string()))?;
        match response.status {
            StatusCode::OK => M::decode(response.body).map_err(|error| CallError::Failed(error.to_string())),
            StatusCode::NOT_FOUND => Err(CallError::Etcd),
            _ => Err(CallError::Failed(printable(response.body.trim_ascii()))),
        }
    }
}
