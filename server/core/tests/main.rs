// SPDX-License-Identifier: Apache-2.0
//! The tests of the core's machines, through their public functions.
//!
//! Owns      the list of test files. They are one program, so that Cargo compiles and links what they share once.
//! Holds     they share a process, so none of them may depend on process-wide state.

mod auth;
mod cluster;
mod data_dir_owner;
mod fetch;
mod force;
mod mirror;
mod replica;
mod state;
mod validate;
mod watch;
