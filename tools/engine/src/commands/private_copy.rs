// SPDX-License-Identifier: Apache-2.0
//! A private copy of a running member's checkpoint and WAL, for a command that the member has overtaken.
//!
//! Owns      the temporary file, the check that it fits, and the rounds of the copy.
//! Holds     1. the copy has everything that the member acknowledged before it began;
//!           2. the file has no name, so it ends with the process.
//! Never     waits for the member, or blocks it.

use std::path::Path;

use cairn_engine::Error;
use cairn_engine::inspect::{CheckpointCopy, Store};
use cairn_engine::io::OpenHow;
use cairn_engine::wal::LogPart;
use cairn_mvcc::SCHEMA;

use super::follow::log_behind;
use super::{PAGE, vfs};
use crate::member_paths::MemberPaths;
use crate::outcome::{Failure, Outcome};
use cairn_cli::progress::{Progress, ProgressUnit};
use cairn_common::text::size;

/// The copy fails if the member overtakes this many rounds. A round reads only what changed since the one before.
const ROUNDS_MAX: u32 = 1_000;

/// An empty temporary file with space for a copy.
pub(crate) struct PrivateCopy(CheckpointCopy);

impl PrivateCopy {
    /// Makes the file in `dir`, which must have space for `stores` times the store, and a margin.
    pub(super) fn create(paths: &MemberPaths, dir: &Path, stores: u64) -> Outcome<PrivateCopy> {
        let store_bytes = Store::open(&paths.vfs, &paths.store, SCHEMA)?.file_pages() * PAGE;
        let needed = store_bytes * stores + store_bytes / 4;
        let space = vfs().room(dir).map_err(|e| Failure::io("use", dir, &e))?;
        if space.is_some_and(|space| space.free_bytes < needed) {
            return Err(Failure::Unable(format!("a copy needs {} free in {}", size(needed), dir.display())));
        }
        let file = tempfile::NamedTempFile::new_in(dir)
            .and_then(|named| vfs().open(named.path(), OpenHow::ReadWrite))
            .map_err(|e| Failure::io("make a file in", dir, &e))?;
        eprintln!("engine: the member has overtaken this command: it continues on a private copy");
        Ok(PrivateCopy(CheckpointCopy::new(file, dir)))
    }

    /// Copies the newest checkpoint. Returns it, and with `with_log` the entries after it.
    pub(super) fn fill(
        mut self,
        paths: &MemberPaths,
        with_log: bool,
    ) -> Result<(Store, Option<LogPart>), Error> {
        let mut progress = Progress::new("copying", ProgressUnit::Bytes, 0);
        let mut rounds = 1;
        loop {
            let round = Store::open(&paths.vfs, &paths.store, SCHEMA).and_then(|store| {
                // The pages are copied even if the log has moved on, because the next round profits from them.
                let log = with_log.then(|| log_behind(paths, &store)).transpose();
                let copied = self.0.catch_up(store, &mut |bytes| progress.tick(bytes))?;
                Ok((copied, log?))
            });
            match round {
                Err(Error::Overtaken { .. }) if rounds < ROUNDS_MAX => rounds += 1,
                done => return done,
            }
        }
    }
}
