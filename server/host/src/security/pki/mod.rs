// SPDX-License-Identifier: Apache-2.0
//! The directory of `--pki-dir`: the CA of a cluster that `cairn init` created, and one member's certificates.
//!
//! Owns      how its files are read and written, and the settings of the member.
//! Holds     a file is replaced atomically, and belongs to the owner of the directory.
//! Never     decides what a certificate says.

pub mod authority;
pub(crate) mod ca_files;
pub mod params;
pub mod renewal;
pub mod token;

pub use ca_files::{CaFiles, ca_chain, is_ca_key_missing};

use super::tls::load::{TlsError, certificates};
use cairn_engine::io::{FileAccess, ReplaceOptions, TempName, replace_file};
use cairn_insight::MembersFile;
use cairn_tls::explain_unusable_private_key;
use rcgen::KeyPair;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::{
    fs::{self, DirBuilder, File},
    io,
    os::unix::fs::DirBuilderExt as _,
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

pub const SETTINGS_FILE: &str = "member.json";

/// A member's name and advertised address.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberAddress {
    pub name: String,
    pub host: String,
    pub client_port: u16,
    pub peer_port: u16,
}

impl MemberAddress {
    pub fn client_url(&self) -> String {
        format!("https://{}", host_and_port(&self.host, self.client_port))
    }

    pub fn peer_url(&self) -> String {
        format!("https://{}", host_and_port(&self.host, self.peer_port))
    }
}

pub fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PkiSettings {
    pub member: MemberAddress,
    pub certificate_ttl_s: u64,
    /// The client URLs of the cluster when this member joined. The first member has none.
    pub endpoints: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PkiDir(pub PathBuf);

impl PkiDir {
    pub fn file(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    pub fn read(&self, name: &str) -> Result<Zeroizing<String>, TlsError> {
        let file = self.file(name);
        fs::read_to_string(&file).map(Zeroizing::new).map_err(|source| TlsError::Read { file, source })
    }

    /// Replaces a file durably. Creates the directory if it is missing.
    pub fn write(&self, name: &str, text: &str) -> Result<(), TlsError> {
        self.write_bytes(name, text.as_bytes())
    }

    fn write_bytes(&self, name: &str, content: &[u8]) -> Result<(), TlsError> {
        let write = || -> io::Result<()> {
            DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
            let options =
                ReplaceOptions { access: FileAccess::PrivateToDirectoryOwner, ..Default::default() };
            replace_file(&self.file(name), content, options)
        };
        write().map_err(|source| TlsError::Write { file: self.file(name), source })
    }

    /// Removes a file durably, if it is there.
    pub fn remove(&self, name: &str) -> Result<(), TlsError> {
        let removed = match fs::remove_file(self.file(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| File::open(&self.0)?.sync_all()),
        };
        removed.map_err(|source| TlsError::Write { file: self.file(name), source })
    }

    /// Keeps other threads and commands from changing keys and certificates while the result lives.
    pub fn lock(&self) -> Result<File, TlsError> {
        let locked = File::open(&self.0).and_then(|dir| dir.lock().map(|()| dir));
        locked.map_err(|source| TlsError::Read { file: self.0.clone(), source })
    }

    pub fn read_json<T: DeserializeOwned>(&self, name: &str) -> Result<T, TlsError> {
        serde_json::from_str(&self.read(name)?)
            .map_err(|error| TlsError::Content { file: self.file(name), why: error.to_string() })
    }

    pub fn write_json(&self, name: &str, value: &impl Serialize) -> Result<(), TlsError> {
        self.write(name, &(serde_json::to_string_pretty(value).expect("all keys are text") + "\n"))
    }

    pub fn settings(&self) -> Result<PkiSettings, TlsError> {
        self.read_json(SETTINGS_FILE)
    }

    /// Returns `None` until [`PkiDir::set_settings`] has completed the directory.
    pub fn settings_if_any(&self) -> Result<Option<PkiSettings>, TlsError> {
        match self.settings() {
            Err(TlsError::Read { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    /// The directory must have its CA.
    pub fn set_settings(&self, settings: &PkiSettings) -> Result<(), TlsError> {
        self.write_json(SETTINGS_FILE, settings)
    }

    /// Returns what the member has recorded about its cluster. The member rewrites a missing or corrupt file.
    pub fn members(&self) -> MembersFile {
        self.read_json(MembersFile::NAME).unwrap_or_default()
    }

    /// Removes what would let this machine sign certificates or admit members.
    pub fn give_up_authority(&self) -> Result<(), TlsError> {
        self.remove(authority::KEYS_FILE)?;
        self.withdraw_tokens(|_| true)?;
        self.remove_temp_files()
    }

    /// Removes what interrupted writes have left, which may be a copy of a key.
    fn remove_temp_files(&self) -> Result<(), TlsError> {
        let unreadable = |source| TlsError::Read { file: self.0.clone(), source };
        for entry in fs::read_dir(&self.0).map_err(unreadable)? {
            let name = entry.map_err(unreadable)?.file_name();
            let name = name.to_string_lossy();
            if name.starts_with(TempName::HIDDEN_PREFIX) {
                self.remove(&name)?;
            }
        }
        Ok(())
    }

    pub fn certificate(&self, name: &str) -> Result<CertificateDer<'static>, TlsError> {
        let file = self.file(&format!("{name}.pem"));
        let first = certificates(&file)?.into_iter().next();
        first.ok_or_else(|| TlsError::Content { file, why: "no certificate in PEM".into() })
    }

    fn key(&self, name: &str) -> Result<KeyPair, TlsError> {
        let name = format!("{name}.key");
        parse_key(&self.read(&name)?, &self.file(&name))
    }
}

/// Parses the private key that was read from `file`. The error says what is wrong, and has no part of the key.
pub fn parse_key(pem: &str, file: &Path) -> Result<KeyPair, TlsError> {
    KeyPair::from_pem(pem).map_err(|_| TlsError::Content {
        file: file.to_path_buf(),
        why: explain_unusable_private_key(pem.as_bytes()),
    })
}

#[cfg(any(test, feature = "test-support"))]
pub mod test_support {
    use super::*;

    pub fn founded() -> (tempfile::TempDir, PkiDir) {
        let home = tempfile::tempdir().expect("a directory");
        let pki = PkiDir(home.path().join("pki"));
        let member =
            MemberAddress { name: "a".into(), host: "10.0.0.1".into(), client_port: 1, peer_port: 2 };
        pki.make_authority().expect("made");
        pki.set_settings(&PkiSettings { member, certificate_ttl_s: 9000, endpoints: Vec::new() })
            .expect("written");
        assert_eq!(pki.renew().expect("made"), 3);
        (home, pki)
    }
}
