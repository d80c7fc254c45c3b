// SPDX-License-Identifier: Apache-2.0
//! The question with which members compare slices of their stores, and its answer.
//!
//! Holds     1. all peers are asked at once, and each has the same bounded time;
//!           2. a build that does not know the question answers 404, and so takes no part.
//! Never     compares hashes: `cairn_core::divergence` does.

use super::hashes::{HashError, PeerAddress, check_response};
use crate::{
    peer::transport::{
        dialer::PeerDialer,
        headers::PeerIdentity,
        http::{self, PeerResponse},
    },
    types::{ComparisonProgress, ComparisonStatus, RevisionSlice, RoundPosition},
};
use ::http::{Method, StatusCode};
use bytes::Bytes;
use cairn_core::{ClusterId, MemberId};
use cairn_mvcc::Revision;
use futures_util::future::join_all;
use serde_json::{Value, json};
use std::time::Duration;

/// The path of the question. Another way to hash a slice needs another path.
pub(crate) const HASH_SLICE: &str = "/members/hashslice";
/// The status of [`crate::types::SliceError::OutOfStep`].
pub(crate) const OUT_OF_STEP: StatusCode = StatusCode::CONFLICT;

/// A peer's hash of a slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PeerSliceHash {
    pub hash: u32,
    /// Where the hash ends. That is before the end of the slice if the whole would have cost too much.
    pub end: Revision,
    pub cost: u64,
}

/// Asks the peers.
pub(crate) struct SliceClient {
    pub dialer: PeerDialer,
    pub cluster: ClusterId,
    /// The member that asks.
    pub own: MemberId,
    /// What a leader reports to its peers. `None` for a member that starts.
    pub progress: Option<ComparisonProgress>,
    pub timeout: Duration,
}

impl SliceClient {
    pub(crate) async fn statuses(
        &self,
        peers: &[PeerAddress],
    ) -> Vec<(u64, Result<ComparisonStatus, HashError>)> {
        self.request_all(peers, Value::Null, read_status).await
    }

    pub(crate) async fn hashes(
        &self,
        peers: &[PeerAddress],
        slice: &RevisionSlice,
    ) -> Vec<(u64, Result<PeerSliceHash, HashError>)> {
        self.request_all(peers, slice_json(slice), |body| read_hash(body, slice)).await
    }

    async fn request_all<T>(
        &self,
        peers: &[PeerAddress],
        slice: Value,
        read: impl Fn(&Value) -> Option<T>,
    ) -> Vec<(u64, Result<T, HashError>)> {
        let body = json!({ "progress": self.progress.as_ref().map(progress_json), "slice": slice });
        let body = Bytes::from(body.to_string());
        let responses = join_all(peers.iter().map(|peer| self.request(peer, body.clone()))).await;
        let read = |response: PeerResponse| {
            check_response(&response, self.cluster)?;
            read(&serde_json::from_slice(&response.body).unwrap_or_default()).ok_or(HashError::Malformed)
        };
        peers.iter().zip(responses).map(|(peer, response)| (peer.id, response.and_then(read))).collect()
    }

    /// Returns the first response from any URL of a peer.
    async fn request(&self, peer: &PeerAddress, body: Bytes) -> Result<PeerResponse, HashError> {
        let headers = PeerIdentity { cluster: self.cluster, from: self.own, to: MemberId(peer.id) }.headers();
        let mut reason = HashError::NoAddress;
        for url in &peer.urls {
            let dialer = &self.dialer;
            let body = body.clone();
            match http::request_peer(dialer, url, Method::GET, HASH_SLICE, &headers, body, self.timeout).await
            {
                Ok(response) => return Ok(response),
                Err(error) => reason = HashError::Connect(error.into()),
            }
        }
        Err(reason)
    }
}

/// Returns whether the peer may have a hash a moment later, for the horizon of that moment.
pub(crate) fn is_out_of_step(error: &HashError) -> bool {
    matches!(error, HashError::Rejected { status, .. } if *status == OUT_OF_STEP)
}

fn read_hash(value: &Value, slice: &RevisionSlice) -> Option<PeerSliceHash> {
    let is_in_slice = |end: &Revision| slice.revisions.start < *end && *end <= slice.revisions.end;
    Some(PeerSliceHash {
        hash: u32::try_from(value["hash"].as_u64()?).ok()?,
        end: read_revision(&value["end"]).filter(is_in_slice)?,
        cost: value["cost"].as_u64()?,
    })
}

pub(crate) fn revision_json(revision: Revision) -> Value {
    json!([revision.main, revision.sub])
}

fn read_revision(value: &Value) -> Option<Revision> {
    let part = |at: usize| value[at].as_i64().filter(|part| *part >= 0);
    Some(Revision::new(part(0)?, part(1)?))
}

fn slice_json(RevisionSlice { revisions, horizon }: &RevisionSlice) -> Value {
    json!({ "start": revision_json(revisions.start), "end": revision_json(revisions.end), "horizon": horizon })
}

pub(crate) fn read_slice(value: &Value) -> Option<RevisionSlice> {
    let revisions = read_revision(&value["start"])?..read_revision(&value["end"])?;
    let horizon = value["horizon"].as_i64()?;
    (!revisions.is_empty()).then_some(RevisionSlice { revisions, horizon })
}

pub(crate) fn status_json(status: &ComparisonStatus) -> Value {
    json!({
        "revision": status.revision,
        "applied_index": status.applied_index,
        "is_newcomer": status.is_newcomer,
        "progress": progress_json(&status.progress),
    })
}

fn read_status(value: &Value) -> Option<ComparisonStatus> {
    Some(ComparisonStatus {
        revision: value["revision"].as_i64().filter(|revision| *revision > 0)?,
        applied_index: value["applied_index"].as_u64()?,
        is_newcomer: value["is_newcomer"].as_bool()?,
        progress: read_progress(&value["progress"])?,
    })
}

fn progress_json(progress: &ComparisonProgress) -> Value {
    let position = |at: RoundPosition| json!({ "round": at.round, "next": revision_json(at.next) });
    json!({
        "changes": progress.changes,
        "recent": revision_json(progress.recent),
        "position": position(progress.position),
        "hurry_until": position(progress.hurry_until),
        "periods": progress.periods,
        "has_gaps": progress.has_gaps,
        "percent": progress.percent,
        "finished_s": progress.finished_s,
    })
}

pub(crate) fn read_progress(value: &Value) -> Option<ComparisonProgress> {
    let position =
        |at: &Value| Some(RoundPosition { round: at["round"].as_u64()?, next: read_revision(&at["next"])? });
    Some(ComparisonProgress {
        changes: value["changes"].as_u64()?,
        recent: read_revision(&value["recent"])?,
        position: position(&value["position"])?,
        hurry_until: position(&value["hurry_until"])?,
        periods: value["periods"].as_u64()?,
        has_gaps: value["has_gaps"].as_bool()?,
        percent: u8::try_from(value["percent"].as_u64()?).ok()?,
        finished_s: value["finished_s"].as_i64()?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_status_comes_back_with_all_of_its_progress() {
        let position = |round| RoundPosition { round, next: Revision::new(5, 6) };
        let progress = ComparisonProgress {
            changes: u64::MAX,
            recent: Revision::new(7, 8),
            position: position(1),
            hurry_until: position(2),
            periods: 3,
            has_gaps: true,
            percent: 4,
            finished_s: 9,
        };
        let status = ComparisonStatus { revision: 10, applied_index: 11, is_newcomer: true, progress };
        assert_eq!(read_status(&status_json(&status)), Some(status));
    }

    #[test]
    fn only_a_hash_that_ends_inside_the_slice_counts() {
        let slice = RevisionSlice { revisions: Revision::new(2, 1)..Revision::new(9, 0), horizon: -1 };
        assert_eq!(read_slice(&slice_json(&slice)).as_ref(), Some(&slice));
        for (end, counts) in
            [([2, 1], false), ([2, 2], true), ([9, 0], true), ([9, 1], false), ([3, -1], false)]
        {
            let hash = read_hash(&json!({ "hash": 1, "end": end, "cost": 1 }), &slice);
            assert_eq!(hash.is_some(), counts, "{end:?}");
        }
    }
}
