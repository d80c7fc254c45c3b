// SPDX-License-Identifier: Apache-2.0
//! Trust never goes back in time: the registry of a restored store takes over what other stores of its cluster know.
//!
//! Owns      which record of a CA is the newest, and how the records of keys combine.
//! Holds     1. a key that any store has revoked is revoked, and so is the key of every machine;
//!           2. the settings stay those of the restored store.
//! Never     chooses the CA: the caller names those whose private keys the new cluster has.

use super::{AuthorityRecord, KeyRecord, Registry, Revocation};
use cairn_mvcc::{Batch, OpError, SmallTree};
use std::collections::BTreeSet;

/// This file beside a store says that its cluster was replaced. It has the peer URL of the member that has signed that.
pub const REPLACED_FILE: &str = "replaced";

/// Returns the ids of the earlier CAs that finished rotations have ended. No restore may bring them back.
pub fn rotated_out(authority: &AuthorityRecord) -> impl Iterator<Item = &String> {
    authority.dropped.iter().filter(|id| !authority.displaced.contains(id) && !authority.aborted.contains(id))
}

/// Returns the registry of a single founder that has the CAs `held_ids`, and the data of `restored`.
pub fn inherit_trust(restored: &Registry, others: &[&Registry], held_ids: &[String]) -> Registry {
    let mut merged = restored.clone();
    if let Some(newest) = newest_of(restored, others, held_ids).filter(|newest| *newest != restored) {
        merged.follow(newest);
    }
    for (id, key) in others.iter().flat_map(|other| &other.keys) {
        let is_final = key.is_revoked() && !key.is_suspended();
        let known = merged.keys.get(id);
        // If a cluster has removed a machine, its key stays marked as removed, so `doctor` does not look for it.
        let is_weaker =
            |known: &KeyRecord| matches!(known.revocation(), Revocation::None | Revocation::Refounded);
        if (is_final && known.is_none_or(is_weaker)) || (key.is_of_machine() && known.is_none()) {
            merged.keys.insert(id.clone(), key.clone());
        }
    }
    merged.refound(1);
    merged
}

/// Stores `new` in place of `present`, outside a WAL.
///
/// # Errors
/// If the store cannot be written.
pub fn write_registry(batch: &mut Batch<'_>, present: &Registry, new: &Registry) -> Result<(), OpError> {
    for (key, value) in new.writes_since(present) {
        match value {
            Some(value) => batch.small_put(SmallTree::Meta, &key, value)?,
            None => batch.small_delete(SmallTree::Meta, &key)?,
        }
    }
    Ok(())
}

/// Returns the registry that has come furthest with one of the held CAs. Of equal ones, it returns `restored`.
fn newest_of<'r>(
    restored: &'r Registry,
    others: &[&'r Registry],
    held_ids: &[String],
) -> Option<&'r Registry> {
    let all = others.iter().copied().chain([restored]);
    let with_ca = all.filter_map(|registry| Some((registry, registry.authority.as_ref()?)));
    let held = Vec::from_iter(with_ca.filter(|(_, authority)| held_ids.contains(&authority.id)));
    let is_dropped = |id: &String| held.iter().any(|(_, authority)| authority.dropped.contains(id));
    // Restores make branches, whose versions say little about each other. So the steps of a rotation come first.
    let progress = |(registry, authority): &&(&Registry, &AuthorityRecord)| {
        let phase = authority.next.as_ref().map(|next| (next.is_aborting, next.is_signing));
        (!is_dropped(&authority.id), authority.aborted.len(), phase, registry.version)
    };
    held.iter().max_by_key(progress).map(|(registry, _)| *registry)
}

impl Registry {
    /// Returns the keys that have replaced those of an `earlier` state, also through several rotations.
    pub fn successors_of(&self, earlier: &Registry) -> BTreeSet<String> {
        let successor = |id: &str| self.keys.get(id)?.successor();
        let mut found = BTreeSet::new();
        let mut pending = Vec::from_iter(earlier.keys.keys().filter_map(|id| successor(id)));
        while let Some(id) = pending.pop() {
            if found.insert(id.to_owned()) {
                pending.extend(successor(id));
            }
        }
        found
    }

    fn follow(&mut self, newest: &Registry) {
        let admits_unrecorded = self.authority.as_ref().is_none_or(|authority| authority.admits_unrecorded);
        let successors = newest.successors_of(self);
        for (id, key) in newest.keys.iter().filter(|(_, key)| !key.is_of_machine()) {
            if let Some(known) = self.keys.get_mut(id) {
                // It may have been renewed or replaced since.
                known.authority.clone_from(&key.authority);
                known.not_after_s = known.not_after_s.max(key.not_after_s);
                continue;
            }
            let mut later = key.clone();
            // A deleted user comes back with its roles, and a later key may be that of another user with its name.
            if !later.is_revoked() && !admits_unrecorded && !successors.contains(id) {
                later.set_revocation(Revocation::Refounded);
            }
            self.keys.insert(id.clone(), later);
        }
        let mut authority = newest.authority.clone().expect("only a registry with a CA is the newest");
        if let Some(earlier) = self.authority.take()
            && earlier.id != authority.id
            && !authority.dropped.contains(&earlier.id)
        {
            authority.displaced.push(earlier.id.clone());
            authority.dropped.insert(0, earlier.id);
        }
        self.authority = Some(authority);
        self.version = self.version.max(newest.version);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::NextAuthority;

    fn registry(version: u64, authority: AuthorityRecord, keys: &[(&str, Revocation)]) -> Registry {
        let record = |(id, revocation): &(&str, Revocation)| {
            let machine = if id.starts_with("peer") { "https://m" } else { "" };
            let key =
                KeyRecord { machine: machine.into(), revocation: *revocation as i32, ..KeyRecord::default() };
            (id.to_string(), key)
        };
        Registry {
            version,
            authority: Some(authority),
            keys: keys.iter().map(record).collect(),
            ..Registry::default()
        }
    }

    fn ca(id: &str) -> AuthorityRecord {
        AuthorityRecord { id: id.into(), ..AuthorityRecord::default() }
    }

    #[test]
    fn the_later_step_of_a_rotation_wins_whatever_the_versions_say() {
        let next = NextAuthority { id: "b".into(), is_signing: true, ..NextAuthority::default() };
        let aborting = NextAuthority { is_signing: false, is_aborting: true, ..next.clone() };
        let steps = [
            ca("a"),
            AuthorityRecord { next: Some(next), ..ca("a") },
            AuthorityRecord { next: Some(aborting), ..ca("a") },
            AuthorityRecord { aborted: vec!["b".into()], dropped: vec!["b".into()], ..ca("a") },
            AuthorityRecord { dropped: vec!["a".into(), "b".into()], ..ca("c") },
        ];
        let held = ["a", "c"].map(str::to_owned);
        for pair in steps.windows(2) {
            let earlier = registry(9, pair[0].clone(), &[]);
            let later = registry(1, pair[1].clone(), &[]);
            assert_eq!(inherit_trust(&earlier, &[&later], &held).authority, later.authority);
            assert_eq!(inherit_trust(&later, &[&earlier], &held).authority, later.authority);
        }
    }

    #[test]
    fn a_key_that_has_replaced_a_known_one_works_and_takes_that_along_when_it_is_revoked() {
        let restored = registry(1, ca("a"), &[("first", Revocation::None)]);
        let mut newest = registry(3, ca("a"), &[("third", Revocation::None), ("other", Revocation::None)]);
        newest.keys.insert("first".into(), KeyRecord::default().replaced_by("second"));
        newest.keys.insert("second".into(), KeyRecord::default().replaced_by("third"));
        let merged = inherit_trust(&restored, &[&newest], &["a".to_owned()]);
        let revoked =
            Vec::from_iter(merged.keys.iter().filter(|(_, key)| key.is_revoked()).map(|(id, _)| id));
        assert_eq!(revoked, ["other"]);
        assert_eq!(merged.with_predecessors("third"), ["third", "second", "first"]);
        assert_eq!(merged.with_predecessors("first"), ["first"]);
    }

    #[test]
    fn no_key_works_that_a_store_has_revoked_or_that_came_later() {
        use Revocation::{MemberRemoved, None, Operator, Refounded};
        let restored = registry(1, ca("a"), &[("kept", None), ("revoked", None), ("suspended", None)]);
        let newest =
            [("kept", None), ("later", None), ("suspended", Refounded), ("peer", None), ("peer-gone", None)];
        let newest = registry(3, ca("a"), &newest);
        let branch = [("revoked", Operator), ("unknown", Operator), ("peer-gone", MemberRemoved)];
        let branch = registry(2, ca("a"), &branch);
        let merged = inherit_trust(&restored, &[&newest, &branch], &["a".to_owned()]);
        let states = Vec::from_iter(merged.keys.iter().map(|(id, key)| (id.as_str(), key.revocation())));
        let expected = [
            ("kept", None),
            ("later", Refounded),
            ("peer", Refounded),
            ("peer-gone", MemberRemoved),
            ("revoked", Operator),
            ("suspended", None),
            ("unknown", Operator),
        ];
        assert_eq!(states, expected);
    }
}
