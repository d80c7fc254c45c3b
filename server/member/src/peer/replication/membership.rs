// SPDX-License-Identifier: Apache-2.0
//! Follows the cluster as it is applied.
//!
//! Owns      the order in which a new view of the cluster is published, and the choice of the peers to dial.
//! Holds     a new peer is in the table before the watchers of the registry wake.
//! Never     proposes a change.

use super::dial;
use crate::{peer::table::PeerUrls, state::shared::SharedState};
use cairn_core::state::{State, members::is_learner};
use cairn_host::net::inline::InlineTask;
use std::sync::{Arc, atomic::Ordering};

/// Takes over the cluster as it was just applied.
pub(crate) fn update_cluster(shared: &Arc<SharedState>, state: &State) {
    let cluster = state.cluster();
    let own = cluster.members.get(shared.member_id.0);
    shared.raft.learns.store(own.is_some_and(is_learner), Ordering::Release);
    let ends_by_itself = cluster.alarms.until_room().next().is_some();
    let before = shared.cluster.replace_view(cluster.clone());
    shared.cluster.update_version(&before, cluster);
    shared.disk.quota.note_alarms(ends_by_itself);
    update_peers(shared);
    shared.cluster.publish_registry(state.registry(), state.last_applied().index.0);
}

/// Dials new peers, and stops dialing peers that left.
pub(crate) fn update_peers(shared: &Arc<SharedState>) {
    let farewell = shared.options.peer_timeouts().request();
    let dial = |peer, lane| InlineTask::new(dial::run(shared.clone(), peer, lane));
    shared.peers.update(|| wanted_peers(shared), farewell, dial);
}

/// Returns the other members of the cluster, and the peers that `PendingPeers` adds.
fn wanted_peers(shared: &SharedState) -> PeerUrls {
    let cluster = shared.cluster.view();
    let members = &cluster.members;
    let urls = |m: &cairn_proto::membershippb::Member| {
        m.raft_attributes.as_ref().map(|attributes| attributes.peer_urls.clone()).unwrap_or_default()
    };
    let mut wanted: PeerUrls = members.iter().map(|m| (m.id, urls(m))).collect();
    wanted.append(&mut shared.peers.pending.others(members, shared.member_id.0));
    wanted.remove(&shared.member_id.0);
    wanted
}
