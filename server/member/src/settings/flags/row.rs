// SPDX-License-Identifier: Apache-2.0
//! The columns of the table of flags.

use self::{FlagGroup::*, FlagKind::*, FlagSupport::*};

/// The effect of a flag in Cairn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlagSupport {
    /// Works as in etcd.
    AsEtcd,
    /// Has the same purpose, but works in another way or has another default. The text says how.
    Maps(&'static str),
    /// Some values work, others are refused. The text says which.
    Part(&'static str),
    /// Accepted without effect. A warning at start gives the reason.
    NoEffect(&'static str),
    /// Any value except the default fails the startup, with this reason.
    Refused(&'static str),
    /// Has no effect in etcd either (FL-7).
    Ignored,
    /// A flag that only Cairn has.
    Own,
}

impl FlagSupport {
    /// Returns the class as it is written in the column `cairn` of the rules.
    pub fn describe(self) -> String {
        match self {
            AsEtcd => "as-etcd".into(),
            Maps(how) => format!("maps: {how}"),
            Part(which) => format!("part: {which}"),
            NoEffect(reason) => format!("no-effect: {reason}"),
            Refused(reason) => format!("refused: {reason}"),
            Ignored => "ignored".into(),
            Own => "own".into(),
        }
    }
}

/// A section of `--help`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlagGroup {
    Member,
    Listeners,
    Clustering,
    History,
    Security,
    Observing,
    Other,
    Old,
}

impl FlagGroup {
    pub const ALL: [FlagGroup; 8] = [Member, Listeners, Clustering, History, Security, Observing, Other, Old];

    pub const fn title(self) -> &'static str {
        match self {
            Member => "Member",
            Listeners => "Listeners",
            Clustering => "Clustering",
            History => "History",
            Security => "Security",
            Observing => "Logs, metrics, traces",
            Other => "Other",
            Old => "Accepted for old scripts, without effect",
        }
    }
}

/// The form of a value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlagKind {
    Text,
    Bool,
    Uint,
    Uint32,
    Int,
    Duration,
    /// A comma-separated list of URLs.
    Urls,
    /// A comma-separated list.
    List,
    /// A comma-separated list of `NAME=BOOL`.
    Gates,
}

impl FlagKind {
    /// Returns the placeholder for the value in `--help`.
    pub const fn word(self) -> &'static str {
        match self {
            Text => "text",
            Bool => "",
            Uint | Uint32 | Int => "n",
            Duration => "duration",
            Urls => "urls",
            List => "list",
            Gates => "gates",
        }
    }
}

/// One flag.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The name without dashes.
    pub name: &'static str,
    pub group: FlagGroup,
    pub kind: FlagKind,
    /// The default, as on the command line.
    pub default: &'static str,
    /// The key in the config file, with dots between its levels; empty if it has none.
    pub key: &'static str,
    pub class: FlagSupport,
    pub help: &'static str,
}

impl Flag {
    /// Returns the flag's environment variable, if it has one.
    pub fn variable(&self) -> Option<String> {
        let none = self.name == "version" || self.name.starts_with("test.");
        (!none).then(|| variable_of(self.name))
    }
}

/// Returns the environment variable for the name of a flag.
pub fn variable_of(name: &str) -> String {
    format!("ETCD_{}", name.to_ascii_uppercase().replace('-', "_"))
}

/// One feature gate.
#[derive(Clone, Copy, Debug)]
pub struct FeatureGate {
    pub name: &'static str,
    /// The default in etcd.
    pub default: bool,
    /// `alpha` or `beta`.
    pub stage: &'static str,
    pub class: FlagSupport,
}
