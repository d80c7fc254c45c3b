// SPDX-License-Identifier: Apache-2.0
//! Holds a large conversion back until Cairn has its first leader.
//!
//! Holds     clients wait for that election, and the conversion would compete with it for the disk.
//! Never     delays a conversion that the clients wait for: another member must have its copy ready.

use super::{Takeover, survey::ClusterSurvey, wire::Stage};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const ELECTION_WAIT_MAX: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl ClusterSurvey {
    /// Returns whether Cairn needs only this member's vote to serve, and not its data.
    fn can_serve_without_store_of(&self, own_id: u64) -> bool {
        let spare_voters = self.spare_voters(|voter| voter.id == own_id || self.stage_of(voter).is_some());
        let has_data = |voter| matches!(self.stage_of(voter), Some(Stage::Ready | Stage::Open));
        spare_voters >= 0 && self.voters().any(has_data)
    }
}

impl Takeover {
    pub(super) async fn give_way_to_election(&self) {
        let is_election_due = || {
            let has_leader = self.witness().is_some_and(|witness| witness.has_leader());
            !has_leader && self.survey.borrow().can_serve_without_store_of(self.member_id)
        };
        let election = async {
            while self.has_large_database() && is_election_due() {
                sleep(POLL_INTERVAL).await;
            }
        };
        // An obstacle may keep the members from agreeing.
        timeout(ELECTION_WAIT_MAX, election).await.ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::takeover::wire::Report;
    use cairn_proto::etcdserverpb as pb;

    #[test]
    fn a_conversion_gives_way_only_to_a_swapped_majority_that_has_a_copy_ready() {
        for (voters, other_stages, gives_way) in [
            (3, &[][..], false),
            (3, &[Stage::Copying, Stage::Witness], false),
            (3, &[Stage::Ready], true),
            (3, &[Stage::Open], true),
            (5, &[Stage::Ready], false),
            (5, &[Stage::Copying, Stage::Ready], true),
        ] {
            let member = |id: u64| pb::Member { id, peer_urls: vec![id.to_string()], ..Default::default() };
            let mut survey = ClusterSurvey::new((0..voters).map(member).collect());
            for (member_id, &stage) in (1..).zip(other_stages) {
                let report = Report { member_id, stage: stage.into(), ..Report::default() };
                survey.answers.insert(member_id.to_string(), Ok(report));
            }
            assert_eq!(survey.can_serve_without_store_of(0), gives_way, "{other_stages:?} of {voters}");
        }
    }
}
