// SPDX-License-Identifier: Apache-2.0
//! The order in which an operator swaps the members of a cluster, and what each swap does.

use super::survey::{ClusterSurvey, name_of};
use serde::Serialize;

#[derive(Serialize)]
pub(crate) struct PlannedSwap {
    pub member: String,
    pub effect: &'static str,
}

const STANDBY: &str = "etcd serves. Wait until /readyz passes.";
const NO_QUORUM: &str = "Writes wait from here on. Swap the next member as soon as /readyz passes.";
const DECISIVE: &str = "Cairn takes the cluster over.";
const LEFTOVER: &str = "Its etcd loses its quorum during that swap, so swap it at once. If a StatefulSet waits, run \
                        `kubectl set image` on its pod.";
const DOWN: &str = "It is down, and joins when it starts with Cairn. A StatefulSet waits for it, so run \
                    `kubectl set image` on each pod, in this order.";

/// Running voters come first, because only they bring Cairn its quorum.
pub(super) fn plan_swaps(survey: &ClusterSurvey) -> Vec<PlannedSwap> {
    let quorum = survey.voters().count() / 2 + 1;
    let mut etcd_voters = survey.voters().filter(|member| survey.runs_etcd(member)).count();
    let mut cairn_voters = survey.voters().filter(|member| survey.stage_of(member).is_some()).count();
    let mut members =
        Vec::from_iter(survey.members.iter().filter(|member| survey.stage_of(member).is_none()));
    members.sort_by_key(|member| (!survey.is_up(member), member.is_learner, name_of(member)));

    let mut swaps = Vec::new();
    for member in members {
        let was_taken_over = cairn_voters >= quorum;
        if !member.is_learner {
            cairn_voters += 1;
            etcd_voters -= usize::from(survey.runs_etcd(member));
        }
        let effect = match was_taken_over {
            true if survey.is_up(member) => LEFTOVER,
            true => DOWN,
            false if cairn_voters >= quorum => DECISIVE,
            false if etcd_voters >= quorum => STANDBY,
            false => NO_QUORUM,
        };
        swaps.push(PlannedSwap { member: name_of(member), effect });
    }
    swaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::takeover::wire::CallError;
    use cairn_proto::etcdserverpb::Member;

    fn effects(voters: u64, dead: u64) -> Vec<&'static str> {
        let member = |id: u64| Member { id, peer_urls: vec![id.to_string()], ..Member::default() };
        let mut survey = ClusterSurvey::new((0..voters).map(member).collect());
        survey.answers.extend((dead..voters).map(|id| (id.to_string(), Err(CallError::Etcd))));
        plan_swaps(&survey).iter().map(|swap| swap.effect).collect()
    }

    #[test]
    fn writes_wait_for_a_whole_swap_only_with_an_even_number_of_voters_or_a_dead_one() {
        assert_eq!(effects(1, 0), [DECISIVE]);
        assert_eq!(effects(2, 0), [NO_QUORUM, DECISIVE]);
        assert_eq!(effects(3, 0), [STANDBY, DECISIVE, LEFTOVER]);
        assert_eq!(effects(3, 1), [NO_QUORUM, DECISIVE, DOWN]);
        assert_eq!(effects(4, 0), [STANDBY, NO_QUORUM, DECISIVE, LEFTOVER]);
        assert_eq!(effects(5, 1), [STANDBY, NO_QUORUM, DECISIVE, LEFTOVER, DOWN]);
    }
}
