// SPDX-License-Identifier: Apache-2.0
//! Users, roles and their permissions.
//!
//! Owns      the records of users and roles, whether authentication is on, and the auth revision.
//! Holds     1. a refused change changes nothing. An accepted change returns the records to store in the transaction
//!              of its entry;
//!           2. the auth revision only grows, by one for each change of AU-4;
//!           3. permissions follow from the records alone, so all members agree on them.
//! Never     hashes or compares a password: the proposer does. Here a hash is only bytes.

pub mod cell;
pub mod command;
pub mod needs;
pub mod records;
pub mod rights;
pub mod tokens;

use crate::{RpcError, scanned};
use bytes::Bytes;
use cairn_proto::{
    authpb::{Permission, Role, User, UserAddOptions, permission::Type},
    errors, etcdserverpb as pb,
};
use command::AuthCommand;
use needs::Grants;
use prost::Message;
use rights::Rights;
use rpds::{RedBlackTreeMapSync, RedBlackTreeSetSync};
use std::sync::{Arc, OnceLock};

/// The name of the user, and of the role, with all permissions.
pub const ROOT: &str = "root";

/// The sender of a request, and the auth revision at which the member identified the sender.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    pub user: Arc<str>,
    pub revision: u64,
}

/// The users, the roles, and whether authentication is on.
///
/// Each change is published as a clone, while requests in flight keep the one before. The maps are persistent, so a
/// clone copies nothing, and a change copies one path of a tree.
#[derive(Clone, Debug)]
pub struct Auth {
    enabled: bool,
    revision: u64,
    users: RedBlackTreeMapSync<String, Account>,
    roles: RedBlackTreeMapSync<String, Role>,
    /// A pair of names, role and user, for each role that a user has. It is derived from `users`.
    holders: RedBlackTreeSetSync<(String, String)>,
}

/// A user, and the permissions that follow from the records.
#[derive(Debug)]
struct Account {
    user: User,
    /// Computed at the first use.
    rights: OnceLock<Rights>,
}

/// A record to write to the tree of auth records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RecordWrite {
    pub key: Vec<u8>,
    /// `None` deletes the record.
    pub value: Option<Bytes>,
}

/// The result of a change.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct AuthChange {
    pub writes: Vec<RecordWrite>,
    /// The tokens that this change invalidates (AU-25).
    pub tokens: EndedTokens,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum EndedTokens {
    #[default]
    None,
    Of(String),
    All,
}

/// The stored form of the switch and the revision.
#[derive(Clone, PartialEq, Message)]
struct AuthRecord {
    #[prost(bool, tag = "1")]
    enabled: bool,
    #[prost(uint64, tag = "2")]
    revision: u64,
}

const STATE_KEY: &[u8] = b"state";
const USER_PREFIX: &[u8] = b"user/";
const ROLE_PREFIX: &[u8] = b"role/";

/// A stored record that this version cannot read.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct BadRecord(String);

impl Default for Auth {
    /// Returns the state of a fresh store (AU-4).
    fn default() -> Auth {
        Auth {
            enabled: false,
            revision: 1,
            users: RedBlackTreeMapSync::new_sync(),
            roles: RedBlackTreeMapSync::new_sync(),
            holders: RedBlackTreeSetSync::new_sync(),
        }
    }
}

impl Auth {
    /// Loads one stored record.
    ///
    /// # Errors
    /// If this version cannot read the record.
    pub fn restore(&mut self, key: &[u8], value: &Bytes) -> Result<(), BadRecord> {
        let bad = |e: prost::DecodeError| BadRecord(e.to_string());
        let name = |bytes: &[u8]| {
            String::from_utf8(bytes.to_vec()).map_err(|_| BadRecord("a name is not UTF-8".into()))
        };
        if key == STATE_KEY {
            let AuthRecord { enabled, revision } = AuthRecord::decode(value.clone()).map_err(bad)?;
            self.enabled = enabled;
            self.revision = revision;
        } else if let Some(user) = key.strip_prefix(USER_PREFIX) {
            let record = User::decode(value.clone()).map_err(bad)?;
            self.set_user(name(user)?, record);
        } else if let Some(role) = key.strip_prefix(ROLE_PREFIX) {
            let record = Role::decode(value.clone()).map_err(bad)?;
            self.roles.insert_mut(name(role)?, record);
        } else {
            return Err(BadRecord(format!("key {:?}", key.escape_ascii().to_string())));
        }
        Ok(())
    }

    pub fn enabled(&self) -> bool {
        self.enabled
    }

    pub fn revision(&self) -> u64 {
        self.revision
    }

    // ---- checks ----

    /// Returns what a sender may do with data (AU-20).
    pub fn grants(&self, by: Option<&Identity>) -> Grants<'_> {
        if !self.enabled {
            return Grants::Everything;
        }
        match by {
            None => Grants::Nothing(errors::USER_EMPTY),
            Some(by) if by.revision < self.revision => Grants::Nothing(errors::AUTH_OLD_REVISION),
            Some(by) => {
                self.rights_of(&by.user).map_or(Grants::Nothing(errors::PERMISSION_DENIED), Grants::Only)
            }
        }
    }

    /// Returns what a user may do now, no matter how long ago the user logged in.
    pub fn grants_now(&self, user: Option<&str>) -> Grants<'_> {
        if !self.enabled {
            return Grants::Everything;
        }
        match user {
            None => Grants::Nothing(errors::USER_EMPTY),
            Some(user) => {
                self.rights_of(user).map_or(Grants::Nothing(errors::PERMISSION_DENIED), Grants::Only)
            }
        }
    }

    fn rights_of(&self, user: &str) -> Option<&Rights> {
        let account = self.users.get(user)?;
        Some(account.rights.get_or_init(|| {
            let roles = &account.user.roles;
            let held = roles.iter().filter_map(|role| self.roles.get(role));
            let root = roles.iter().any(|role| role == ROOT);
            Rights::from_permissions(root, held.flat_map(|role| &role.key_permission))
        }))
    }

    /// Checks that the request has a known sender. Every known sender may do these things.
    pub fn check_known(&self, by: Option<&Identity>) -> Result<(), RpcError> {
        if self.enabled && by.is_none() { Err(errors::USER_EMPTY) } else { Ok(()) }
    }

    /// Checks for role root, which this request needs (AU-19).
    pub fn check_root(&self, by: Option<&Identity>) -> Result<(), RpcError> {
        if !self.enabled {
            return Ok(());
        }
        let Some(by) = by.filter(|by| !by.user.is_empty()) else { return Err(errors::USER_EMPTY) };
        let account = self.users.get(&*by.user).ok_or(errors::USER_NOT_FOUND)?;
        if account.user.roles.iter().any(|role| role == ROOT) {
            Ok(())
        } else {
            Err(errors::PERMISSION_DENIED)
        }
    }

    /// Returns the hash to compare with the user's password (AU-24), or `None` if the user does not exist.
    pub fn password_hash(&self, user: &str) -> Result<Option<Bytes>, RpcError> {
        if !self.enabled {
            return Err(errors::AUTH_NOT_ENABLED);
        }
        match self.users.get(user) {
            None => Ok(None),
            Some(account) if has_no_password(&account.user) => Err(errors::NO_PASSWORD_USER),
            Some(account) => Ok(Some(account.user.password.clone())),
        }
    }

    pub fn has_user(&self, user: &str) -> bool {
        self.users.contains_key(user)
    }

    /// Checks that an entry may issue a token for this user. The proposer compared the password before it proposed
    /// the entry.
    pub(crate) fn check_issue(&self, user: &str) -> Result<(), RpcError> {
        match self.password_hash(user) {
            Ok(Some(_)) => Ok(()),
            Ok(None) | Err(errors::NO_PASSWORD_USER) => Err(errors::AUTH_FAILED),
            Err(off) => Err(off),
        }
    }

    // ---- queries ----

    /// Returns the roles of a user, sorted (AU-11). Users may ask about themselves.
    pub fn user_get(&self, by: Option<&Identity>, name: &str) -> Result<Vec<String>, RpcError> {
        let own = by.map_or("", |by| &*by.user) == name;
        self.check_root(by).or_else(|error| if own { Ok(()) } else { Err(error) })?;
        Ok(self.user(name)?.user.roles.clone())
    }

    pub fn user_list(&self, by: Option<&Identity>) -> Result<Vec<String>, RpcError> {
        self.check_root(by)?;
        scanned::add(self.users.size());
        Ok(self.users.keys().cloned().collect())
    }

    /// Returns the permissions of a role (AU-14). Users may ask about their own roles.
    pub fn role_get(&self, by: Option<&Identity>, name: &str) -> Result<Vec<Permission>, RpcError> {
        let holds = || {
            let account = by.and_then(|by| self.users.get(&*by.user));
            account.is_some_and(|account| account.user.roles.iter().any(|role| role == name))
        };
        self.check_root(by).or_else(|error| if holds() { Ok(()) } else { Err(error) })?;
        let role = self.role(name)?;
        if name == ROOT {
            let everything = Permission {
                perm_type: Type::Readwrite as i32,
                key: Bytes::new(),
                range_end: Bytes::from_static(rights::OPEN),
            };
            return Ok(vec![everything]);
        }
        Ok(role.key_permission.clone())
    }

    pub fn role_list(&self, by: Option<&Identity>) -> Result<Vec<String>, RpcError> {
        self.check_root(by)?;
        scanned::add(self.roles.size());
        Ok(self.roles.keys().cloned().collect())
    }

    // ---- changes ----

    /// Applies a committed change on behalf of its sender.
    ///
    /// # Errors
    /// The refusal for the sender. A refused change changes nothing.
    pub fn apply(&mut self, by: Option<&Identity>, command: &AuthCommand) -> Result<AuthChange, RpcError> {
        if let AuthCommand::Authenticate(r) = command {
            return self.check_issue(&r.name).map(|()| AuthChange::default());
        }
        self.check_root(by)?;
        match command {
            AuthCommand::Enable(_) => self.enable(),
            AuthCommand::Disable(_) => Ok(self.disable()),
            AuthCommand::Authenticate(_) => unreachable!("answered above"),
            AuthCommand::UserAdd(r) => self.user_add(r),
            AuthCommand::UserDelete(r) => self.user_delete(&r.name),
            AuthCommand::UserChangePassword(r) => self.user_change_password(r),
            AuthCommand::UserGrantRole(r) => self.user_grant_role(r),
            AuthCommand::UserRevokeRole(r) => self.user_revoke_role(r),
            AuthCommand::RoleAdd(r) => self.role_add(&r.name),
            AuthCommand::RoleDelete(r) => self.role_delete(&r.role),
            AuthCommand::RoleGrantPermission(r) => self.role_grant_permission(r),
            AuthCommand::RoleRevokePermission(r) => self.role_revoke_permission(r),
        }
    }

    /// AU-1.
    fn enable(&mut self) -> Result<AuthChange, RpcError> {
        if self.enabled {
            return Ok(AuthChange::default());
        }
        let root = self.users.get(ROOT).ok_or(errors::ROOT_USER_NOT_EXIST)?;
        if !root.user.roles.iter().any(|role| role == ROOT) {
            return Err(errors::ROOT_ROLE_NOT_EXIST);
        }
        self.enabled = true;
        Ok(AuthChange { writes: vec![self.state_write()], tokens: EndedTokens::None })
    }

    /// AU-2.
    fn disable(&mut self) -> AuthChange {
        if !self.enabled {
            return AuthChange::default();
        }
        self.enabled = false;
        let change = self.bumped(Vec::new());
        AuthChange { tokens: EndedTokens::All, ..change }
    }

    /// AU-6.
    fn user_add(&mut self, r: &pb::AuthUserAddRequest) -> Result<AuthChange, RpcError> {
        if r.name.is_empty() {
            return Err(errors::USER_EMPTY);
        }
        if self.users.contains_key(&r.name) {
            return Err(errors::USER_ALREADY_EXIST);
        }
        let no_password = r.options.as_ref().is_some_and(|options| options.no_password);
        let password = if no_password { Bytes::new() } else { hash_of(&r.hashed_password)? };
        let user = User {
            name: r.name.clone().into(),
            password,
            roles: Vec::new(),
            options: Some(UserAddOptions { no_password }),
        };
        let write = self.put_user(user);
        Ok(self.bumped(vec![write]))
    }

    /// AU-8.
    fn user_delete(&mut self, name: &str) -> Result<AuthChange, RpcError> {
        if self.enabled && name == ROOT {
            return Err(errors::INVALID_AUTH_MGMT);
        }
        self.user(name)?;
        self.remove_user(name);
        let change = self.bumped(vec![RecordWrite { key: user_key(name), value: None }]);
        Ok(AuthChange { tokens: EndedTokens::Of(name.to_owned()), ..change })
    }

    /// AU-7.
    fn user_change_password(
        &mut self,
        r: &pb::AuthUserChangePasswordRequest,
    ) -> Result<AuthChange, RpcError> {
        let mut user = self.user(&r.name)?.user.clone();
        user.password = if has_no_password(&user) { Bytes::new() } else { hash_of(&r.hashed_password)? };
        let write = self.put_user(user);
        let change = self.bumped(vec![write]);
        Ok(AuthChange { tokens: EndedTokens::Of(r.name.clone()), ..change })
    }

    /// AU-9.
    fn user_grant_role(&mut self, r: &pb::AuthUserGrantRoleRequest) -> Result<AuthChange, RpcError> {
        let mut user = self.user(&r.user)?.user.clone();
        if r.role != ROOT && !self.roles.contains_key(&r.role) {
            return Err(errors::ROLE_NOT_FOUND);
        }
        match user.roles.binary_search(&r.role) {
            Ok(_) => return Ok(AuthChange::default()),
            Err(at) => user.roles.insert(at, r.role.clone()),
        }
        let write = self.put_user(user);
        Ok(self.bumped(vec![write]))
    }

    /// AU-10.
    fn user_revoke_role(&mut self, r: &pb::AuthUserRevokeRoleRequest) -> Result<AuthChange, RpcError> {
        if self.enabled && r.name == ROOT && r.role == ROOT {
            return Err(errors::INVALID_AUTH_MGMT);
        }
        let mut user = self.user(&r.name)?.user.clone();
        let at = user.roles.binary_search(&r.role).map_err(|_| errors::ROLE_NOT_GRANTED)?;
        user.roles.remove(at);
        let write = self.put_user(user);
        Ok(self.bumped(vec![write]))
    }

    /// AU-12.
    fn role_add(&mut self, name: &str) -> Result<AuthChange, RpcError> {
        if name.is_empty() {
            return Err(errors::ROLE_EMPTY);
        }
        if self.roles.contains_key(name) {
            return Err(errors::ROLE_ALREADY_EXIST);
        }
        let write = self.put_role(Role { name: name.to_owned().into(), key_permission: Vec::new() });
        Ok(self.bumped(vec![write]))
    }

    /// AU-13.
    fn role_delete(&mut self, name: &str) -> Result<AuthChange, RpcError> {
        if self.enabled && name == ROOT {
            return Err(errors::INVALID_AUTH_MGMT);
        }
        self.role(name)?;
        self.roles.remove_mut(name);
        let mut writes = vec![RecordWrite { key: role_key(name), value: None }];
        for mut user in self.holders(name) {
            user.roles.retain(|role| role != name);
            writes.push(self.put_user(user));
        }
        Ok(self.bumped(writes))
    }

    /// AU-15.
    fn role_grant_permission(
        &mut self,
        r: &pb::AuthRoleGrantPermissionRequest,
    ) -> Result<AuthChange, RpcError> {
        let granted = r.perm.as_ref().ok_or(errors::PERMISSION_NOT_GIVEN)?;
        if !rights::is_grantable(&granted.key, &granted.range_end) {
            return Err(errors::INVALID_AUTH_MGMT);
        }
        let mut role = self.role(&r.name)?.clone();
        let same = |held: &&mut Permission| held.key == granted.key && held.range_end == granted.range_end;
        match role.key_permission.iter_mut().find(same) {
            Some(held) => held.perm_type = granted.perm_type,
            None => {
                role.key_permission.push(granted.clone());
                role.key_permission.sort_by(|a, b| a.key.cmp(&b.key));
            }
        }
        let write = self.put_role(role);
        self.forget_rights(&r.name);
        Ok(self.bumped(vec![write]))
    }

    /// AU-16.
    fn role_revoke_permission(
        &mut self,
        r: &pb::AuthRoleRevokePermissionRequest,
    ) -> Result<AuthChange, RpcError> {
        let mut role = self.role(&r.role)?.clone();
        let before = role.key_permission.len();
        role.key_permission.retain(|held| held.key != r.key || held.range_end != r.range_end);
        if role.key_permission.len() == before {
            return Err(errors::PERMISSION_NOT_GRANTED);
        }
        let write = self.put_role(role);
        self.forget_rights(&r.role);
        Ok(self.bumped(vec![write]))
    }

    fn user(&self, name: &str) -> Result<&Account, RpcError> {
        self.users.get(name).ok_or(errors::USER_NOT_FOUND)
    }

    fn role(&self, name: &str) -> Result<&Role, RpcError> {
        self.roles.get(name).ok_or(errors::ROLE_NOT_FOUND)
    }

    /// Returns the users that have a role.
    fn holders(&self, role: &str) -> Vec<User> {
        let pairs = self.holders.range((role.to_owned(), String::new())..);
        let names = pairs.take_while(|(held, _)| held == role).map(|(_, user)| user);
        let users: Vec<User> = names.map(|name| self.users[name].user.clone()).collect();
        scanned::add(users.len());
        users
    }

    /// Drops the cached permissions of all users that have a role. The next use computes them again.
    fn forget_rights(&mut self, role: &str) {
        for user in self.holders(role) {
            self.set_user(String::from_utf8_lossy(&user.name).into_owned(), user);
        }
    }

    fn put_user(&mut self, user: User) -> RecordWrite {
        let name = String::from_utf8_lossy(&user.name).into_owned();
        let write = RecordWrite { key: user_key(&name), value: Some(user.encode_to_vec().into()) };
        self.set_user(name, user);
        write
    }

    fn set_user(&mut self, name: String, user: User) {
        let roles_before = self.users.get(&name).map_or(&[][..], |account| &account.user.roles);
        if roles_before != user.roles {
            self.remove_user(&name);
            for role in &user.roles {
                self.holders.insert_mut((role.clone(), name.clone()));
            }
        }
        self.users.insert_mut(name, Account { user, rights: OnceLock::new() });
    }

    fn remove_user(&mut self, name: &str) {
        let Some(account) = self.users.get(name) else { return };
        for role in &account.user.roles {
            self.holders.remove_mut(&(role.clone(), name.to_owned()));
        }
        self.users.remove_mut(name);
    }

    fn put_role(&mut self, role: Role) -> RecordWrite {
        let name = String::from_utf8_lossy(&role.name).into_owned();
        let write = RecordWrite { key: role_key(&name), value: Some(role.encode_to_vec().into()) };
        self.roles.insert_mut(name, role);
        write
    }

    fn bumped(&mut self, mut writes: Vec<RecordWrite>) -> AuthChange {
        self.revision += 1;
        writes.push(self.state_write());
        AuthChange { writes, tokens: EndedTokens::None }
    }

    fn state_write(&self) -> RecordWrite {
        let record = AuthRecord { enabled: self.enabled, revision: self.revision };
        RecordWrite { key: STATE_KEY.to_vec(), value: Some(record.encode_to_vec().into()) }
    }
}

fn has_no_password(user: &User) -> bool {
    user.options.as_ref().is_some_and(|options| options.no_password)
}

fn user_key(name: &str) -> Vec<u8> {
    [USER_PREFIX, name.as_bytes()].concat()
}

fn role_key(name: &str) -> Vec<u8> {
    [ROLE_PREFIX, name.as_bytes()].concat()
}

/// Decodes a hash from a request: base64 with padding. Returns etcd's error for other text.
fn hash_of(base64: &str) -> Result<Bytes, RpcError> {
    command::decode_base64(base64).map(Bytes::from).ok_or(errors::NO_PASSWORD_USER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_copies_no_other_user_of_a_published_clone() {
        let mut auth = Auth::default();
        let add = |auth: &mut Auth, name: &str| {
            auth.put_user(User { name: name.to_owned().into(), ..User::default() });
        };
        (0..1000).for_each(|number| add(&mut auth, &format!("user-{number}")));
        let published = auth.clone();
        add(&mut auth, "user-500");
        let is_copied = |name: &&String| !std::ptr::eq(&published.users[*name], &auth.users[*name]);
        assert_eq!(Vec::from_iter(published.users.keys().filter(is_copied)), ["user-500"]);
    }
}
