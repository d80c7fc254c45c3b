// SPDX-License-Identifier: Apache-2.0
//! The cluster's registry and its settings. The caller checks permissions, and validates certificates.

use crate::{handle::Member, settings::cluster::table::SettingValues};
use cairn_core::{
    RpcError,
    registry::{Registry, RegistryChange},
};
use std::sync::Arc;
use tokio::sync::watch;

impl Member {
    /// Returns the values of the cluster settings that are in effect on a member. They change before
    /// [`Member::watch_registry`] wakes.
    pub fn settings(&self) -> Arc<SettingValues> {
        self.shared.cluster.settings.current()
    }

    /// Returns the registry as it is applied here.
    pub fn registry(&self) -> Arc<Registry> {
        self.shared.cluster.registry()
    }

    /// Returns a receiver that also wakes when members or alarms change.
    pub fn watch_registry(&self) -> watch::Receiver<Arc<Registry>> {
        self.shared.cluster.watch_registry()
    }

    pub async fn change_registry(&self, change: RegistryChange) -> Result<(), RpcError> {
        self.shared.proposer.change_registry(self.client.id, change).await
    }

    pub fn request_bytes_max(&self) -> usize {
        self.shared.cluster.settings.request_bytes_max()
    }
}
