// SPDX-License-Identifier: Apache-2.0
//! Writes the CA and the revocations that this machine's old stores know into the store that `cairn init --from` has built.
//!
//! Never     decides what is newer: `cairn_core::registry` does.

use super::{error::SetupError, stores};
use cairn_common::text::shell_word;
use cairn_core::{
    registry::{Registry, Revocation, inherit_trust, write_registry},
    stored::edit_new_store,
};
use cairn_host::security::pki::{PkiDir, authority::NEW_MARK_FILE};
use cairn_restore::OldStores;
use std::{io, path::Path};

/// Returns `restored` with what the old stores know. `held_ids` are the CAs of the new cluster.
pub(super) fn merge(restored: &Registry, old_stores: &OldStores, held_ids: &[String]) -> Registry {
    let mut stores = Vec::from_iter(old_stores.summaries());
    stores.sort_by_key(|store| store.revision);
    inherit_trust(restored, &Vec::from_iter(stores.into_iter().map(|store| &store.registry)), held_ids)
}

/// Adds what the old stores know to the registry in `stage`.
pub(super) fn inherit(
    stage: &Path,
    restored: &Registry,
    old_stores: &OldStores,
    held_ids: &[String],
) -> Result<(), SetupError> {
    let merged = merge(restored, old_stores, held_ids);
    warn_of_rotation(&merged, held_ids);
    if merged == *restored {
        return Ok(());
    }
    let failed =
        |reason: String| SetupError::io("record the revocations of the old stores")(io::Error::other(reason));
    edit_new_store(&stage.join("member"), |batch| write_registry(batch, restored, &merged))
        .map_err(|error| failed(error.to_string()))?;
    if stores::read(stage)?.is_none_or(|store| store.registry != merged) {
        return Err(failed("the new store does not have them".to_owned()));
    }
    report(restored, &merged);
    Ok(())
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
