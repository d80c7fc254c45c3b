// SPDX-License-Identifier: Apache-2.0
//! Checks that the running etcd continues this member's Raft log.
//!
//! Hashes cannot show that. After a restore without this member, the two may have no revision in common, or agree at
//! the last one that they have.
//!
//! Owns      the last position of each running etcd, and how it is read.
//! Holds     only a quorum of etcd speaks against this member, because a single one may lag.
//! Never     remembers a verdict: the next positions replace it.

use super::{Takeover, forward::Forwarder, survey::ClusterSurvey};
use cairn_client::Channel;
use cairn_proto::etcdserverpb as pb;
use cairn_takeover::DatabasePosition;
use futures_util::future::join_all;
use std::{collections::BTreeMap, convert::Infallible, time::Duration};
use tokio::time::{sleep, timeout};

const INTERVAL: Duration = Duration::from_secs(1);
/// etcd's gauges follow its revision by a moment.
const GAUGE_DELAY: Duration = Duration::from_millis(100);
const APPLIED_GAUGE: &str = "etcd_server_proposals_applied_total ";
const INDEX_GAUGES: [&str; 2] = ["etcd_server_proposals_committed_total ", APPLIED_GAUGE];

/// No call returns a revision together with its index, so each of these errs to a known side.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(super) struct RunningPosition {
    /// The member had at least this revision at this index.
    #[prost(message, required, tag = "1")]
    pub committed: DatabasePosition,
    /// The member had at most this revision at this index.
    #[prost(message, required, tag = "2")]
    pub applied: DatabasePosition,
}

impl ClusterSurvey {
    /// Returns whether a quorum of etcd has another history than this member's Raft log.
    pub(crate) fn is_left_behind_by_restore(&self) -> bool {
        let is_foreign = |member: &pb::Member| {
            self.runs_etcd(member) && self.foreign_logs.as_ref().is_some_and(|ids| ids.contains(&member.id))
        };
        self.spare_voters(is_foreign) >= 0
    }
}

impl Takeover {
    /// Reads the positions periodically, until the caller drops this future. A write may be the first difference.
    pub(super) async fn keep_checking_progress(&self, own: DatabasePosition) -> Infallible {
        let round_timeout = self.options.peer_timeouts().silence();
        let mut channels = BTreeMap::new();
        loop {
            let members = self.forwarder.usable_members();
            if members.is_empty() {
                sleep(GAUGE_DELAY).await;
                continue;
            }
            channels.retain(|member, _| members.contains(member));
            for member in members {
                channels.entry(member).or_insert_with_key(|(_, url)| self.forwarder.channel_to(url));
            }
            let checks = channels.iter().map(|((id, url), channel)| async move {
                let position = fetch_position(&self.forwarder, *id, channel, url).await?;
                self.note_position(*id, position);
                (!own.is_continued_by(position.committed)).then_some(*id)
            });
            // A late member may be the one that completes the quorum against this member.
            let round = timeout(round_timeout, join_all(checks)).await;
            if let Ok(foreign_ids) = round {
                let foreign_ids = foreign_ids.into_iter().flatten().collect();
                self.survey.send_modify(|survey| survey.foreign_logs = Some(foreign_ids));
            } else {
                // A connection may have died without a reset.
                channels.clear();
            }
            sleep(INTERVAL).await;
        }
    }

    /// Asks the etcds that are left, also without their quorum. Only they have seen the writes since this member's swap.
    pub(super) async fn refresh_positions(&self) {
        let left = Vec::from_iter(self.survey.borrow().etcd_members().map(|(member, _)| member.clone()));
        let requests = left.iter().map(|member| self.refresh_position(member));
        // Clients wait, so the last position stands in for that of a member that is late.
        drop(timeout(self.options.peer_timeouts().election(), join_all(requests)).await);
    }

    async fn refresh_position(&self, member: &pb::Member) {
        for url in &member.client_urls {
            if let Some(position) =
                fetch_position(&self.forwarder, member.id, &self.forwarder.channel_to(url), url).await
            {
                return self.note_position(member.id, position);
            }
        }
    }

    fn note_position(&self, id: u64, position: RunningPosition) {
        // This wakes nobody, or the comparison would wake itself.
        self.survey.send_if_modified(|survey| {
            survey.positions.insert(id, position);
            false
        });
    }
}

/// Reads the indexes between two readings of the revision.
async fn fetch_position(
    forwarder: &Forwarder,
    id: u64,
    member: &Channel,
    url: &str,
) -> Option<RunningPosition> {
    let fetch_header =
        async || forwarder.fetch_header(member).await.ok().filter(|header| header.member_id == id);
    let revision = fetch_header().await?.revision;
    let (commit, applied) = match forwarder.fetch_status(member).await {
        Ok(status) => (status.raft_index, status.raft_applied_index),
        Err(_) => fetch_index_gauges(forwarder, url).await?,
    };
    let later = fetch_header().await?;
    let committed = DatabasePosition {
        revision,
        index: commit,
        commit,
        term: later.raft_term,
        ..DatabasePosition::default()
    };
    Some(RunningPosition {
        committed,
        applied: DatabasePosition { revision: later.revision, index: applied, ..committed },
    })
}

/// `Status` may require a user. The metrics never do, but HTTP may have a port of its own.
async fn fetch_index_gauges(forwarder: &Forwarder, url: &str) -> Option<(u64, u64)> {
    sleep(GAUGE_DELAY).await;
    let page = forwarder.fetch_page(url, "/metrics").await?.body;
    highest_gauge(&page, &INDEX_GAUGES).zip(highest_gauge(&page, &[APPLIED_GAUGE]))
}

/// Go prints a gauge as a float, which is exact for any index that a cluster can reach.
pub(super) fn highest_gauge(metrics: &[u8], names: &[&str]) -> Option<u64> {
    let value_of = |line: &str| names.iter().find_map(|name| line.strip_prefix(name))?.parse::<f64>().ok();
    std::str::from_utf8(metrics).ok()?.lines().filter_map(value_of).map(|index| index as u64).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_index_is_the_higher_of_the_two_gauges() {
        let page = "# TYPE etcd_server_proposals_applied_total gauge\n\
                    etcd_server_proposals_applied_total 1.000000007e+09\n\
                    etcd_server_proposals_committed_total 1.000000006e+09\n\
                    etcd_server_proposals_failed_total 2e+09\n";
        assert_eq!(highest_gauge(page.as_bytes(), &INDEX_GAUGES), Some(1_000_000_007));
        assert_eq!(highest_gauge(b"404 page not found\n", &INDEX_GAUGES), None);
    }
}
