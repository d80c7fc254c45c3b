// SPDX-License-Identifier: Apache-2.0
//! The users of a mirror that had users of its own, as each cluster of `cairn init` has.
//!
//! Owns      how the source's users and roles join them, and which changes of users such a mirror takes.
//! Holds     1. authentication stays on, and root keeps the role root;
//!           2. of two users or roles with one name, the source's counts.
//! Never     writes to a store.

use crate::{
    auth::{Auth, ROOT, command::AuthCommand},
    mirror::UsersStep,
    registry::MirroredUsers,
};
use bytes::Bytes;
use std::collections::BTreeSet;

impl MirroredUsers {
    pub(super) fn of(source: &UsersStep) -> MirroredUsers {
        MirroredUsers {
            is_enabled: source.enabled,
            revision: source.revision,
            users: source.users.iter().map(|user| user.name.clone()).collect(),
            roles: source.roles.iter().map(|role| role.name.clone()).collect(),
        }
    }

    /// Returns whether a change leaves alone what the next copy would overwrite.
    pub(super) fn allows(&self, command: &AuthCommand) -> bool {
        let is_own = |copied: &[Bytes], name: &str| !copied.iter().any(|other| other == name);
        match command {
            AuthCommand::Disable(_) => false,
            AuthCommand::Enable(_)
            | AuthCommand::Authenticate(_)
            | AuthCommand::UserAdd(_)
            | AuthCommand::RoleAdd(_) => true,
            AuthCommand::UserDelete(r) => is_own(&self.users, &r.name),
            AuthCommand::UserChangePassword(r) => is_own(&self.users, &r.name),
            AuthCommand::UserGrantRole(r) => is_own(&self.users, &r.user),
            AuthCommand::UserRevokeRole(r) => is_own(&self.users, &r.name),
            AuthCommand::RoleDelete(r) => is_own(&self.roles, &r.role),
            AuthCommand::RoleGrantPermission(r) => is_own(&self.roles, &r.name),
            AuthCommand::RoleRevokePermission(r) => is_own(&self.roles, &r.role),
        }
    }

    /// Returns the users and roles of `present` that no copy has brought, together with those of the source.
    pub(super) fn merge_with(&self, present: &Auth, source: &UsersStep) -> UsersStep {
        let mut merged = source.clone();
        merged.enabled = true;
        merged.revision = present.revision().max(source.revision) + 1;
        // A source without authentication may have a root that is not root.
        merged.users.retain(|user| user.name != ROOT || user.roles.iter().any(|role| role == ROOT));
        let is_root = |name: &Bytes| name == ROOT;

        let mut taken = BTreeSet::from_iter(self.users.iter().filter(|name| !is_root(name)).cloned());
        taken.extend(merged.users.iter().map(|user| user.name.clone()));
        merged.users.extend(present.users().filter(|user| !taken.contains(&user.name)).cloned());

        let mut taken = BTreeSet::from_iter(self.roles.iter().filter(|name| !is_root(name)).cloned());
        taken.extend(merged.roles.iter().map(|role| role.name.clone()));
        merged.roles.extend(present.roles().filter(|role| !taken.contains(&role.name)).cloned());
        merged
    }
}
