// SPDX-License-Identifier: Apache-2.0
//! The version that the store is ready for.
//!
//! Owns      that version, and the signal that the cluster's version has changed.
//! Never     decides about a version.

use cairn_core::Version;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Stores of earlier versions do not record their version (VE-4).
pub(super) const STORAGE_VERSION_SINCE: Version = Version::new(3, 6);

/// What a member knows about versions in addition to what is applied.
#[derive(Default)]
pub(crate) struct StorageVersion {
    storage: Mutex<Option<Version>>,
    /// The cluster's version or its downgrade changed.
    pub changed: Notify,
}

impl StorageVersion {
    /// Returns the version that the store is ready for.
    pub(crate) fn storage(&self) -> Option<Version> {
        *self.storage.lock()
    }

    pub(crate) fn set_storage(&self, version: Version) {
        *self.storage.lock() = Some(version);
    }
}
