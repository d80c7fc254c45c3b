// SPDX-License-Identifier: Apache-2.0
//! The tests of the engine, through its public functions.
//!
//! Owns      the list of test files. They are one program, so that Cargo compiles and links what they share once.
//! Holds     they share a process, so none of them may depend on process-wide state.

mod layers;
mod store;
mod tree;
mod wal;

/// The simulated disk allocates for each read and write, and the daemon's allocator is faster than the system's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
