// SPDX-License-Identifier: Apache-2.0
//! What a machine remembers of the cluster from which `cairn init --from` has made its own.
//!
//! Owns      the file `former-members` in `--pki-dir`, and which keys of a registry name such members. The file has those
//!           that the new cluster's registry does not name, because their cluster had another CA or none.
//! Never     contacts those members: `daemon::replaced` does.

use super::ca_chain;
use cairn_core::registry::{AuthorityRecord, KeyRecord, Revocation};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) const FORMER_MEMBERS_FILE: &str = "former-members";

/// The key is a peer URL.
pub(crate) type FormerMembers = BTreeMap<String, FormerMember>;

/// How to tell that member from another server at its URL.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FormerMember {
    /// A CA that the registry knows has issued its certificate.
    OfInit,
    /// It is etcd, or runs with etcd's flags.
    WithId(u64),
}

/// Returns the peer URLs of the members that a restore has ended, and that serve the clients of this CA or of one from
/// which it was rotated. No rotation leads from the CA of a source to that of its copy.
pub(crate) fn recorded_peer_urls(
    authority: &AuthorityRecord,
    keys: &BTreeMap<String, KeyRecord>,
) -> BTreeSet<String> {
    let next_id = authority.next.as_ref().map(|next| &next.id);
    let predecessors = ca_chain::predecessors(&authority.chain);
    let is_former_peer = |key: &&KeyRecord| {
        // Members that were lost during a rotation still serve the clients of the CA that an abort has kept.
        let shares_clients = key.authority == authority.id
            || Some(&key.authority) == next_id
            || predecessors.contains(&key.authority)
            || authority.aborted.contains(&key.authority);
        key.is_peer && key.revocation() == Revocation::Refounded && shares_clients
    };
    keys.values().filter(is_former_peer).map(|key| key.machine.clone()).collect()
}
