// SPDX-License-Identifier: Apache-2.0
//! `cairnpb.Mirror/Step`: takes the steps of a live migration. The state validates a step when it applies it.

use crate::handle::Member;
use cairn_core::{
    Command, RpcError,
    mirror::{MirrorStatus, MirrorStep, StepRequest},
    registry::RegistryChange,
};
use prost::Message as _;

impl Member {
    /// Applies a step if the request has one. Returns where the cluster stands.
    pub async fn mirror(&self, request: StepRequest) -> Result<MirrorStatus, RpcError> {
        if matches!(request.step, Some(MirrorStep::Leap(_) | MirrorStep::Repeat(_) | MirrorStep::Part(_))) {
            self.check_quota(request.encoded_len() as u64).await?;
        }
        if request.step == Some(MirrorStep::Begin(())) && self.shared.cluster.registry().authority.is_some() {
            // A cluster of `cairn init` has the user root from its first day.
            self.shared.auth.check_root_now(&self.client).await?;
            self.shared
                .proposer
                .change_registry(self.client.id, RegistryChange::BeginMirror(request.source))
                .await?;
        } else if request.step.is_some() {
            self.shared.proposer.propose(&self.client, Command::Mirror(Box::new(request))).await?;
        } else {
            self.shared.linearizer.catch_up().await?;
            // No entry is applied, so nothing else checks the rights that have just arrived.
            self.shared.auth.check_root(&self.client).await?;
        }
        let stored =
            self.shared.reads.reader.stored().map_err(|error| self.shared.reads.rpc_error(error.into()))?;
        let auth = self.shared.auth.users.auth();
        // The sender compares these with the source's, to find out whether it must copy the users again.
        let (auth_enabled, auth_revision) = match &self.shared.cluster.registry().mirrored_users {
            Some(copied) => (copied.is_enabled, copied.revision),
            None => (auth.enabled(), auth.revision()),
        };
        Ok(MirrorStatus {
            mirror: self.shared.cluster.view().mirror,
            revision: stored.revision(),
            compact_revision: stored.compact_revision(),
            auth_revision,
            auth_enabled,
        })
    }
}
