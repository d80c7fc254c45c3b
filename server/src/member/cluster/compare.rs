// SPDX-License-Identifier: Apache-2.0
//! Compares a member's data with its peers': before it starts, after compactions, and on a schedule.
//!
//! Owns      when peers are asked, and what happens if their data differ: the alarm CORRUPT, or no start.
//! Holds     1. a running member compares only while it leads and has applied everything before its term (CO-3,
//!              CO-4);
//!           2. each finding is acted on once: if an operator ends an alarm, the same finding does not raise it
//!              again;
//!           3. a member that starts waits a bounded time for its peers, and starts if they do not answer.
//! Never     judges the hashes, which `cairn_core::divergence` does, and never repairs data.

use crate::member::{
    config::{MemberConfig, Observer, StartError},
    open::OpenMember,
    peers::{
        dialer::PeerDialer,
        hashes::{HashKind, HashQuery, PeerAddress, other_members},
    },
    requests::{linearizer::Linearizer, proposer::Proposer, reads::StoreReader},
    shared::{ClusterState, Lifecycle},
};
use cairn_core::{
    ClusterId, Command, MemberId, RpcError,
    admission::ClientId,
    divergence::{HashComparison, compare_at_start, compare_compaction, compare_stores},
};
use cairn_mvcc::{HASHED_STORE_BYTES_MAX, HashDone, OpError, Reader};
use cairn_proto::etcdserverpb as pb;
use std::{sync::Arc, time::Duration};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep};
use tracing::{debug, error, info, warn};

/// What is compared, and how often.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompareConfig {
    /// `--compact-hash-check-time`: how often the hashes that compactions left are compared. They are also compared
    /// after each compaction. `None` without the gate `CompactHashCheck`.
    pub compactions_every: Option<Duration>,
    /// `--corrupt-check-time`: how often whole stores are compared.
    pub stores_every: Option<Duration>,
    /// The gate `InitialCorruptCheck`.
    pub at_start: AtStart,
}

/// Whether a member compares its store with its peers' before it starts, and which result prevents the start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AtStart {
    Never,
    /// Compares a store below 256 MiB. The member does not start if a majority of the members holds other data.
    Majority,
    /// Compares a store of any size. The member does not start if any other member holds other data.
    Anyone,
}

impl Default for CompareConfig {
    fn default() -> CompareConfig {
        CompareConfig {
            compactions_every: Some(Duration::from_secs(60)),
            stores_every: None,
            at_start: AtStart::Majority,
        }
    }
}

/// The pause after a compaction. Members purge it, and so have its hash, at about the same time.
const SETTLE: Duration = Duration::from_secs(1);
/// Time for an answer with a remembered hash, which a peer has at once.
const REMEMBERED_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for an answer that needs the peer to read its whole store.
const STORE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a member that starts waits for its peers to hash stores below 256 MiB.
const START_TIMEOUT: Duration = Duration::from_secs(2);

/// Compares the data of a running member with its peers'.
pub(in crate::member) struct CorruptionChecker {
    pub config: Arc<MemberConfig>,
    pub observer: Arc<dyn Observer>,
    pub cluster: Arc<ClusterState>,
    pub life: Arc<Lifecycle>,
    pub linearizer: Arc<Linearizer>,
    pub reads: Arc<StoreReader>,
    pub proposer: Arc<Proposer>,
}

impl CorruptionChecker {
    /// Compares this member's data with its peers' whenever it leads, until the caller drops this future.
    pub async fn compare_with_peers(&self) {
        // Both run at the same time, because a peer needs long to hash its whole store.
        tokio::join!(self.watch_compactions(), self.watch_stores());
    }

    async fn watch_compactions(&self) {
        let Some(period) = self.config.compare.compactions_every else { return };
        let mut due = every(period);
        let mut purged = self.reads.purged.subscribe();
        let mut checked = 0;
        loop {
            tokio::select! {
                // The sender belongs to this member.
                _ = purged.changed() => sleep(SETTLE).await,
                _ = due.tick() => {}
            }
            purged.mark_unchanged();
            if *self.life.ready.borrow() {
                checked = self.compare_compactions(checked).await;
            }
        }
    }

    async fn watch_stores(&self) {
        let Some(period) = self.config.compare.stores_every else { return };
        let mut due = every(period);
        loop {
            due.tick().await;
            if *self.life.ready.borrow() {
                self.compare_stores().await;
            }
        }
    }

    /// Compares the hashes of compactions above `checked`, the newest first. Returns the revision up to which the
    /// comparison is done: that of a compaction where the members were found to be equal, or to differ (CO-4).
    async fn compare_compactions(&self, checked: i64) -> i64 {
        let peers = self.peers_to_compare();
        let hashes = self.reads.reader.compaction_hashes();
        let unchecked = hashes.into_iter().rev().filter(|own| own.hash_revision > checked);
        for own in unchecked.take_while(|_| !peers.is_empty()) {
            let peer_hashes =
                self.fetch_hashes(own.hash_revision, HashKind::Remembered, REMEMBERED_TIMEOUT, &peers).await;
            let decision = compare_compaction((self.cluster.member_id.0, own), &peer_hashes);
            if decision == HashComparison::Open {
                continue;
            }
            self.log_decision("finished compaction hash check", &own, &decision);
            return if self.raise_alarms(&decision, &own, &peer_hashes).await {
                own.hash_revision
            } else {
                checked
            };
        }
        checked
    }

    /// Compares whole stores (CO-3).
    async fn compare_stores(&self) {
        let peers = self.peers_to_compare();
        if peers.is_empty() {
            return;
        }
        let compared = async {
            let first = self.reads.hash_store(ClientId::default(), 0, true).await?;
            let peer_hashes =
                self.fetch_hashes(first.hash_revision, HashKind::Anew, STORE_TIMEOUT, &peers).await;
            // After this, a peer that is ahead of this member is ahead of everything that was committed.
            self.linearizer.linearize().await?;
            let second = self.reads.hash_store(ClientId::default(), 0, true).await?;
            Ok::<_, RpcError>((first, second, peer_hashes))
        };
        match compared.await {
            Ok((first, second, peer_hashes)) => {
                let decision = compare_stores((self.cluster.member_id.0, first), second, &peer_hashes);
                self.log_decision("finished peer corruption check", &first, &decision);
                self.raise_alarms(&decision, &first, &peer_hashes).await;
            }
            Err(error) => {
                warn!(error = error.text, "failed to check hash KV");
            }
        }
    }

    fn peers_to_compare(&self) -> Vec<PeerAddress> {
        other_members(&self.cluster.view(), self.cluster.member_id.0)
    }

    async fn fetch_hashes(
        &self,
        revision: i64,
        which: HashKind,
        timeout: Duration,
        peers: &[PeerAddress],
    ) -> Vec<(u64, Option<HashDone>)> {
        let dialer = self.config.reach.clone();
        let query = HashQuery {
            reach: dialer,
            cluster: self.cluster.cluster_id,
            own: self.cluster.member_id,
            revision,
            which,
            patience: timeout,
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
        self.observer.compared(!decision.blamed().is_empty());
    }

    /// Raises the alarm for the members with wrong data. Returns false if the caller should try again.
    async fn raise_alarms(
        &self,
        decision: &HashComparison,
        own: &HashDone,
        peer_hashes: &[(u64, Option<HashDone>)],
    ) -> bool {
        let blamed = decision.blamed();
        if blamed.is_empty() {
            return true;
        }
        let hex = |id: &u64| format!("{id:x}");
        let hashes = [(self.cluster.member_id.0, Some(*own))].into_iter().chain(peer_hashes.iter().copied());
        let hashes = hashes.map(|(id, done)| {
            let done = done.map_or("none".to_owned(), |done| {
                format!("{} of {} above {}", done.hash, done.hash_revision, done.compact_revision)
            });
            format!("{id:x}={done}")
        });
        error!(
            "corrupt-member-ids" = blamed.iter().map(hex).collect::<Vec<_>>().join(","),
            hashes = hashes.collect::<Vec<_>>().join(", "),
            "members hold different data"
        );
        for &member_id in blamed {
            if self.cluster.view().alarms.is_on(member_id, pb::AlarmType::Corrupt) {
                continue;
            }
            let alarm = pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Activate as i32,
                member_id,
                alarm: pb::AlarmType::Corrupt as i32,
            };
            if let Err(error) =
                self.proposer.propose_as_member(ClientId::default(), Command::Alarm(alarm)).await
            {
                warn!(error = error.text, "failed to raise the alarm CORRUPT");
                return false;
            }
        }
        true
    }
}

fn every(period: Duration) -> Interval {
    let mut interval = interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// What a member compares before it starts.
pub(in crate::member) struct StartupCheck {
    member_id: MemberId,
    cluster_id: ClusterId,
    at_start: AtStart,
    timeout: Duration,
    reader: Reader,
    dialer: PeerDialer,
    peers: Vec<PeerAddress>,
}

impl StartupCheck {
    /// Returns `None` if there is nothing to compare: the member is alone, or has applied nothing yet.
    pub(in crate::member) fn new(opened: &OpenMember) -> Option<StartupCheck> {
        let (config, booted) = (&opened.config, &opened.booted);
        let at_start = config.compare.at_start;
        let timeout = match at_start {
            AtStart::Never => return None,
            AtStart::Majority => START_TIMEOUT,
            AtStart::Anyone => config.request_timeout(),
        };
        let (member_id, cluster_id) = (booted.member_id, booted.cluster_id);
        let cluster = booted.state.cluster();
        let peers = other_members(cluster, member_id.0);
        let is_member = cluster.members.get(member_id.0).is_some();
        let reader = booted.state.reader();
        (is_member && !peers.is_empty()).then_some(StartupCheck {
            member_id,
            cluster_id,
            at_start,
            timeout,
            reader,
            dialer: config.reach.clone(),
            peers,
        })
    }

    /// Compares the store with those of the peers (CO-1).
    ///
    /// # Errors
    /// [`StartError::Diverged`] if the member must not start.
    pub(in crate::member) async fn check(self) -> Result<(), StartError> {
        let (reader, strict) = (self.reader.clone(), self.at_start == AtStart::Anyone);
        let hashing = move || -> Result<Option<HashDone>, OpError> {
            let wanted = strict || reader.live_bytes()? < HASHED_STORE_BYTES_MAX;
            wanted.then(|| reader.hash_kv_anew(0)).transpose()
        };
        let own = match tokio::task::spawn_blocking(hashing).await {
            Ok(Ok(Some(own))) => own,
            Ok(Ok(None)) => return Ok(()),
            // A later read of the same data fails again, and ends the member.
            Ok(Err(error)) => {
                warn!(%error, "failed to hash the store before the start");
                return Ok(());
            }
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        };
        let query = HashQuery {
            reach: self.dialer,
            cluster: self.cluster_id,
            own: self.member_id,
            revision: own.hash_revision,
            which: HashKind::Anew,
            patience: self.timeout,
        };
        let mut peer_hashes = Vec::new();
        for (id, response) in query.fetch(&self.peers).await {
            if let Err(error) = &response {
                warn!("remote-peer-id" = %MemberId(id), %error, "a peer told no hash to compare with");
            }
            peer_hashes.push((id, response.ok()));
        }
        let decision = compare_at_start(&own, &peer_hashes, strict);
        let differs_from: Vec<String> = decision.differs_from.iter().map(|id| format!("{id:x}")).collect();
        let differs_from = differs_from.join(", ");
        if decision.refuses {
            return Err(StartError::Diverged {
                member_id: self.member_id,
                differs_from,
                revision: own.hash_revision,
            });
        }
        if decision.differs_from.is_empty() {
            info!("initial corruption checking passed; no corruption");
        } else {
            error!(
                peers = differs_from,
                revision = own.hash_revision,
                "members hold different data; this one is not known to be wrong"
            );
        }
        Ok(())
    }
}
