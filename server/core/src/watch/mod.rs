// SPDX-License-Identifier: Apache-2.0
//! The watch hub: all watchers, and the events that each of them still needs.
//!
//! A watcher is *synced* when its stream's outbox has had everything up to the hub's revision. New revisions then
//! find it through [`ranges`]. Otherwise it *lags*: it asked for the past, or its outbox was full. The catch-up
//! thread serves lagging watchers from the ring of recent revisions or, further back, from the history of the
//! store. A watcher becomes synced under the hub's lock, so it gets each revision exactly once.
//!
//! Long work happens without that lock, in steps: reading, encoding, and matching events for many watchers.
//!
//! | file | owns |
//! |---|---|
//! | [`hub`] | the streams, the watchers and their states: creation, cancel, end |
//! | [`publish`] | new revisions on their way to the synced watchers |
//! | [`catchup`] | events for lagging watchers |
//! | `progress` | progress answers and notifications |
//! | `moving` | the watchers of a stream on their way to another member |
//! | `ring` | the newest revisions, with their events encoded |
//! | [`history`] | the past, as the store's reader gives it |
//! | [`outbox`] | the queue of one stream, and the bounds of all |
//! | `out` | a response in that queue, the joining of several, and the splitting of one |
//! | `lag` | the report of watchers that lag |
//! | `load` | whether a stream is busy |
//! | `pace` | when a busy stream pauses, so that its responses can be joined |
//! | [`ranges`] | the watchers by key |
//! | [`interest`] | a key or interval that is watched |
//! | [`slab`] | the tables of streams and watchers |
//! | [`response`] | from an outbox entry to messages: headers and fragments |

pub mod catchup;
mod counter;
pub mod history;
pub mod hub;
pub(crate) mod interest;
mod lag;
mod load;
pub(crate) mod moving;
mod out;
pub mod outbox;
mod pace;
mod progress;
pub mod publish;
pub mod ranges;
pub mod response;
mod ring;
pub(crate) mod slab;

pub use catchup::{CatchUpPlan, CatchUpResult, CatchUpStep};
pub use history::{History, HistoryChunk, HistoryError, ReaderHistory};
pub use hub::{Hub, HubOptions, HubStats, StreamId};
pub use lag::WatcherLag;
pub use moving::MovedStream;
pub use outbox::{Events, Outbox, OutboxItem};
pub use publish::PendingEvents;
