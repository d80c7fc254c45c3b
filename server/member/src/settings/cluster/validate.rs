// SPDX-License-Identifier: Apache-2.0
//! The values that the settings of a cluster may have.
//!
//! Owns      their bounds, and the one form in which each is stored and compared.
//! Holds     each validator returns that form, and accepts it again unchanged.

use super::{
    audit_levels::{AuditLevels, LevelError},
    origin::ClusterOrigin,
};
use crate::settings::flags::retention::{parse_retention, retention_text};
use cairn_common::syntax::{parse_int, parse_list, parse_size};
use rustls::pki_types::ServerName;
use std::ops::RangeInclusive;

const QUOTA_BYTES: RangeInclusive<u64> = 1_000_000..=i64::MAX as u64;
/// A smaller request cannot hold the changes of the cluster itself. Members accept frames for the largest one.
const REQUEST_BYTES: RangeInclusive<u64> = 100_000..=10 << 20;

/// File systems allow 255 bytes, and a rotated audit log gets a suffix.
const FILE_NAME_BYTES_MAX: usize = 200;
const CLUSTER_NAME_BYTES_MAX: usize = 63;

/// Why a value is refused. Each text says what to write instead.
#[derive(PartialEq, Debug, thiserror::Error)]
pub enum ValueError {
    #[error("write at most 4 KiB")]
    TooLong,
    #[error("write a size of at least 1MB, such as 8GB")]
    Quota,
    #[error("write a size from 100kB to 10MiB")]
    RequestBytes,
    #[error("write a time such as 30m, 8h or 7d, or 0 to keep all history")]
    Retention,
    #[error("write a name such as audit.log: it lies in the data directory")]
    FileName,
    #[error(transparent)]
    Level(#[from] LevelError),
    #[error("write names or addresses without ports, with commas between")]
    Hosts,
    #[error("write at most 63 letters, digits, `-`, `_` and `.`")]
    ClusterName,
    #[error("write CLUSTER_ID@REVISION/TERM/INDEX, such as cdf818194e3a8c32@15/2/21")]
    Origin,
}

pub(super) fn quota(text: &str) -> Result<String, ValueError> {
    size_within(text, QUOTA_BYTES).ok_or(ValueError::Quota)
}

pub(super) fn request_bytes(text: &str) -> Result<String, ValueError> {
    size_within(text, REQUEST_BYTES).ok_or(ValueError::RequestBytes)
}

pub(super) fn retention(text: &str) -> Result<String, ValueError> {
    parse_retention(text).map(retention_text).ok_or(ValueError::Retention)
}

fn is_plain_name(text: &str, bytes_max: usize) -> bool {
    text.len() <= bytes_max && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

pub(super) fn log_file_name(text: &str) -> Result<String, ValueError> {
    let is_name = text.ends_with(".log") && is_plain_name(text, FILE_NAME_BYTES_MAX);
    if is_name { Ok(text.to_owned()) } else { Err(ValueError::FileName) }
}

pub(super) fn cluster_name(text: &str) -> Result<String, ValueError> {
    if is_plain_name(text, CLUSTER_NAME_BYTES_MAX) {
        Ok(text.to_owned())
    } else {
        Err(ValueError::ClusterName)
    }
}

pub(super) fn origin(text: &str) -> Result<String, ValueError> {
    ClusterOrigin::parse(text).map(|origin| origin.to_string()).ok_or(ValueError::Origin)
}

pub(super) fn audit_level(text: &str) -> Result<String, ValueError> {
    AuditLevels::parse(text, &[])?;
    Ok(text.to_owned())
}

pub(super) fn audit_prefix_levels(text: &str) -> Result<String, ValueError> {
    let rules = parse_list(text);
    AuditLevels::parse("none", &rules)?;
    Ok(rules.join(","))
}

pub(super) fn hosts(text: &str) -> Result<String, ValueError> {
    let hosts = parse_list(&text.to_ascii_lowercase());
    let is_host = |host: &String| !host.ends_with('.') && ServerName::try_from(host.as_str()).is_ok();
    if hosts.iter().all(is_host) { Ok(hosts.join(",")) } else { Err(ValueError::Hosts) }
}

/// Returns a size as a number of bytes, if it is within `bounds`.
fn size_within(text: &str, bounds: RangeInclusive<u64>) -> Option<String> {
    let without_unit = parse_int(text).and_then(|bytes| u64::try_from(bytes).ok());
    let bytes = without_unit.or_else(|| parse_size(text))?;
    bounds.contains(&bytes).then(|| bytes.to_string())
}
