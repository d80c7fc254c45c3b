// SPDX-License-Identifier: Apache-2.0
//! What this member says and accepts in a handshake.

use crate::{
    peer::transport::wire::{Hello, Welcome},
    settings::options::MemberOptions,
    state::shared::SharedState,
};
use cairn_core::MemberId;

/// Returns the largest size of a frame after the handshake.
pub(crate) fn frame_bytes_max(options: &MemberOptions) -> usize {
    2 * options.max_request_bytes + (16 << 20)
}

pub(crate) fn make_welcome(shared: &SharedState, hello: &Hello) -> Welcome {
    let cluster_id = shared.cluster_id.0;
    let member_id = shared.member_id.0;
    Welcome { cluster_id, member_id, protocol: hello.protocol(), position: None }
}

pub(super) fn hello(shared: &SharedState, to: MemberId, transfer: u64) -> Hello {
    let peer_urls = shared.own_peer_urls();
    Hello { transfer, peer_urls, ..Hello::new(shared.cluster_id.0, shared.member_id.0, to.0) }
}
