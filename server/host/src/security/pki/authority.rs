// SPDX-License-Identifier: Apache-2.0
//! A certificate authority (CA), and the CAs in the directory of `--pki-dir`.
//!
//! That directory has their certificates in `ca.pem`, and their keys in `ca.key`. During a rotation each file has two.
//! The one that clients have known longest comes first.
//!
//! Owns      the content of these two files, and the ids of CAs and keys.
//! Holds     1. after an interruption between the two files, a CA that the cluster uses still has its key;
//!           2. a certificate without a key here is the operator's, and stays;
//!           3. no join token stays valid after the CA that it pins is removed.
//! Never     decides when a CA is added or removed: the registry does.

pub use super::ca_files::{CERTIFICATES_FILE, KEYS_FILE, NEW_MARK_FILE};
use super::{PkiDir, ca_files::CaFiles, params};
use crate::security::tls::load::TlsError;
use base64::{Engine as _, engine::general_purpose::STANDARD};
use cairn_core::registry::authority_id;
use cairn_tls::x509::{self, CertificateInfo};
use rcgen::{CertificateParams, Issuer, KeyPair, PublicKeyData};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{collections::HashSet, time::SystemTime};
use x509_parser::prelude::{FromDer as _, X509Certificate};
use zeroize::Zeroizing;

/// Each attempt to begin a rotation adds a key.
const KEYS_MAX: usize = 8;
const PEM_COLUMNS: usize = 64;

/// Returns the id of a SubjectPublicKeyInfo.
pub fn key_id(public_key: &[u8]) -> String {
    format!("{:.32x}", Sha256::digest(public_key))
}

/// The content of both files.
#[derive(Serialize, Deserialize)]
pub struct AuthorityPem {
    certificate: String,
    key: String,
}

/// A CA that can sign: that of a cluster, of `cairn cert`, or of a Helm release.
pub struct Authority {
    pub id: String,
    pub certificate: CertificateDer<'static>,
    key: KeyPair,
}

pub fn pem_of(certificate: &[u8]) -> String {
    let text = STANDARD.encode(certificate);
    let lines = Vec::from_iter(text.as_bytes().chunks(PEM_COLUMNS).map(String::from_utf8_lossy));
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}

fn certificates_in(pem: &str) -> Vec<CertificateDer<'static>> {
    CertificateDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok).collect()
}

fn keys_in(pem: &str) -> Vec<KeyPair> {
    let keys = PrivateKeyDer::pem_slice_iter(pem.as_bytes()).map_while(Result::ok);
    keys.filter_map(|key| KeyPair::try_from(&key).ok()).collect()
}

fn id_of(certificate: &[u8]) -> Option<String> {
    x509::read(certificate).map(|facts| authority_id(&facts.subject))
}

impl Authority {
    /// Creates a CA for a cluster.
    pub fn generate() -> Result<Authority, TlsError> {
        let common_name = format!("Cairn authority {:08x}", fastrand::u32(..));
        Authority::self_signed(&params::cluster_authority(&common_name))
    }

    /// Creates a CA with a new key.
    pub fn self_signed(params: &CertificateParams) -> Result<Authority, TlsError> {
        let key = KeyPair::generate().map_err(params::unusable)?;
        let certificate = params.self_signed(&key).map_err(params::unusable)?.der().clone();
        Ok(Authority { id: id_of(&certificate).expect("it was just made"), certificate, key })
    }

    /// Joins the first certificate in `pem` with its key. Returns `None` if that certificate is missing or unusable.
    pub fn from_pem(pem: &str, key: KeyPair) -> Option<Authority> {
        let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
        let authority = Authority { id: id_of(&certificate)?, certificate, key };
        Issuer::from_ca_cert_der(&authority.certificate, &authority.key).ok()?;
        Some(authority)
    }

    /// Returns those of the certificates whose keys are among `keys`. Both are PEM.
    pub fn all_in(certificates: &str, keys: &str) -> Vec<Authority> {
        let mut keys = keys_in(keys);
        let mut with_key = |certificate: CertificateDer<'static>| {
            let public_key = x509::public_key(&certificate)?;
            let at = keys.iter().position(|key| key.subject_public_key_info() == public_key)?;
            Some(Authority { id: id_of(&certificate)?, certificate, key: keys.remove(at) })
        };
        certificates_in(certificates).into_iter().filter_map(&mut with_key).collect()
    }

    pub fn pem(&self) -> String {
        pem_of(&self.certificate)
    }

    pub fn key(&self) -> &KeyPair {
        &self.key
    }

    /// Returns the names and the expiry of its certificate.
    pub fn info(&self) -> CertificateInfo {
        x509::read(&self.certificate).expect("its id was read from it")
    }

    /// Returns a certificate in PEM.
    pub fn sign(&self, params: &CertificateParams, key: &impl PublicKeyData) -> Result<String, TlsError> {
        let issuer = self.issuer()?;
        Ok(params.signed_by(key, &issuer).map_err(params::unusable)?.pem())
    }

    /// Returns the signer for certificates and CRLs.
    ///
    /// # Errors
    /// If the subject repeats an attribute. rcgen keeps one value of each, so it would name another issuer.
    pub fn issuer(&self) -> Result<Issuer<'_, &KeyPair>, TlsError> {
        let certificate = self.parsed();
        let subject = certificate.subject();
        let types = HashSet::<_>::from_iter(subject.iter_attributes().map(|attribute| attribute.attr_type()));
        if types.len() < subject.iter_attributes().count() {
            return Err(TlsError::Unusable(format!(
                "the subject of the CA repeats an attribute ({subject}), so no certificate that Cairn signs with it \
                 would verify: use a CA without a repeated attribute, or issue the certificates with another tool"
            )));
        }
        Issuer::from_ca_cert_der(&self.certificate, &self.key).map_err(params::unusable)
    }

    fn parsed(&self) -> X509Certificate<'_> {
        X509Certificate::from_der(&self.certificate).expect("its id was read from it").1
    }

    fn may_certify_authorities(&self) -> bool {
        let constraints = self.parsed().basic_constraints().ok().flatten().map(|found| found.value.clone());
        constraints.is_some_and(|constraints| constraints.path_len_constraint.is_none())
    }

    /// Returns `next` cross-signed by this CA, so that a client which trusts only this one accepts the members.
    pub fn cross_sign(&self, next: &Authority) -> Result<Option<String>, TlsError> {
        if !self.may_certify_authorities() {
            return Ok(None);
        }
        let mut params = params::cluster_authority(&next.info().common_name);
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(params::random_serial());
        self.sign(&params, &next.key).map(Some)
    }

    /// Returns the same CA with an unlimited validity period, if clock skew has put its start in the future.
    fn with_right_dates(&self) -> Result<Option<String>, TlsError> {
        if self.parsed().validity().not_before.timestamp() <= x509::unix_seconds(SystemTime::now()) {
            return Ok(None);
        }
        // The members of other machines still have the first certificate, which may certify no authority.
        let mut params = params::authority(&self.info().common_name);
        params::valid_always(&mut params);
        let reissued = params.self_signed(&self.key).map_err(params::unusable)?;
        Ok((id_of(reissued.der()).as_ref() == Some(&self.id)).then(|| reissued.pem()))
    }
}

impl PkiDir {
    pub fn authority_pem(&self) -> Result<AuthorityPem, TlsError> {
        let certificate = self.read(CERTIFICATES_FILE)?.to_string();
        Ok(AuthorityPem { certificate, key: self.read(KEYS_FILE)?.to_string() })
    }

    pub fn set_authority(&self, authority: &AuthorityPem) -> Result<(), TlsError> {
        CaFiles::new(authority.certificate.as_bytes(), authority.key.as_bytes()).write(self)
    }

    /// Returns whether the directory has the key of a CA, which nothing may overwrite.
    pub fn has_authority(&self) -> bool {
        // Version 0.3.0 wrote the key of a new CA before its certificate. Only that version left the mark empty.
        let has_old_mark = self.read(NEW_MARK_FILE).is_ok_and(|mark| mark.is_empty());
        let is_half_made = has_old_mark && !self.file(CERTIFICATES_FILE).exists();
        self.file(KEYS_FILE).exists() && !is_half_made
    }

    pub fn make_authority(&self) -> Result<(), TlsError> {
        let authority = Authority::generate()?;
        CaFiles::new(authority.pem().as_bytes(), authority.key.serialize_pem().as_bytes()).write_as_new(self)
    }

    /// Returns the CAs that can sign here, at least one.
    pub fn authorities(&self) -> Result<Vec<Authority>, TlsError> {
        let all = Authority::all_in(&self.read(CERTIFICATES_FILE)?, &self.read(KEYS_FILE)?);
        if all.is_empty() {
            let why = format!("it has no key of a certificate in {CERTIFICATES_FILE}");
            return Err(TlsError::Content { file: self.file(KEYS_FILE), why });
        }
        Ok(all)
    }

    pub fn authority(&self, id: &str) -> Result<Option<Authority>, TlsError> {
        Ok(self.authorities()?.into_iter().find(|authority| authority.id == id))
    }

    /// Stores the key of a CA that the cluster may adopt. It is not trusted yet.
    pub fn keep_key(&self, next: &Authority) -> Result<(), TlsError> {
        let _lock = self.lock()?;
        let mut keys = keys_in(&self.read(KEYS_FILE)?);
        if keys.len() >= KEYS_MAX {
            keys.remove(1);
        }
        self.write_keys(keys.iter().chain([&next.key]))
    }

    /// Trusts exactly those of the certificates `wanted` whose keys are here, beside the operator's own.
    pub fn trust(&self, wanted: &[&str]) -> Result<(), TlsError> {
        let _lock = self.lock()?;
        let keys = self.read(KEYS_FILE)?;
        let present = certificates_in(&self.read(CERTIFICATES_FILE)?);
        let own = self.authorities()?;
        let wanted = Authority::all_in(&wanted.concat(), &keys);
        assert!(!wanted.is_empty(), "the caller has checked that it holds the cluster's authority");

        // Each token pins the first authority. The tokens go first, so that a crash leaves none of them behind.
        if own[0].id != wanted[0].id {
            self.remove_tokens(|_| true)?;
        }

        // The copy here may have mended dates.
        let known =
            |new: &Authority| own.iter().find(|old| old.id == new.id).map(|old| old.certificate.clone());
        let mut trusted =
            Vec::from_iter(wanted.iter().map(|new| known(new).unwrap_or(new.certificate.clone())));
        trusted.extend(
            present.iter().filter(|found| !own.iter().any(|old| old.certificate == **found)).cloned(),
        );
        if trusted != present {
            self.write(CERTIFICATES_FILE, &String::from_iter(trusted.iter().map(|der| pem_of(der))))?;
        }
        let first_key = keys_in(&keys).first().map(KeyPair::subject_public_key_info);
        if first_key != Some(wanted[0].key.subject_public_key_info()) {
            return self.write_keys(wanted.iter().map(|authority| &authority.key));
        }

        // The key of an aborted rotation goes too. A key without a certificate stays: its rotation may be about to begin.
        let unwanted = own.iter().filter(|old| !wanted.iter().any(|new| new.id == old.id));
        let unwanted = Vec::from_iter(unwanted.map(|old| old.key.subject_public_key_info()));
        if !unwanted.is_empty() {
            let keys = keys_in(&keys);
            self.write_keys(keys.iter().filter(|key| !unwanted.contains(&key.subject_public_key_info())))?;
        }
        Ok(())
    }

    fn write_keys<'a>(&self, keys: impl Iterator<Item = &'a KeyPair>) -> Result<(), TlsError> {
        self.write(KEYS_FILE, &Zeroizing::new(String::from_iter(keys.map(KeyPair::serialize_pem))))
    }

    /// Fixes a CA that an earlier version created while its clock was ahead.
    pub(super) fn mend_dates(&self) -> Result<(), TlsError> {
        for authority in self.authorities()? {
            if let Some(mended) = authority.with_right_dates()? {
                let text = |der: &CertificateDer<'_>| match *der == authority.certificate {
                    true => mended.clone(),
                    false => pem_of(der),
                };
                let present = certificates_in(&self.read(CERTIFICATES_FILE)?);
                self.write(CERTIFICATES_FILE, &String::from_iter(present.iter().map(text)))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::DnType;

    #[test]
    fn a_ca_signs_only_if_its_subject_repeats_no_attribute() {
        const ORGANIZATION: [u64; 4] = [2, 5, 4, 10];
        let leaf = params::leaf("client", Vec::new(), &[]).expect("it has no host");
        let key = KeyPair::generate().expect("a key");
        let mut ca = params::authority("CA");
        ca.distinguished_name.push(DnType::OrganizationName, "first");
        assert!(Authority::self_signed(&ca).expect("a CA").sign(&leaf, &key).is_ok());

        // rcgen takes this for another attribute, so it writes both.
        ca.distinguished_name.push(DnType::CustomDnType(ORGANIZATION.to_vec()), "second");
        let refusal = Authority::self_signed(&ca).expect("a CA").sign(&leaf, &key).expect_err("a refusal");
        assert!(refusal.to_string().contains("repeats an attribute (CN=CA, O=first, O=second)"), "{refusal}");
    }
}
