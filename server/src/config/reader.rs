// SPDX-License-Identifier: Apache-2.0
//! Reads the value of a flag by its name.
//!
//! Owns      the step from the text of a value to its type.
//! Holds     a flag that was not given has the default of its row in the table.
//! Never     knows what a flag means.

use super::{ConfigError, raw::RawConfig};
use cairn_common::syntax::{parse_bool, parse_duration_ns, parse_int, parse_list, parse_uint};
use cairn_host::net::urls::{self, ListenUrl};
use cairn_member::settings::flags::FLAGS;
use std::time::Duration;

/// Reads values by flag name, and uses the default if none was given.
pub(super) struct FlagReader<'a> {
    pub raw: &'a RawConfig,
}

impl<'a> FlagReader<'a> {
    pub(super) fn text(&self, name: &str) -> &'a str {
        self.raw.text(name).unwrap_or_else(|| {
            FLAGS.iter().find(|flag| flag.name == name).expect("a flag of the table").default
        })
    }

    pub(super) fn bool(&self, name: &str) -> bool {
        parse_bool(self.text(name)).expect("checked as given")
    }

    pub(crate) fn uint(&self, name: &str) -> u64 {
        parse_uint(self.text(name)).expect("checked as given")
    }

    pub(crate) fn int(&self, name: &str) -> i64 {
        parse_int(self.text(name)).expect("checked as given")
    }

    pub(super) fn duration(&self, name: &str) -> Result<Duration, ConfigError> {
        let ns = parse_duration_ns(self.text(name)).expect("checked as given");
        u64::try_from(ns)
            .map(Duration::from_nanos)
            .map_err(|_| ConfigError(format!("--{name}={} must not be negative", self.text(name))))
    }

    pub(super) fn listeners(&self, name: &str) -> Result<Vec<ListenUrl>, ConfigError> {
        parse_list(self.text(name))
            .iter()
            .map(|url| url.parse::<ListenUrl>().map_err(|reason| ConfigError(format!("--{name}: {reason}"))))
            .collect()
    }

    pub(super) fn announced(&self, name: &str) -> Result<Vec<String>, ConfigError> {
        let urls = parse_list(self.text(name));
        for url in &urls {
            urls::validate_url(url).map_err(|reason| ConfigError(format!("--{name}: {reason}")))?;
        }
        Ok(urls.iter().map(|url| urls::printed(url)).collect())
    }
}
