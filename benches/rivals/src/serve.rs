// SPDX-License-Identifier: Apache-2.0
//! The worker's side of the protocol: executes each request on a store, and times it.
//!
//! Owns      the timing of a store's work.
//! Holds     the clock covers only the store's own work, and a short check of its results.

use std::io::{BufRead, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Instant;

use crate::protocol::{Reply, Request};
use crate::store::{BenchResult, Store};
use crate::work::{Rng, ValuePool, key, revision};

/// The first argument of a worker process.
pub(crate) const WORKER: &str = "worker";

/// Serves requests for a store of type `S`.
pub(crate) fn serve<S: Store>(dir: PathBuf, value_bytes: usize) -> BenchResult<()> {
    let values = ValuePool::new(value_bytes);
    let mut store: Option<S> = None;
    let mut out = std::io::stdout().lock();
    for line in std::io::stdin().lock().lines() {
        let reply = line
            .map_err(Into::into)
            .and_then(|line| Request::parse(&line))
            .and_then(|request| execute(&mut store, &dir, &values, request));
        let reply = reply.unwrap_or_else(|error| Reply::Failed(error.to_string()));
        writeln!(out, "{reply}")?;
        out.flush()?;
    }
    Ok(())
}

fn execute<S: Store>(
    slot: &mut Option<S>,
    dir: &Path,
    values: &ValuePool,
    request: Request,
) -> BenchResult<Reply> {
    if let Request::Open { newest } = request {
        let begin = Instant::now();
        let store = slot.insert(S::open(dir)?);
        if newest > 0 {
            expect_value(store, values, newest)?;
        }
        return Ok(Reply::timed(begin));
    }
    let store = slot.as_mut().ok_or("the store is not open")?;
    match request {
        Request::Open { .. } => unreachable!("answered above"),
        Request::Insert { first, count, batch } => {
            let mut entries = Vec::with_capacity(batch as usize);
            in_batches(first..first + count, batch, |revisions| {
                entries.clear();
                entries.extend(revisions.map(|revision| (key(revision), values.value(revision))));
                store.insert(&entries)
            })
        }
        Request::Delete { lo, hi, batch } => {
            let begin = Instant::now();
            let reply = in_batches(lo..hi, batch, |revisions| store.delete(revisions))?;
            store.settle()?;
            Ok(reply.timed_since(begin))
        }
        Request::Settle => {
            let begin = Instant::now();
            store.settle()?;
            Ok(Reply::timed(begin))
        }
        Request::Scan { count } => {
            let begin = Instant::now();
            let mut seen = 0;
            let mut sum = 0_u64;
            store.scan(|key, value| {
                seen += 1;
                sum = sum.wrapping_add(u64::from(value[0]) + u64::from(key[7]));
            })?;
            let reply = Reply::timed(begin);
            std::hint::black_box(sum);
            if seen != count {
                return Err(format!("a scan found {seen} entries where there are {count}").into());
            }
            let mut last = None;
            let mut wrong = 0;
            store.scan(|key, value| {
                let at = revision(key);
                wrong += u64::from(at <= last || !at.is_some_and(|at| values.matches(at, value)));
                last = at;
            })?;
            if wrong > 0 {
                return Err(format!("a scan found {wrong} wrong values").into());
            }
            Ok(reply)
        }
        Request::Read { lo, hi, count, seed } => {
            let mut rng = Rng::new(seed);
            let begin = Instant::now();
            for _ in 0..count {
                expect_value(store, values, lo + rng.below(hi - lo))?;
            }
            Ok(Reply::timed(begin))
        }
        Request::Size => Ok(Reply::Size(store.size()?)),
    }
}

/// Checks that `revision` exists and has its value.
fn expect_value<S: Store>(store: &S, values: &ValuePool, revision: u64) -> BenchResult<()> {
    match store.read(&key(revision), |value| values.matches(revision, value))? {
        Some(true) => Ok(()),
        Some(false) => Err(format!("revision {revision} has another value").into()),
        None => Err(format!("revision {revision} is missing").into()),
    }
}

/// Calls `one` for each batch of `revisions`, and times each call.
fn in_batches(
    revisions: Range<u64>,
    batch: u64,
    mut one: impl FnMut(Range<u64>) -> BenchResult<()>,
) -> BenchResult<Reply> {
    let mut took = Vec::with_capacity((revisions.end - revisions.start).div_ceil(batch) as usize);
    let begin = Instant::now();
    let mut last = begin;
    for first in revisions.clone().step_by(batch as usize) {
        one(first..revisions.end.min(first + batch))?;
        let now = Instant::now();
        took.push((now - last).as_nanos() as u64);
        last = now;
    }
    Ok(Reply::timed(begin).with_commits(took))
}
