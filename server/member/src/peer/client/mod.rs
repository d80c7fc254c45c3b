// SPDX-License-Identifier: Apache-2.0
//! The requests that a member sends to the peer port of another by plain HTTP.
//!
//! Owns      the path and the encoding of each request and its response.
//! Holds     all of it works without a running member, as a join needs.
//! Never     serves a request: `peers` does.

pub mod disk_space;
pub mod hashes;
pub mod members;
pub mod progress;
pub mod slices;
pub mod versions;
