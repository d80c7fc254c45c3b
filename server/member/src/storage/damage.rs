// SPDX-License-Identifier: Apache-2.0
//! Repairs the store of a member while it runs.
//!
//! Owns      the rounds over the peers, and the alarm CORRUPT for corruption.
//! Holds     1. the member serves and votes until a verified store of a peer is on its disk. So it never has to guess
//!              whether the others can do without it;
//!           2. the alarm stops the writes of the whole cluster. So it is raised only if the voters that are not known
//!              to be corrupt are no majority. The first start on a peer's store clears it.
//! Never     gives up, or ends a member that is alone: its clients may never read the corrupt part.

use crate::{
    handle::Member,
    peer::{
        client::hashes::other_members,
        replication::repair::{FetchError, RECOVER_ADVICE, ROUND, ROUNDS_SILENT, Requester, StoreFetcher},
        transport::snapshot::intake::ReceivedStore,
    },
    state::shared::SharedState,
    storage::disk::{files::StoreReplacement, replaced::ReplacementMarker},
};
use cairn_core::{Command, LogIndex, RpcError, admission::ClientId};
use cairn_engine::{Error, without_advice};
use cairn_host::run_blocking;
use cairn_proto::etcdserverpb::{AlarmRequest, AlarmType, alarm_request::AlarmAction};
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tracing::{debug, warn};

const REPLAY_POLL: Duration = Duration::from_millis(50);

/// Returns a task that runs until the member has ended. While there is no corruption, it keeps no file of the member
/// open.
pub(crate) fn monitor(shared: &Arc<SharedState>) -> impl Future<Output = ()> + use<> {
    let mut reports = shared.life.damage.reports();
    let shared = Arc::downgrade(shared);
    async move {
        let first = reports.wait_for(Option::is_some).await.ok().and_then(|found| found.clone());
        let Some(damage) = first else { return };
        let Some(member) = shared.upgrade().map(Member::new) else { return };
        tokio::select! {
            () = StoreRepair::new(&member, reports).run(damage) => {}
            _ = member.shared.life.wait_ended() => {}
        }
    }
}

/// Clears this member's alarm CORRUPT, which was about the store that a repair or a snapshot has just replaced.
pub(crate) async fn clear_old_alarm(shared: Arc<SharedState>, marker: ReplacementMarker) {
    while !shared.life.is_ended() {
        match try_clear_alarm(&shared).await {
            Ok(()) => return run_blocking(move || marker.remove()).await,
            Err(error) => {
                debug!(error = error.text, "failed to clear the alarm CORRUPT; the next round retries it")
            }
        }
        timeout(ROUND, shared.life.wait_ended()).await.ok();
    }
}

async fn try_clear_alarm(shared: &SharedState) -> Result<(), RpcError> {
    // The new store may be older than the alarm.
    shared.linearizer.catch_up().await?;
    if shared.cluster.has_corrupt_alarm() && !shared.life.damage.has_raised_alarm.load(Ordering::Acquire) {
        propose_alarm(shared, AlarmAction::Deactivate).await?;
    }
    Ok(())
}

struct StoreRepair<'a> {
    member: &'a Member,
    fetcher: StoreFetcher<'a>,
    /// It has changed if corruption was found since the alarm was last on. An operator's `alarm disarm` lasts until
    /// then.
    reports: watch::Receiver<Option<Error>>,
}

impl<'a> StoreRepair<'a> {
    fn new(member: &'a Member, mut reports: watch::Receiver<Option<Error>>) -> StoreRepair<'a> {
        let SharedState { options, peers, cluster_id, member_id, .. } = &*member.shared;
        let fetcher =
            StoreFetcher::new(options, &peers.incoming, *cluster_id, *member_id, Requester::Running);
        reports.mark_changed();
        StoreRepair { member, fetcher, reports }
    }

    async fn run(mut self, damage: Error) {
        let shared = &self.member.shared;
        warn!(
            error = without_advice(&damage),
            "the store is damaged; requests that read the damage fail until its repair"
        );
        // The WAL may have harmless damage below the member's own checkpoint, so an older store may not fit.
        let applied = shared.raft.applied_index.load(Ordering::Acquire);
        for round in 0u32.. {
            // The WAL must still reach back to the peer's checkpoint when that has arrived.
            let hold = shared.peers.holds.hold();
            let wanted = applied.max(shared.disk.wal.first_index() - 1);
            hold.fit(wanted, shared.disk.db.held_bytes());
            if let Some(store) = self.fetch(LogIndex(wanted)).await {
                if let Err(reason) = self.member.hand_over().await {
                    debug!("{reason}");
                }
                return shared.replace_store(StoreReplacement::Repair(store, damage));
            }
            drop(hold);
            self.alarm_if_needed().await;
            if shared.cluster.has_peers() && round.is_multiple_of(ROUNDS_SILENT) {
                warn!(
                    advice = RECOVER_ADVICE,
                    "no peer has sent a store yet; the member keeps its damaged one"
                );
            }
            sleep(ROUND).await;
        }
    }

    async fn fetch(&mut self, wanted: LogIndex) -> Option<ReceivedStore> {
        let shared = &self.member.shared;
        let mut peers = other_members(&shared.cluster.view(), shared.member_id.0);
        peers.sort_by_cached_key(|peer| shared.peers.connected_since(peer.id).is_none());
        for peer in &peers {
            let Some(mut store) = self.fetcher.fetch(peer, wanted).await else { continue };
            self.wait_for_replay().await;
            let wal_start = shared.disk.wal.first_index();
            if shared.cluster.view().members.get(peer.id).is_none() {
                warn!("a peer was removed while it sent its store; the member asks another one");
            } else if store.last_entry().is_ok_and(|last| last.index.0 + 1 >= wal_start) {
                return Some(store);
            } else {
                warn!(
                    "the WAL has moved past the store of a peer during its transfer; the member asks again"
                );
            }
            store.discard().await;
        }
        None
    }

    /// Until the replay has ended, the members may be those from before a `--force-new-cluster`.
    async fn wait_for_replay(&self) {
        let raft = &self.member.shared.raft;
        let committed = raft.committed.load(Ordering::Acquire);
        while raft.applied_index.load(Ordering::Acquire) < committed {
            sleep(REPLAY_POLL).await;
        }
    }

    fn has_sound_majority(&self) -> bool {
        let voters = self.member.shared.cluster.view().members.voters_and_learners().0;
        let is_damaged = |id| {
            id == self.member.shared.member_id.0
                || matches!(self.fetcher.last_error(id), Some(FetchError::Damaged(_)))
        };
        voters.iter().filter(|id| !is_damaged(**id)).count() > voters.len() / 2
    }

    /// A write that reaches the corruption stops a member. Without an intact majority, that would also end all reads.
    async fn alarm_if_needed(&mut self) {
        let cluster = &self.member.shared.cluster;
        let has_new_report = self.reports.has_changed().unwrap_or(false);
        let has_leader = cluster.raft.leader.load(Ordering::Acquire) != 0;
        if !cluster.has_corrupt_alarm() {
            let raises = has_new_report && has_leader && !self.has_sound_majority();
            self.member.shared.life.damage.has_raised_alarm.store(raises, Ordering::Release);
            if raises && let Err(error) = propose_alarm(&self.member.shared, AlarmAction::Activate).await {
                warn!(error = error.text, "failed to raise the alarm CORRUPT; the next round retries it");
            }
        }
        if cluster.has_corrupt_alarm() {
            self.reports.mark_unchanged();
        }
    }
}

async fn propose_alarm(shared: &SharedState, action: AlarmAction) -> Result<(), RpcError> {
    let member_id = shared.member_id.0;
    let request = AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Corrupt as i32 };
    shared.proposer.propose_as_member(ClientId::default(), Command::Alarm(request)).await.map(drop)
}
