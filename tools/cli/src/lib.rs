// SPDX-License-Identifier: Apache-2.0
//! What Cairn's command line tools share.
//!
//! Owns      the handling of SIGINT and SIGTERM, the layout of tables, and the spelling of large numbers.
//! Never     knows a command, a store or a cluster.

#[cfg(feature = "signals")]
pub mod signals;
pub mod table;
