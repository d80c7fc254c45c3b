// SPDX-License-Identifier: Apache-2.0
//! Long reads: how many there are at a time, and which of them runs next.
//!
//! Owns      the permits for long reads outside the runtime's own threads, and the turns in which they share the
//!           processors.
//! Holds     1. at most [`SCANS_MAX`] and [`SPARE_SCANS`] long reads have begun, and half of the processors are free
//!              for other work;
//!           2. clients take turns, however many reads each has: a new one waits for a turn, and not for an end;
//!           3. a read whose caller has gone ends with its turn;
//!           4. a read that waits for the disk gives up its turn.

use super::fair_semaphore::{FairPermit, FairSemaphore};
use cairn_core::admission::{ClientId, FairQueue};
use cairn_engine::io::DiskWaiter;
use cairn_mvcc::ReadScheduler;
use parking_lot::{Mutex, MutexGuard};
use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::available_parallelism,
};

/// Most long reads that have begun. Each has a thread, and may have a list of what it found.
const SCANS_MAX: usize = 24;
/// This many more may begin for clients that have none.
const SPARE_SCANS: usize = 8;
/// Most long reads that sort by something else than the key. Each keeps a rank for every key in its interval.
const SORTS: usize = 2;

/// Bounds the number of long reads, and shares the processors among their clients.
pub(crate) struct ScanScheduler {
    permits: FairSemaphore,
    sorts: FairSemaphore,
    fair_lock: Arc<FairLock>,
}

impl Default for ScanScheduler {
    fn default() -> ScanScheduler {
        let at_once = available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1));
        ScanScheduler {
            permits: FairSemaphore::new(SCANS_MAX, SPARE_SCANS),
            sorts: FairSemaphore::new(SORTS, 0),
            fair_lock: Arc::new(FairLock::new(at_once)),
        }
    }
}

/// The permission to begin a read. Dropping it frees its permits.
pub(crate) struct ScanPermit {
    _scan: FairPermit,
    _sort: Option<FairPermit>,
}

impl ScanScheduler {
    /// Returns the number of long reads that have begun.
    pub(crate) fn under_way(&self) -> u64 {
        self.permits.taken() as u64
    }

    /// Waits for a permit.
    pub(crate) async fn acquire(&self, client: ClientId, sorts: bool) -> ScanPermit {
        let sort = if sorts { Some(self.sorts.acquire(client).await) } else { None };
        ScanPermit { _sort: sort, _scan: self.permits.acquire(client).await }
    }

    /// Prepares a read. The caller keeps the second value while it waits for the result.
    pub(crate) fn begin(&self, client: ClientId) -> (Arc<LongScan>, AbandonGuard) {
        let scan = Arc::new(LongScan {
            fair_lock: self.fair_lock.clone(),
            client,
            abandoned: AtomicBool::new(false),
        });
        (scan.clone(), AbandonGuard(scan))
    }
}

/// One long read.
pub(crate) struct LongScan {
    fair_lock: Arc<FairLock>,
    client: ClientId,
    abandoned: AtomicBool,
}

impl LongScan {
    /// Does the work in turns, on a thread that may block.
    pub(crate) fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Ends the turn, even if the work panics.
        struct FairLockGuard<'r>(&'r FairLock);
        impl Drop for FairLockGuard<'_> {
            fn drop(&mut self) {
                self.0.end();
            }
        }
        self.fair_lock.begin(self.client);
        let _guard = FairLockGuard(&self.fair_lock);
        work()
    }
}

impl ReadScheduler for LongScan {
    fn next(&self) -> bool {
        if self.abandoned.load(Ordering::Relaxed) {
            return false;
        }
        self.fair_lock.pass(self.client);
        true
    }
}

impl DiskWaiter for LongScan {
    fn wait(&self, load: &mut dyn FnMut()) {
        /// Begins the next turn, even if the load panics, because `run` ends one.
        struct TurnGuard<'r>(&'r LongScan);
        impl Drop for TurnGuard<'_> {
            fn drop(&mut self) {
                self.0.fair_lock.begin(self.0.client);
            }
        }
        self.fair_lock.end();
        let _guard = TurnGuard(self);
        load();
    }
}

/// Shows that a caller waits for a read. Dropping this ends the read.
pub(crate) struct AbandonGuard(Arc<LongScan>);

impl Drop for AbandonGuard {
    fn drop(&mut self) {
        self.0.abandoned.store(true, Ordering::Relaxed);
    }
}

/// A lock that a few threads can have at a time. Their clients take turns.
struct FairLock(Mutex<FairLockState>);

struct FairLockState {
    free: usize,
    waiting: FairQueue<mpsc::SyncSender<()>>,
}

impl FairLock {
    fn new(at_once: usize) -> FairLock {
        FairLock(Mutex::new(FairLockState { free: at_once, waiting: FairQueue::default() }))
    }

    fn begin(&self, client: ClientId) {
        let mut state = self.lock();
        match state.free.checked_sub(1) {
            Some(free) => state.free = free,
            None => FairLock::wait(state, client, false),
        }
    }

    fn end(&self) {
        self.lock().hand_on();
    }

    /// Lets the threads go first whose turn it is.
    fn pass(&self, client: ClientId) {
        let state = self.lock();
        if !state.waiting.is_empty() {
            FairLock::wait(state, client, true);
        }
    }

    /// Joins the queue. A thread that has the lock does so before it hands the lock on, because it may be next again.
    fn wait(mut state: MutexGuard<'_, FairLockState>, client: ClientId, has_lock: bool) {
        let (caller, receiver) = mpsc::sync_channel(1);
        state.waiting.push(client, 1, caller);
        if has_lock {
            state.hand_on();
        }
        drop(state);
        receiver.recv().expect("the queue lives as long as the round");
    }

    fn lock(&self) -> MutexGuard<'_, FairLockState> {
        self.0.lock()
    }
}

impl FairLockState {
    fn hand_on(&mut self) {
        match self.waiting.pop() {
            Some((.., caller)) => caller.send(()).expect("a thread waits until its turn"),
            None => self.free += 1,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_with_one_read_gets_as_many_turns_as_one_with_many() {
        let (fair_lock, turns) = (FairLock::new(1), Mutex::new(String::new()));
        let read = |name: char| {
            let client = ClientId::new(1, name.into());
            fair_lock.begin(client);
            for _ in 0..4 {
                turns.lock().push(name);
                fair_lock.pass(client);
            }
            fair_lock.end();
        };
        fair_lock.begin(ClientId::default());
        std::thread::scope(|scope| {
            for name in "gggggm".chars() {
                scope.spawn(move || read(name));
            }
            while fair_lock.lock().waiting.len() < 6 {
                std::thread::yield_now();
            }
            assert!(turns.lock().is_empty(), "the lock is taken");
            fair_lock.end();
        });
        let turns = turns.into_inner();
        assert_eq!((turns.len(), &turns[..8]), (24, "gmgmgmgm"));
    }

    #[test]
    fn a_read_that_waits_for_the_disk_leaves_its_turn_to_others() {
        let scans = ScanScheduler { fair_lock: Arc::new(FairLock::new(1)), ..ScanScheduler::default() };
        let (scan, _waiting) = scans.begin(ClientId::default());
        let free = || scans.fair_lock.lock().free;
        scan.run(|| {
            scan.wait(&mut || assert_eq!(free(), 1));
            assert_eq!(free(), 0);
        });
    }

    #[test]
    fn a_read_that_nobody_waits_for_has_no_more_turns() {
        let scans = ScanScheduler::default();
        let (scan, waiting) = scans.begin(ClientId::default());
        let turns = scan.run(|| {
            assert!(scan.next() && scan.next());
            drop(waiting);
            scan.next()
        });
        assert!(!turns);
    }
}
