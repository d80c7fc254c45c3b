// SPDX-License-Identifier: Apache-2.0
//! Long reads: how many there are at a time, and which of them runs next.
//!
//! Owns      the places for long reads outside the runtime's own threads, and the turns in which they share the
//!           processors.
//! Holds     1. at most [`PLACES`] and [`SPARE_PLACES`] long reads have begun, and half of the processors are free for
//!              other work;
//!           2. clients take turns, however many reads each has: a new one waits for a turn, and not for an end;
//!           3. a read whose caller has gone ends with its turn.
//! Never     reads anything itself.

use super::places::{Place, Places};
use cairn_core::admission::{ClientId, FairQueue};
use cairn_mvcc::Turns;
use std::{
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
        mpsc,
    },
    thread::available_parallelism,
};

/// Most long reads that have begun. Each has a thread, and may have a list of what it found.
const PLACES: usize = 24;
/// This many more may begin for clients that have none.
const SPARE_PLACES: usize = 8;
/// Most long reads that sort by something else than the key. Each keeps a rank for every key in its interval.
const SORTS: usize = 2;

/// The places and the turns. See the module.
pub(in crate::member) struct Walks {
    places: Places,
    sorts: Places,
    round: Arc<Round>,
}

impl Default for Walks {
    fn default() -> Walks {
        let at_once = available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1));
        Walks {
            places: Places::new(PLACES, SPARE_PLACES),
            sorts: Places::new(SORTS, 0),
            round: Arc::new(Round::new(at_once)),
        }
    }
}

/// The permission to begin a read. Dropping it frees its places.
pub(in crate::member) struct WalkPermit {
    _place: Place,
    _sort: Option<Place>,
}

impl Walks {
    /// Returns the number of long reads that have begun.
    pub fn under_way(&self) -> u64 {
        self.places.taken() as u64
    }

    /// Waits for a place.
    pub async fn place(&self, client: ClientId, sorts: bool) -> WalkPermit {
        let sort = if sorts { Some(self.sorts.take(client).await) } else { None };
        WalkPermit { _sort: sort, _place: self.places.take(client).await }
    }

    /// Prepares a read. The caller keeps the second value while it waits for the result.
    pub fn begin(&self, client: ClientId) -> (Arc<Walk>, Waiting) {
        let walk = Arc::new(Walk { round: self.round.clone(), client, abandoned: AtomicBool::new(false) });
        (walk.clone(), Waiting(walk))
    }
}

/// One long read.
pub(in crate::member) struct Walk {
    round: Arc<Round>,
    client: ClientId,
    abandoned: AtomicBool,
}

impl Walk {
    /// Does the work in turns, on a thread that may block.
    pub fn run<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Ends the turn, even if the work panics.
        struct Turn<'r>(&'r Round);
        impl Drop for Turn<'_> {
            fn drop(&mut self) {
                self.0.end();
            }
        }
        self.round.begin(self.client);
        let _turn = Turn(&self.round);
        work()
    }
}

impl Turns for Walk {
    fn next(&self) -> bool {
        if self.abandoned.load(Ordering::Relaxed) {
            return false;
        }
        self.round.pass(self.client);
        true
    }
}

/// Shows that a caller waits for a read. Dropping this ends the read.
pub(in crate::member) struct Waiting(Arc<Walk>);

impl Drop for Waiting {
    fn drop(&mut self) {
        self.0.abandoned.store(true, Ordering::Relaxed);
    }
}

/// A lock that a few threads can have at a time. Their clients take turns.
struct Round(Mutex<RoundState>);

struct RoundState {
    free: usize,
    waiting: FairQueue<mpsc::SyncSender<()>>,
}

impl Round {
    fn new(at_once: usize) -> Round {
        Round(Mutex::new(RoundState { free: at_once, waiting: FairQueue::default() }))
    }

    fn begin(&self, client: ClientId) {
        let mut state = self.lock();
        match state.free.checked_sub(1) {
            Some(free) => state.free = free,
            None => Round::wait(state, client, false),
        }
    }

    fn end(&self) {
        self.lock().hand_on();
    }

    /// Lets the threads go first whose turn it is.
    fn pass(&self, client: ClientId) {
        let state = self.lock();
        if !state.waiting.is_empty() {
            Round::wait(state, client, true);
        }
    }

    /// Joins the queue. A thread that has the lock does so before it hands the lock on, because it may be next again.
    fn wait(mut state: MutexGuard<'_, RoundState>, client: ClientId, has_lock: bool) {
        let (caller, turn) = mpsc::sync_channel(1);
        state.waiting.push(client, 1, caller);
        if has_lock {
            state.hand_on();
        }
        drop(state);
        turn.recv().expect("the queue lives as long as the round");
    }

    fn lock(&self) -> MutexGuard<'_, RoundState> {
        self.0.lock().expect("nothing fails under this lock")
    }
}

impl RoundState {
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
        let (round, turns) = (Round::new(1), Mutex::new(String::new()));
        let read = |name: char| {
            let client = ClientId::new(1, name.into());
            round.begin(client);
            for _ in 0..4 {
                turns.lock().expect("nobody panics").push(name);
                round.pass(client);
            }
            round.end();
        };
        round.begin(ClientId::default());
        std::thread::scope(|scope| {
            for name in "gggggm".chars() {
                scope.spawn(move || read(name));
            }
            while round.lock().waiting.len() < 6 {
                std::thread::yield_now();
            }
            assert!(turns.lock().expect("nobody panics").is_empty(), "the lock is taken");
            round.end();
        });
        let turns = turns.into_inner().expect("nobody panics");
        assert_eq!((turns.len(), &turns[..8]), (24, "gmgmgmgm"));
    }

    #[test]
    fn a_read_that_nobody_waits_for_has_no_more_turns() {
        let walks = Walks::default();
        let (walk, waiting) = walks.begin(ClientId::default());
        let turns = walk.run(|| {
            assert!(walk.next() && walk.next());
            drop(waiting);
            walk.next()
        });
        assert!(!turns);
    }
}
