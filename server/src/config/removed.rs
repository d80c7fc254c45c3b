// SPDX-License-Identifier: Apache-2.0
//! Flags and keys of older versions of etcd, and their replacements (FL-6).
//!
//! Holds     every row `removed` of `tests/rules/flags.tsv` has a row here (`tests/flags.rs` checks it).
//! Never     reads a source: an old name works as a flag, as an environment variable and as a key.

use cairn_common::syntax::parse_bool;
use cairn_member::settings::flags::{self, FlagKind};

/// The replacement of an old name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlagReplacement {
    /// This flag, with the same values.
    Flag(&'static str),
    /// This feature gate, with the same value.
    Gate(&'static str),
    /// This value of this flag, if the old flag was true.
    Value(&'static str, &'static str),
    /// Two flags: a CA bundle, and the flag that requires a client certificate from those CAs. The old flag did both.
    Authorities { file: &'static str, ask: &'static str },
    /// No replacement, for this reason.
    Gone(&'static str),
}

/// A name that etcd 3.7 has removed.
#[derive(Clone, Copy, Debug)]
pub struct RemovedFlag {
    /// The name of the flag without dashes; empty if only the key existed.
    pub name: &'static str,
    /// The key in the config file, if it differs from the flag's name.
    pub key: &'static str,
    /// True if the flag took no value.
    pub is_bool: bool,
    pub heir: FlagReplacement,
}

impl RemovedFlag {
    /// Names the replacement as on a command line, or says why none exists.
    pub fn advice(&self) -> String {
        match self.heir {
            FlagReplacement::Flag(name) => format!("use --{name}"),
            FlagReplacement::Gate(name) => format!("use --feature-gates={name}=true"),
            FlagReplacement::Value(name, value) => format!("use --{name}={value}"),
            FlagReplacement::Authorities { file, ask } => format!("use --{file} and --{ask}"),
            FlagReplacement::Gone(reason) => reason.to_owned(),
        }
    }

    /// Does the same in the form of a config file.
    pub fn advice_in_file(&self) -> String {
        let key = |name: &str| flags::find(name).expect("a replacement is a flag").key;
        match self.heir {
            FlagReplacement::Flag(name) => format!("use {}", key(name)),
            FlagReplacement::Gate(name) => format!("use feature-gates: {name}=true"),
            FlagReplacement::Value(name, value) => format!("use {}: {value}", key(name)),
            FlagReplacement::Authorities { file, ask } => format!("use {} and {}", key(file), key(ask)),
            FlagReplacement::Gone(reason) => reason.to_owned(),
        }
    }

    /// Returns the flags that an old key sets, with their values. A gate becomes an entry of `feature-gates`.
    pub fn meant(&self, text: &str) -> Vec<(&'static str, String)> {
        match self.heir {
            FlagReplacement::Flag(name) => vec![(name, text.to_owned())],
            FlagReplacement::Gate(name) => vec![("feature-gates", format!("{name}={text}"))],
            FlagReplacement::Value(name, value) if parse_bool(text) == Some(true) => {
                vec![(name, value.to_owned())]
            }
            FlagReplacement::Authorities { file, ask } if !text.is_empty() => {
                vec![(file, text.to_owned()), (ask, "true".to_owned())]
            }
            FlagReplacement::Value(..) | FlagReplacement::Authorities { .. } | FlagReplacement::Gone(_) => {
                Vec::new()
            }
        }
    }

    /// Returns whether a value of a flag without a replacement asks for what Cairn does not have. Manifests often set
    /// such a flag to its default.
    pub(super) fn asks_for_missing(&self, text: &str) -> bool {
        match self.name {
            "enable-v2" => parse_bool(text) == Some(true),
            "proxy" => text != "off",
            "discovery" | "experimental-enable-v2v3" => !text.is_empty(),
            _ => false,
        }
    }

    /// Returns the form of its value.
    pub fn kind(&self) -> FlagKind {
        match self.heir {
            _ if self.is_bool => FlagKind::Bool,
            FlagReplacement::Flag(name) => flags::find(name).expect("a replacement is a flag").kind,
            _ => FlagKind::Text,
        }
    }
}

/// Finds an old flag by its name.
pub fn flag(name: &str) -> Option<&'static RemovedFlag> {
    OLD.iter().find(|old| !old.name.is_empty() && old.name == name)
}

/// Finds an old key by its path.
pub fn key(path: &str) -> Option<&'static RemovedFlag> {
    let same = |known: &str| !known.is_empty() && known.eq_ignore_ascii_case(path);
    OLD.iter().find(|old| same(old.key) || same(old.name))
}

const fn text(name: &'static str, key: &'static str, heir: FlagReplacement) -> RemovedFlag {
    RemovedFlag { name, key, is_bool: false, heir }
}

const fn switch(name: &'static str, key: &'static str, heir: FlagReplacement) -> RemovedFlag {
    RemovedFlag { name, key, is_bool: true, heir }
}

const NO_V2: FlagReplacement = FlagReplacement::Gone("there is no API of version 2");
const NO_PROXY: FlagReplacement = FlagReplacement::Gone("there is no proxy of version 2");
const NO_V2_DISCOVERY: FlagReplacement =
    FlagReplacement::Gone("discovery of version 2 is gone: use --discovery-token and --discovery-endpoints");

#[rustfmt::skip]
pub const OLD: &[RemovedFlag] = &[
    text("ca-file", "client-transport-security.ca-file", FlagReplacement::Authorities { file: "trusted-ca-file", ask: "client-cert-auth" }),
    switch("debug", "", FlagReplacement::Value("log-level", "debug")),
    text("discovery", "", NO_V2_DISCOVERY),
    text("discovery-proxy", "", NO_V2_DISCOVERY),
    text("", "discovery-fallback", NO_PROXY),
    switch("enable-v2", "", NO_V2),
    text("experimental-backend-bbolt-freelist-type", "", FlagReplacement::Flag("backend-bbolt-freelist-type")),
    text("experimental-bootstrap-defrag-threshold-megabytes", "", FlagReplacement::Flag("bootstrap-defrag-threshold-megabytes")),
    switch("experimental-compact-hash-check-enabled", "", FlagReplacement::Gate("CompactHashCheck")),
    text("experimental-compact-hash-check-time", "", FlagReplacement::Flag("compact-hash-check-time")),
    text("experimental-compaction-batch-limit", "", FlagReplacement::Flag("compaction-batch-limit")),
    text("experimental-compaction-sleep-interval", "", FlagReplacement::Flag("compaction-sleep-interval")),
    text("experimental-corrupt-check-time", "", FlagReplacement::Flag("corrupt-check-time")),
    text("experimental-distributed-tracing-address", "", FlagReplacement::Flag("distributed-tracing-address")),
    text("experimental-distributed-tracing-instance-id", "", FlagReplacement::Flag("distributed-tracing-instance-id")),
    text("experimental-distributed-tracing-sampling-rate", "", FlagReplacement::Flag("distributed-tracing-sampling-rate")),
    text("experimental-distributed-tracing-service-name", "", FlagReplacement::Flag("distributed-tracing-service-name")),
    text("experimental-downgrade-check-time", "", FlagReplacement::Flag("downgrade-check-time")),
    switch("experimental-enable-distributed-tracing", "", FlagReplacement::Flag("enable-distributed-tracing")),
    switch("experimental-enable-lease-checkpoint", "", FlagReplacement::Gate("LeaseCheckpoint")),
    switch("experimental-enable-lease-checkpoint-persist", "", FlagReplacement::Gate("LeaseCheckpointPersist")),
    text("experimental-enable-v2v3", "", NO_V2),
    switch("experimental-initial-corrupt-check", "", FlagReplacement::Gate("InitialCorruptCheck")),
    switch("experimental-memory-mlock", "", FlagReplacement::Flag("memory-mlock")),
    switch("experimental-peer-skip-client-san-verification", "", FlagReplacement::Flag("peer-skip-client-san-verification")),
    text("experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries", FlagReplacement::Flag("snapshot-catchup-entries")),
    switch("experimental-stop-grpc-service-on-defrag", "", FlagReplacement::Gate("StopGRPCServiceOnDefrag")),
    switch("experimental-txn-mode-write-with-shared-buffer", "", FlagReplacement::Gate("TxnModeWriteWithSharedBuffer")),
    text("experimental-warning-apply-duration", "", FlagReplacement::Flag("warning-apply-duration")),
    text("experimental-warning-unary-request-duration", "", FlagReplacement::Flag("warning-unary-request-duration")),
    text("experimental-watch-progress-notify-interval", "", FlagReplacement::Flag("watch-progress-notify-interval")),
    text("log-output", "", FlagReplacement::Flag("log-outputs")),
    text("log-package-levels", "", FlagReplacement::Gone("all parts log at one level: use --log-level")),
    switch("next-cluster-version-compatible", "", FlagReplacement::Gone("members of two versions talk in the older one's way by themselves")),
    text("peer-ca-file", "peer-transport-security.ca-file", FlagReplacement::Authorities { file: "peer-trusted-ca-file", ask: "peer-client-cert-auth" }),
    switch("", "peer-transport-security.peer-client-cert-auth", FlagReplacement::Gone("no etcd has read it: use peer-transport-security.client-cert-auth")),
    text("proxy", "", NO_PROXY),
    text("proxy-dial-timeout", "", NO_PROXY),
    text("proxy-failure-wait", "", NO_PROXY),
    text("proxy-read-timeout", "", NO_PROXY),
    text("proxy-refresh-interval", "", NO_PROXY),
    text("proxy-write-timeout", "", NO_PROXY),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_replacement_is_a_flag_or_a_gate_of_today() {
        for old in OLD {
            assert!(flags::find(old.name).is_none(), "{} is a flag", old.name);
            let named: Vec<&str> = match old.heir {
                FlagReplacement::Flag(name) | FlagReplacement::Value(name, _) => vec![name],
                FlagReplacement::Gate(gate) => {
                    assert!(flags::GATES.iter().any(|known| known.name == gate), "{gate}");
                    vec![]
                }
                FlagReplacement::Authorities { file, ask } => vec![file, ask],
                FlagReplacement::Gone(_) => vec![],
            };
            for name in named {
                assert!(flags::find(name).is_some_and(|flag| !flag.key.is_empty()), "{name}");
            }
        }
    }

    #[test]
    fn an_old_authority_asks_for_certificates_as_it_did() {
        let old = key("client-transport-security.CA-file").expect("an old key");
        let meant = [("trusted-ca-file", "ca".to_owned()), ("client-cert-auth", "true".to_owned())];
        assert_eq!(old.meant("ca"), meant);
        assert_eq!(old.meant(""), []);
        let debug = flag("debug").expect("an old flag");
        assert_eq!((debug.meant("true").len(), debug.meant("false").len()), (1, 0));
    }
}
