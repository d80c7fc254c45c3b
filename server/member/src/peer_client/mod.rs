// SPDX-License-Identifier: Apache-2.0
//! The requests that a member sends to the peer port of another by plain HTTP.
//!
//! Owns      the path and the encoding of each request and its response.
//! Holds     all of it works without a running member, as a join needs.
//! Never     serves a request: `peers` does.

pub(crate) mod disk_space;
pub(crate) mod hashes;
pub(crate) mod members;
pub(crate) mod progress;
pub(crate) mod slices;
pub(crate) mod versions;
