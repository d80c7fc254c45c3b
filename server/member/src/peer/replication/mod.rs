// SPDX-License-Identifier: Apache-2.0
//! The tasks that carry Raft messages and snapshots between members, and that repair a corrupt store.

pub mod callbacks;
pub mod dial;
pub mod greeting;
pub mod lane;
pub mod membership;
pub mod removal;
pub mod repair;
pub mod snapshot;
