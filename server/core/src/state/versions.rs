// SPDX-License-Identifier: Apache-2.0
//! Applies requests that change the version of the cluster.
//!
//! Owns      the agreed version, and the running downgrade.
//! Holds     1. a decision that no longer fits the state changes nothing. The version goes up only while no downgrade
//!              is running, and goes down only to the target of the downgrade;
//!           2. a member that is older than the cluster's version stops before it applies more (VE-3).
//! Never     chooses the new version: the leader does, from the versions that members report.

use super::{
    ApplyResult, CLUSTER_VERSION, DOWNGRADE, FatalError,
    applying::{ApplyError, BatchApplier},
};
use crate::version::Version;
use bytes::Bytes;
use cairn_mvcc::SmallTree;
use cairn_proto::{errors, membershippb};

/// Decodes a version from the tree of single values.
///
/// # Errors
/// [`Fatal::Stored`].
pub(super) fn stored(what: &'static str, value: &[u8]) -> Result<Version, FatalError> {
    let text = String::from_utf8_lossy(value);
    Version::parse(&text).ok_or_else(|| FatalError::Stored { what, why: format!("{text:?} is no version") })
}

/// Checks that this member supports the cluster's version.
///
/// # Errors
/// [`Fatal::NewerCluster`], if this member is older than the cluster.
pub(super) fn check(cluster: Option<Version>) -> Result<(), FatalError> {
    match cluster {
        Some(cluster) if cluster > Version::OWN => Err(FatalError::NewerCluster { cluster }),
        _ => Ok(()),
    }
}

impl BatchApplier<'_, '_> {
    pub(super) fn cluster_version(
        &mut self,
        r: &membershippb::ClusterVersionSetRequest,
    ) -> Result<ApplyResult, ApplyError> {
        let wanted = Version::parse(&r.ver).ok_or(errors::WRONG_DOWNGRADE_VERSION_FORMAT)?;
        if self.cluster.version == Some(wanted) {
            return Ok(ApplyResult::Done);
        }
        let fits = match (self.cluster.version, self.cluster.downgrade) {
            (None, _) => true,
            (Some(now), None) => wanted > now,
            (Some(now), Some(target)) => wanted == target && now.below() == Some(target),
        };
        if !fits {
            return Err(errors::INVALID_DOWNGRADE_TARGET_VERSION.into());
        }
        check(Some(wanted)).map_err(ApplyError::Fatal)?;
        self.batch.small_put(SmallTree::Meta, CLUSTER_VERSION, Bytes::from(wanted.to_string()))?;
        self.cluster.version = Some(wanted);
        self.outcome_flags.cluster_changed = true;
        Ok(ApplyResult::Done)
    }

    /// Begins or cancels a downgrade. Checks the request here again, because only one of two simultaneous requests
    /// may begin.
    pub(super) fn downgrade(
        &mut self,
        r: &membershippb::DowngradeInfoSetRequest,
    ) -> Result<ApplyResult, ApplyError> {
        if r.enabled {
            let target = Version::parse(&r.ver).ok_or(errors::WRONG_DOWNGRADE_VERSION_FORMAT)?;
            self.cluster.admits_downgrade(target)?;
            self.batch.small_put(SmallTree::Meta, DOWNGRADE, Bytes::from(target.to_string()))?;
            self.cluster.downgrade = Some(target);
        } else {
            self.cluster.downgrade.take().ok_or(errors::NO_INFLIGHT_DOWNGRADE)?;
            self.batch.small_delete(SmallTree::Meta, DOWNGRADE)?;
        }
        self.outcome_flags.cluster_changed = true;
        Ok(ApplyResult::Done)
    }

    /// Skips a request of a later version. A later member also refuses it while the cluster has a lower version. A
    /// cluster of the later version has no members of this version. So all members skip the same requests.
    pub(super) fn later(&mut self, since: Version) -> Result<ApplyResult, ApplyError> {
        if self.cluster.version.is_some_and(|version| version >= since) {
            let why = format!("a request that members of version {} know", since.short());
            return Err(ApplyError::Fatal(FatalError::Entry { index: self.index, why }));
        }
        Err(errors::NOT_CAPABLE.into())
    }
}

#[cfg(feature = "next")]
pub(super) const NEXT_NUMBER: &[u8] = b"next_number";

#[cfg(feature = "next")]
pub(super) fn stored_number(value: &[u8]) -> Result<u64, FatalError> {
    let text = String::from_utf8_lossy(value);
    text.parse().map_err(|_| FatalError::Stored { what: "number", why: format!("{text:?} is none") })
}

#[cfg(feature = "next")]
impl BatchApplier<'_, '_> {
    pub(super) fn next(&mut self, number: u64) -> Result<ApplyResult, ApplyError> {
        if self.cluster.version.is_none_or(|version| version < crate::next::SINCE) {
            return Err(errors::NOT_CAPABLE.into());
        }
        self.batch.small_put(SmallTree::Meta, NEXT_NUMBER, Bytes::from(number.to_string()))?;
        self.cluster.next_number = number;
        self.outcome_flags.cluster_changed = true;
        Ok(ApplyResult::Done)
    }
}

impl super::ClusterView {
    /// Checks whether a downgrade to this version may begin (VE-5).
    ///
    /// # Errors
    /// The refusal, in etcd's order.
    pub fn admits_downgrade(&self, target: Version) -> Result<(), crate::RpcError> {
        let version = self.version.ok_or(errors::CLUSTER_VERSION_UNAVAILABLE)?;
        if version.below() != Some(target) {
            return Err(errors::INVALID_DOWNGRADE_TARGET_VERSION);
        }
        if self.downgrade.is_some() {
            return Err(errors::DOWNGRADE_IN_PROCESS);
        }
        Ok(())
    }
}
