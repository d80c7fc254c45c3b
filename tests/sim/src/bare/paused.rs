// SPDX-License-Identifier: Apache-2.0
//! Cuts a leader off together with a minority, and stops their clocks, while clients read at every member.
//!
//! The random runs seldom get there, because a leader whose clock runs steps down before the others have a new one.
//!
//! Owns      the members that stay with that leader, and the moment of the cut.
//! Holds     the safety rules of its parent, above all that a read sees everything that was answered before it began.
//! Never     crashes a member, or loses a message within one side.

use super::BareCluster;
use crate::rule::{RuleError, broken};
use cairn_core::replica::conf::ChangeKind;
use cairn_engine::sim::SplitMix;

const STEPS_BEFORE_MAX: u64 = 2_000;
const STEPS_AFTER: u64 = 2_000;
/// The actions of [`BareCluster::act`] that happen here: deliveries, a tick, a sync, applying, a write and reads.
const ACTIONS: [usize; 9] = [0, 0, TICK, 2, 4, 5, 6, 6, 6];
const TICK: usize = 1;

/// Runs one seed. Returns whether the other side has answered a write while the old leader still led.
///
/// # Errors
/// The first broken rule.
pub fn run(seed: u64) -> Result<bool, RuleError> {
    let mut rng = SplitMix::new(seed);
    let voters = [3, 3, 5][rng.index(3)];
    let mut cluster = BareCluster::with_founders(rng, voters as u64);
    play(&mut cluster, voters)
        .map_err(|what| RuleError::new(format_args!("paused leader, seed {seed}: {what}")))
}

fn play(cluster: &mut BareCluster, voters: usize) -> Result<bool, RuleError> {
    cluster.end()?;
    cluster.propose_change(leader_of(cluster)?, ChangeKind::AddLearner, voters as u64 + 1)?;
    cluster.end()?;

    // The cut comes right after an answer, so the others may not know yet that this write is committed.
    let leader = leader_of(cluster)?;
    let goal = cluster.answered + 1 + cluster.rng.below(10);
    for _ in 0..STEPS_BEFORE_MAX {
        act(cluster, |_| true)?;
        cluster.apply(leader)?;
        if cluster.answered >= goal {
            break;
        }
    }
    let is_with_leader =
        |at: usize| at == leader || at == voters || (voters == 5 && at == (leader + 1) % voters);
    cluster.network.separate(cluster.peers.len(), is_with_leader);

    let last = cluster.peers[leader].replica().applied();
    for _ in 0..STEPS_AFTER {
        act(cluster, is_with_leader)?;
    }
    let is_overtaken = cluster.peers[leader].leads() && cluster.answered > last;
    cluster.end()?;
    Ok(is_overtaken)
}

fn act(cluster: &mut BareCluster, is_paused: impl Fn(usize) -> bool) -> Result<(), RuleError> {
    let at = cluster.rng.index(cluster.peers.len());
    let action = ACTIONS[cluster.rng.index(ACTIONS.len())];
    if action == TICK && is_paused(at) { Ok(()) } else { cluster.act(at, action) }
}

fn leader_of(cluster: &BareCluster) -> Result<usize, RuleError> {
    match cluster.peers.iter().position(|peer| peer.leads()) {
        Some(leader) => Ok(leader),
        None => broken!("there is no leader, although there is no fault"),
    }
}
