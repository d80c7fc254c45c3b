// SPDX-License-Identifier: Apache-2.0
//! Short reads that may wait for the disk, and the threads on which they do so.
//!
//! Owns      the permits for those threads.
//! Holds     1. at most [`DISK_READS_MAX`] and [`SPARE_DISK_READS`] reads have a thread;
//!           2. clients take turns, and one without a read need not wait for the reads of another.
//! Never     decides whether a read needs the disk: the engine tells its caller.

use super::fair_semaphore::FairSemaphore;
use crate::types::MemberClock;
use cairn_core::admission::ClientId;
use cairn_engine::io;
use cairn_host::run_blocking;

/// Most short reads that wait for the disk at a time. A disk serves about this many in parallel.
const DISK_READS_MAX: usize = 48;
/// This many more may begin for clients that have none.
const SPARE_DISK_READS: usize = 16;

/// Runs short reads outside the threads that serve connections. Clones share the permits.
#[derive(Clone)]
pub(crate) struct DiskReadPool {
    clock: MemberClock,
    permits: FairSemaphore,
}

impl DiskReadPool {
    pub(crate) fn new(clock: MemberClock) -> DiskReadPool {
        DiskReadPool { clock, permits: FairSemaphore::new(DISK_READS_MAX, SPARE_DISK_READS) }
    }

    /// Waits for the client's turn, and runs `read` on a thread that may block.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        client: ClientId,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let permit = self.permits.acquire(client).await;
        let clock = self.clock;
        run_blocking(move || {
            let _permit = permit;
            io::waiting(clock.now_ms(), None, read)
        })
        .await
    }
}
