// SPDX-License-Identifier: Apache-2.0
//! The HTTP headers of the peer protocol.
//!
//! Owns      the headers that name the cluster, the sender and the receiver, and those that describe the sender's
//!           build.
//! Never     checks a caller.

use cairn_core::{ClusterId, MemberId};

/// The headers with the cluster, the member that asks and the member that is asked, in hex.
pub(crate) const CLUSTER: &str = "x-etcd-cluster-id";
pub(crate) const FROM: &str = "x-server-from";
pub(crate) const TO: &str = "x-raft-to";
/// A header of the handshake. It says that the sender also names itself in plain requests.
pub(crate) const NAMES_ITSELF: &str = "x-cairn-names-itself";
/// A header of the handshake. It says that the sender can apply the entries about limits.
pub(crate) const KNOWS_LIMITS: &str = "x-cairn-knows-limits";
/// A header of the handshake. It says that the sender applies the entries about the id of a history.
pub(crate) const KNOWS_HISTORY: &str = "x-cairn-knows-history";
/// A header of the handshake. It says that the sender applies the entries about the registry.
pub(crate) const KNOWS_REGISTRY: &str = "x-cairn-knows-registry";
/// A header of the handshake. It says that the sender applies the entries that abort a CA rotation.
pub(crate) const KNOWS_ABORT: &str = "x-cairn-knows-rotation-abort";
/// A header of the handshake. It says that the sender applies the entries that name the target of a backup.
pub(crate) const KNOWS_TARGETS: &str = "x-cairn-knows-backup-targets";
/// A header of the handshake. It says that the sender can open a store of format 2, with compressed values.
pub(crate) const KNOWS_COMPRESSION: &str = "x-cairn-knows-compression";
/// A header of the handshake, with the sender's `--leader-priority`.
pub(crate) const LEADER_PRIORITY: &str = "x-cairn-leader-priority";
/// A header of the handshake. It says that the sender answers requests for callbacks in the response.
pub(crate) const CALLS_BACK: &str = "x-cairn-calls-back";
/// A header of the handshake. It says that the sender could not dial, and the receiver has opened this connection.
pub(crate) const IS_CALLBACK: &str = "x-cairn-is-callback";
/// A header of the handshake, with the sender's `MemberOptions::takeover_tag` if it has one.
pub(crate) const TAKEOVER_TAG: &str = "x-cairn-takeover";
/// A header of the response to the handshake. It says that the receiver upgrades a connection for entries.
pub(crate) const OFFERS_UPGRADE: &str = "x-cairn-offers-upgrade";
/// A header of forwarded requests, with a digest of the revocations that the sender has applied.
pub(crate) const REVOCATIONS: &str = "x-cairn-revocations";

/// The cluster, the sender and the receiver of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PeerIdentity {
    pub cluster: ClusterId,
    pub from: MemberId,
    pub to: MemberId,
}

impl PeerIdentity {
    /// Returns the headers that hold these names.
    pub(crate) fn headers(self) -> [(&'static str, String); 3] {
        [(CLUSTER, self.cluster.to_string()), (FROM, self.from.to_string()), (TO, self.to.to_string())]
    }
}
