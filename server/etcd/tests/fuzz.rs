// SPDX-License-Identifier: Apache-2.0
//! Any bytes may be opened as a database: they are read, or refused, in bounded time and memory.

#[path = "../../../engine/tests/fuzz/harness.rs"]
mod harness;

use cairn_engine::fuzz::Target;
use cairn_etcd::bbolt::{Database, Layout, PAGE_BYTES, PairSink, ReadError, WriteError};

fn fill(seed: u32) -> impl Fn(&mut PairSink<'_>) -> Result<(), WriteError> {
    move |pairs| {
        for bucket in 0..2 + seed {
            pairs.bucket(&[bucket as u8])?;
            for n in 0..bucket * 60 {
                pairs.pair(&n.to_be_bytes(), &vec![7; (n * seed % 90) as usize])?;
            }
        }
        Ok(())
    }
}

fn samples() -> Vec<Vec<u8>> {
    let sample = |seed| {
        let mut file = Vec::new();
        Layout::measure(fill(seed)).and_then(|layout| layout.write(&mut file, fill(seed))).expect("in order");
        file
    };
    (0..3).map(sample).collect()
}

fn walk(input: &[u8]) -> Result<(), ReadError> {
    let database = Database::open(input)?;
    for name in database.buckets()? {
        let Some(bucket) = database.bucket(&name)? else { continue };
        bucket.last_key()?;
        let mut cursor = bucket.cursor();
        while cursor.next()?.is_some() {}
    }
    Ok(())
}

/// Gives both meta pages a right checksum.
fn fix(input: &mut Vec<u8>) {
    input.resize(input.len().max(2 * PAGE_BYTES), 0);
    for meta in [16, PAGE_BYTES + 16] {
        let sum = input[meta..meta + 56].iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
            (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
        });
        input[meta + 56..meta + 64].copy_from_slice(&sum.to_le_bytes());
    }
}

fn pages(input: &[u8]) -> Vec<usize> {
    (0..input.len().max(1)).step_by(PAGE_BYTES).collect()
}

const DATABASE: Target =
    Target { name: "database", run: |input| walk(input).is_ok(), fix, samples, anchors: pages };

#[test]
fn every_target_takes_any_bytes() {
    harness::run_all(&[DATABASE], "bbolt-fuzz", 1);
}
