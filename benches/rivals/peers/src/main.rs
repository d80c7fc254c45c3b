// SPDX-License-Identifier: Apache-2.0
//! The comparison with all rivals built in. `cargo bench -p cairn-rivals` starts it.
//!
//! Owns      the list of rivals and their settings: durable at each commit, and defaults where none is named.
//! Holds     memory comes from the allocator that the daemon uses, for all of them.

mod fjall;
mod lmdb;
mod redb;
mod sled;

use std::process::ExitCode;

use cairn_rivals::{Entrant, KeyEntrant};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let rivals = [
        Entrant::new::<lmdb::LmdbStore>(
            "lmdb",
            "LMDB through heed 0.23.1, defaults (fdatasync each commit), puts with APPEND",
        ),
        Entrant::new::<redb::RedbStore>(
            "redb",
            "redb 4.6.0, defaults (durability immediate, one-phase commit)",
        ),
        Entrant::new::<sled::SledStore>(
            "sled",
            "sled 1.0.0-alpha.124, defaults (zstd), flush after each batch",
        ),
        Entrant::new::<fjall::FjallStore>("fjall", "fjall 3.1.13, defaults (lz4), each batch with SyncData"),
    ];
    let key_rivals = [
        KeyEntrant::new::<lmdb::LmdbStore>(
            "lmdb",
            "LMDB through heed 0.23.1, default syncs, zero-copy reads; NORDAHEAD when large",
        ),
        KeyEntrant::new::<redb::RedbStore>(
            "redb",
            "redb 4.6.0, durability immediate, one-phase commit, cache",
        ),
        KeyEntrant::new::<fjall::FjallStore>(
            "fjall",
            "fjall 3.1.13, SyncData, default filters and LZ4, cache; memtable of half the cache when large",
        ),
    ];
    cairn_rivals::main(&rivals, &key_rivals)
}
