// SPDX-License-Identifier: Apache-2.0
//! The comparison with all rivals built in. `cargo bench -p cairn-rivals` starts it.
//!
//! Owns      the list of rivals and their settings: durable at each commit, and defaults where none is named.
//! Holds     memory comes from the allocator that the daemon uses, for all of them.

mod fjall;
mod lmdb;
mod redb;
mod surrealkv;

use std::process::ExitCode;

use cairn_rivals::Entrant;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let rivals = [
        Entrant::new::<lmdb::LmdbStore>(
            "lmdb",
            "LMDB through heed 0.23.1, default syncs, zero-copy reads; NORDAHEAD when large",
        ),
        Entrant::new::<redb::RedbStore>("redb", "redb 4.6.0, durability immediate, one-phase commit, cache"),
        Entrant::new::<fjall::FjallStore>(
            "fjall",
            "fjall 3.1.13, SyncData, default filters and LZ4, cache; memtable of half the cache when large",
        ),
        Entrant::new::<surrealkv::SurrealStore>(
            "surrealkv",
            "surrealkv 1.4.0, durability immediate, all versions kept for ever, cache; memtable of half the cache \
             when large",
        ),
    ];
    cairn_rivals::main(&rivals)
}
