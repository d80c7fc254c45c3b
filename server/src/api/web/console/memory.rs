// SPDX-License-Identifier: Apache-2.0
//! The memory of a page, from its first call until the client has read it.
//!
//! Owns      the largest sizes of what a page has fetched, and of what is made from that.
//! Holds     1. a page reserves from the pool for requests before it fetches anything, and from the pool for responses
//!              before it is rendered. So the budget bounds the number of pages that are under way;
//!           2. a page makes no call once it has [`RenderMemory`], because the call would wait for the same pool.
//! Never     counts the finished page: `text::counted` does, before the task waits for anything.

use super::LocalClient;
use cairn_host::memory::{MemoryPool, Reservation};

/// The lines of a value and of its difference, with a part for each byte, and the page with a tag around each part.
const RENDER_BYTES_MAX: usize = 12 << 20;
/// A page fetches a value and the one before it. Facts and the levels of the tree are smaller.
const VALUES_MAX: usize = 2;

/// Waits until the page may fetch its data. The client keeps the reservation until it is dropped.
pub(super) async fn reserve_fetched(client: &mut LocalClient) {
    let bytes = VALUES_MAX * client.api.request_bytes_max();
    client.prepay(bytes).await;
}

/// The proof that a page may be rendered.
pub(super) struct RenderMemory {
    _reservation: Reservation,
}

impl RenderMemory {
    pub(super) async fn reserve(client: &LocalClient) -> RenderMemory {
        RenderMemory { _reservation: client.account().reserve(MemoryPool::Responses, RENDER_BYTES_MAX).await }
    }
}
