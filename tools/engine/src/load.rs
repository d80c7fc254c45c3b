// SPDX-License-Identifier: Apache-2.0
//! Filling a new store with a lot of data.
//!
//! Owns      when loaded data is written to the file, and the last checkpoints of a load.
//! Holds     1. memory is bounded: a checkpoint follows each `FOLD_BYTES` of loaded data;
//!           2. a loaded file has little free space, and the three checkpoints that a start could choose hold the
//!              same state.
//! Never     knows what is loaded.

use cairn_engine::{Db, Error, ShrinkStep, ShrinkUrgency};

/// How much loaded data may wait in memory for a checkpoint.
pub const FOLD_BYTES: u64 = 64 << 20;

/// After this many checkpoints, the pages of replaced data are free.
const CHECKPOINTS: u32 = 3;

/// Makes a checkpoint once `FOLD_BYTES` are loaded.
pub fn fold(db: &Db) -> Result<(), Error> {
    if db.overlay_bytes() >= FOLD_BYTES { db.checkpoint().map(drop) } else { Ok(()) }
}

/// Writes all loaded data to the file, and repeats the checkpoint until every one that a start could choose has it.
pub fn settle(db: &Db) -> Result<(), Error> {
    db.checkpoint()?;
    (0..CHECKPOINTS).try_for_each(|_| empty(db))
}

/// Makes all loaded data durable, and the file as small as possible.
pub fn finish(db: &Db) -> Result<(), Error> {
    settle(db)?;
    // Each `Checkpoint` answer means that `shrink` has moved pages. The loop ends because the engine gives up on
    // pages that it cannot move.
    while db.shrink(0, ShrinkUrgency::Goal)? == ShrinkStep::Checkpoint {
        empty(db)?;
    }
    db.cut()?;
    db.confirm()
}

/// Makes a checkpoint without new data.
fn empty(db: &Db) -> Result<(), Error> {
    let (meta, stamp) = (db.view().meta().clone(), db.view().stamp());
    db.begin()?.commit(meta, stamp)?;
    db.checkpoint().map(drop)
}
