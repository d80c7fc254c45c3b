// SPDX-License-Identifier: Apache-2.0
//! Flags and keys of older versions of etcd, and their replacements (FL-6).
//!
//! Owns      the table of them, and the words that name a replacement.
//! Holds     every row `removed` of `tests/rules/flags.tsv` has a row here (`tests/flags.rs` checks it).
//! Never     decides where an old name is accepted: a config file accepts it, a command line does not, as in etcd
//!           3.7.

use super::flags::{self, Kind};
use crate::value;

/// The replacement of an old name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Heir {
    /// This flag, with the same values.
    Flag(&'static str),
    /// This feature gate, with the same value.
    Gate(&'static str),
    /// This value of this flag, if the old flag was true.
    Value(&'static str, &'static str),
    /// Two flags: a file of authorities, and the flag that requires a client certificate from them. The old flag did
    /// both.
    Authorities { file: &'static str, ask: &'static str },
    /// No replacement, for this reason.
    Gone(&'static str),
}

/// A name that etcd 3.7 has removed.
#[derive(Clone, Copy, Debug)]
pub struct Old {
    /// The name of the flag without dashes; empty if only the key existed.
    pub name: &'static str,
    /// The key in the config file, if it differs from the flag's name.
    pub key: &'static str,
    /// True if the flag took no value.
    pub is_bool: bool,
    pub heir: Heir,
}

impl Old {
    /// Names the replacement as on a command line, or says why none exists.
    pub fn advice(&self) -> String {
        match self.heir {
            Heir::Flag(name) => format!("use --{name}"),
            Heir::Gate(name) => format!("use --feature-gates={name}=true"),
            Heir::Value(name, value) => format!("use --{name}={value}"),
            Heir::Authorities { file, ask } => format!("use --{file} and --{ask}"),
            Heir::Gone(why) => why.to_owned(),
        }
    }

    /// Does the same in the form of a config file.
    pub fn advice_in_file(&self) -> String {
        let key = |name: &str| flags::find(name).expect("a replacement is a flag").key;
        match self.heir {
            Heir::Flag(name) => format!("use {}", key(name)),
            Heir::Gate(name) => format!("use feature-gates: {name}=true"),
            Heir::Value(name, value) => format!("use {}: {value}", key(name)),
            Heir::Authorities { file, ask } => format!("use {} and {}", key(file), key(ask)),
            Heir::Gone(why) => why.to_owned(),
        }
    }

    /// Returns the flags that an old key sets, with their values. A gate becomes an entry of `feature-gates`.
    pub fn meant(&self, text: &str) -> Vec<(&'static str, String)> {
        match self.heir {
            Heir::Flag(name) => vec![(name, text.to_owned())],
            Heir::Gate(name) => vec![("feature-gates", format!("{name}={text}"))],
            Heir::Value(name, value) if value::parse_bool(text) == Some(true) => {
                vec![(name, value.to_owned())]
            }
            Heir::Authorities { file, ask } if !text.is_empty() => {
                vec![(file, text.to_owned()), (ask, "true".to_owned())]
            }
            Heir::Value(..) | Heir::Authorities { .. } | Heir::Gone(_) => Vec::new(),
        }
    }

    /// Returns the form of its value.
    pub fn kind(&self) -> Kind {
        match self.heir {
            _ if self.is_bool => Kind::Bool,
            Heir::Flag(name) => flags::find(name).expect("a replacement is a flag").kind,
            _ => Kind::Text,
        }
    }
}

/// Finds an old flag by its name.
pub fn flag(name: &str) -> Option<&'static Old> {
    OLD.iter().find(|old| !old.name.is_empty() && old.name == name)
}

/// Finds an old key by its path.
pub fn key(path: &str) -> Option<&'static Old> {
    let same = |known: &str| !known.is_empty() && known.eq_ignore_ascii_case(path);
    OLD.iter().find(|old| same(old.key) || same(old.name))
}

const fn text(name: &'static str, key: &'static str, heir: Heir) -> Old {
    Old { name, key, is_bool: false, heir }
}

const fn switch(name: &'static str, key: &'static str, heir: Heir) -> Old {
    Old { name, key, is_bool: true, heir }
}

const NO_V2: Heir = Heir::Gone("there is no API of version 2");
const NO_PROXY: Heir = Heir::Gone("there is no proxy of version 2");
const NO_V2_DISCOVERY: Heir =
    Heir::Gone("discovery of version 2 is gone: use --discovery-token and --discovery-endpoints");

#[rustfmt::skip]
pub const OLD: &[Old] = &[
    text("ca-file", "client-transport-security.ca-file", Heir::Authorities { file: "trusted-ca-file", ask: "client-cert-auth" }),
    switch("debug", "", Heir::Value("log-level", "debug")),
    text("discovery", "", NO_V2_DISCOVERY),
    text("discovery-proxy", "", NO_V2_DISCOVERY),
    text("", "discovery-fallback", NO_PROXY),
    switch("enable-v2", "", NO_V2),
    text("experimental-backend-bbolt-freelist-type", "", Heir::Flag("backend-bbolt-freelist-type")),
    text("experimental-bootstrap-defrag-threshold-megabytes", "", Heir::Flag("bootstrap-defrag-threshold-megabytes")),
    switch("experimental-compact-hash-check-enabled", "", Heir::Gate("CompactHashCheck")),
    text("experimental-compact-hash-check-time", "", Heir::Flag("compact-hash-check-time")),
    text("experimental-compaction-batch-limit", "", Heir::Flag("compaction-batch-limit")),
    text("experimental-compaction-sleep-interval", "", Heir::Flag("compaction-sleep-interval")),
    text("experimental-corrupt-check-time", "", Heir::Flag("corrupt-check-time")),
    text("experimental-distributed-tracing-address", "", Heir::Flag("distributed-tracing-address")),
    text("experimental-distributed-tracing-instance-id", "", Heir::Flag("distributed-tracing-instance-id")),
    text("experimental-distributed-tracing-sampling-rate", "", Heir::Flag("distributed-tracing-sampling-rate")),
    text("experimental-distributed-tracing-service-name", "", Heir::Flag("distributed-tracing-service-name")),
    text("experimental-downgrade-check-time", "", Heir::Flag("downgrade-check-time")),
    switch("experimental-enable-distributed-tracing", "", Heir::Flag("enable-distributed-tracing")),
    switch("experimental-enable-lease-checkpoint", "", Heir::Gate("LeaseCheckpoint")),
    switch("experimental-enable-lease-checkpoint-persist", "", Heir::Gate("LeaseCheckpointPersist")),
    text("experimental-enable-v2v3", "", NO_V2),
    switch("experimental-initial-corrupt-check", "", Heir::Gate("InitialCorruptCheck")),
    switch("experimental-memory-mlock", "", Heir::Flag("memory-mlock")),
    switch("experimental-peer-skip-client-san-verification", "", Heir::Flag("peer-skip-client-san-verification")),
    text("experimental-snapshot-catchup-entries", "experimental-snapshot-catch-up-entries", Heir::Flag("snapshot-catchup-entries")),
    switch("experimental-stop-grpc-service-on-defrag", "", Heir::Gate("StopGRPCServiceOnDefrag")),
    switch("experimental-txn-mode-write-with-shared-buffer", "", Heir::Gate("TxnModeWriteWithSharedBuffer")),
    text("experimental-warning-apply-duration", "", Heir::Flag("warning-apply-duration")),
    text("experimental-warning-unary-request-duration", "", Heir::Flag("warning-unary-request-duration")),
    text("experimental-watch-progress-notify-interval", "", Heir::Flag("watch-progress-notify-interval")),
    text("log-output", "", Heir::Flag("log-outputs")),
    text("log-package-levels", "", Heir::Gone("all parts log at one level: use --log-level")),
    switch("next-cluster-version-compatible", "", Heir::Gone("members of two versions talk in the older one's way by themselves")),
    text("peer-ca-file", "peer-transport-security.ca-file", Heir::Authorities { file: "peer-trusted-ca-file", ask: "peer-client-cert-auth" }),
    switch("", "peer-transport-security.peer-client-cert-auth", Heir::Gone("no etcd has read it: use peer-transport-security.client-cert-auth")),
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
                Heir::Flag(name) | Heir::Value(name, _) => vec![name],
                Heir::Gate(gate) => {
                    assert!(flags::GATES.iter().any(|known| known.name == gate), "{gate}");
                    vec![]
                }
                Heir::Authorities { file, ask } => vec![file, ask],
                Heir::Gone(_) => vec![],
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
