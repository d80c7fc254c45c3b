// SPDX-License-Identifier: Apache-2.0
//! surrealkv, a log-structured merge tree that keeps its history too.
//!
//! Owns      one tree, and the runtime of its commits.
//! Holds     a deletion is a soft one, which keeps the key's history as Cairn does.
//! Never     turns a sync off.

use std::path::Path;

use cairn_rivals::{BenchResult, Key, KeyStore, Tuning, Write};
use surrealkv::{CompactRangeOptions, Durability, LSMIterator as _, Mode, Tree, TreeBuilder};
use tokio::runtime::Runtime;

/// As a retention, this means for ever.
const RETENTION_NS: u64 = 0;

pub struct SurrealStore {
    tree: Tree,
    runtime: Runtime,
}

impl KeyStore for SurrealStore {
    fn open(dir: &Path, tuning: Tuning) -> BenchResult<SurrealStore> {
        let runtime = Runtime::new()?;
        let mut builder = TreeBuilder::new()
            .with_path(dir.to_owned())
            .with_versioning(true, RETENTION_NS)
            .with_flush_on_close(true)
            .with_block_cache_capacity(tuning.cache_bytes as u64);
        if tuning.is_large {
            builder = builder.with_max_memtable_size(tuning.cache_bytes / 2);
        }
        let tree = runtime.block_on(builder.build_async())?;
        Ok(SurrealStore { tree, runtime })
    }

    fn commit(&self, writes: &[Write]) -> BenchResult<()> {
        loop {
            let mut txn = self.tree.begin_with_mode(Mode::WriteOnly)?;
            txn.set_durability(Durability::Immediate);
            for (key, value) in writes {
                match value {
                    Some(value) => txn.set(&key[..], &value[..])?,
                    None => txn.soft_delete(&key[..])?,
                }
            }
            match self.runtime.block_on(txn.commit()) {
                // Another thread has written one of the keys meanwhile, so some thread always gets on.
                Err(surrealkv::Error::TransactionWriteConflict | surrealkv::Error::TransactionRetry) => {}
                done => return Ok(done?),
            }
        }
    }

    fn get(&self, keys: &[Key], mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let txn = self.tree.begin_with_mode(Mode::ReadOnly)?;
        for key in keys {
            txn.get_with(&key[..], |value| value.map(|value| see(key, value)))?;
        }
        Ok(())
    }

    fn scan(&self, from: &[u8], limit: usize, mut see: impl FnMut(&[u8], &[u8])) -> BenchResult<()> {
        let txn = self.tree.begin_with_mode(Mode::ReadOnly)?;
        let mut cursor = txn.scan(from..)?;
        for row in 0..limit {
            let exists = if row == 0 { cursor.seek_first()? } else { cursor.next()? };
            if !exists {
                break;
            }
            see(cursor.key().user_key(), &cursor.value()?);
        }
        Ok(())
    }

    fn flush(&self) -> BenchResult<()> {
        Ok(self.runtime.block_on(self.tree.close())?)
    }

    fn compact(&self) -> BenchResult<()> {
        Ok(self.tree.compact_range(None, None, &CompactRangeOptions::default())?)
    }
}
