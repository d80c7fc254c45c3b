// SPDX-License-Identifier: Apache-2.0
//! How much the audit log records, by prefix.
//!
//! Owns      the form of `--audit-log-level` and `--audit-log-prefix-levels`.
//! Holds     a range has the highest level of any key in it, so a wide deletion cannot hide behind a quiet prefix.

use std::{cmp::Reverse, str::FromStr};

/// Each level includes the ones before it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum AuditLevel {
    None,
    Deletes,
    Writes,
    All,
}

#[derive(PartialEq, Debug, thiserror::Error)]
pub enum LevelError {
    #[error("{0:?} is no level of the audit log: use none, deletes, writes or all")]
    Unknown(String),
    #[error(
        "--audit-log-prefix-levels: {0:?} is not of the form PREFIX=LEVEL, such as /registry/leases/=none"
    )]
    Form(String),
}

impl FromStr for AuditLevel {
    type Err = LevelError;

    fn from_str(name: &str) -> Result<AuditLevel, LevelError> {
        match name {
            "none" => Ok(AuditLevel::None),
            "deletes" => Ok(AuditLevel::Deletes),
            "writes" => Ok(AuditLevel::Writes),
            "all" => Ok(AuditLevel::All),
            other => Err(LevelError::Unknown(other.to_owned())),
        }
    }
}

pub struct AuditLevels {
    pub default: AuditLevel,
    /// The longest prefix first.
    prefixes: Vec<(Vec<u8>, AuditLevel)>,
    /// The keys at which the level may change.
    borders: Vec<Vec<u8>>,
}

impl AuditLevels {
    pub fn parse(default: &str, rules: &[String]) -> Result<AuditLevels, LevelError> {
        let parse_rule = |rule: &String| match rule.rsplit_once('=') {
            Some((prefix, level)) if !prefix.is_empty() => Ok((prefix.as_bytes().to_vec(), level.parse()?)),
            _ => Err(LevelError::Form(rule.clone())),
        };
        let mut prefixes: Vec<(Vec<u8>, AuditLevel)> =
            rules.iter().map(parse_rule).collect::<Result<_, _>>()?;
        prefixes.sort_by_key(|(prefix, _)| Reverse(prefix.len()));
        let ends = |(prefix, _): &(Vec<u8>, AuditLevel)| {
            let mut end = prefix.clone();
            // UTF-8 has no byte 0xff.
            *end.last_mut().expect("it is not empty") += 1;
            [prefix.clone(), end]
        };
        Ok(AuditLevels {
            default: default.parse()?,
            borders: prefixes.iter().flat_map(ends).collect(),
            prefixes,
        })
    }

    /// Returns the level of a key or a range, as etcd's requests name them.
    pub fn of(&self, key: &[u8], range_end: &[u8]) -> AuditLevel {
        let is_inside =
            |border: &&Vec<u8>| key < &border[..] && (range_end == [0] || &border[..] < range_end);
        self.borders
            .iter()
            .filter(is_inside)
            .map(|border| self.of_key(border))
            .fold(self.of_key(key), Ord::max)
    }

    fn of_key(&self, key: &[u8]) -> AuditLevel {
        self.prefixes
            .iter()
            .find(|(prefix, _)| key.starts_with(prefix))
            .map_or(self.default, |(_, level)| *level)
    }
}

#[cfg(test)]
mod tests {
    use super::{AuditLevel::*, *};

    #[test]
    fn a_key_has_the_level_of_its_longest_prefix_and_a_range_the_highest_in_it() {
        let levels = AuditLevels::parse("deletes", &["/a/=none".into(), "/a/s/=all".into()]).expect("valid");
        let of = |key: &str, end: &str| levels.of(key.as_bytes(), end.as_bytes());
        assert_eq!([of("/a/k", ""), of("/a/s/k", ""), of("/b", "")], [None, All, Deletes]);
        assert_eq!(
            [of("/a/t", "/a0"), of("/a/t", "/a00"), of("/a/", "/a0"), of("/a/t", "\0")],
            [None, Deletes, All, Deletes]
        );
    }

    #[test]
    fn a_rule_without_a_prefix_or_a_level_is_refused() {
        for rule in ["/a", "=all", "/a=", "/a=everything"] {
            assert!(AuditLevels::parse("all", &[rule.into()]).is_err(), "{rule}");
        }
    }
}
