// SPDX-License-Identifier: Apache-2.0
//! Embeds the engine: writes durably, crashes, and reads everything again.
//!
//! Run it with `cargo run -p cairn-engine --example store`.

use std::error::Error;
use std::{env, process};

use cairn_engine::embedded::RevisionStore;

fn main() -> Result<(), Box<dyn Error>> {
    if let Some(dir) = env::var_os("WRITE_AND_CRASH") {
        let mut store = RevisionStore::open(dir)?;
        // Each write is on the disk when it returns.
        store.write(&["red"])?;
        store.write(&["green", "blue"])?;
        // The crash: no destructor runs, and nothing closes the store.
        process::exit(9);
    }

    // A second process writes and crashes. The next open recovers from the log.
    let dir = tempfile::tempdir()?;
    process::Command::new(env::current_exe()?).env("WRITE_AND_CRASH", dir.path()).status()?;
    let mut store = RevisionStore::open(dir.path())?;
    assert_eq!(store.write(&["yellow"])?, 4);

    // An old revision stays readable until a compaction drops it. A reader from before still has it.
    let before = store.read();
    store.compact(2)?;
    assert_eq!(before.get(1)?.as_deref(), Some(&b"red"[..]));
    assert!(store.read().get(1)?.is_none());

    let mut scan = store.read().scan(1);
    while let Some((revision, value)) = scan.next()? {
        println!("{revision}: {}", String::from_utf8_lossy(value));
    }
    Ok(())
}
