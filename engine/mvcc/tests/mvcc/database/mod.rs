// SPDX-License-Identifier: Apache-2.0
//! `Database`, as a program uses it. `tests/tests/embedded.rs` compares its answers with those of etcd.

mod calls;
mod crashes;
mod files;
mod formats;
mod full_disk;
mod opens;
mod reads;
mod threads;
mod watchers;

use std::sync::Arc;

use cairn_engine::sim::SimVfs;
use cairn_mvcc::{Database, DatabaseError};

type TestResult = Result<(), Box<dyn std::error::Error>>;

/// Its checkpoints are so small that they run beside the writes of a test.
fn try_open(disk: &SimVfs) -> Result<Database, DatabaseError> {
    let mut options = Database::default_options();
    options.vfs = Arc::new(disk.clone());
    options.overlay_bytes = 8 << 10;
    options.overlay_bytes_max = 0;
    Database::open_with("/store", options)
}

fn open(disk: &SimVfs) -> Database {
    try_open(disk).expect("it opens")
}

fn all<T>(items: impl Iterator<Item = Result<T, DatabaseError>>) -> Vec<T> {
    items.map(|item| item.expect("it reads")).collect()
}

fn number(value: &[u8]) -> u64 {
    u64::from_be_bytes(*value.first_chunk().expect("a number"))
}
