// SPDX-License-Identifier: Apache-2.0
//! The proof that an operator has replaced a cluster, by `cairn init --from`.
//!
//! Owns      its format, its signature, and the file in which each member of the new cluster keeps it.
//! Holds     1. only the peer key of a member of the replaced cluster signs it. That cluster's CA is not enough;
//!           2. it is in no store, so neither a backup nor a copy for staging has it;
//!           3. no member hands out a proof against its own cluster.
//! Never     stops a member: `daemon::replaced` does.

use super::ca_chain;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use cairn_core::registry::{AuthorityRecord, KeyRecord, Registry, Revocation};
use cairn_host::security::{
    pki::{PkiDir, authority::key_id, renewal::OwnCertificate},
    tls::load::TlsError,
};
use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The peer port serves the proofs here, also to a caller whose key is revoked.
pub(crate) const PROOFS_PATH: &str = "/members/replaced";
const PROOFS_FILE: &str = "replaces.json";
/// A cluster keeps the proofs against this many predecessors.
pub(crate) const PROOFS_MAX: usize = 8;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct ReplacementProof {
    /// The replaced cluster, in hexadecimal.
    pub cluster_id: String,
    /// Both are in Base64.
    public_key: String,
    signature: String,
}

/// The first words keep any other signature of the key, such as one in a TLS handshake, from passing as a proof.
fn signed_text(cluster_id: &str) -> String {
    format!("Cairn replacement proof 1: cluster {cluster_id} is replaced")
}

impl ReplacementProof {
    /// Signs for the cluster in which this machine last ran. Returns `None` if it was no member, or was removed.
    pub(crate) fn of_machine(pki: &PkiDir) -> Option<ReplacementProof> {
        let cluster_id = Some(pki.members().cluster_id).filter(|id| !id.is_empty() && pki.has_authority())?;
        let key = KeyPair::from_pem(&pki.read(&OwnCertificate::Peer.key_file()).ok()?).ok()?;
        ReplacementProof::sign(cluster_id, &key)
    }

    fn sign(cluster_id: String, key: &KeyPair) -> Option<ReplacementProof> {
        let signature = STANDARD.encode(key.sign(signed_text(&cluster_id).as_bytes()).ok()?);
        Some(ReplacementProof {
            cluster_id,
            public_key: STANDARD.encode(key.subject_public_key_info()),
            signature,
        })
    }

    /// Returns the record of the key that has signed, if this proof stops the cluster with this id and registry.
    pub(crate) fn verify<'r>(&self, cluster_id: &str, registry: &'r Registry) -> Option<&'r KeyRecord> {
        let record = registry.keys.get(&self.signer_for(cluster_id)?)?;
        (record.is_peer && record.member_id != 0 && !record.is_revoked()).then_some(record)
    }

    /// Returns the id of the key, if it has signed for this cluster.
    fn signer_for(&self, cluster_id: &str) -> Option<String> {
        let public_key = STANDARD.decode(&self.public_key).ok()?;
        let signature = STANDARD.decode(&self.signature).ok()?;
        let verifier = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, &public_key);
        verifier.verify(signed_text(cluster_id).as_bytes(), &signature).ok()?;
        Some(key_id(&public_key))
    }
}

/// Returns the proofs that this machine keeps, the newest first.
#[allow(clippy::disallowed_methods, reason = "async code calls it through a blocking thread")]
fn read_proofs(pki: &PkiDir) -> Result<Vec<ReplacementProof>, TlsError> {
    if pki.file(PROOFS_FILE).exists() { pki.read_json(PROOFS_FILE) } else { Ok(Vec::new()) }
}

/// Leaves out the proofs against one cluster. An operator who has gone back to it has withdrawn them.
pub(crate) fn read_proofs_except(pki: &PkiDir, cluster_id: &str) -> Result<Vec<ReplacementProof>, TlsError> {
    let mut proofs = read_proofs(pki)?;
    proofs.retain(|proof| proof.cluster_id != cluster_id);
    Ok(proofs)
}

pub(crate) fn write_proofs(pki: &PkiDir, proofs: &[ReplacementProof]) -> Result<(), TlsError> {
    if proofs.is_empty() { pki.remove(PROOFS_FILE) } else { pki.write_json(PROOFS_FILE, &proofs) }
}

/// The file in `--pki-dir` with the members of the cluster from which `cairn init --from` has made this one. It has those
/// that the new cluster's registry does not name, because their cluster had another CA or none.
pub(crate) const FORMER_MEMBERS_FILE: &str = "former-members";

/// The key is a peer URL.
pub(crate) type FormerMembers = BTreeMap<String, FormerMember>;

/// How to tell that member from another server at its URL.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FormerMember {
    /// A CA that the registry knows has issued its certificate.
    OfInit,
    /// It is etcd, or runs with etcd's flags.
    WithId(u64),
}

/// Returns the peer URLs of the members that a restore has ended, and that serve the clients of this CA or of one from
/// which it was rotated. No rotation leads from the CA of a source to that of its copy.
pub(crate) fn recorded_peer_urls(
    authority: &AuthorityRecord,
    keys: &BTreeMap<String, KeyRecord>,
) -> BTreeSet<String> {
    let next_id = authority.next.as_ref().map(|next| &next.id);
    let predecessors = ca_chain::predecessors(&authority.chain);
    let is_former_peer = |key: &&KeyRecord| {
        // Members that were lost during a rotation still serve the clients of the CA that an abort has kept.
        let shares_clients = key.authority == authority.id
            || Some(&key.authority) == next_id
            || predecessors.contains(&key.authority)
            || authority.aborted.contains(&key.authority);
        key.is_peer && key.revocation() == Revocation::Refounded && shares_clients
    };
    keys.values().filter(is_former_peer).map(|key| key.machine.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use cairn_core::registry::Revocation;
    use cairn_host::security::pki::renewal::{id_of, new_key};

    #[test]
    fn only_the_peer_key_of_a_present_member_stops_its_own_cluster() {
        let [key, other_key] = [(); 2].map(|()| new_key().expect("a key"));
        let sign = |id: &str, key| ReplacementProof::sign(id.to_owned(), key).expect("a proof");
        let record = |is_peer, member_id, revocation: Revocation| KeyRecord {
            is_peer,
            member_id,
            revocation: revocation.into(),
            ..Default::default()
        };
        let member = record(true, 1, Revocation::None);
        let renamed = ReplacementProof { cluster_id: "a".to_owned(), ..sign("b", &key) };
        let forged = ReplacementProof { signature: sign("a", &other_key).signature, ..sign("a", &key) };
        for (case, proof, record, stops) in [
            ("a member", sign("a", &key), member.clone(), true),
            ("a removed member", sign("a", &key), record(true, 1, Revocation::MemberRemoved), false),
            ("a machine that has not joined", sign("a", &key), record(true, 0, Revocation::None), false),
            ("a client key", sign("a", &key), record(false, 1, Revocation::None), false),
            ("an unknown key", sign("a", &other_key), member.clone(), false),
            ("the proof against another cluster", renamed, member.clone(), false),
            ("the signature of another key", forged, member, false),
        ] {
            let registry = Registry { keys: [(id_of(&key), record)].into(), ..Default::default() };
            assert_eq!(proof.verify("a", &registry).is_some(), stops, "{case}");
        }
    }
}
