// SPDX-License-Identifier: Apache-2.0
//! The settings that a cluster holds for all its members.
//!
//! Never     changes the registry.

pub(crate) mod audit_levels;
pub(crate) mod origin;
pub(crate) mod table;
pub(crate) mod validate;
