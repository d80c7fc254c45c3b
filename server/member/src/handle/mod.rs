// SPDX-License-Identifier: Apache-2.0
//! The handle of a running member. Each feature adds its methods to it, in its own file.

mod lifecycle;
pub mod offline;
mod start;

use crate::{
    state::shared::SharedState,
    types::{Caller, ClientContext},
};
use cairn_core::{ClusterId, MemberId, admission::ClientId};
use std::sync::Arc;

/// A running member, and the client for which this handle works. Clones share the member.
#[derive(Clone)]
pub struct Member {
    pub(crate) shared: Arc<SharedState>,
    pub(crate) client: ClientContext,
}

impl Member {
    pub(crate) fn new(shared: Arc<SharedState>) -> Member {
        Member { shared, client: ClientContext::default() }
    }

    /// Returns a handle of the same member for another caller.
    pub fn called_by(&self, caller: Caller) -> Member {
        Member { shared: self.shared.clone(), client: ClientContext { caller, id: self.client.id } }
    }

    /// Lets the requests of this handle wait in the queues of a client.
    pub fn for_client(mut self, id: ClientId) -> Member {
        self.client.id = id;
        self
    }

    pub fn member_id(&self) -> MemberId {
        self.shared.member_id
    }

    pub fn cluster_id(&self) -> ClusterId {
        self.shared.cluster_id
    }
}
