// SPDX-License-Identifier: Apache-2.0
//! A snapshot on the wire.
//!
//! Owns      the compression of its pieces, and their way into a file.
//! Never     decides whether a snapshot is sent or installed: `replication` does.

pub(crate) mod compression;
pub(crate) mod error;
pub(crate) mod inbox;
pub(crate) mod intake;
