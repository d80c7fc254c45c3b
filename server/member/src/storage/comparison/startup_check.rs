// SPDX-License-Identifier: Apache-2.0
//! Compares a member's data with its peers' before it starts.
//!
//! Owns      what is compared at a start, and the refusal of the start (CO-1).
//! Holds     1. a member that starts waits a bounded time for its peers, and starts if they do not answer;
//!           2. by default it reads a bounded part of its store. The leader's next round compares the rest;
//!           3. a member whose data differ because its peers have lost committed entries starts. They stop instead.
//! Never     evaluates the hashes, which `cairn_core::divergence` does, and never repairs data.

use crate::{
    peer::{
        client::{
            commits::is_lost_by_any,
            hashes::{HashKind, HashQuery, PeerAddress, other_members},
            slices::SliceClient,
        },
        transport::dialer::PeerDialer,
    },
    storage::open::OpenMember,
    types::{AtStart, RevisionSlice, SLICE_COST, start_error::StartError},
};
use cairn_core::{
    ClusterId, MemberId,
    divergence::{StartComparison, compare_at_start},
    replica::message::CommitMark,
};
use cairn_engine::{wal::Wal, without_advice};
use cairn_host::run_blocking;
use cairn_mvcc::{HASHED_STORE_BYTES_MAX, OpError, Reader, Revision, SCHEMA};
use std::{sync::Arc, time::Duration};
use tracing::{error, info, warn};

/// A member compares this many of its newest revisions, at any size of its store.
const NEWEST_REVISIONS: i64 = 256;
/// It compares all of a small store only if its tree file holds fewer bytes than this, history included.
const STORED_BYTES_MAX: u64 = 2 * HASHED_STORE_BYTES_MAX as u64;

/// What a member compares before it starts.
pub(crate) struct StartupCheck {
    member_id: MemberId,
    cluster_id: ClusterId,
    at_start: AtStart,
    timeout: Duration,
    reader: Reader,
    /// The store size, including its history.
    stored_bytes: u64,
    dialer: PeerDialer,
    peers: Vec<PeerAddress>,
    wal: Arc<Wal>,
    committed: u64,
    /// `None` if this member is no voter of its peers' history, as after `--force-new-cluster`.
    restore_id: Option<u64>,
}

impl StartupCheck {
    /// Returns `None` if there is nothing to compare: the member is alone, or has applied nothing yet.
    pub(crate) fn new(opened: &OpenMember) -> Option<StartupCheck> {
        let options = &opened.options;
        let booted = &opened.booted;
        let at_start = options.compare.at_start;
        let timeout = match at_start {
            AtStart::Never => return None,
            AtStart::Majority => options.peer_timeouts().request(),
            AtStart::Anyone => options.request_timeout(),
        };
        let member_id = booted.member_id;
        let cluster_id = booted.cluster_id;
        let cluster = booted.state.cluster();
        let peers = other_members(cluster, member_id.0);
        let is_member = cluster.members.get(member_id.0).is_some();
        // A member that forces a new cluster has left its history, so it must not stop the members that continue it.
        let restore_id = if options.boot.force_new_cluster { None } else { cluster.history_of(member_id.0) };
        let reader = booted.state.reader();
        let stored_bytes: u64 = SCHEMA.iter().map(|tree| booted.db.view().root(tree).bytes).sum();
        (is_member && !peers.is_empty()).then_some(StartupCheck {
            member_id,
            cluster_id,
            at_start,
            timeout,
            reader,
            stored_bytes: stored_bytes + booted.db.stats().saved_bytes,
            dialer: options.dialer.clone(),
            peers,
            wal: booted.wal.clone(),
            committed: booted.replica.committed(),
            restore_id,
        })
    }

    /// Compares the store with those of the peers (CO-1).
    ///
    /// # Errors
    /// [`StartError::Diverged`] if the member must not start.
    pub(crate) async fn check(self) -> Result<(), StartError> {
        let (whole, newest) = tokio::join!(self.compare_whole(), self.compare_newest());
        let severity =
            |(_, decision): &(i64, StartComparison)| (decision.refuses, decision.differs_from.len());
        let Some((revision, decision)) = whole.into_iter().chain(newest).max_by_key(severity) else {
            return Ok(());
        };
        let differs_from: Vec<String> = decision.differs_from.iter().map(|id| format!("{id:x}")).collect();
        let differs_from = differs_from.join(", ");
        if decision.refuses && self.have_peers_lost_entries().await {
            error!(
                peers = differs_from,
                advice = "keep this member's data, and run `cairnctl doctor` at another member",
                "the other members have lost entries that this one has committed, as after a return to disk snapshots"
            );
            return Ok(());
        }
        if decision.refuses {
            return Err(StartError::Diverged { member_id: self.member_id, differs_from, revision });
        }
        if decision.differs_from.is_empty() {
            info!("initial corruption checking passed; no corruption");
        } else {
            error!(
                peers = differs_from,
                revision, "members hold different data; this one is not known to be wrong"
            );
        }
        Ok(())
    }

    async fn have_peers_lost_entries(&self) -> bool {
        let wal = self.wal.clone();
        let committed = self.committed;
        let Some(mark) = run_blocking(move || CommitMark::at(&*wal, committed)).await else { return false };
        let mark = CommitMark { restore_id: self.restore_id, ..mark };
        is_lost_by_any(&self.dialer, self.cluster_id, self.member_id, &self.peers, mark, self.timeout).await
    }

    /// Compares the whole store if it is small, or if the operator asks for it. Returns the compared revision too.
    async fn compare_whole(&self) -> Option<(i64, StartComparison)> {
        let strict = self.at_start == AtStart::Anyone;
        let stored_bytes = self.stored_bytes;
        let hash = move |reader: Reader| {
            let is_small = reader.live_bytes()? < HASHED_STORE_BYTES_MAX && stored_bytes < STORED_BYTES_MAX;
            (strict || is_small).then(|| reader.hash_kv_uncached(0)).transpose()
        };
        let own = self.read(hash).await.flatten()?;
        let query = HashQuery {
            dialer: self.dialer.clone(),
            cluster: self.cluster_id,
            own: self.member_id,
            revision: own.hash_revision,
            kind: HashKind::Fresh,
            timeout: self.timeout,
        };
        let mut peer_hashes = Vec::new();
        for (id, response) in query.fetch(&self.peers).await {
            if let Err(error) = &response {
                warn!("remote-peer-id" = %MemberId(id), %error, "a peer told no hash to compare with");
            }
            peer_hashes.push((id, response.ok()));
        }
        Some((own.hash_revision, compare_at_start(&own, &peer_hashes, strict)))
    }

    /// Compares the pairs that the newest revisions have left. Any peer has them that has not compacted past them.
    async fn compare_newest(&self) -> Option<(i64, StartComparison)> {
        let hash = |reader: Reader| {
            let horizon = reader.revision()?;
            let start = Revision::new((horizon + 1 - NEWEST_REVISIONS).max(0), 0);
            let own = reader.hash_slice(start..Revision::new(horizon + 1, 0), horizon, SLICE_COST)?;
            Ok((RevisionSlice { revisions: start..own.end, horizon }, own.hash))
        };
        let (slice, own) = self.read(hash).await?;
        let client = SliceClient {
            dialer: self.dialer.clone(),
            cluster: self.cluster_id,
            own: self.member_id,
            progress: None,
            timeout: self.timeout,
        };
        let responses = client.hashes(&self.peers, &slice).await.into_iter();
        let peer_hashes: Vec<_> = responses
            .map(|(id, response)| (id, response.ok().and_then(|response| slice.comparable(&response))))
            .collect();
        let strict = self.at_start == AtStart::Anyone;
        Some((slice.horizon, compare_at_start(&slice.as_hash(own), &peer_hashes, strict)))
    }

    /// Reads the store on a thread that may block. Returns `None` if that fails: a later read of the same data fails
    /// again, and ends the member.
    async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(Reader) -> Result<T, OpError> + Send + 'static,
    ) -> Option<T> {
        let reader = self.reader.clone();
        match tokio::task::spawn_blocking(move || read(reader)).await {
            Ok(done) => done
                .inspect_err(|error| {
                    warn!(error = without_advice(error), "failed to hash the store before the start")
                })
                .ok(),
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }
}
