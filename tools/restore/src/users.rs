// SPDX-License-Identifier: Apache-2.0
//! The choice between the users of a restore point and the newest known ones. Either may be the mistake.
//!
//! Holds     1. authentication is on if it is on in either state, and root can then administer the cluster;
//!           2. no token of either state is valid in the result.
//! Never     puts a password hash into a difference.

use crate::loss::{Loss, LossName, UserDifference};
use cairn_common::syntax::escape_bytes;
use cairn_core::{
    auth::{Auth, ROOT},
    mirror::UsersStep,
};
use cairn_proto::authpb::User;
use std::collections::{BTreeMap, BTreeSet};

/// The users that a restored cluster gets.
pub struct UserChoice {
    pub users: UsersStep,
    /// It is `None` if only the switch for authentication differs.
    pub loss: Option<Loss>,
}

pub fn users_of(auth: &Auth) -> UsersStep {
    UsersStep {
        enabled: auth.enabled(),
        revision: auth.revision(),
        users: auth.users().cloned().collect(),
        roles: auth.roles().cloned().collect(),
    }
}

/// Returns `None` if the users of the point need no change. The `newer` state is taken only if the operator has given
/// up the `older` one, and not both.
pub fn choose_users(older: &UsersStep, newer: &UsersStep, accepted: &[LossName]) -> Option<UserChoice> {
    let differences = compare(older, newer);
    let enabled = older.enabled || newer.enabled;
    if differences.is_empty() && enabled == older.enabled {
        return None;
    }
    let takes_newer = accepted.contains(&LossName::OlderUsers) && !accepted.contains(&LossName::NewerUsers);
    let (kept, other) = if takes_newer { (newer, older) } else { (older, newer) };
    let mut users = UsersStep { enabled, revision: older.revision.max(newer.revision) + 1, ..kept.clone() };
    if enabled && !users.users.iter().any(is_administrator) {
        take_root(&mut users, other);
    }
    let loss = match (differences.is_empty(), takes_newer) {
        (true, _) => None,
        (false, true) => Some(Loss::OlderUsers { differences }),
        (false, false) => Some(Loss::NewerUsers { differences }),
    };
    Some(UserChoice { users, loss })
}

fn is_administrator(user: &User) -> bool {
    user.name == ROOT && user.roles.iter().any(|role| role == ROOT)
}

/// A state from before `auth enable` may lack root, and then nobody could log in.
fn take_root(users: &mut UsersStep, other: &UsersStep) {
    let Some(root) = other.users.iter().find(|user| is_administrator(user)) else { return };
    users.users.retain(|user| user.name != ROOT);
    users.users.push(root.clone());
    users.users.sort_by(|one, other| one.name.cmp(&other.name));
    if !users.roles.iter().any(|role| role.name == ROOT) {
        users.roles.extend(other.roles.iter().find(|role| role.name == ROOT).cloned());
        users.roles.sort_by(|one, other| one.name.cmp(&other.name));
    }
}

fn compare(older: &UsersStep, newer: &UsersStep) -> Vec<UserDifference> {
    let mut differences = Vec::new();
    for (user, pair) in pair_by_name(&older.users, &newer.users, |user| &user.name[..]) {
        match pair {
            [Some(older), Some(newer)] => compare_user(&user, older, newer, &mut differences),
            [Some(_), None] => differences.push(UserDifference::UserDeleted { user }),
            [None, _] => differences.push(UserDifference::UserAdded { user }),
        }
    }
    for (role, pair) in pair_by_name(&older.roles, &newer.roles, |role| &role.name[..]) {
        match pair {
            [Some(older), Some(newer)] if older == newer => {}
            [Some(_), Some(_)] => differences.push(UserDifference::PermissionsChanged { role }),
            [Some(_), None] => differences.push(UserDifference::RoleDeleted { role }),
            [None, _] => differences.push(UserDifference::RoleAdded { role }),
        }
    }
    differences
}

fn compare_user(name: &str, older: &User, newer: &User, differences: &mut Vec<UserDifference>) {
    if older.password != newer.password {
        differences.push(UserDifference::PasswordChanged { user: name.to_owned() });
    }
    let roles =
        |user: &User| BTreeSet::from_iter(user.roles.iter().map(|role| escape_bytes(role.as_bytes())));
    let (before, after) = (roles(older), roles(newer));
    for role in before.difference(&after) {
        differences.push(UserDifference::RoleRevoked { user: name.to_owned(), role: role.clone() });
    }
    for role in after.difference(&before) {
        differences.push(UserDifference::RoleGranted { user: name.to_owned(), role: role.clone() });
    }
}

/// Returns each printable name with its older and its newer record.
fn pair_by_name<'a, T>(
    older: &'a [T],
    newer: &'a [T],
    name_of: impl Fn(&T) -> &[u8],
) -> Vec<(String, [Option<&'a T>; 2])> {
    let mut pairs: BTreeMap<&[u8], [Option<&T>; 2]> = BTreeMap::new();
    for (side, records) in [older, newer].into_iter().enumerate() {
        for record in records {
            pairs.entry(name_of(record)).or_default()[side] = Some(record);
        }
    }
    pairs.into_iter().map(|(name, pair)| (escape_bytes(name), pair)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each user is `name:password:role`.
    fn state(enabled: bool, revision: u64, users: &[&str]) -> UsersStep {
        let user = |text: &&str| {
            let mut words = text.split(':').map(str::to_owned);
            let name = words.next().unwrap_or_default().into();
            let password = words.next().unwrap_or_default().into();
            User { name, password, roles: words.collect(), ..User::default() }
        };
        UsersStep { enabled, revision, users: users.iter().map(user).collect(), roles: Vec::new() }
    }

    #[test]
    fn the_operator_chooses_either_state_and_sees_each_difference() {
        let older = state(true, 5, &["alice:a:reader", "bob:leaked", "eve:e", "root:r:root"]);
        let newer = state(true, 9, &["alice:a", "bob:new", "root:r:root"]);
        let kept = choose_users(&older, &newer, &[]).expect("they differ");
        assert_eq!(kept.users, UsersStep { revision: 10, ..older.clone() });
        let text = kept.loss.expect("a loss").to_string();
        let listed =
            "\n  user alice lost the role reader\n  user bob got another password\n  user eve was deleted";
        assert!(text.ends_with(listed), "{text}");

        let taken = choose_users(&older, &newer, &[LossName::OlderUsers]).expect("they differ");
        assert_eq!(taken.users, UsersStep { revision: 10, ..newer });
        assert_eq!(taken.loss.map(|loss| loss.name()), Some(LossName::OlderUsers));
    }

    #[test]
    fn authentication_stays_on_if_either_state_has_it_on() {
        let [off, on] = [false, true].map(|enabled| state(enabled, 3, &["root:r:root"]));
        let choice = choose_users(&off, &on, &[]).expect("the switch changes");
        assert!(choice.users.enabled && choice.loss.is_none());
        assert!(choose_users(&on, &off, &[LossName::OlderUsers]).is_none());

        let without_root = choose_users(&state(false, 1, &[]), &on, &[]).expect("they differ").users;
        assert_eq!((without_root.enabled, without_root.users), (true, on.users));
    }
}
