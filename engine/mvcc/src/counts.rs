// SPDX-License-Identifier: Apache-2.0
//! Counts what requests did since the store was opened, in the same way as etcd.
//!
//! Owns      the counters of a store, and the counts of the current request.
//! Holds     a compare counts as a range. So does the lookup of a pair before it is replaced or deleted.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Counts since the store was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Counts {
    pub ranges: u64,
    pub puts: u64,
    /// Deletions. Each counts once, no matter how many keys it found.
    pub deletes: u64,
    /// Requests that did more than one of these things. In a transaction that writes, the compares and the operations
    /// count separately.
    pub txns: u64,
    /// The bytes of keys and values in all puts.
    pub put_bytes: u64,
    /// Records that purges removed.
    pub purged: u64,
    /// Keys, changes and records that requests looked at. This measures their cost, not the size of their responses.
    pub looked: u64,
}

/// The counters of all batches and readers of a store.
#[derive(Debug, Default)]
pub(crate) struct SharedCounts {
    ranges: AtomicU64,
    puts: AtomicU64,
    deletes: AtomicU64,
    txns: AtomicU64,
    put_bytes: AtomicU64,
    purged: AtomicU64,
    scanned: AtomicU64,
}

impl SharedCounts {
    pub(crate) fn add(&self, counts: &Counts) {
        for (counter, n) in [
            (&self.ranges, counts.ranges),
            (&self.puts, counts.puts),
            (&self.deletes, counts.deletes),
            (&self.txns, counts.txns),
            (&self.put_bytes, counts.put_bytes),
            (&self.purged, counts.purged),
            (&self.scanned, counts.looked),
        ] {
            if n > 0 {
                counter.fetch_add(n, Relaxed);
            }
        }
    }

    pub(crate) fn get(&self) -> Counts {
        Counts {
            ranges: self.ranges.load(Relaxed),
            puts: self.puts.load(Relaxed),
            deletes: self.deletes.load(Relaxed),
            txns: self.txns.load(Relaxed),
            put_bytes: self.put_bytes.load(Relaxed),
            purged: self.purged.load(Relaxed),
            looked: self.scanned.load(Relaxed),
        }
    }
}

/// The counts of a batch, whose requests run one after the other.
#[derive(Debug, Default)]
pub(crate) struct BatchCounts {
    counts: Counts,
    /// How many things the current part of a request did.
    done: u64,
}

impl BatchCounts {
    pub(crate) fn ranges(&mut self, n: u64) {
        self.counts.ranges += n;
        self.done += n;
    }

    pub(crate) fn put(&mut self, bytes: usize) {
        self.counts.puts += 1;
        self.counts.put_bytes += bytes as u64;
        self.done += 1;
    }

    pub(crate) fn delete(&mut self) {
        self.counts.deletes += 1;
        self.done += 1;
    }

    /// Ends a request, or the compares of a transaction.
    pub(crate) fn end(&mut self) {
        self.counts.txns += u64::from(std::mem::take(&mut self.done) > 1);
    }

    pub(crate) fn add_scanned(&mut self, n: u64) {
        self.counts.looked += n;
    }

    pub(crate) fn counts(&self) -> &Counts {
        &self.counts
    }
}
