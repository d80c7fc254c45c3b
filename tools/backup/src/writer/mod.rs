// SPDX-License-Identifier: Apache-2.0
//! Follows a cluster, and uploads its changes and now and then a base.
//!
//! Four parts run side by side. `feed` asks the cluster for changes, `upload` writes them as segments, `survey` has
//! bases written, joins segments and thins the timeline, and `rivals` lists the segments of other runs. They work on
//! one *chain*, which lasts until the cluster's history breaks or forks.
//!
//! Owns      the options, the sequence of chains, and the stop.
//! Holds     1. after the first contact with the cluster and the target, no failure of either ends the backup;
//!           2. changes that were lost before they could be saved are reported as a gap, and a new base follows.
//! Never     writes a key to the cluster, or reads a wall clock.

mod bases;
mod feed;
mod join;
mod rivals;
mod start;
mod status;
mod survey;
mod upload;

pub use start::ChainStart;
pub use status::{BackupEvent, BackupProgress, EventHandler, Trouble};

use crate::{
    archive::{object::ObjectEncoder, retention::ThinningPolicy},
    error::Result,
    storage::BackupStorage,
};
use cairn_insight::{BaseResponse, ChangesRequest, ChangesResponse, ClockStep};
use futures_util::{future::LocalBoxFuture, stream::LocalBoxStream};
use rivals::RivalSegments;
use status::BackupStatus;
use std::{
    cell::{Cell, RefCell},
    time::Duration,
};
use survey::LineKeeper;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

/// After a stop, the backup may save the last changes for this long, if the cluster and the target are near.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
/// The segment under way and the last one each need a response and an upload. They get twice their usual time.
const STOP_LATENCY_FACTOR: u32 = 4;

/// The responses of `History.Base`.
pub type BaseStream = LocalBoxStream<'static, Result<BaseResponse>>;

/// The members that a backup reads from.
pub trait Cluster {
    fn members(&self) -> usize;

    /// Asks one member, with `timeout` as the idle timeout. After a failure the next call asks another one.
    fn changes(
        &self,
        request: ChangesRequest,
        timeout: Duration,
    ) -> LocalBoxFuture<'_, Result<ChangesResponse>>;

    /// Asks the member with this number, from 0 on.
    fn base(&self, member: usize) -> LocalBoxFuture<'_, Result<BaseStream>>;
}

pub struct WriterOptions {
    pub encoder: ObjectEncoder,
    /// The backup needs no recipient, even in an empty bucket or beside encrypted timelines.
    pub may_be_unencrypted: bool,
    /// A random number, which keeps the objects of two runs apart.
    pub writer: u32,
    /// The time between two requests for changes.
    pub interval: Duration,
    /// The maximum idle timeout of a request to a member.
    pub request_timeout: Duration,
    pub base_every: Duration,
    pub base_bytes_per_second: u64,
    /// The memory for changes while the target is away.
    pub buffer_bytes: u32,
    pub thinning: ThinningPolicy,
    /// How many segments become one object.
    pub join_count: usize,
}

impl WriterOptions {
    pub fn new(encoder: ObjectEncoder) -> WriterOptions {
        WriterOptions {
            encoder,
            may_be_unencrypted: false,
            writer: fastrand::u32(..),
            interval: Duration::from_secs(1),
            request_timeout: Duration::from_secs(5),
            base_every: Duration::from_secs(6 * 3600),
            base_bytes_per_second: 64 << 20,
            buffer_bytes: 256 << 20,
            thinning: ThinningPolicy { window: Duration::ZERO, days: 0 },
            join_count: 1024,
        }
    }
}

/// One run of a continuous backup.
pub struct BackupWriter {
    cluster: Box<dyn Cluster>,
    storage: BackupStorage,
    /// The name under which the cluster keeps the health of this backup.
    target: String,
    options: WriterOptions,
    status: BackupStatus,
    /// One permit for each free byte of the buffer.
    buffer: Semaphore,
    /// The id of the chain's history, or 0 while it has none.
    history_id: Cell<u64>,
    /// The steps of the leader's clock, as the cluster last reported them.
    clock_steps: RefCell<Vec<ClockStep>>,
    /// Those that the chain's base has, so that no segment needs them.
    clock_steps_of_base: RefCell<Vec<ClockStep>>,
    /// `bases` sets this. `feed` then passes on its next response as a segment, also if nothing has changed.
    segment_waiter: Cell<Option<oneshot::Sender<()>>>,
    rivals: RefCell<RivalSegments>,
    is_stopping: Cell<bool>,
    /// How many requests for changes have failed since the last response.
    feed_failures: Cell<usize>,
    /// How long the last response of the cluster has taken.
    feed_latency: Cell<Duration>,
    /// How long the upload of the last segment has taken.
    upload_latency: Cell<Duration>,
}

impl BackupWriter {
    pub fn new(
        cluster: Box<dyn Cluster>,
        storage: BackupStorage,
        options: WriterOptions,
        on_event: EventHandler,
    ) -> BackupWriter {
        BackupWriter {
            cluster,
            target: storage.canonical_address(),
            storage,
            status: BackupStatus::new(on_event),
            buffer: Semaphore::new(options.buffer_bytes as usize),
            options,
            history_id: Cell::default(),
            clock_steps: RefCell::default(),
            clock_steps_of_base: RefCell::default(),
            segment_waiter: Cell::default(),
            rivals: RefCell::default(),
            is_stopping: Cell::default(),
            feed_failures: Cell::default(),
            feed_latency: Cell::default(),
            upload_latency: Cell::default(),
        }
    }

    pub fn progress(&self) -> watch::Receiver<BackupProgress> {
        self.status.subscribe()
    }

    /// Saves one chain after the other, from [`BackupWriter::find_start`] on. Ends after [`BackupWriter::stop`].
    ///
    /// # Errors
    /// Only those of the handler of events.
    pub async fn follow(&self, mut start: ChainStart) -> Result {
        loop {
            self.history_id.set(start.saved.history_id);
            self.clock_steps_of_base.take();
            self.rivals.take();
            self.status.begin_chain(start.line, start.saved.at.revision)?;
            // `buffer` bounds this queue.
            let (sender, receiver) = mpsc::unbounded_channel();
            let saving = async { tokio::try_join!(self.feed(&start, sender), self.upload(&start, receiver)) };
            let (end, ()) = tokio::select! {
                biased;
                saved = saving => saved?,
                Err(error) = LineKeeper::new(self, &start).run() => return Err(error),
                () = self.list_rivals(&start) => unreachable!("it never ends"),
            };
            if self.is_stopping.get() {
                return Ok(());
            }
            self.status.set_error(Trouble::Base, None)?;
            start = self.find_next_start(end).await?;
        }
    }

    /// Makes [`BackupWriter::follow`] end once it has saved the present. Returns how long that is worth waiting for.
    pub fn stop(&self) -> Duration {
        self.is_stopping.set(true);
        STOP_TIMEOUT + STOP_LATENCY_FACTOR * (self.feed_latency.get() + self.upload_latency.get())
    }
}
