// SPDX-License-Identifier: Apache-2.0
//! `cairnpb.Mirror/Step`: takes the steps of a live migration.
//!
//! Owns      the path of a step through the member, and the status in its response.
//! Holds     steps that bring keys count against the quota like any write.
//! Never     validates a step: the state does, when it applies it.

use super::kv::KvHandler;
use crate::types::ClientContext;
use cairn_core::{
    Command, RpcError,
    mirror::{MirrorStatus, MirrorStep, StepRequest},
    registry::RegistryChange,
};
use prost::Message as _;

impl KvHandler {
    /// Applies a step if the request has one. Returns where the cluster stands.
    pub(crate) async fn mirror(
        &self,
        client: &ClientContext,
        request: StepRequest,
    ) -> Result<MirrorStatus, RpcError> {
        if matches!(request.step, Some(MirrorStep::Leap(_) | MirrorStep::Repeat(_) | MirrorStep::Part(_))) {
            self.quota.check_quota(client, request.encoded_len() as u64).await?;
        }
        if request.step == Some(MirrorStep::Begin(())) && self.cluster.registry().authority.is_some() {
            // A cluster of `cairn init` has the user root from its first day.
            self.auth.check_root_now(client).await?;
            self.proposer.change_registry(client.id, RegistryChange::BeginMirror(request.source)).await?;
        } else if request.step.is_some() {
            self.proposer.propose(client, Command::Mirror(Box::new(request))).await?;
        } else {
            self.linearizer.catch_up().await?;
            // No entry is applied, so nothing else checks the rights that have just arrived.
            self.auth.check_root(client).await?;
        }
        let stored = self.reads.reader.stored().map_err(|error| self.reads.rpc_error(error.into()))?;
        let auth = self.auth.users.auth();
        // The sender compares these with the source's, to find out whether it must copy the users again.
        let (auth_enabled, auth_revision) = match &self.cluster.registry().mirrored_users {
            Some(copied) => (copied.is_enabled, copied.revision),
            None => (auth.enabled(), auth.revision()),
        };
        Ok(MirrorStatus {
            mirror: self.cluster.view().mirror,
            revision: stored.revision(),
            compact_revision: stored.compact_revision(),
            auth_revision,
            auth_enabled,
        })
    }
}
