// SPDX-License-Identifier: Apache-2.0
//! Floors: the lowest cost of a durable commit, and of a read of memory, on this machine at this moment.
//!
//! Owns      the file that commits are appended to, and the memory that is read.
//! Holds     1. a commit is an append, a checksum and `fdatasync`, and nothing else;
//!           2. the file is written and synced beforehand, so no commit waits for the file system's journal. No
//!              durable write can cost less;
//!           3. memory is read in random order, and each address depends on the read before it.
//! Never     is measured while a store works.

use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use crate::settings::{BATCH, Settings};
use crate::store::BenchResult;
use crate::work::{Rng, ValuePool, key};

/// Commits go round in a file of this size. The file is larger if one commit needs more.
const FILE_BYTES: u64 = 64 << 20;
const BLOCK: usize = 4096;

pub(crate) struct Floor {
    file: File,
    commit: Vec<u8>,
    commits: u64,
    at: u64,
    file_bytes: u64,
    memory: Vec<u64>,
    reads: u64,
}

impl Floor {
    /// Makes a floor for the sizes of `settings`, with its file in `dir`.
    pub(crate) fn new(dir: &Path, settings: &Settings) -> BenchResult<Floor> {
        let values = ValuePool::new(settings.value_bytes as usize);
        let mut commit = Vec::new();
        for revision in 1..=BATCH {
            commit.extend_from_slice(&key(revision));
            commit.extend_from_slice(values.value(revision));
        }
        commit.resize(commit.len().next_multiple_of(BLOCK), 0);
        let path = dir.join("floor");
        let file = File::create(&path)?;
        let file_bytes = FILE_BYTES.max(2 * commit.len() as u64);
        let zeros = vec![0; 1 << 20];
        for at in (0..file_bytes).step_by(zeros.len()) {
            file.write_all_at(&zeros, at)?;
        }
        file.sync_all()?;
        let mut rng = Rng::new(3);
        let (reads, memory_bytes) = settings.floor_reads();
        let mut memory: Vec<u64> = (0..memory_bytes / 8).collect();
        // Sattolo's shuffle makes one cycle through all of the memory, so the reads never settle into a short loop.
        for last in (1..memory.len()).rev() {
            memory.swap(last, rng.below(last as u64) as usize);
        }
        Ok(Floor { file, commit, commits: settings.floor_commits(), at: 0, file_bytes, memory, reads })
    }

    /// Returns the nanoseconds of a commit, divided by its values.
    pub(crate) fn write_ns(&mut self) -> BenchResult<f64> {
        let begin = Instant::now();
        for number in 0..self.commits {
            let sum = crc32fast::hash(&self.commit[8..]);
            self.commit[..8].copy_from_slice(&(u64::from(sum) ^ number).to_le_bytes());
            if self.at + self.commit.len() as u64 > self.file_bytes {
                self.at = 0;
            }
            self.file.write_all_at(&self.commit, self.at)?;
            self.file.sync_data()?;
            self.at += self.commit.len() as u64;
        }
        Ok(begin.elapsed().as_nanos() as f64 / (self.commits * BATCH) as f64)
    }

    /// Returns the nanoseconds of a read.
    pub(crate) fn read_ns(&self) -> f64 {
        let begin = Instant::now();
        let mut at = 0;
        for _ in 0..self.reads {
            at = self.memory[at as usize];
        }
        black_box(at);
        begin.elapsed().as_nanos() as f64 / self.reads as f64
    }
}
