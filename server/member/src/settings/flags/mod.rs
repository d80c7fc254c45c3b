// SPDX-License-Identifier: Apache-2.0
//! The flags of the daemon, with their defaults.
//!
//! Owns      the table. It is in this crate because an embedded member has the same defaults as the daemon.
//! Never     reads a command line, an environment variable or a config file: `cairn::config` does.

pub(crate) mod retention;
mod row;
mod table;
mod value;

pub use row::{FeatureGate, Flag, FlagGroup, FlagKind, FlagSupport, variable_of};
pub(crate) use table::default_of;
pub use table::{
    DEFAULT_CLIENT_URL, DEFAULT_LEASE_CHECKPOINTS, DEFAULT_NAME, DEFAULT_PEER_URL, FILE_ONLY, FLAGS,
    FlagValues, GATES, find,
};
pub(crate) use value::FromText;
