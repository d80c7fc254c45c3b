// SPDX-License-Identifier: Apache-2.0
//! The choice between the users of a restore point and the newest known ones. Either may be the mistake.
//!
//! Holds     1. the losses show each difference between the result and a later state, whichever is chosen. They list
//!              the changes from the point to the newest state, and from that to each other one;
//!           2. authentication is on if it is on in any state, and root can then administer the cluster;
//!           3. the result has the highest revision, so no token of another state is valid in it, and no old store
//!              passes for a later one.
//! Never     puts a password hash into a difference.

use crate::loss::{Loss, UserDifference};
use cairn_common::syntax::escape_bytes;
use cairn_core::{auth::ROOT, mirror::UsersStep};
use cairn_proto::authpb::User;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The users and roles of a state that may be later than the restore point.
#[derive(Clone, Serialize, Deserialize)]
pub struct LaterUsers {
    /// Names the state for people.
    pub place: String,
    pub cluster_id: u64,
    #[serde(with = "crate::encoded")]
    pub users: UsersStep,
}

/// The users that a restored cluster gets, and what they lack of the other states.
pub struct UserChoice {
    pub users: UsersStep,
    pub losses: Vec<Loss>,
}

/// The states of the users that a plan knows of.
pub(crate) struct KnownUsers<'a> {
    pub point: &'a UsersStep,
    pub later: &'a [LaterUsers],
    /// The id of the source's cluster.
    pub cluster_id: u64,
}

impl KnownUsers<'_> {
    /// Chooses the newest users, or else those of the restore point.
    pub(crate) fn choose(&self, takes_newest: bool) -> UserChoice {
        let point = self.point;
        let of_source = LaterUsers { place: "the source".to_owned(), cluster_id: 0, users: point.clone() };
        let newest = self.newest_users().unwrap_or(&of_source);
        let mut losses = Vec::new();
        let differences = compare_users(point, &newest.users);
        if !differences.is_empty() {
            let place = newest.place.clone();
            losses.push(if takes_newest {
                Loss::OlderUsers { place, differences }
            } else {
                Loss::NewerUsers { place, differences }
            });
        }
        for other in self.later {
            let differences = self.changes_left_out(other, &newest.users);
            if !differences.is_empty() {
                let place = other.place.clone();
                losses.push(Loss::OtherUsers { place, newest: newest.place.clone(), differences });
            }
        }

        let states = || [&newest.users, point].into_iter().chain(self.later.iter().map(|later| &later.users));
        let enabled = states().any(|state| state.enabled);
        let revision = states().map(|state| state.revision).max().unwrap_or_default();
        if losses.is_empty() && enabled == point.enabled && revision == point.revision {
            return UserChoice { users: point.clone(), losses };
        }
        let kept = if takes_newest { &newest.users } else { point };
        let mut users = UsersStep { enabled, revision: revision + 1, ..kept.clone() };
        for other in states() {
            if enabled && !users.users.iter().any(is_administrator) {
                take_root(&mut users, other);
            }
        }
        UserChoice { users, losses }
    }

    /// Only the states of one cluster follow from each other. A store that an earlier restore has made counts more
    /// changes, but it may have undone some. So the source's own cluster comes first.
    fn newest_users(&self) -> Option<&LaterUsers> {
        let candidates = self.later.iter().filter(|later| later.users.revision >= self.point.revision);
        candidates.max_by_key(|later| (later.cluster_id == self.cluster_id, later.users.revision))
    }

    /// Returns what the `newest` users lack of another state.
    fn changes_left_out(&self, other: &LaterUsers, newest: &UsersStep) -> Vec<UserDifference> {
        if !self.is_superseded(other) {
            return compare_users(newest, &other.users);
        }
        if other.cluster_id != self.cluster_id || other.users.revision <= self.point.revision {
            return Vec::new();
        }
        // A reverted or cloned disk has the id of the source too, and may count more changes without having these.
        let kept = compare_users(self.point, newest);
        let mut changes = compare_users(self.point, &other.users);
        let since = compare_users(&other.users, newest);
        changes.retain(|change| match change {
            // Without these, nobody has more access.
            UserDifference::UserAdded { .. }
            | UserDifference::RoleAdded { .. }
            | UserDifference::RoleGranted { .. } => false,
            // Both states may have changed a role, each in its own way.
            UserDifference::PermissionsChanged { .. } => since.contains(change),
            _ => !kept.contains(change),
        });
        changes
    }

    /// Returns whether another state of the same cluster has more changes.
    fn is_superseded(&self, state: &LaterUsers) -> bool {
        let mut of_cluster = self.later.iter().filter(|other| other.cluster_id == state.cluster_id);
        of_cluster.any(|other| other.users.revision > state.users.revision)
    }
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

pub fn compare_users(older: &UsersStep, newer: &UsersStep) -> Vec<UserDifference> {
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
    use crate::{LossName, Plan, SourceEnd};

    const SOURCE: u64 = 1;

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

    /// Each later state has the id of its cluster.
    fn plan_of(point: &UsersStep, later: &[(u64, &UsersStep)]) -> Plan {
        let later_users = later.iter().map(|&(cluster_id, users)| LaterUsers {
            place: format!("store {cluster_id}"),
            cluster_id,
            users: users.clone(),
        });
        let end = SourceEnd { cluster_id: SOURCE, ..SourceEnd::default() };
        Plan { end, users: point.clone(), later_users: later_users.collect(), ..Plan::default() }
    }

    fn refusal(plan: &Plan, names: &[LossName]) -> String {
        plan.accept(names, "restore").err().expect("a loss is open").to_string()
    }

    #[test]
    fn the_operator_chooses_either_state_and_sees_each_difference() {
        let older = state(true, 5, &["alice:a:reader", "bob:leaked", "eve:e", "root:r:root"]);
        let newer = state(true, 9, &["alice:a", "bob:new", "root:r:root"]);
        let plan = plan_of(&older, &[(SOURCE, &newer)]);
        let text = refusal(&plan, &[]);
        let listed =
            "\n  user alice lost the role reader\n  user bob got another password\n  user eve was deleted\n";
        assert!(text.contains(listed), "{text}");
        let commands = Vec::from_iter(text.lines().filter(|line| line.starts_with("  restore")));
        assert_eq!(commands, ["  restore --accept-loss older-users", "  restore --accept-loss newer-users"]);
        for (name, kept) in [(LossName::NewerUsers, older), (LossName::OlderUsers, newer)] {
            let accepted = plan.accept(&[name], "restore").expect("it is named");
            assert_eq!(*accepted.users(), UsersStep { revision: 10, ..kept });
        }
    }

    #[test]
    fn an_earlier_restore_neither_hides_a_deletion_nor_passes_for_the_newest_state() {
        let point = state(false, 5, &["fired:f"]);
        let backup = state(false, 6, &["fired:f", "hired:h"]);
        let store = state(false, 7, &["hired:h"]);
        let restored = state(false, 8, &["fired:f"]);
        let plan = plan_of(&point, &[(SOURCE, &backup), (SOURCE, &store), (2, &restored)]);
        let text = refusal(&plan, &[]);
        for line in ["fired was deleted", "hired was added", "fired was added", "hired was deleted"] {
            assert_eq!(text.matches(line).count(), 1, "{line}: {text}");
        }
        assert!(text.contains("--accept-loss older-users,newer-users\n"), "{text}");
        assert!(refusal(&plan, &[LossName::OlderUsers]).contains("the users in store 2 are left out"));
        let accepted =
            plan.accept(&[LossName::OlderUsers, LossName::NewerUsers], "restore").expect("both are named");
        assert_eq!(*accepted.users(), UsersStep { revision: 9, ..store });
    }

    #[test]
    fn a_reverted_store_with_more_changes_hides_no_deletion_in_the_backup() {
        let point = state(false, 5, &["fired:f"]);
        let plan =
            plan_of(&point, &[(SOURCE, &state(false, 6, &[])), (SOURCE, &state(false, 7, &["fired:f"]))]);
        assert!(refusal(&plan, &[LossName::OlderUsers]).contains("user fired was deleted"));
    }

    #[test]
    fn a_later_cluster_with_fewer_changes_is_listed_and_supplies_no_users() {
        let point = state(false, 9, &["bob:leaked"]);
        let plan = plan_of(&point, &[(2, &state(false, 4, &["bob:new", "eve:e"]))]);
        assert!(refusal(&plan, &[LossName::OlderUsers]).contains("user bob got another password"));
        assert_eq!(plan.choose_users(true).users.users, point.users);
    }

    #[test]
    fn no_old_store_keeps_a_higher_revision_than_the_restored_users() {
        let choice =
            plan_of(&state(false, 5, &["a:a"]), &[(SOURCE, &state(false, 7, &["a:a"]))]).choose_users(false);
        assert!(choice.losses.is_empty() && choice.users.revision == 8);
    }

    #[test]
    fn authentication_stays_on_if_any_state_has_it_on() {
        let [off, on] = [false, true].map(|enabled| state(enabled, 3, &["root:r:root"]));
        let choice = plan_of(&off, &[(SOURCE, &on)]).choose_users(false);
        assert!(choice.users.enabled && choice.losses.is_empty());
        assert_eq!(plan_of(&on, &[(SOURCE, &off)]).choose_users(true).users, on);

        let without_root = plan_of(&state(false, 1, &[]), &[(SOURCE, &on)]).choose_users(false).users;
        assert_eq!((without_root.enabled, without_root.users), (true, on.users));
    }
}
