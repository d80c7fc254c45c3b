// SPDX-License-Identifier: Apache-2.0
//! The version of the cluster, its downgrade, and whether the store is ready for it.
//!
//! Owns      when a leader checks the versions of all members (VE-2, VE-8), and how operators ask for a downgrade.
//! Holds     1. the store is reported to have a version only once a build of that version could start with it and
//!              find nothing unknown (VE-4, VE-6);
//!           2. while a member does not report its version, the cluster keeps the one that it has.
//! Never     decides about a version: `cairn_core::version` does, and apply checks that again.

use crate::{
    handle::Member,
    peer::client::{
        hashes::other_members,
        versions::{PeerVersions, fetch_all_versions},
    },
    state::CheckpointMessage,
};
use cairn_core::{Command, MemberId, RpcError, Version, admission::ClientId, version::decide};
use cairn_proto::{errors, etcdserverpb as pb, membershippb};
use pb::downgrade_request::DowngradeAction;
use std::time::Duration;
use tokio::{
    sync::oneshot,
    time::{Interval, MissedTickBehavior, interval},
};
use tracing::{debug, error, info, warn};

/// How often a leader checks the members' versions (VE-2).
const CHECK_INTERVAL: Duration = Duration::from_secs(4);

impl Member {
    /// Checks, begins or cancels a downgrade (VE-5, VE-6, VE-7).
    ///
    /// # Errors
    /// If the version is invalid, if it is not the one below the cluster's, or if a downgrade is under way.
    pub async fn downgrade(&self, request: pb::DowngradeRequest) -> Result<pb::DowngradeResponse, RpcError> {
        self.shared.auth.check_root_now(&self.client).await?;
        let action = DowngradeAction::try_from(request.action).map_err(|_| errors::UNKNOWN_METHOD)?;
        let target = match action {
            DowngradeAction::Validate => Some(self.admit_downgrade(&request.version).await?),
            DowngradeAction::Enable => {
                let log = |error: &RpcError| warn!(error = error.text, "reject downgrade request");
                Some(self.admit_downgrade(&request.version).await.inspect_err(log)?)
            }
            DowngradeAction::Cancel => None,
        };
        // The leader changes the version as soon as it has applied the request, which may be before this member responds.
        let version = self.shared.cluster.view().version.map(Version::short).unwrap_or_default();
        match action {
            DowngradeAction::Validate => {}
            DowngradeAction::Enable => self.set_downgrade(self.client.id, target).await?,
            DowngradeAction::Cancel => {
                // Apply decides in the order of the log whether a downgrade is under way.
                if let Err(error) = self.set_downgrade(self.client.id, None).await {
                    error!(error = error.text, "failed to cancel downgrade");
                    // The caller must not take a downgrade for cancelled after a stop or a timeout.
                    if [errors::TIMEOUT.code, errors::CONTEXT_DEADLINE_EXCEEDED.code].contains(&error.code) {
                        return Err(error);
                    }
                }
            }
        }
        Ok(pb::DowngradeResponse { header: Some(self.shared.reads.header()), version })
    }

    async fn admit_downgrade(&self, text: &str) -> Result<Version, RpcError> {
        let target = Version::parse(text).ok_or(errors::WRONG_DOWNGRADE_VERSION_FORMAT)?;
        if self.shared.cluster.view().version.is_none() {
            return Err(errors::CLUSTER_VERSION_UNAVAILABLE);
        }
        self.shared.linearizer.catch_up().await?;
        self.shared.cluster.view().admits_downgrade(target)?;
        Ok(target)
    }

    async fn set_downgrade(&self, client: ClientId, target: Option<Version>) -> Result<(), RpcError> {
        let ver = target.map(|target| target.to_string()).unwrap_or_default();
        let set = membershippb::DowngradeInfoSetRequest { enabled: target.is_some(), ver };
        self.shared.proposer.propose_as_member(client, Command::Downgrade(set)).await.map(drop)
    }

    /// Looks after versions, and after unfinished counts of limits, until the caller drops this future.
    pub async fn watch_versions(self) {
        tokio::join!(self.keep_version(), self.end_downgrades());
    }

    async fn keep_version(&self) {
        let mut due = every(CHECK_INTERVAL);
        let mut led = self.shared.life.ready.subscribe();
        loop {
            tokio::select! {
                _ = due.tick() => {}
                () = self.shared.cluster.versions.changed.notified() => {}
                // The sender belongs to this member.
                _ = led.changed() => {}
                _ = self.shared.life.wait_ended() => return,
            }
            let leads = *led.borrow_and_update();
            self.follow_down().await;
            if leads {
                self.decide_version().await;
                self.finish_counts().await;
                #[cfg(feature = "next")]
                self.use_next().await;
            }
        }
    }

    /// Uses a request of the next version, once the cluster has that version.
    #[cfg(feature = "next")]
    async fn use_next(&self) {
        let cluster = self.shared.cluster.view();
        if cluster.version.is_some_and(|version| version >= cairn_core::next::SINCE) {
            let number = cluster.next_number + 1;
            if let Err(error) =
                self.shared.proposer.propose_as_member(ClientId::default(), Command::Next { number }).await
            {
                debug!(error = error.text, "failed to propose a request; the next round retries it");
            }
        }
    }

    /// Makes a durable checkpoint after the cluster went to a lower version. The store then has nothing that an older
    /// build does not know (VE-6).
    async fn follow_down(&self) {
        let Some(storage) = self.shared.cluster.versions.storage() else { return };
        let Some(version) = self.shared.cluster.view().version else { return };
        if version >= storage {
            return;
        }
        let (to, done) = oneshot::channel();
        let Ok(()) = self.shared.queues.checkpointer.push(CheckpointMessage::DurableCheckpoint(to)) else {
            return;
        };
        // Without space the checkpointer gives no answer, and the next round tries again.
        let Ok(()) = done.await else { return };
        self.shared.cluster.versions.set_storage(version);
        info!("cluster-version" = version.short(), "The server is ready to downgrade");
    }

    /// Proposes a new version for the cluster, if it needs one.
    pub(crate) async fn decide_version(&self) {
        let cluster = self.shared.cluster.view();
        let versions = self.versions_of_all().await;
        let least = versions.iter().copied().min().flatten();
        let Some(version) = decide(cluster.version, cluster.downgrade, least) else { return };
        let set = membershippb::ClusterVersionSetRequest { ver: version.to_string() };
        // Another leader may have decided meanwhile.
        if let Err(error) =
            self.shared.proposer.propose_as_member(ClientId::default(), Command::ClusterVersion(set)).await
        {
            warn!(version = version.short(), error = error.text, "failed to update cluster version");
        }
    }

    /// Returns the version of each member's build, beginning with this member's. It is `None` for members that did
    /// not report one.
    async fn versions_of_all(&self) -> Vec<Option<Version>> {
        let peers = other_members(&self.shared.cluster.view(), self.shared.cluster.member_id.0);
        let versions = fetch_all_versions(
            &self.shared.options.dialer,
            &peers,
            self.shared.options.peer_timeouts().request(),
        )
        .await;
        let server_version = |(id, versions): (u64, Option<PeerVersions>)| {
            if versions.is_none() {
                debug!("remote-member-id" = %MemberId(id), "failed to get version");
            }
            versions.map(|versions| versions.server)
        };
        std::iter::once(Some(Version::OWN)).chain(versions.into_iter().map(server_version)).collect()
    }

    /// Ends a downgrade once all members run the lower version (VE-8).
    async fn end_downgrades(&self) {
        let period = self.shared.options.downgrade_check;
        if period.is_zero() {
            return;
        }
        let mut due = every(period);
        loop {
            due.tick().await;
            let Some(target) = self.shared.cluster.view().downgrade else { continue };
            if !self.shared.cluster.leads() {
                continue;
            }
            if self.versions_of_all().await.iter().all(|version| *version == Some(target)) {
                info!("cluster-version" = target.short(), "the cluster has been downgraded");
                if let Err(error) = self.set_downgrade(ClientId::default(), None).await {
                    warn!(error = error.text, "failed to cancel downgrade");
                }
            }
        }
    }
}

fn every(period: Duration) -> Interval {
    let mut interval = interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}
