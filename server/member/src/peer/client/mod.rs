// SPDX-License-Identifier: Apache-2.0
//! The requests that a member sends to the peer port of another by plain HTTP. They work without a running member, as a
//! join needs.

pub(crate) mod commits;
pub mod hashes;
pub mod health;
pub mod members;
pub mod slices;
pub mod versions;
