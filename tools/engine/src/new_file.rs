// SPDX-License-Identifier: Apache-2.0
//! The steps of a new file that is written under a temporary name, for `engine` and `cairnctl`.
//!
//! Owns      the public paths of these steps.
//! Never     has code: the storage engine shares it with the daemon.

pub use cairn_engine::io::{
    CreateError, Leftover, PRIVATE_MODE, SHARED_MODE, create, discard, parent_of, rename,
};
