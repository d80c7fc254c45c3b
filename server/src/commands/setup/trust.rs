// SPDX-License-Identifier: Apache-2.0
//! Writes the CA, the revocations and the users that this machine's old stores know into the store that `cairn init --from` has built.
//!
//! Holds     every checkpoint that the member could start from has the change.
//! Never     decides what is newer: `cairn_core::registry` and `cairn_restore` do.

use super::{error::SetupError, old_stores::OldStores, stores::StoreIdentity};
use cairn_common::text::shell_word;
use cairn_core::{
    auth::records,
    mirror::UsersStep,
    registry::{Registry, Revocation, inherit_trust, write_registry},
};
use cairn_engine::{Db, Options, format::slot::SLOTS};
use cairn_host::security::pki::{PkiDir, authority::NEW_MARK_FILE};
use cairn_mvcc::{Batch, SCHEMA, SmallTree, Store};
use std::{error::Error, io, path::Path};

/// Adds what the old stores know to the registry in `stage`. `held_ids` are the CAs of the new cluster.
pub(super) fn inherit(
    stage: &Path,
    restored: &Registry,
    old_stores: &OldStores,
    held_ids: &[String],
) -> Result<(), SetupError> {
    let merged = inherit_trust(restored, &old_stores.registries(), held_ids);
    warn_of_rotation(&merged, held_ids);
    if merged == *restored {
        return Ok(());
    }
    let failed =
        |reason: String| SetupError::io("record the revocations of the old stores")(io::Error::other(reason));
    edit(stage, |batch| Ok(write_registry(batch, restored, &merged)?))
        .map_err(|error| failed(error.to_string()))?;
    if StoreIdentity::read(stage)?.is_none_or(|store| store.registry != merged) {
        return Err(failed("the new store does not have them".to_owned()));
    }
    report(restored, &merged);
    Ok(())
}

/// Replaces the `present` users and roles of the store in `stage`.
pub(super) fn replace_users(stage: &Path, present: &UsersStep, new: &UsersStep) -> Result<(), SetupError> {
    if present == new {
        return Ok(());
    }
    let pairs = |state: &UsersStep| records::all(state.enabled, state.revision, &state.users, &state.roles);
    let replace = |batch: &mut Batch<'_>| {
        for (key, _) in pairs(present) {
            batch.small_delete(SmallTree::Auth, &key)?;
        }
        for (key, value) in pairs(new) {
            batch.small_put(SmallTree::Auth, &key, value)?;
        }
        Ok(())
    };
    edit(stage, replace)
        .map_err(|error| SetupError::io("record the users")(io::Error::other(error.to_string())))
}

/// Call this if the first store of a cluster has no record of the CA in `pki`.
pub(crate) fn warn_of_unrecorded(pki: &PkiDir) {
    if pki.has_authority() && !pki.file(NEW_MARK_FILE).exists() {
        eprintln!(
            "Warning: the new cluster has no record of the certificates that this CA has\n\
             issued. All of them work, also any that an earlier cluster has revoked.\n\
             To end that, run `cairnctl certificate rotate-ca`."
        );
    }
}

fn edit(
    stage: &Path,
    change: impl Fn(&mut Batch<'_>) -> Result<(), Box<dyn Error>>,
) -> Result<(), Box<dyn Error>> {
    let (db, _) = Db::open(&stage.join("member"), SCHEMA, Options::default())?;
    let meta = db.view().meta().clone();
    let mut store = Store::open(db.clone())?;
    for _ in 0..SLOTS {
        let mut batch = store.batch()?;
        change(&mut batch)?;
        batch.commit(meta.applied_index, meta.applied_term)?;
        db.checkpoint()?;
    }
    Ok(db.confirm()?)
}

fn report(restored: &Registry, merged: &Registry) {
    let is_changed =
        |id: &String, revocation| restored.keys.get(id).map(|key| key.revocation()) != Some(revocation);
    for (id, key) in merged.keys.iter().filter(|(_, key)| key.is_revoked() && !key.is_of_machine()) {
        let name = shell_word(&key.name);
        match key.revocation() {
            revocation if !is_changed(id, revocation) => {}
            Revocation::Refounded => {
                eprintln!("The key {id} of {name} is newer than the source, so it is revoked.")
            }
            _ => eprintln!("An old store here has revoked the key {id} of {name}. It stays revoked."),
        }
    }
}

fn warn_of_rotation(merged: &Registry, held_ids: &[String]) {
    let Some(authority) = &merged.authority else { return };
    let is_unknown = |id: &String| *id != authority.id && !authority.dropped.contains(id);
    // With another CA than the recorded one, the member discards the recorded rotation.
    let keeps_ca = held_ids.contains(&authority.id);
    let next = authority.next.as_ref().filter(|_| keeps_ca);
    let cause = match next {
        Some(next) if held_ids.contains(&next.id) => {
            return eprintln!("A CA rotation was under way. `cairnctl doctor` tells how to end it.");
        }
        Some(_) => "a CA rotation was under way, and the key of its new CA is not here",
        None if held_ids.len() > 1 && held_ids.iter().any(is_unknown) => {
            "no store here knows of the unfinished CA rotation, so it is discarded"
        }
        None => return,
    };
    eprintln!("Warning: {cause}.\nClients that were renewed during it need new certificates.");
}
