// SPDX-License-Identifier: Apache-2.0
//! `backup --continuous`: follows a cluster, and uploads its changes and now and then a base.
//!
//! Three parts run side by side. `feed` asks the cluster for changes, `upload` writes them as segments, and `bases`
//! writes bases and thins old ones. They work on one *chain*, which lasts until the cluster's history breaks.
//!
//! Owns      the flags, the sequence of chains, and the stop.
//! Holds     1. after the first contact with the cluster and the target, no failure of either ends the command;
//!           2. changes that were lost before they could be saved are reported as a gap, and a new base follows.
//! Never     writes to the cluster, or to the local disk.

mod bases;
mod feed;
mod status;
mod upload;

use super::metrics;
use crate::{
    archive::{name::LineId, object::ObjectEncoder, retention::ThinningPolicy, storage::BackupStorage},
    commands::Invocation,
    connect::Connector,
    failure::{Failure, Outcome},
    flags::{FlagKind, FlagSpec, FlagValues, duration, number},
    interrupt::until_signal,
    report::EventReporter,
};
use feed::{ChainStart, ChangeFeed};
use status::{BackupStatus, Trouble};
use std::{cell::Cell, pin::pin, time::Duration};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::timeout,
};

/// The flags that only a continuous backup has.
pub const FLAGS: &[FlagSpec] = &[
    duration("base-every", "6h", "Continuous: upload the whole store this often"),
    number("base-rate", "67108864", "Continuous: bytes of a base to read in a second").in_bytes(),
    duration("interval", "1s", "Continuous: upload the changes this often, at most 3s"),
    number("buffer", "268435456", "Continuous: memory for changes while the target is away").in_bytes(),
    FlagSpec::new("recipient", FlagKind::List, "", "Continuous: encrypt for these public age keys"),
];

/// With a longer interval, a member would not keep the next changes from a compaction.
const INTERVAL_MAX: Duration = Duration::from_secs(3);
/// After a signal, the command saves the last changes for this long, if the cluster and the target are near.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The segment under way and the last one each need a response and an upload. They get twice their usual time.
const STOP_LATENCY_FACTOR: u32 = 4;
/// Kubernetes kills a process after 30 s, and the last line must come before.
const STOP_TIMEOUT_MAX: Duration = Duration::from_secs(25);

/// What the three parts share.
struct ContinuousBackup {
    connector: Connector,
    storage: BackupStorage,
    encoder: ObjectEncoder,
    /// Keeps the objects of two copies of the command apart.
    writer: u32,
    interval: Duration,
    command_timeout: Duration,
    base_every: Duration,
    base_bytes_per_second: u64,
    buffer_bytes: u32,
    /// One permit for each free byte of the buffer.
    buffer: Semaphore,
    thinning: ThinningPolicy,
    status: BackupStatus,
    /// `bases` sets this. `feed` then passes on its next response as a segment, also if nothing has changed.
    segment_waiter: Cell<Option<oneshot::Sender<()>>>,
    is_stopping: Cell<bool>,
    /// How long the last response of the cluster has taken.
    feed_latency: Cell<Duration>,
    /// How long the upload of the last segment has taken.
    upload_latency: Cell<Duration>,
}

pub async fn run(call: &Invocation, address: &str) -> Outcome {
    let backup = ContinuousBackup::new(&call.values, address)?;
    if let Some(address) = call.values.explicit("listen-metrics") {
        metrics::serve(&address, backup.status.subscribe()).await?;
    }
    let mut feed = ChangeFeed::new(&backup);
    let start = until_signal(feed.find_start(true)).await?;
    let mut following = pin!(async {
        tokio::select! {
            ended = backup.follow(&mut feed, start) => ended,
            failed = backup.status.show(call.values.explicit("metrics-file")) => failed,
        }
    });
    let Err(failure) = until_signal(&mut following).await else { unreachable!("only a signal stops it") };
    if failure.is_signal() {
        backup.is_stopping.set(true);
        let latency = backup.feed_latency.get() + backup.upload_latency.get();
        let limit = (STOP_TIMEOUT + STOP_LATENCY_FACTOR * latency).min(STOP_TIMEOUT_MAX);
        // The last line tells how far this came.
        drop(timeout(limit, following).await);
    }
    Err(failure.and_line(format!("{}: run the same command again to go on", backup.status.summary())))
}

impl ContinuousBackup {
    fn new(values: &FlagValues, address: &str) -> Outcome<ContinuousBackup> {
        let wrong = |text: &str| Failure::arguments(text);
        let interval =
            Some(values.duration("interval")).filter(|time| !time.is_zero() && *time <= INTERVAL_MAX);
        let interval = interval.ok_or_else(|| wrong("--interval must be above 0 and at most 3s"))?;
        let base_every = Some(values.duration("base-every")).filter(|time| !time.is_zero());
        let base_every = base_every.ok_or_else(|| wrong("--base-every must be above 0"))?;
        let rate = u64::try_from(values.number("base-rate")).ok().filter(|rate| *rate > 0);
        let base_bytes_per_second = rate.ok_or_else(|| wrong("--base-rate must be above 0"))?;
        let buffer_bytes = u32::try_from(values.number("buffer")).ok().filter(|bytes| *bytes > 0);
        let buffer_bytes = buffer_bytes.ok_or_else(|| wrong("--buffer must be above 0 and below 4GiB"))?;
        let days = usize::try_from(values.number("keep")).map_err(|_| wrong("--keep cannot be negative"))?;
        let thinning = ThinningPolicy { window: values.duration("keep-for"), days };
        if days > 0 && thinning.window.is_zero() {
            return Err(wrong("with --continuous, --keep counts the days before --keep-for: give both"));
        }
        Ok(ContinuousBackup {
            encoder: ObjectEncoder::new(&values.list("recipient"))?,
            status: BackupStatus::new(EventReporter::new(values)?),
            connector: Connector::new(values)?,
            storage: BackupStorage::open(address, true)?,
            writer: fastrand::u32(..),
            command_timeout: values.duration("command-timeout"),
            buffer: Semaphore::new(buffer_bytes as usize),
            segment_waiter: Cell::new(None),
            is_stopping: Cell::new(false),
            feed_latency: Cell::default(),
            upload_latency: Cell::default(),
            interval,
            base_every,
            base_bytes_per_second,
            buffer_bytes,
            thinning,
        })
    }

    /// Saves one chain after the other. Ends after a signal, or if its output cannot be written.
    async fn follow(&self, feed: &mut ChangeFeed<'_>, mut start: ChainStart) -> Outcome {
        loop {
            let line: LineId = start.line;
            self.status.begin_chain(line, start.after.revision, &self.storage.address)?;
            // `buffer` bounds this queue.
            let (sender, receiver) = mpsc::unbounded_channel();
            let saving = async { tokio::try_join!(feed.run(&start, sender), self.upload(&start, receiver)) };
            tokio::select! {
                saved = saving => saved.map(drop)?,
                failed = self.keep_bases(line) => failed?,
            }
            if self.is_stopping.get() {
                return Ok(());
            }
            self.status.set_trouble(Trouble::Base, None)?;
            start = feed.find_start(false).await?;
        }
    }
}
