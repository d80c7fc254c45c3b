// SPDX-License-Identifier: Apache-2.0
//! Compares a running member's data with its peers': after compactions, in slices, and on a schedule.
//!
//! Owns      when peers are asked, and what happens if their data differ: the alarm CORRUPT.
//! Holds     1. a running member compares only while it leads and has applied everything before its term (CO-3,
//!              CO-4);
//!           2. the hashes of a compaction are acted on once: if an operator ends the alarm, they do not raise it
//!              again.
//! Never     evaluates the hashes, which `cairn_core::divergence` does, and never repairs data.

use crate::{
    handle::Member,
    peer::client::hashes::{HashKind, HashQuery, PeerAddress, other_members},
};
use cairn_core::{
    Command, MemberId, RpcError,
    admission::ClientId,
    divergence::{HashComparison, compare_compaction, compare_stores},
};
use cairn_mvcc::HashDone;
use cairn_proto::etcdserverpb as pb;
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep};
use tracing::{debug, error, info, warn};

/// The pause after a compaction. Members purge it, and so have its hash, at about the same time.
const SETTLE: Duration = Duration::from_secs(1);
/// An alarm that would name no member waits this long for a missing hash.
const TIE_TIMEOUT: Duration = Duration::from_secs(5);
/// A peer that reads its whole store gets this time, and a multiple of the time that this member needed.
const STORE_TIMEOUT: Duration = Duration::from_secs(600);
const OWN_HASH_TIMES: u32 = 4;

impl Member {
    pub(super) async fn watch_compactions(&self) {
        let Some(period) = self.shared.options.compare.compactions_every else { return };
        let mut due = every(period);
        let mut purged = self.shared.reads.purged.subscribe();
        let mut checked = 0;
        loop {
            tokio::select! {
                // The sender belongs to this member.
                _ = purged.changed() => sleep(SETTLE).await,
                _ = due.tick() => {}
            }
            purged.mark_unchanged();
            if *self.shared.life.ready.borrow() {
                checked = self.compare_compactions(checked).await;
            }
        }
    }

    pub(super) async fn watch_stores(&self) {
        let Some(period) = self.shared.options.compare.stores_every else { return };
        let mut due = every(period);
        loop {
            due.tick().await;
            if *self.shared.life.ready.borrow() {
                self.compare_stores().await;
            }
        }
    }

    /// Compares the hashes of compactions above `checked`, the newest first. Returns the revision up to which the
    /// comparison is done: that of a compaction where the members were found to be equal, or to differ (CO-4).
    async fn compare_compactions(&self, checked: i64) -> i64 {
        let peers = self.peers_to_compare();
        if peers.is_empty() {
            return checked;
        }
        let hashes = self.shared.reads.reader.compaction_hashes();
        let unchecked = hashes.into_iter().rev().filter(|own| own.hash_revision > checked);
        for own in unchecked {
            let (decision, peer_hashes) = self.compare_one_compaction(own, &peers).await;
            if decision == HashComparison::Open {
                continue;
            }
            self.log_decision("finished compaction hash check", &own, &decision);
            let is_settled = self.raise_alarms(&decision, &own, &peer_hashes, None).await;
            return if is_settled { own.hash_revision } else { checked };
        }
        checked
    }

    /// If two members differ, a third one that is still purging can show which is right.
    async fn compare_one_compaction(
        &self,
        own: HashDone,
        peers: &[PeerAddress],
    ) -> (HashComparison, Vec<(u64, Option<HashDone>)>) {
        let began = Instant::now();
        let timeout = self.shared.options.peer_timeouts().silence();
        loop {
            let hashes = self.fetch_hashes(own.hash_revision, HashKind::Remembered, timeout, peers).await;
            let decision = compare_compaction((self.shared.cluster.member_id.0, own), &hashes);
            let may_change =
                decision == HashComparison::Divided && hashes.iter().any(|(_, hash)| hash.is_none());
            if !may_change || began.elapsed() > TIE_TIMEOUT {
                return (decision, hashes);
            }
            sleep(SETTLE).await;
        }
    }

    /// Compares whole stores (CO-3).
    async fn compare_stores(&self) {
        let peers = self.peers_to_compare();
        if peers.is_empty() {
            return;
        }
        let compared = async {
            let began = Instant::now();
            let first = self.shared.reads.hash_store(ClientId::default(), 0, true).await?;
            let timeout = STORE_TIMEOUT + began.elapsed() * OWN_HASH_TIMES;
            let peer_hashes = self.fetch_hashes(first.hash_revision, HashKind::Fresh, timeout, &peers).await;
            // After this, a peer that is ahead of this member is ahead of everything that was committed.
            self.shared.linearizer.linearize().await?;
            let second = self.shared.reads.hash_store(ClientId::default(), 0, true).await?;
            Ok::<_, RpcError>((first, second, peer_hashes))
        };
        match compared.await {
            Ok((first, second, peer_hashes)) => {
                let decision = compare_stores((self.shared.cluster.member_id.0, first), second, &peer_hashes);
                self.log_decision("finished peer corruption check", &first, &decision);
                self.raise_alarms(&decision, &first, &peer_hashes, None).await;
            }
            Err(error) => {
                warn!(error = error.text, "failed to check hash KV");
            }
        }
    }

    pub(super) fn peers_to_compare(&self) -> Vec<PeerAddress> {
        other_members(&self.shared.cluster.view(), self.shared.cluster.member_id.0)
    }

    async fn fetch_hashes(
        &self,
        revision: i64,
        kind: HashKind,
        timeout: Duration,
        peers: &[PeerAddress],
    ) -> Vec<(u64, Option<HashDone>)> {
        let dialer = self.shared.options.dialer.clone();
        let query = HashQuery {
            dialer,
            cluster: self.shared.cluster.cluster_id,
            own: self.shared.cluster.member_id,
            revision,
            kind,
            timeout,
        };
        let peer_hashes = query.fetch(peers).await.into_iter().map(|(id, response)| {
            let response = response.inspect_err(|error| {
                debug!("remote-peer-id" = %MemberId(id), %error, "a peer told no hash to compare with");
            });
            (id, response.ok())
        });
        peer_hashes.collect()
    }

    fn log_decision(&self, message: &str, own: &HashDone, decision: &HashComparison) {
        info!(
            revision = own.hash_revision,
            "compact-revision" = own.compact_revision,
            hash = own.hash,
            equal = matches!(decision, HashComparison::Equal | HashComparison::Open),
            "{message}"
        );
        self.shared.observer.compared(!decision.blamed().is_empty());
    }

    /// Raises the alarm for the members with wrong data. Returns false if the caller should try again. `from` is the
    /// first revision of a slice.
    pub(super) async fn raise_alarms(
        &self,
        decision: &HashComparison,
        own: &HashDone,
        peer_hashes: &[(u64, Option<HashDone>)],
        from: Option<i64>,
    ) -> bool {
        let blamed = decision.blamed();
        if blamed.is_empty() {
            return true;
        }
        let hex = |id: &u64| format!("{id:x}");
        let hashes =
            [(self.shared.cluster.member_id.0, Some(*own))].into_iter().chain(peer_hashes.iter().copied());
        let hashes = hashes.map(|(id, done)| {
            let done = done.map_or("none".to_owned(), |done| {
                format!("{} of {} above {}", done.hash, done.hash_revision, done.compact_revision)
            });
            format!("{id:x}={done}")
        });
        error!(
            "corrupt-member-ids" = blamed.iter().map(hex).collect::<Vec<_>>().join(","),
            hashes = hashes.collect::<Vec<_>>().join(", "),
            "from-revision" = from,
            "to-revision" = own.hash_revision,
            "members hold different data"
        );
        for &member_id in blamed {
            if self.shared.cluster.view().alarms.is_on(member_id, pb::AlarmType::Corrupt) {
                continue;
            }
            let alarm = pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Activate as i32,
                member_id,
                alarm: pb::AlarmType::Corrupt as i32,
            };
            if let Err(error) =
                self.shared.proposer.propose_as_member(ClientId::default(), Command::Alarm(alarm)).await
            {
                warn!(error = error.text, "failed to raise the alarm CORRUPT");
                return false;
            }
        }
        true
    }
}

pub(super) fn every(period: Duration) -> Interval {
    let mut interval = interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
