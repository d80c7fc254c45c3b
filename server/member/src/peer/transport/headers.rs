// SPDX-License-Identifier: Apache-2.0
//! The HTTP headers of the peer protocol.

use cairn_core::{ClusterId, MemberId};

/// The headers with the cluster, the member that asks and the member that is asked, in hex.
pub(crate) const CLUSTER: &str = "x-etcd-cluster-id";
pub(crate) const FROM: &str = "x-server-from";
pub(crate) const TO: &str = "x-raft-to";
/// The headers of the handshake that tell a member of 0.4.0 what this build supports. It holds back whatever it has not
/// been told of. Without `knows-limits`, for example, it sends no entries while a limit exists.
pub(crate) const FEATURES: [&str; 7] = [
    "x-cairn-names-itself",
    "x-cairn-knows-limits",
    "x-cairn-knows-history",
    "x-cairn-knows-registry",
    "x-cairn-knows-rotation-abort",
    "x-cairn-knows-compression",
    SINCE_0_4,
];
/// 0.4.0 is the first release that sends this header, so a handshake without it comes from an older one.
pub(crate) const SINCE_0_4: &str = "x-cairn-knows-backup-targets";
/// A header of the handshake, with the sender's `--leader-priority`.
pub(crate) const LEADER_PRIORITY: &str = "x-cairn-leader-priority";
/// A header of the handshake. It says that the sender answers requests for callbacks in the response.
pub(crate) const CALLS_BACK: &str = "x-cairn-calls-back";
/// A header of the handshake. It says that the sender could not dial, and the receiver has opened this connection.
pub(crate) const IS_CALLBACK: &str = "x-cairn-is-callback";
/// A header of the handshake, with the sender's `MemberOptions::takeover_tag` if it has one.
pub(crate) const TAKEOVER_TAG: &str = "x-cairn-takeover";
/// A header of the response to the handshake. It says that the receiver upgrades a connection for entries.
/// 0.4.0 and later always send it, and no older release does.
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
