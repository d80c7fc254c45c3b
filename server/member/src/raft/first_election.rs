// SPDX-License-Identifier: Apache-2.0
//! Shortens the first wait of a member that starts (`--initial-election-tick-advance`, RT-2). The rest of the wait stays
//! random.

use crate::{handle::Member, state::shared::SharedState};
use cairn_core::replica::Input;
use std::time::Duration;
use tracing::info;

const POLL: Duration = Duration::from_millis(50);

impl Member {
    /// Skips most of the first wait for a leader. `fresh` says that this start made the member.
    pub async fn advance_ticks(&self, wanted: bool, fresh: bool) {
        let shared = &self.shared;
        let election_ticks = shared.options.election_ticks();
        let peer_timeout = shared.options.peer_timeouts().silence();
        let known = async {
            // A member that has data, but has applied nothing yet, knows no other member.
            while !shared.cluster.has_peers() && shared.cluster.view().members.is_empty() {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            _ = tokio::time::timeout(peer_timeout, known) => {}
            _ = shared.life.wait_ended() => return,
        }
        // A new view is published before its members are in the table of peers.
        let has_others = shared.cluster.view().members.iter().any(|member| member.id != shared.member_id.0);
        if !has_others && !shared.cluster.has_peers() {
            // A member that is alone starts an election at once.
            return log_ticks(
                shared,
                "started as single-node; fast-forwarding election ticks",
                election_ticks.saturating_sub(1),
            );
        }
        if !wanted {
            return info!("election-ticks" = election_ticks, "skipping initial election tick advance");
        }
        let connected = async {
            while shared.peers.counts().1 == 0 {
                tokio::time::sleep(POLL).await;
            }
        };
        tokio::select! {
            connected = tokio::time::timeout(peer_timeout, connected) => if connected.is_err() { return },
            _ = shared.life.wait_ended() => return,
        }
        let ticks = election_ticks.saturating_sub(if fresh { 1 } else { 2 });
        log_ticks(shared, "initialized peer connections; fast-forwarding election ticks", ticks);
        // A closed queue means that the member ends.
        shared.queues.replica.push(Input::FastForward { ticks: ticks as usize }.into()).ok();
    }
}

fn log_ticks(shared: &SharedState, message: &str, ticks: u64) {
    let options = &shared.options;
    info!(
        "local-member-id" = %shared.member_id,
        "forward-ticks" = ticks,
        "forward-duration" = format!("{}ms", ticks * options.heartbeat_ms),
        "election-ticks" = options.election_ticks(),
        "{message}"
    );
}
