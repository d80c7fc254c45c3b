// SPDX-License-Identifier: Apache-2.0
//! Takes the roles from the users of a new cluster, because a lost record may have revoked them.
//!
//! Owns      that change, and the list of the roles that each user had.
//! Holds     1. it depends only on the store, so all members of a new cluster make the same change;
//!           2. no token from before is valid afterwards.

use cairn_core::auth::{Auth, RecordWrite, records};
use cairn_core::mirror::UsersStep;
use cairn_mvcc::{Batch, SmallTree};
use cairn_proto::authpb::User;
use serde::Serialize;

use crate::bytes::escaped;
use crate::outcome::Outcome;
use crate::output::FactList;

/// More changes of users and roles than any lost WAL tail can hold.
const AUTH_REVISION_BUMP: u64 = 1_000_000_000;

/// A user, and the roles that it no longer has.
#[derive(Serialize)]
pub(crate) struct SuspendedUser {
    pub name: String,
    pub roles: Vec<String>,
}

impl SuspendedUser {
    pub(super) fn add_to(&self, facts: &mut FactList) {
        facts
            .add("roles taken", format!("from {}: {}", self.name, escaped(self.roles.join(", ").as_bytes())));
    }
}

/// The users of one state that lose their roles.
pub(crate) struct Suspension<'a> {
    pub auth: &'a Auth,
    /// The name of a user that keeps them.
    pub spared: Option<&'a [u8]>,
}

impl Suspension<'_> {
    fn affects(&self, user: &User) -> bool {
        !user.roles.is_empty() && self.spared != Some(&user.name[..])
    }

    fn users(&self) -> impl Iterator<Item = &User> {
        self.auth.users().filter(|user| self.affects(user))
    }

    /// Returns the users and roles that [`Suspension::apply`] leaves.
    pub(super) fn result(&self) -> UsersStep {
        let mut state = UsersStep::from(self.auth);
        state.revision += AUTH_REVISION_BUMP;
        for user in state.users.iter_mut().filter(|user| self.affects(user)) {
            user.roles.clear();
        }
        state
    }

    pub(super) fn list(&self) -> Vec<SuspendedUser> {
        self.users()
            .map(|user| SuspendedUser { name: escaped(&user.name), roles: user.roles.clone() })
            .collect()
    }

    /// Takes the roles, and turns authentication on or off.
    pub(super) fn apply(&self, batch: &mut Batch<'_>, is_enabled: bool) -> Outcome<()> {
        let users =
            self.users().map(|user| records::user_record(&User { roles: Vec::new(), ..user.clone() }));
        write_records(
            batch,
            users.chain([records::state_record(is_enabled, self.auth.revision() + AUTH_REVISION_BUMP)]),
        )
    }
}

pub(crate) fn write_records(
    batch: &mut Batch<'_>,
    writes: impl IntoIterator<Item = RecordWrite>,
) -> Outcome<()> {
    for RecordWrite { key, value } in writes {
        batch.small_put(SmallTree::Auth, &key, value.expect("a record has a value"))?;
    }
    Ok(())
}
