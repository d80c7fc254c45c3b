// SPDX-License-Identifier: Apache-2.0
//! The table of cluster settings.
//!
//! Owns      the name, the validation, the default and the effect of each setting.
//! Holds     1. a member's own flag of the same name overrides the cluster's value;
//!           2. a stored value that this version cannot parse is ignored, and so is an unknown name.
//! Never     repeats a default: a setting falls back on the member's options.

use super::validate::{self, ValueError};
use crate::settings::{
    flags::{FromText, retention::retention_text},
    options::MemberOptions,
};
use cairn_core::{
    AutoCompaction,
    registry::{QUOTA_SETTING, Registry},
};
use cairn_insight::NAME_SETTING;
use std::path::PathBuf;

const VALUE_BYTES_MAX: usize = 4 << 10;

/// Declares [`ClusterSetting`] and [`SettingValues`] from one list of rows.
///
/// | column | meaning |
/// |---|---|
/// | `Variant => field: Type` | the setting, and the field of [`SettingValues`] through which it takes effect |
/// | `name` | its name in the registry, which is also the name of its flag if it has one |
/// | `validate` | checks an operator's value, and returns its stored form |
/// | `default` | returns the member's own value |
/// | `report` | formats the value for `cairnctl setting list`; `None` if the member does not report it |
macro_rules! setting_table {
    ($($(#[$doc:meta])* $variant:ident => $field:ident: $type:ty {
        name: $name:expr,
        validate: $validate:expr,
        default: $default:expr,
        report: $report:expr,
    })*) => {
        /// A setting that a cluster holds for all its members.
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        pub enum ClusterSetting {
            $($variant,)*
        }

        /// The value of each setting that is in effect on one member.
        #[derive(Clone, PartialEq, Debug)]
        pub struct SettingValues {
            $($(#[$doc])* pub $field: $type,)*
        }

        impl ClusterSetting {
            /// Returns all settings, in the order of the table.
            pub fn all() -> impl Iterator<Item = ClusterSetting> {
                [$(ClusterSetting::$variant),*].into_iter()
            }

            pub fn name(self) -> &'static str {
                match self {
                    $(ClusterSetting::$variant => $name,)*
                }
            }

            fn validator(self) -> fn(&str) -> Result<String, ValueError> {
                match self {
                    $(ClusterSetting::$variant => $validate,)*
                }
            }
        }

        impl SettingValues {
            /// Chooses between the cluster's value and the member's own, for each setting.
            pub(crate) fn resolve(options: &MemberOptions, registry: &Registry) -> SettingValues {
                SettingValues {
                    $($field: ClusterSetting::$variant.resolve(options, registry, $default),)*
                }
            }

            /// Returns a value as the member reports it in its facts.
            pub(crate) fn report(&self, setting: ClusterSetting) -> Option<String> {
                match setting {
                    $(ClusterSetting::$variant => {
                        let format: Option<fn(&$type) -> String> = $report;
                        format.map(|format| format(&self.$field))
                    })*
                }
            }
        }
    };
}

setting_table! {
    /// A negative number means that there is no quota.
    Quota => quota_bytes: i64 {
        name: QUOTA_SETTING,
        validate: validate::quota,
        default: |options| options.effective_quota(),
        report: Some(|bytes| if *bytes < 0 { String::new() } else { bytes.to_string() }),
    }
    Retention => compaction: AutoCompaction {
        name: "auto-compaction-retention",
        validate: validate::retention,
        default: |options| options.auto_compaction,
        report: Some(|compaction| retention_text(*compaction)),
    }
    RequestBytes => request_bytes_max: usize {
        name: "max-request-bytes",
        validate: validate::request_bytes,
        default: |options| options.max_request_bytes,
        report: Some(usize::to_string),
    }
    // The daemon reports the next three, because only it knows whether the audit log is open.
    /// The name of a file in the data directory. The flag takes a whole path, so it is no default for this.
    AuditLog => audit_file_name: Option<PathBuf> {
        name: "audit-log",
        validate: validate::log_file_name,
        default: |_| None,
        report: None,
    }
    AuditLevel => audit_level: String {
        name: "audit-log-level",
        validate: validate::audit_level,
        default: |options| options.flags.audit_level.clone(),
        report: None,
    }
    AuditPrefixLevels => audit_prefix_levels: Vec<String> {
        name: "audit-log-prefix-levels",
        validate: validate::audit_prefix_levels,
        default: |options| options.flags.audit_prefix_levels.clone(),
        report: None,
    }
    /// Additional SANs for the certificate of each member. This setting has no flag.
    CertificateHosts => certificate_hosts: Vec<String> {
        name: "certificate-hosts",
        validate: validate::hosts,
        default: |_| Vec::new(),
        report: None,
    }
    Name => cluster_name: String {
        name: NAME_SETTING,
        validate: validate::cluster_name,
        default: |_| String::new(),
        report: None,
    }
    /// A [`ClusterOrigin`](super::origin::ClusterOrigin) as text. `cairn join` compares an old store with it.
    Origin => recovered_from: String {
        name: "recovered-from",
        validate: validate::origin,
        default: |_| String::new(),
        report: None,
    }
}

impl ClusterSetting {
    pub fn names() -> impl Iterator<Item = &'static str> {
        ClusterSetting::all().map(ClusterSetting::name)
    }

    pub fn named(name: &str) -> Option<ClusterSetting> {
        ClusterSetting::all().find(|setting| setting.name() == name)
    }

    /// Checks an operator's value, and returns the one form in which it is stored and compared.
    ///
    /// # Errors
    /// If the value is malformed or out of range.
    pub fn validate(self, text: &str) -> Result<String, ValueError> {
        if text.len() > VALUE_BYTES_MAX {
            return Err(ValueError::TooLong);
        }
        self.validator()(text)
    }

    /// Returns the cluster's value, unless a flag of the member overrides it.
    pub(crate) fn cluster_value<'r>(
        self,
        options: &MemberOptions,
        registry: &'r Registry,
    ) -> Option<&'r str> {
        if options.own_settings.contains(self.name()) {
            return None;
        }
        registry.settings.get(self.name()).map(String::as_str)
    }

    fn resolve<T: FromText>(
        self,
        options: &MemberOptions,
        registry: &Registry,
        default: fn(&MemberOptions) -> T,
    ) -> T {
        let stored = self.cluster_value(options, registry);
        stored.and_then(T::from_text).unwrap_or_else(|| default(options))
    }
}

#[cfg(test)]
mod tests {
    use super::{ClusterSetting::*, *};

    #[test]
    fn each_value_has_one_stored_form_which_parses_to_itself() {
        for (setting, text, stored) in [
            (Quota, "8GB", "8000000000"),
            (RequestBytes, "2MiB", "2097152"),
            (Retention, "1", "1h"),
            (Retention, "7d", "168h"),
            (Retention, "90m", "1h30m"),
            (Retention, "30s", "30s"),
            (Retention, "0s", "0"),
            (CertificateHosts, "DB.example,10.0.0.9", "db.example,10.0.0.9"),
        ] {
            assert_eq!(setting.validate(text).as_deref(), Ok(stored));
            assert_eq!(setting.validate(stored).as_deref(), Ok(stored));
        }
    }

    #[test]
    fn a_value_that_would_harm_a_member_is_refused() {
        for (setting, text) in [
            (Quota, "8"),
            (RequestBytes, "1GB"),
            (Retention, "-1h"),
            (AuditLog, "../pki/ca.log"),
            (AuditLog, "member"),
            (AuditLevel, "loud"),
            (CertificateHosts, "db:2379"),
        ] {
            assert!(setting.validate(text).is_err(), "{setting:?} takes {text}");
        }
    }

    #[test]
    fn a_flag_overrules_the_cluster_which_overrules_the_default() {
        let mut options = MemberOptions::new(PathBuf::new(), 0);
        let mut registry = Registry::default();
        let defaults = SettingValues::resolve(&options, &registry);

        registry.settings.insert(Quota.name().to_owned(), "8000000".to_owned());
        assert_eq!(SettingValues::resolve(&options, &registry).quota_bytes, 8_000_000);

        options.own_settings.insert(Quota.name());
        assert_eq!(SettingValues::resolve(&options, &registry), defaults);
    }

    #[test]
    fn names_and_values_of_a_later_version_are_ignored() {
        let options = MemberOptions::new(PathBuf::new(), 0);
        let mut registry = Registry::default();
        let defaults = SettingValues::resolve(&options, &registry);

        registry.settings.insert(Quota.name().to_owned(), "half".to_owned());
        registry.settings.insert("unknown".to_owned(), "1".to_owned());
        assert_eq!(SettingValues::resolve(&options, &registry), defaults);
    }
}
