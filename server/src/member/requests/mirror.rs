// SPDX-License-Identifier: Apache-2.0
//! `cairnpb.Mirror/Step`: takes the steps of a live migration.
//!
//! Owns      the path of a step through the member, and the status in its response.
//! Holds     steps that bring keys count against the quota like any write.
//! Never     judges a step: the state does, when it applies it.

use super::kv::KvHandler;
use crate::member::{ClientContext, RpcError};
use cairn_core::{
    Command,
    mirror::{MirrorStatus, MirrorStep, StepRequest},
};
use prost::Message as _;

impl KvHandler {
    /// Applies a step if the request has one. Returns where the cluster stands.
    pub async fn mirror(
        &self,
        client: &ClientContext,
        request: StepRequest,
    ) -> Result<MirrorStatus, RpcError> {
        if matches!(request.step, Some(MirrorStep::Leap(_) | MirrorStep::Repeat(_) | MirrorStep::Part(_))) {
            self.quota.check_quota(client, request.encoded_len() as u64).await?;
        }
        if request.step.is_some() {
            self.proposer.propose(client, Command::Mirror(Box::new(request))).await?;
        } else {
            self.linearizer.catch_up().await?;
            // No entry is applied, so nothing else checks the rights that have just arrived.
            self.auth.check_root(client).await?;
        }
        let stored = self.reads.reader.stored().map_err(|error| self.reads.rpc_error(error.into()))?;
        let auth = self.auth.users.auth();
        Ok(MirrorStatus {
            mirror: self.cluster.view().mirror,
            revision: stored.revision(),
            compact_revision: stored.compact_revision(),
            auth_revision: auth.revision(),
            auth_enabled: auth.enabled(),
        })
    }
}
