// SPDX-License-Identifier: Apache-2.0
//! The origin of a call, as the load statistics and the audit log name it.

use cairn_proto::policy::{Rpc, Wait};
use std::sync::Arc;

/// The user, the address and the method of a call.
#[derive(Clone)]
pub(crate) struct CallOrigin {
    /// `None` without authentication, and empty for a caller that is not known.
    pub user: Option<Arc<str>>,
    pub address: Arc<str>,
    pub rpc: Rpc,
}

impl CallOrigin {
    /// Returns the method without its package, such as `KV/Put`.
    pub(crate) fn method_name(&self) -> &'static str {
        self.rpc.method().path.rsplit('.').next().expect("a split has a part")
    }

    pub(crate) fn user_name(&self) -> &str {
        self.user.as_deref().unwrap_or_default()
    }

    pub(crate) fn is_unauthenticated(&self) -> bool {
        self.user.as_deref() == Some("")
    }

    /// Returns whether the method waits for other clients by design.
    pub(crate) fn waits_for_others(&self) -> bool {
        self.rpc.policy().wait == Wait::ForClients
    }
}
