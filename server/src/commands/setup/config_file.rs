// SPDX-License-Identifier: Apache-2.0
//! The config file of a member that `cairn init` or `cairn join` sets up.
//!
//! Holds     the operator's other keys stay, unless they change the membership. A copy keeps the file as it was, with
//!           its comments.
//! Never     leaves a partly written file.

use super::{error::SetupError, settings::RETENTION_DEFAULT};
use cairn_common::syntax::decode_text;
use cairn_engine::io::{FileAccess, ReplaceOptions, replace_file};
use cairn_host::security::pki::{MemberAddress, PkiDir, host_and_port};
use std::{
    fs, io,
    net::IpAddr,
    path::{Path, PathBuf},
};
use yaml_rust2::{Yaml, YamlEmitter, YamlLoader, yaml::Hash};

const HEADER: &str = "# `cairn init` or `cairn join` wrote this file. `man cairn` describes the keys.\n# After a change, restart the member.";
/// Several machines can join at once, and learners can serve readers.
const LEARNERS_MAX: i64 = 8;

const RETENTION: &str = "auto-compaction-retention";
/// These would undo what `cairn join` does. With the second, each restart would split the member off its cluster.
const MEMBERSHIP_KEYS: [&str; 2] = ["members-file", "force-new-cluster"];

pub(crate) struct ConfigFile {
    path: PathBuf,
    keys: Hash,
}

pub(super) fn text(value: impl ToString) -> Yaml {
    Yaml::String(value.to_string())
}

impl ConfigFile {
    /// A missing file has no keys.
    pub(super) fn read(path: &Path) -> Result<ConfigFile, SetupError> {
        let bad = |reason: String| SetupError::Config { file: path.to_owned(), reason };
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.map_err(|error| bad(error.to_string()))?,
        };
        let source = decode_text(&bytes).map_err(|error| bad(error.to_string()))?;
        let documents = YamlLoader::load_from_str(&source).map_err(|error| bad(error.to_string()))?;
        Ok(ConfigFile {
            path: path.to_owned(),
            keys: documents.into_iter().next().and_then(Yaml::into_hash).unwrap_or_default(),
        })
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.keys.contains_key(&text(key))
    }

    pub(super) fn get(&self, key: &str) -> Option<&Yaml> {
        self.keys.get(&text(key))
    }

    /// Returns a text or a number as the flag would get it.
    pub(super) fn scalar(&self, key: &str) -> Option<String> {
        match self.get(key)? {
            Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
            Yaml::Integer(number) => Some(number.to_string()),
            _ => None,
        }
    }

    pub(super) fn remove(&mut self, key: &str) {
        self.keys.remove(&text(key));
    }

    /// Removes the retention that the package or an earlier version has written, which would override the cluster's.
    pub(crate) fn leave_retention_to_cluster(&mut self) {
        if self.scalar(RETENTION).as_deref() == Some(RETENTION_DEFAULT) {
            self.remove(RETENTION);
        }
    }

    /// Sets the retention for a cluster that has none of its own.
    pub(crate) fn set_default_retention(&mut self) {
        self.set_default(RETENTION, text(RETENTION_DEFAULT));
    }

    pub(super) fn set(&mut self, key: &str, value: Yaml) {
        self.keys.replace(text(key), value);
    }

    pub(super) fn set_default(&mut self, key: &str, value: Yaml) {
        self.keys.entry(text(key)).or_insert(value);
    }

    pub(super) fn set_address(&mut self, member: &MemberAddress) {
        let is_loopback = member.host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        let listen = |port| {
            text(format_args!(
                "https://{}",
                host_and_port(if is_loopback { &member.host } else { "0.0.0.0" }, port)
            ))
        };
        self.set("name", text(&member.name));
        self.set("listen-client-urls", listen(member.client_port));
        self.set("advertise-client-urls", text(member.client_url()));
        self.set("listen-peer-urls", listen(member.peer_port));
        self.set("initial-advertise-peer-urls", text(member.peer_url()));
    }

    /// Sets the member's name, addresses and certificates.
    pub(super) fn secure(&mut self, member: &MemberAddress, pki: &PkiDir) {
        self.set_address(member);
        for key in MEMBERSHIP_KEYS {
            self.remove(key);
        }
        self.set("pki-dir", text(pki.0.display()));
        let security = |name: &str| {
            let file = |name: &str| text(pki.file(name).display());
            Hash::from_iter([
                (text("cert-file"), file(&format!("{name}.pem"))),
                (text("key-file"), file(&format!("{name}.key"))),
                (text("trusted-ca-file"), file("ca.pem")),
                (text("client-cert-auth"), Yaml::Boolean(true)),
            ])
        };
        // Only members have certificates for the peer port, and a machine may call from any of its addresses.
        let mut peers = security("peer");
        peers.insert(text("skip-client-san-verification"), Yaml::Boolean(true));
        self.set("client-transport-security", Yaml::Hash(security("server")));
        self.set("peer-transport-security", Yaml::Hash(peers));
        self.set_default("max-learners", Yaml::Integer(LEARNERS_MAX));
        self.set_default("enable-console", Yaml::Boolean(true));
    }

    pub(super) fn write(&self) -> Result<(), SetupError> {
        let mut yaml = String::new();
        YamlEmitter::new(&mut yaml).dump(&Yaml::Hash(self.keys.clone())).expect("a string takes all");
        let text = format!("{HEADER}{}\n", yaml.trim_start_matches("---"));
        let write = || -> io::Result<()> {
            let needs_copy =
                self.path.exists() && !ConfigFile::read(&self.path).is_ok_and(|old| old.has("pki-dir"));
            if needs_copy {
                let before = self.path.with_added_extension("before");
                fs::copy(&self.path, &before)?;
                fs::File::open(before)?.sync_all()?;
            }
            let options = ReplaceOptions { access: FileAccess::Preserved, ..Default::default() };
            replace_file(&self.path, text.as_bytes(), options)
        };
        write().map_err(SetupError::io(format_args!("write {}", self.path.display())))
    }
}
