// SPDX-License-Identifier: Apache-2.0
//! The released names of methods that have other names now.
//!
//! Owns      a method under each old name.
//! Never     does more than call the new one.

impl crate::auth::rights::Rights {
    #[doc(hidden)] #[deprecated = "use `from_permissions`"]
    pub fn of<'a>(root: bool, permissions: impl Iterator<Item = &'a cairn_proto::authpb::Permission>) -> crate::auth::rights::Rights { Self::from_permissions(root, permissions) }
    #[doc(hidden)] #[deprecated = "use `read_coverage`"]
    pub fn read_reach(&self, key: &[u8]) -> crate::auth::rights::Coverage { self.read_coverage(key) }
    #[doc(hidden)] #[deprecated = "use `write_coverage`"]
    pub fn write_reach(&self, key: &[u8]) -> crate::auth::rights::Coverage { self.write_coverage(key) }
}

impl crate::data_dir_owner::DataDirOwner {
    #[doc(hidden)] #[deprecated = "use `inspect`"]
    pub fn look(vfs: &std::sync::Arc<dyn cairn_engine::io::Vfs>, dir: &std::path::Path, wal_dir: &std::path::Path) -> cairn_engine::Result<Option<crate::data_dir_owner::DataDirOwner>> { Self::inspect(vfs, dir, wal_dir) }
}
