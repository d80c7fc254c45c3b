// SPDX-License-Identifier: Apache-2.0
//! The overlay's half of an append tree: entries in the order of arrival, which is key order.
//!
//! Owns      the chunks of entries. One writer, any number of readers, no lock between them.
//! Holds     1. keys only grow;
//!           2. an entry never changes or moves after it is added, so a reader that knows a length can read
//!              everything below that length for as long as it holds the log.
//! Never     decides what is visible: each view carries the published length.

use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;

use crate::io::prefetch;
use crate::schema::AppendKey;
use crate::sync::{AtomicUsize, OnceLock};

/// Entries in a chunk, chunks in a table, and number of tables. Small in the tests that try every order of events.
const WIDTH: usize = if cfg!(all(test, loom)) { 2 } else { 256 };
const CHUNK: usize = WIDTH;
const TABLE_CHUNKS: usize = WIDTH;
const TABLES: usize = if cfg!(test) { 2 } else { WIDTH };
/// The tables after those. Only a transaction of millions of changes needs them, so they have no places before.
const MORE_TABLES: usize = WIDTH * WIDTH - TABLES;

/// The maximum number of entries in one overlay. They would take hundreds of gigabytes of memory.
pub(crate) const APPEND_ENTRIES_MAX: usize = CHUNK * TABLE_CHUNKS * (TABLES + MORE_TABLES);

#[derive(Debug)]
pub(crate) struct AppendEntry {
    pub(crate) key: AppendKey,
    pub(crate) value: Bytes,
    /// Sum of the weights of all entries before this one. It makes the weight of a range cost two searches.
    weight_before: u64,
}

#[derive(Debug)]
struct EntryChunk {
    entries: Box<[OnceLock<AppendEntry>]>,
    /// Owners count revisions in the first half of a key, and the entries of one revision in the second. Number `n` of
    /// all chunks is the place where the log's revision `n` begins. It is only a hint for the first look of a search.
    begins: Box<[AtomicU32]>,
}

impl EntryChunk {
    fn new() -> EntryChunk {
        EntryChunk { entries: empty(CHUNK), begins: (0..CHUNK).map(|_| AtomicU32::new(0)).collect() }
    }
}

type ChunkTable = Box<[OnceLock<EntryChunk>]>;

fn empty<T>(n: usize) -> Box<[OnceLock<T>]> {
    (0..n).map(|_| OnceLock::new()).collect()
}

#[derive(Debug)]
pub(crate) struct AppendLog {
    tables: Box<[OnceLock<ChunkTable>]>,
    more_tables: OnceLock<Box<[OnceLock<ChunkTable>]>>,
    len: AtomicUsize,
    weight: fn(&[u8], &[u8]) -> u64,
}

impl AppendLog {
    pub(crate) fn new(weight: fn(&[u8], &[u8]) -> u64) -> Self {
        Self { tables: empty(TABLES), more_tables: OnceLock::new(), len: AtomicUsize::new(0), weight }
    }

    /// Returns the number of published entries.
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// Adds `entries` and publishes them together. The caller is the only writer.
    ///
    /// # Panics
    /// If a key does not grow, or another writer is at work.
    pub(crate) fn extend(&self, entries: impl IntoIterator<Item = (AppendKey, Bytes)>) {
        let mut at = self.len.load(Ordering::Relaxed);
        let mut last = at.checked_sub(1).map(|i| self.entry(i).key);
        let mut weight_before = self.weight_below(at);
        for (key, value) in entries {
            assert!(last.is_none_or(|l| l < key), "append keys go back: {last:?} to {key:?}");
            assert!(at < APPEND_ENTRIES_MAX, "an overlay of {at} entries was never folded");
            let weight = (self.weight)(&key, &value);
            let table = self.table(at).get_or_init(|| empty(TABLE_CHUNKS));
            let chunk = table[at / CHUNK % TABLE_CHUNKS].get_or_init(EntryChunk::new);
            let fresh = chunk.entries[at % CHUNK].set(AppendEntry { key, value, weight_before });
            assert!(fresh.is_ok(), "two writers append to one overlay");
            if let Some((begin, 0)) = self.hint(at + 1, u128::from_be_bytes(key)) {
                begin.store(at as u32, Ordering::Relaxed);
            }
            weight_before += weight;
            last = Some(key);
            at += 1;
        }
        self.len.store(at, Ordering::Release);
    }

    /// Returns the entry at `i`, which must be below a published length.
    #[inline]
    pub(crate) fn entry(&self, i: usize) -> &AppendEntry {
        self.chunk(i).entries[i % CHUNK].get().expect("entries below a published length are set")
    }

    /// Returns the place of the table that has entry `i`.
    #[inline]
    fn table(&self, i: usize) -> &OnceLock<ChunkTable> {
        let at = i / CHUNK / TABLE_CHUNKS;
        self.tables
            .get(at)
            .unwrap_or_else(|| &self.more_tables.get_or_init(|| empty(MORE_TABLES))[at - TABLES])
    }

    #[inline]
    fn chunk(&self, i: usize) -> &EntryChunk {
        let chunk = self.table(i).get().and_then(|table| table[i / CHUNK % TABLE_CHUNKS].get());
        chunk.expect("chunks below a published length are set")
    }

    #[inline]
    fn key_at(&self, i: usize) -> u128 {
        u128::from_be_bytes(self.entry(i).key)
    }

    /// Returns the hint for the revision of `key`, and the second half of the key. `len` is not 0.
    #[inline]
    fn hint(&self, len: usize, key: u128) -> Option<(&AtomicU32, usize)> {
        let n = (key >> 64).checked_sub(self.key_at(0) >> 64)? as usize;
        (n < len).then(|| (&self.chunk(n).begins[n % CHUNK], key as usize))
    }

    /// Returns where `key` most likely is among the first `len` entries, or `None` if it lies outside them.
    #[inline]
    fn guess(&self, len: usize, key: u128) -> Option<usize> {
        if len == 0 || key < self.key_at(0) || key > self.key_at(len - 1) {
            return None;
        }
        let hinted =
            self.hint(len, key).map(|(begin, n)| n.saturating_add(begin.load(Ordering::Relaxed) as usize));
        Some(hinted.filter(|at| *at < len).unwrap_or(len / 2))
    }

    /// Begins to load what a [`get`](AppendLog::get) of `key` reads. Returns false if the key lies outside the append
    /// log.
    pub(crate) fn prefetch(&self, len: usize, key: &AppendKey) -> bool {
        let at = self.guess(len, u128::from_be_bytes(*key));
        at.inspect(|at| prefetch(&self.chunk(*at).entries[at % CHUNK])).is_some()
    }

    /// Returns how many of the first `len` entries have keys below `key`.
    pub(crate) fn rank(&self, len: usize, key: &[u8]) -> usize {
        let mut lo = 0;
        let mut hi = len;
        while lo < hi {
            let mid = lo + (hi - lo) / 2;
            if self.entry(mid).key.as_slice() < key { lo = mid + 1 } else { hi = mid }
        }
        lo
    }

    /// Returns the value of `key` among the first `len` entries.
    pub(crate) fn get(&self, len: usize, key: &[u8]) -> Option<&Bytes> {
        let key = u128::from_be_bytes(key.try_into().ok()?);
        let mut at = self.guess(len, key)?;
        let mut lo = 0;
        let mut hi = len;
        while lo < hi {
            match self.key_at(at) {
                found if found == key => return Some(&self.entry(at).value),
                found if found < key => lo = at + 1,
                _ => hi = at,
            }
            at = lo + (hi - lo) / 2;
        }
        None
    }

    /// Returns the sum of the weights of the first `n` entries.
    pub(crate) fn weight_below(&self, n: usize) -> u64 {
        match n.checked_sub(1) {
            None => 0,
            Some(i) => {
                let last = self.entry(i);
                last.weight_before + (self.weight)(&last.key, &last.value)
            }
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;

    fn key(n: u64) -> AppendKey {
        (u128::from(n) << 64).to_be_bytes()
    }

    fn by_len(_: &[u8], value: &[u8]) -> u64 {
        value.len() as u64
    }

    #[test]
    fn a_length_bounds_what_is_found() {
        let log = AppendLog::new(by_len);
        log.extend((0..1000).map(|n| (key(n * 2), Bytes::from(n.to_string()))));
        assert_eq!(log.len(), 1000);
        assert_eq!(log.get(1000, &key(998)).map(|v| &v[..]), Some(&b"499"[..]));
        assert_eq!(log.get(499, &key(998)), None, "beyond the captured length");
        assert_eq!(log.get(1000, &key(999)), None, "a gap between keys");
        assert_eq!(log.rank(1000, &key(5000)), 1000);
        assert_eq!(log.rank(1000, b""), 0);
    }

    #[test]
    fn the_first_probe_finds_each_entry_of_revisions_of_any_size() {
        let log = AppendLog::new(by_len);
        let keys: Vec<u128> =
            (70..900).flat_map(|main| (0..=main % 9).map(move |sub| main << 64 | sub)).collect();
        log.extend(keys.iter().map(|key| (key.to_be_bytes(), Bytes::new())));
        for (at, key) in keys.iter().enumerate() {
            assert_eq!(log.guess(keys.len(), *key), Some(at));
            assert_eq!(
                log.get(keys.len(), &(key + 9).to_be_bytes()),
                None,
                "a hint that leads to another key"
            );
        }
    }

    #[test]
    fn a_log_grows_past_its_first_tables() {
        let log = AppendLog::new(by_len);
        let first = CHUNK * TABLE_CHUNKS * TABLES;
        let entry = |n: usize| (key(n as u64), Bytes::from_static(b"v"));
        log.extend((0..first).map(entry));
        assert!(log.more_tables.get().is_none(), "an ordinary log does not pay for more");
        log.extend((first..first + CHUNK + 1).map(entry));
        for n in [0, first - 1, first, first + CHUNK] {
            assert_eq!((log.rank(log.len(), &key(n as u64)), log.weight_below(n)), (n, n as u64));
            assert!(log.get(log.len(), &key(n as u64)).is_some(), "entry {n}");
        }
    }

    #[test]
    fn weights_are_prefix_sums() {
        let log = AppendLog::new(by_len);
        log.extend((0..700).map(|n| (key(n), Bytes::from(vec![0; n as usize % 7]))));
        let mut sum = 0;
        for n in 0..=700_usize {
            assert_eq!(log.weight_below(n), sum);
            sum += n as u64 % 7;
        }
    }

    #[test]
    fn readers_see_a_whole_prefix_while_the_writer_goes_on() {
        let log = AppendLog::new(by_len);
        std::thread::scope(|s| {
            s.spawn(|| {
                for batch in 0..300_u64 {
                    log.extend((batch * 10..batch * 10 + 10).map(|n| (key(n), Bytes::from(n.to_string()))));
                }
            });
            for _ in 0..2 {
                s.spawn(|| {
                    let mut seen = 0;
                    while seen < 3000 {
                        let len = log.len();
                        assert!(len >= seen && len.is_multiple_of(10), "a batch is published whole");
                        for i in seen..len {
                            assert_eq!(log.entry(i).key, key(i as u64));
                        }
                        seen = len;
                    }
                });
            }
        });
    }

    #[test]
    #[should_panic(expected = "append keys go back")]
    fn a_key_that_does_not_grow_is_refused() {
        let log = AppendLog::new(by_len);
        log.extend([(key(2), Bytes::new()), (key(2), Bytes::new())]);
    }
}

#[cfg(all(test, loom))]
mod loom_tests {
    use loom::sync::Arc;
    use loom::thread;

    use super::*;

    fn key(n: usize) -> AppendKey {
        (n as u128).to_be_bytes()
    }

    #[test]
    fn who_sees_a_length_sees_every_entry_below_it() {
        loom::model(|| {
            let log = Arc::new(AppendLog::new(|_, value| value.len() as u64));
            // The reader runs on the spawned thread. Loom tries a load against an older store, but it does not
            // reorder a store with other threads' loads once its own thread has loaded too.
            let reader = thread::spawn({
                let log = Arc::clone(&log);
                move || {
                    let len = log.len();
                    assert!([0, 1, 3].contains(&len), "{len} entries were never published");
                    for n in 0..len {
                        assert_eq!(log.entry(n).key, key(n));
                    }
                    assert_eq!(log.weight_below(len), len as u64);
                }
            });
            let entry = |n: usize| (key(n), Bytes::from_static(b"v"));
            log.extend([entry(0)]);
            log.extend([entry(1), entry(2)]);
            reader.join().expect("no panic");
            assert_eq!(log.len(), 3);
        });
    }
}
