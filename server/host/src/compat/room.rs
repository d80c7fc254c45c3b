// SPDX-License-Identifier: Apache-2.0
//! The released handle on the memory for responses.
//!
//! Owns      its code.
//! Never     serves the daemon itself, except that the released fields `ApiState::room` and `Http2Server::room` hold an
//!           account as a [`Room`].

use crate::{
    memory::{Account, MemoryBudget, MemoryPool},
    net::transport::response_memory::ResponseShare,
};

/// The size of a default [`Room`].
pub const ROOM_BYTES: usize = 256 << 20;

/// A client's access to the pool for responses. The default one has a budget of its own, and may use all of it.
#[derive(Clone)]
pub struct Room(Account);

impl Default for Room {
    fn default() -> Room {
        Room(Account::unlimited(&MemoryBudget::with_pool_size(MemoryPool::Responses, ROOM_BYTES)))
    }
}

impl Room {
    pub fn new(account: Account) -> Room {
        Room(account)
    }

    pub fn account(&self) -> &Account {
        &self.0
    }

    pub fn try_take(&self, bytes: usize) -> Option<ResponseShare> {
        self.0.try_reserve_response(bytes)
    }

    pub async fn take(&self, bytes: usize) -> ResponseShare {
        self.0.reserve_response(bytes).await
    }

    pub fn is_wanted(&self) -> bool {
        self.0.blocks_responses()
    }

    pub fn is_ample(&self) -> bool {
        self.0.may_read_ahead()
    }

    pub fn taken(&self) -> usize {
        self.0.budget().used(MemoryPool::Responses)
    }
}
