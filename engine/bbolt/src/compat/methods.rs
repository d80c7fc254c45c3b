// SPDX-License-Identifier: Apache-2.0
//! The released names of methods that have other names now.
//!
//! Owns      a method under each old name.
//! Never     does more than call the new one.

impl crate::Layout {
    #[doc(hidden)] #[deprecated = "use `measure`"]
    pub fn of<E: From<crate::WriteError>>(fill: impl FnOnce(&mut crate::PairSink<'_>) -> Result<(), E>) -> Result<crate::Layout, E> { Self::measure(fill) }
}
