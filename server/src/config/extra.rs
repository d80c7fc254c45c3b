// SPDX-License-Identifier: Apache-2.0
//! The flags that have no field in [`Config`](super::Config), because a released struct cannot get one.
//!
//! Owns      [`ExtraConfig`].
//! Holds     it can get new fields in any release.
//! Never     refuses a value: `raw` has checked its type.

use super::{FlagReader, raw::RawConfig};
use crate::member::{
    config::MemberRoles,
    setting::{OwnSettings, SharedSetting},
};
use cairn_syntax::parse_list;
use std::path::PathBuf;

/// The settings of the daemon beside [`Config`](super::Config).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ExtraConfig {
    /// `--watch-gather-revisions`: a busy Watch stream may send several revisions in one response.
    pub gather_revisions: bool,
    /// `--gather-writes`: under a steady load a write may wait up to 2 ms, to share a sync with the next ones.
    pub gather_writes: bool,
    /// `--memory-budget-bytes`: the memory for all clients together. 0 follows the memory limit.
    pub memory_budget_bytes: u64,
    /// `None` without `--enable-console`.
    pub(crate) console: Option<ConsoleConfig>,
    pub(crate) audit: AuditConfig,
    pub(crate) pki_dir: Option<PathBuf>,
    pub(crate) roles: MemberRoles,
    pub(crate) takeover: TakeoverConfig,
    pub(crate) members_file: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct TakeoverConfig {
    /// `--take-over-etcd`.
    pub is_on: bool,
    /// `--v2-deprecation` gives up the keys of etcd's API of version 2.
    pub drops_v2_keys: bool,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ConsoleConfig {
    pub masked_prefixes: Vec<String>,
}

/// The flags that begin with `--audit-log`. The start checks the levels.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AuditConfig {
    pub path: Option<PathBuf>,
    pub level: String,
    pub prefix_levels: Vec<String>,
    pub bytes_max: u64,
    pub is_blocking: bool,
}

impl ExtraConfig {
    pub fn new(raw: &RawConfig) -> ExtraConfig {
        let read = FlagReader { raw };
        ExtraConfig {
            gather_revisions: read.bool("watch-gather-revisions"),
            gather_writes: read.bool("gather-writes"),
            memory_budget_bytes: read.uint("memory-budget-bytes"),
            console: read
                .bool("enable-console")
                .then(|| ConsoleConfig { masked_prefixes: parse_list(read.text("console-masked-prefixes")) }),
            pki_dir: Some(read.text("pki-dir")).filter(|path| !path.is_empty()).map(PathBuf::from),
            roles: MemberRoles {
                leader_priority: read.int("leader-priority"),
                serves_as_learner: read.bool("learner-serves-clients"),
                own_settings: own_settings(raw),
                skips_syncs: read.bool("unsafe-no-fsync"),
                is_witness: false,
            },
            takeover: TakeoverConfig {
                is_on: read.bool("take-over-etcd"),
                drops_v2_keys: matches!(read.text("v2-deprecation"), "write-only-drop-data" | "gone"),
            },
            members_file: Some(read.text("members-file")).filter(|path| !path.is_empty()).map(PathBuf::from),
            audit: AuditConfig {
                path: Some(read.text("audit-log")).filter(|path| !path.is_empty()).map(PathBuf::from),
                level: read.text("audit-log-level").to_owned(),
                prefix_levels: parse_list(read.text("audit-log-prefix-levels")),
                bytes_max: read.uint("audit-log-max-bytes"),
                is_blocking: read.bool("audit-log-blocking"),
            },
        }
    }
}

impl Default for ExtraConfig {
    fn default() -> ExtraConfig {
        let audit = AuditConfig {
            path: None,
            level: "writes".to_owned(),
            prefix_levels: Vec::new(),
            bytes_max: 1_000_000_000,
            is_blocking: false,
        };
        ExtraConfig {
            gather_revisions: true,
            gather_writes: true,
            memory_budget_bytes: 0,
            console: None,
            audit,
            pki_dir: None,
            roles: MemberRoles::default(),
            takeover: TakeoverConfig { is_on: true, drops_v2_keys: false },
            members_file: None,
        }
    }
}

fn own_settings(raw: &RawConfig) -> OwnSettings {
    let mut own = OwnSettings::default();
    for setting in SharedSetting::ALL {
        let value = raw.text(setting.name()).unwrap_or_default();
        // etcd's sample of a config file has these values, which ask for the default.
        let is_default = value.is_empty() || (setting == SharedSetting::Quota && value == "0");
        own.add_if(setting, !is_default);
    }
    own
}
