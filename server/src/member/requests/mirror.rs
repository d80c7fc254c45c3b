// SPDX-License-Identifier: Apache-2.0
//! `cairnpb.Mirror/Step`: takes the steps of a live migration.
//!
//! Owns      the path of a step through the member, and the standing that answers it.
//! Holds     steps that bring keys count against the quota like any write.
//! Never     judges a step: the state does, when it applies it.

use crate::member::{Member, RpcError};
use cairn_core::{
    Command,
    mirror::{MirrorStatus, MirrorStep, StepRequest},
};
use prost::Message as _;

impl Member {
    /// Applies a step if the request has one. Returns where the cluster stands.
    pub async fn mirror(&self, request: StepRequest) -> Result<MirrorStatus, RpcError> {
        if matches!(request.step, Some(MirrorStep::Leap(_) | MirrorStep::Repeat(_) | MirrorStep::Part(_))) {
            self.check_quota(request.encoded_len() as u64).await?;
        }
        if request.step.is_some() {
            self.propose(Command::Mirror(Box::new(request))).await?;
        } else {
            self.catch_up().await?;
        }
        let stored = self.shared.reads.reader.stored().map_err(|error| self.error(error.into()))?;
        let auth = self.shared.auth.users.auth();
        Ok(MirrorStatus {
            mirror: self.shared.cluster().mirror,
            revision: stored.revision(),
            compact_revision: stored.compact_revision(),
            auth_revision: auth.revision(),
            auth_enabled: auth.enabled(),
        })
    }
}
