// SPDX-License-Identifier: Apache-2.0
//! Users, roles and the state of authentication in an export.
//!
//! Owns      their form as JSON, and the checks of what an editor may have changed.
//! Holds     an import never makes a store that has authentication on and no administrator.
//! Never     sees a password: a store has only hashes.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_core::auth::{Auth, ROOT, records};
use cairn_proto::authpb;
use serde::{Deserialize, Serialize};

use crate::bytes::{base64, unbase64};
use cairn_common::text::counted;

/// The field `auth` in the head of an export.
#[derive(Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
pub(crate) struct AuthJson {
    enabled: bool,
    revision: u64,
    users: Vec<UserJson>,
    roles: Vec<RoleJson>,
}

#[derive(Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct UserJson {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    password_hash: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password_hash_base64: Option<String>,
    no_password: bool,
    roles: Vec<String>,
}

#[derive(Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct RoleJson {
    name: String,
    permissions: Vec<PermissionJson>,
}

#[derive(Serialize, Deserialize, Debug)]
#[serde(deny_unknown_fields)]
struct PermissionJson {
    /// The number of the type in etcd's API. A store may hold numbers that the API does not name.
    perm_type: i32,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_end: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    range_end_base64: Option<String>,
}

/// The stats that `export` and `import` report.
#[derive(Serialize, Clone, Copy, Default, Debug)]
pub(crate) struct AuthSummary {
    users: u64,
    roles: u64,
    auth_enabled: bool,
}

/// Why the field `auth` cannot be imported.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AuthError {
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{0}_base64 is no base64")]
    Base64(&'static str),
    #[error("the {kind} name {name:?} is empty or occurs twice")]
    Name { kind: &'static str, name: String },
    #[error("authentication is on, and no user root has the role root")]
    NoRoot,
}

impl AuthJson {
    /// Returns `None` for a store that has neither users nor roles.
    pub(crate) fn from_auth(auth: &Auth) -> Option<AuthJson> {
        let users: Vec<_> = auth.users().map(UserJson::from_user).collect();
        let roles: Vec<_> = auth.roles().map(RoleJson::from_role).collect();
        let is_used = !users.is_empty() || !roles.is_empty();
        is_used.then_some(AuthJson { enabled: auth.enabled(), revision: auth.revision(), users, roles })
    }

    pub(super) fn summary(&self) -> AuthSummary {
        AuthSummary {
            users: self.users.len() as u64,
            roles: self.roles.len() as u64,
            auth_enabled: self.enabled,
        }
    }

    /// Returns the pairs of the tree of auth records.
    pub(crate) fn into_records(self) -> Result<Vec<(Vec<u8>, Bytes)>, AuthError> {
        check_names("user", self.users.iter().map(|user| &user.name))?;
        check_names("role", self.roles.iter().map(|role| &role.name))?;
        let is_root = |user: &UserJson| user.name == ROOT && user.roles.iter().any(|role| role == ROOT);
        if self.enabled && !self.users.iter().any(is_root) {
            return Err(AuthError::NoRoot);
        }
        let users: Vec<_> = self.users.into_iter().map(UserJson::into_record).collect::<Result<_, _>>()?;
        let roles: Vec<_> = self.roles.into_iter().map(RoleJson::into_record).collect::<Result<_, _>>()?;
        let pairs = records::all(self.enabled, self.revision.max(1), &users, &roles);
        Ok(pairs.into_iter().map(|(key, value)| (key.to_vec(), value)).collect())
    }
}

impl AuthSummary {
    pub(super) fn describe(self) -> String {
        let state = if self.auth_enabled { "on" } else { "off" };
        format!("{}, {}; authentication is {state}", counted(self.users, "user"), counted(self.roles, "role"))
    }
}

impl UserJson {
    fn from_user(user: &authpb::User) -> UserJson {
        let (password_hash, password_hash_base64) = encode(&user.password);
        UserJson {
            name: String::from_utf8_lossy(&user.name).into_owned(),
            password_hash,
            password_hash_base64,
            no_password: user.options.as_ref().is_some_and(|options| options.no_password),
            roles: user.roles.clone(),
        }
    }

    fn into_record(mut self) -> Result<authpb::User, AuthError> {
        // A member searches this list by halves.
        self.roles.sort_unstable();
        self.roles.dedup();
        Ok(authpb::User {
            name: self.name.into(),
            password: decode("password_hash", self.password_hash, self.password_hash_base64)?,
            roles: self.roles,
            options: Some(authpb::UserAddOptions { no_password: self.no_password }),
        })
    }
}

impl RoleJson {
    fn from_role(role: &authpb::Role) -> RoleJson {
        let permissions = role.key_permission.iter().map(|permission| {
            let (key, key_base64) = encode(&permission.key);
            let (range_end, range_end_base64) = encode(&permission.range_end);
            PermissionJson { perm_type: permission.perm_type, key, key_base64, range_end, range_end_base64 }
        });
        RoleJson {
            name: String::from_utf8_lossy(&role.name).into_owned(),
            permissions: permissions.collect(),
        }
    }

    fn into_record(self) -> Result<authpb::Role, AuthError> {
        let permissions = self.permissions.into_iter().map(|permission| {
            Ok(authpb::Permission {
                perm_type: permission.perm_type,
                key: decode("key", permission.key, permission.key_base64)?,
                range_end: decode("range_end", permission.range_end, permission.range_end_base64)?,
            })
        });
        Ok(authpb::Role { name: self.name.into(), key_permission: permissions.collect::<Result<_, _>>()? })
    }
}

fn check_names<'n>(kind: &'static str, names: impl Iterator<Item = &'n String>) -> Result<(), AuthError> {
    let mut seen = BTreeSet::new();
    for name in names {
        let is_new = seen.insert(name);
        if name.is_empty() || !is_new {
            return Err(AuthError::Name { kind, name: name.clone() });
        }
    }
    Ok(())
}

/// Returns the bytes as text if they are UTF-8, and otherwise as base64.
fn encode(bytes: &[u8]) -> (Option<String>, Option<String>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(text.to_owned()), None),
        Err(_) => (None, Some(base64(bytes))),
    }
}

fn decode(field: &'static str, text: Option<String>, coded: Option<String>) -> Result<Bytes, AuthError> {
    match (text, coded) {
        (Some(text), _) => Ok(text.into()),
        (None, Some(coded)) => unbase64(&coded).map(Bytes::from).ok_or(AuthError::Base64(field)),
        (None, None) => Err(AuthError::Missing(field)),
    }
}
