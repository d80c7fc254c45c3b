// SPDX-License-Identifier: Apache-2.0
//! The releases of etcd, and the checks that each makes when it applies an entry.
//!
//! Owns      the first patch release of each check, from the history of etcd's source.
//! Holds     a later patch of a version makes every check of an earlier one.

use super::OLDEST;
use cairn_core::Version;
use std::{fmt, str::FromStr};

/// The newest version of etcd whose rules are known.
const NEWEST: Version = Version::new(3, 7);
/// The patch of a check that a version never got.
const NEVER: u32 = u32::MAX;

/// A release of etcd, such as 3.5.21. etcd's files name only its first two numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Release {
    version: Version,
    patch: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("give a release from 3.4.0 to 3.7 with all three numbers, as `etcd --version` prints it")]
pub struct ParseReleaseError;

/// A rule that Cairn follows, and that early releases of etcd lack.
#[derive(Clone, Copy, Debug)]
pub(super) enum ApplyRule {
    /// The operations of an inner transaction need permissions.
    InnerPermissions,
    /// A put in a transaction needs permissions for its lease and for `prev_kv`.
    PutOptionPermissions,
    /// The alarm NOSPACE refuses a put in an inner transaction.
    InnerPutsNeedSpace,
    /// A permission needs a key, and a range that is not empty.
    GrantableRanges,
    /// A change of users or roles advances the database's index, so the WAL does not repeat it.
    AuthAdvancesIndex,
    /// So does a change of leases or alarms.
    TablesAdvanceIndex,
    /// An alarm adds its refusals to the other checks. Without this rule, a new alarm replaces the checks of
    /// permissions and of the other alarm until the member restarts.
    AlarmsKeepChecks,
}

impl ApplyRule {
    /// Returns the first patch with this rule of the versions 3.4, 3.5, 3.6 and 3.7.
    fn first_patches(self) -> [u32; 4] {
        match self {
            ApplyRule::InnerPermissions => [42, 28, 9, 0],
            ApplyRule::PutOptionPermissions => [44, 30, 11, 0],
            ApplyRule::InnerPutsNeedSpace => [NEVER, 33, 14, 1],
            ApplyRule::GrantableRanges => [25, 8, 0, 0],
            ApplyRule::AuthAdvancesIndex => [8, 0, 0, 0],
            ApplyRule::TablesAdvanceIndex => [NEVER, 0, 0, 0],
            ApplyRule::AlarmsKeepChecks => [NEVER, NEVER, 0, 0],
        }
    }
}

impl Release {
    /// The release whose rules are Cairn's.
    pub(super) const STRICTEST: Release = Release { version: NEWEST, patch: NEVER };

    /// Returns the release with the fewest checks that a member of a cluster of this version can run.
    pub(super) fn first_of(cluster: Option<Version>) -> Release {
        Release { version: cluster.unwrap_or(OLDEST).clamp(OLDEST, NEWEST), patch: 0 }
    }

    /// Returns whether a member of a cluster of this version can run this release. During an upgrade it is one
    /// version ahead.
    pub(super) fn can_join(self, cluster: Version) -> bool {
        cluster < OLDEST || self.version == cluster || self.version.below() == Some(cluster)
    }

    pub(super) fn has(self, rule: ApplyRule) -> bool {
        self.patch >= rule.first_patches()[(self.version.minor - OLDEST.minor) as usize]
    }
}

impl FromStr for Release {
    type Err = ParseReleaseError;

    /// Takes `3.5.21`, also with a leading `v` and with a distribution's suffix, as in `v3.5.21-k3s1`.
    fn from_str(text: &str) -> Result<Release, ParseReleaseError> {
        let text = text.strip_prefix('v').unwrap_or(text);
        let version = Version::parse(text).filter(|version| (OLDEST..=NEWEST).contains(version));
        let patch = text.split(['.', '-', '+']).nth(2).and_then(|patch| patch.parse().ok());
        let release = version.zip(patch).map(|(version, patch)| Release { version, patch });
        release.filter(|release| release.patch != NEVER).ok_or(ParseReleaseError)
    }
}

impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.version.short(), self.patch)
    }
}
