// SPDX-License-Identifier: Apache-2.0
//! Carries the revocations of a machine's old stores into the cluster that `cairn init --from` makes there.
//!
//! Owns      the file `inherited-revocations` in `--pki-dir`, from the build of the store until the cluster has them.
//! Holds     1. the member serves no client before its cluster has them, also if `init` is interrupted;
//!           2. they apply only to the cluster for which they were written.
//! Never     chooses the keys: `init` does.

use super::membership::{MemberPki, PkiError};
use crate::security::{pki::PkiDir, tls::load::TlsError};
use cairn_core::registry::KeyRecord;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};
use tracing::warn;

const FILE: &str = "inherited-revocations";
const KEYS_PER_ENTRY_MAX: usize = 500;
const RETRY_PAUSE: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct InheritedRevocations {
    cluster_id: u64,
    /// The encoded record of each key, by its id.
    keys: BTreeMap<String, Vec<u8>>,
}

pub(crate) fn hand_over(
    pki: &PkiDir,
    cluster_id: u64,
    keys: BTreeMap<String, KeyRecord>,
) -> Result<(), TlsError> {
    if keys.is_empty() {
        return pki.remove(FILE);
    }
    let encode = |(id, mut key): (String, KeyRecord)| {
        // That member is not one of the new cluster.
        key.member_id = 0;
        (id, key.encode_to_vec())
    };
    pki.write_json(FILE, &InheritedRevocations { cluster_id, keys: keys.into_iter().map(encode).collect() })
}

/// Returns once the cluster has the revocations that were handed over, if there are any.
pub(crate) async fn take_over(pki: &MemberPki) {
    while let Err(error) = try_to_take_over(pki).await {
        warn!(%error, "cannot apply the file {FILE} in --pki-dir, so the member serves no clients yet");
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

async fn try_to_take_over(pki: &MemberPki) -> Result<(), PkiError> {
    if !pki.dir.file(FILE).exists() {
        return Ok(());
    }
    let inherited: InheritedRevocations = pki.with_files(|dir| dir.read_json(FILE)).await?;
    if inherited.cluster_id != pki.member.cluster_id().0 {
        return Ok(());
    }
    pki.member.catch_up().await?;
    let registry = pki.member.registry();
    let mut missing = Vec::new();
    for (id, bytes) in inherited.keys {
        let key = KeyRecord::decode(&bytes[..]).map_err(|error| TlsError::Unusable(error.to_string()))?;
        if !registry.keys.get(&id).is_some_and(KeyRecord::is_revoked) {
            missing.push((id, key));
        }
    }
    for keys in missing.chunks(KEYS_PER_ENTRY_MAX) {
        pki.record_keys(keys.to_vec()).await?;
    }
    Ok(pki.with_files(|dir| dir.remove(FILE)).await?)
}
