// SPDX-License-Identifier: Apache-2.0
//! Self-signed certificates that the daemon generates (TL-8).
//!
//! Owns      `fixtures/client` and `fixtures/peer` in the data directory.
//! Holds     an existing certificate and key are reused, and never replaced.
//! Never     generates a certificate unless `--auto-tls` or `--peer-auto-tls` is set.

use super::load::TlsError;
use cairn_engine::io::{FileAccess, ReplaceOptions, TempName, replace_file};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P521_SHA512,
};
use std::{
    fs::DirBuilder,
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};
use zeroize::Zeroizing;

const YEAR: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// Returns the files of a directory: certificate and key.
pub fn paths(dir: &Path) -> (PathBuf, PathBuf) {
    (dir.join("cert.pem"), dir.join("key.pem"))
}

/// Generates the certificate of a directory, unless it exists.
pub fn ensure(dir: &Path, hosts: &[String], years: u32) -> Result<(), TlsError> {
    let (cert, key) = paths(dir);
    if cert.exists() && key.exists() {
        return Ok(());
    }
    let write = |file: &Path, source| TlsError::Write { file: file.to_path_buf(), source };
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(|source| write(dir, source))?;
    let (cert_pem, key_pem) = make(hosts, years)
        .map_err(|error| TlsError::Unusable(format!("cannot make a certificate: {error}")))?;
    put(&key, key_pem.as_bytes()).map_err(|source| write(&key, source))?;
    put(&cert, cert_pem.as_bytes()).map_err(|source| write(&cert, source))
}

fn make(hosts: &[String], years: u32) -> Result<(String, Zeroizing<String>), rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = Default::default();
    params.distinguished_name.push(DnType::OrganizationName, "etcd");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![
        KeyUsagePurpose::KeyEncipherment,
        KeyUsagePurpose::DigitalSignature,
        KeyUsagePurpose::KeyCertSign,
    ];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    let now = SystemTime::now();
    params.not_before = now.into();
    params.not_after = (now + YEAR * years).into();
    let key = KeyPair::generate_for(&PKCS_ECDSA_P521_SHA512)?;
    let cert = params.self_signed(&key)?;
    Ok((cert.pem(), Zeroizing::new(key.serialize_pem())))
}

/// Writes a file durably. After a crash the file is whole, or missing.
///
/// Only its owner can read a new file. One that is replaced keeps its owner and mode, because a member that runs as
/// another user must still be able to read it.
pub fn put(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let is_replaced = file.symlink_metadata().is_ok_and(|old| old.is_file());
    let access = if is_replaced { FileAccess::Preserved } else { FileAccess::PrivateToDirectoryOwner };
    let options = ReplaceOptions { temp_name: TempName::Extension("new"), access, ..Default::default() };
    replace_file(file, bytes, options)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    #[test]
    fn a_key_is_written_into_no_file_that_was_there() {
        let dir = tempfile::tempdir().expect("a directory");
        let (key, other) = (dir.path().join("a.key"), dir.path().join("others"));
        fs::write(&other, "theirs").expect("written");
        fs::set_permissions(&other, fs::Permissions::from_mode(0o666)).expect("changed");
        for prepare in
            [|from: &Path, to: &Path| symlink(from, to), |from: &Path, to: &Path| fs::hard_link(from, to)]
        {
            prepare(&other, &dir.path().join("a.key.new")).expect("it lies in wait");
            put(&key, b"ours").expect("written");
            assert_eq!(fs::read(&key).expect("there"), b"ours");
            assert_eq!(fs::metadata(&key).expect("there").permissions().mode() & 0o777, 0o600);
            assert_eq!(fs::read(&other).expect("there"), b"theirs");
        }
    }
}
