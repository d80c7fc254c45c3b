// SPDX-License-Identifier: Apache-2.0
//! The comparison without the rivals in Rust. For tests and profiles.
//!
//! Holds     memory comes from the allocator that the daemon uses.
//! Never     knows a rival.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    cairn_rivals::main(&[])
}
