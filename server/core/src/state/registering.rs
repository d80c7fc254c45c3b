// SPDX-License-Identifier: Apache-2.0
//! Applies changes of the registry.
//!
//! Holds     a refused change has changed nothing.
//! Never     checks a permission: the member that proposes a change does, with permissions that are as fresh as the
//!           request.

use super::{
    ApplyResult, FatalError,
    applying::{ApplyError, BatchApplier},
};
use crate::{
    RpcError,
    registry::succession::write_registry,
    registry::{Registry, RegistryChange},
};
use bytes::Bytes;
use cairn_mvcc::{Batch, OpError};
use std::sync::Arc;

/// Returns the registry among the pairs of the tree of single values.
///
/// # Errors
/// [`FatalError::Stored`].
pub fn stored_registry(pairs: &[(Bytes, Bytes)]) -> Result<Registry, FatalError> {
    Registry::restore(pairs).map_err(|error| FatalError::Stored { what: "registry", why: error.to_string() })
}

/// Stores `new` in place of `present`. Returns whether they differ.
pub(super) fn replace(
    present: &mut Arc<Registry>,
    mut new: Registry,
    batch: &mut Batch<'_>,
) -> Result<bool, OpError> {
    if new == **present {
        return Ok(false);
    }
    new.version += 1;
    write_registry(batch, present, &new)?;
    *present = Arc::new(new);
    Ok(true)
}

fn apply(registry: &mut Registry, change: RegistryChange, member_ids: &[u64]) -> Result<(), RpcError> {
    match change {
        RegistryChange::Settings(change) => registry.change_settings(change),
        RegistryChange::RecordKeys(change) => registry.record_keys(change, member_ids)?,
        RegistryChange::RevokeKey(id) => registry.revoke_key(&id, member_ids)?,
        RegistryChange::AdoptAuthority(authority) => registry.adopt_authority(authority, member_ids),
        RegistryChange::BeginRotation(next) => registry.begin_rotation(next)?,
        RegistryChange::Progress(progress) => registry.note_progress(&progress),
        RegistryChange::Reconnect(()) => registry.request_reconnect()?,
        RegistryChange::FinishRotation(id) => registry.finish_rotation(&id, member_ids)?,
        RegistryChange::BeginAbort(id) => registry.begin_abort(&id)?,
        RegistryChange::Returned(progress) => registry.note_return(&progress),
        RegistryChange::FinishAbort(id) => registry.finish_abort(&id, member_ids)?,
        RegistryChange::BeginMirror(_) => unreachable!("it changes more than the registry"),
    }
    Ok(())
}

impl BatchApplier<'_, '_> {
    /// Applies an entry about the registry. A refusal is a normal result.
    pub(super) fn apply_registry_change(
        &mut self,
        change: RegistryChange,
    ) -> Result<Result<ApplyResult, RpcError>, FatalError> {
        if let RegistryChange::BeginMirror(source) = change {
            return ApplyError::split(self.begin_mirror_with_users(source).map(|()| ApplyResult::Done));
        }
        let mut new = Registry::clone(self.registry);
        if let Err(error) = apply(&mut new, change, &self.member_ids()) {
            return Ok(Err(error));
        }
        self.replace_registry(new)?;
        Ok(Ok(ApplyResult::Done))
    }

    pub(super) fn edit_registry(&mut self, edit: impl FnOnce(&mut Registry)) -> Result<(), OpError> {
        let mut new = Registry::clone(self.registry);
        edit(&mut new);
        self.replace_registry(new)
    }

    fn member_ids(&self) -> Vec<u64> {
        self.cluster.members.iter().map(|member| member.id).collect()
    }

    fn replace_registry(&mut self, mut new: Registry) -> Result<(), OpError> {
        new.advance_rotation(&self.member_ids());
        self.outcome_flags.cluster_changed |= replace(self.registry, new, self.batch)?;
        Ok(())
    }
}
