// SPDX-License-Identifier: Apache-2.0
//! Reads and writes `ca.pem` and `ca.key` as a pair, for the daemon and for `cairnctl`.
//!
//! Each file is replaced atomically, but a crash or a reader can come between the two. Neither order is always safe:
//!
//! - In a directory without a key, the certificate goes first. Every command takes `ca.key` as the sign of a CA that it
//!   must not overwrite, so a key without its certificate would block the retry. A lone certificate is written again.
//! - In a directory with a key, either order would pair one CA's key with the other's certificate. So `ca.key` first
//!   gains the new keys, and loses the old ones only after `ca.pem` has changed. A CA rotation takes the same steps.
//!
//! Owns      the names of the files, and the order of these writes and reads.
//! Holds     after each write, either `ca.key` is missing, or it has the key of the CA in `ca.pem`.
//! Never     parses a key or a certificate.

use super::PkiDir;
use crate::security::tls::load::TlsError;
use std::fs;
use zeroize::Zeroizing;

pub const CERTIFICATES_FILE: &str = "ca.pem";
pub const KEYS_FILE: &str = "ca.key";
/// It exists from the creation of a CA until the cluster has recorded it. That CA has signed nothing else.
pub const NEW_MARK_FILE: &str = "ca.new";

/// The content of both files, in PEM.
pub struct CaFiles {
    pub certificates: Vec<u8>,
    pub keys: Zeroizing<Vec<u8>>,
}

impl CaFiles {
    pub fn new(certificates: &[u8], keys: &[u8]) -> CaFiles {
        CaFiles { certificates: certificates.to_vec(), keys: keys.to_vec().into() }
    }

    /// Reads the certificates first. A rotation adds a key before its certificate, so the result has the key of the
    /// newest CA in it.
    pub fn read(pki: &PkiDir) -> Result<CaFiles, TlsError> {
        let certificates = read_file(pki, CERTIFICATES_FILE)?;
        let keys = read_file(pki, KEYS_FILE)?.into();
        Ok(CaFiles { certificates, keys })
    }

    /// Writes a CA from a backup. Returns false, and changes nothing, if the directory has a CA already.
    pub fn restore(&self, pki: &PkiDir) -> Result<bool, TlsError> {
        if pki.has_authority() {
            return Ok(false);
        }
        // An interrupted `cairn init` may have left these. Its mark would claim that this CA has signed nothing yet.
        if pki.file(NEW_MARK_FILE).exists() {
            pki.remove(KEYS_FILE)?;
            pki.remove(NEW_MARK_FILE)?;
        }
        self.write(pki)?;
        Ok(true)
    }

    /// Writes a CA that was just generated. Its marker file holds a copy of its certificate, so that a retry can tell
    /// an unfinished `ca.pem` from one that the operator has put there.
    pub(super) fn write_as_new(&self, pki: &PkiDir) -> Result<(), TlsError> {
        // Under the new mark, the files of an earlier attempt would pass for the operator's.
        if pki.file(KEYS_FILE).exists() && !pki.has_authority() {
            pki.remove(KEYS_FILE)?;
        }
        if has_unfinished_certificate(pki) {
            pki.remove(CERTIFICATES_FILE)?;
        }
        pki.write_bytes(NEW_MARK_FILE, &self.certificates)?;
        self.write(pki)
    }

    pub(super) fn write(&self, pki: &PkiDir) -> Result<(), TlsError> {
        self.plan_writes(pki).iter().try_for_each(|(name, content)| pki.write_bytes(name, content))
    }

    /// Returns the name and the content of each write, in order.
    fn plan_writes(&self, pki: &PkiDir) -> Vec<(&'static str, Zeroizing<Vec<u8>>)> {
        let mut writes = Vec::new();
        if let Ok(old_keys) = read_file(pki, KEYS_FILE).map(Zeroizing::new) {
            let all_keys = [self.keys.as_slice(), old_keys.as_slice()].join(&b'\n');
            writes.push((KEYS_FILE, all_keys.into()));
        }
        writes.push((CERTIFICATES_FILE, self.certificates.clone().into()));
        writes.push((KEYS_FILE, self.keys.clone()));
        writes
    }
}

fn read_file(pki: &PkiDir, name: &str) -> Result<Vec<u8>, TlsError> {
    let file = pki.file(name);
    fs::read(&file).map_err(|source| TlsError::Read { file, source })
}

/// Returns whether `ca.pem` belongs to a CA whose key is elsewhere. The certificate that an interrupted
/// [`PkiDir::make_authority`] leaves does not count: nobody has its key, and nobody trusts it.
pub fn is_ca_key_missing(pki: &PkiDir) -> bool {
    let exists = |name| pki.file(name).exists();
    exists(CERTIFICATES_FILE) && !exists(KEYS_FILE) && !has_unfinished_certificate(pki)
}

/// Returns the certificates with which earlier CAs cross-signed the one in this directory, in PEM.
pub fn ca_chain(pki: &PkiDir) -> String {
    pki.extras().chain
}

fn has_unfinished_certificate(pki: &PkiDir) -> bool {
    let Ok(mark) = read_file(pki, NEW_MARK_FILE) else { return false };
    let is_marked = read_file(pki, CERTIFICATES_FILE).is_ok_and(|certificates| certificates == mark);
    is_marked && !pki.file(KEYS_FILE).exists()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::pki::test_support::founded;

    fn empty() -> (tempfile::TempDir, PkiDir) {
        let home = tempfile::tempdir().expect("a directory");
        let pki = PkiDir(home.path().join("pki"));
        (home, pki)
    }

    fn new_ca() -> CaFiles {
        let (_home, pki) = empty();
        pki.make_authority().expect("made");
        CaFiles::read(&pki).expect("read")
    }

    fn crash_before_last_write(ca: &CaFiles, pki: &PkiDir) {
        let mut writes = ca.plan_writes(pki);
        writes.pop();
        for (name, content) in writes {
            pki.write_bytes(name, &content).expect("written");
        }
    }

    fn holds_exactly(pki: &PkiDir, ca: &CaFiles) -> bool {
        let found = CaFiles::read(pki).expect("read");
        found.certificates == ca.certificates && found.keys == ca.keys
    }

    #[test]
    fn an_interrupted_restore_leaves_no_ca_and_can_be_retried() {
        let (_home, pki) = empty();
        let ca = new_ca();
        crash_before_last_write(&ca, &pki);
        assert!(!pki.has_authority());
        assert!(is_ca_key_missing(&pki), "a plain `cairn init` must not replace this CA");
        assert!(ca.restore(&pki).expect("written"));
        assert!(holds_exactly(&pki, &ca));
    }

    #[test]
    fn an_interrupted_creation_does_not_block_the_next_one() {
        let (_home, pki) = empty();
        pki.make_authority().expect("made");
        pki.remove(KEYS_FILE).expect("the last write is undone");
        assert!(!pki.has_authority());
        assert!(!is_ca_key_missing(&pki));
        pki.make_authority().expect("made");
        assert!(pki.authorities().is_ok());
    }

    #[test]
    fn a_certificate_that_the_operator_adds_after_an_interrupted_creation_is_kept() {
        let (_home, pki) = empty();
        pki.make_authority().expect("made");
        pki.remove(KEYS_FILE).expect("the last write is undone");
        pki.write_bytes(CERTIFICATES_FILE, &new_ca().certificates).expect("written");
        assert!(is_ca_key_missing(&pki));
    }

    #[test]
    fn a_key_that_the_operator_adds_after_an_interrupted_creation_is_kept() {
        let (_home, pki) = empty();
        let saved = new_ca();
        pki.write_bytes(NEW_MARK_FILE, &new_ca().certificates).expect("the first write");
        pki.write_bytes(KEYS_FILE, &saved.keys).expect("written");
        assert!(pki.has_authority());
        assert!(!new_ca().restore(&pki).expect("nothing to do"));
        assert_eq!(read_file(&pki, KEYS_FILE).expect("read"), *saved.keys);
    }

    #[test]
    fn a_ca_that_is_being_replaced_can_sign_after_every_write() {
        let (_home, pki) = founded();
        let ca = new_ca();
        for (name, content) in ca.plan_writes(&pki) {
            pki.write_bytes(name, &content).expect("written");
            assert!(pki.authorities().is_ok(), "after {name}");
        }
        assert!(holds_exactly(&pki, &ca));
    }

    #[test]
    fn giving_up_the_ca_removes_the_key_that_an_interrupted_write_has_left() {
        let (_home, pki) = founded();
        fs::copy(pki.file(KEYS_FILE), pki.file(".tmp123")).expect("copied");
        pki.give_up_authority().expect("removed");
        assert!(!pki.file(".tmp123").exists());
        assert!(pki.file(CERTIFICATES_FILE).exists());
    }

    #[test]
    fn a_restore_never_overwrites_a_ca() {
        let (_home, pki) = founded();
        let present = CaFiles::read(&pki).expect("read");
        assert!(!new_ca().restore(&pki).expect("nothing to do"));
        assert!(holds_exactly(&pki, &present));
    }

    #[test]
    fn a_restore_replaces_the_lone_key_that_an_interrupted_init_of_version_0_3_left() {
        let (_home, pki) = empty();
        pki.write(NEW_MARK_FILE, "").expect("written");
        pki.write_bytes(KEYS_FILE, &new_ca().keys).expect("written");
        let ca = new_ca();
        assert!(ca.restore(&pki).expect("written"));
        assert!(holds_exactly(&pki, &ca));
        assert!(!pki.file(NEW_MARK_FILE).exists());
    }
}
