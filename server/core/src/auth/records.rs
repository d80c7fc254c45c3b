// SPDX-License-Identifier: Apache-2.0
//! Users, roles and the state of authentication as records, for code that copies them from one store to another.
//!
//! Owns      the list of all records, and how new ones are stored.
//! Never     checks a record: the store that it comes from did.

use super::{Auth, AuthRecord, ROLE_PREFIX, RecordWrite, STATE_KEY, USER_PREFIX};
use bytes::Bytes;
use cairn_proto::authpb::{Role, User};
use prost::Message as _;

impl Auth {
    /// Returns all users, sorted by name.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.users.values().map(|account| &account.user)
    }

    /// Returns all roles, sorted by name.
    pub fn roles(&self) -> impl Iterator<Item = &Role> {
        self.roles.values()
    }
}

/// Returns the record of the switch for authentication, and of the number of changes to users and roles.
pub fn state_record(enabled: bool, revision: u64) -> RecordWrite {
    RecordWrite {
        key: STATE_KEY.to_vec(),
        value: Some(AuthRecord { enabled, revision }.encode_to_vec().into()),
    }
}

pub fn user_record(user: &User) -> RecordWrite {
    RecordWrite { key: [USER_PREFIX, &user.name].concat(), value: Some(user.encode_to_vec().into()) }
}

pub fn role_record(role: &Role) -> RecordWrite {
    RecordWrite { key: [ROLE_PREFIX, &role.name].concat(), value: Some(role.encode_to_vec().into()) }
}

/// Returns the pairs of a whole tree of auth records.
pub fn all(enabled: bool, revision: u64, users: &[User], roles: &[Role]) -> Vec<(Bytes, Bytes)> {
    let records = users.iter().map(user_record).chain(roles.iter().map(role_record));
    let records = records.chain([state_record(enabled, revision)]);
    records.map(|RecordWrite { key, value }| (key.into(), value.unwrap_or_default())).collect()
}
