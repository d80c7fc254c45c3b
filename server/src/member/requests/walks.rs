// SPDX-License-Identifier: Apache-2.0
//! Long reads: how many there are at a time, and which of them runs next.
//!
//! Owns      the places for long reads outside the runtime's own threads, and the turns in which they share the
//!           processors.
//! Holds     1. at most [`PLACES`] long reads have begun, and half of the processors are free for other work;
//!           2. the reads take turns: a new one waits for one turn of each read before it, and not for its end;
//!           3. a read whose caller has gone ends with its turn.
//! Never     reads anything itself.

use cairn_mvcc::Turns;
use std::{
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::available_parallelism,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Most long reads that have begun. Each has a thread, and may have a list of what it found.
const PLACES: usize = 32;
/// Most long reads that sort by something else than the key. Each keeps a rank for every key in its interval.
const SORTS: usize = 2;

/// The places and the turns. See the module.
pub(in crate::member) struct Walks {
    places: Arc<Semaphore>,
    sorts: Arc<Semaphore>,
    round: Arc<Round>,
}

impl Default for Walks {
    fn default() -> Walks {
        let at_once = available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1));
        Walks {
            places: Arc::new(Semaphore::new(PLACES)),
            sorts: Arc::new(Semaphore::new(SORTS)),
            round: Arc::new(Round::new(at_once as u64)),
        }
    }
}

/// The permission to begin a read. Dropping it frees the place.
pub(in crate::member) struct Place {
    _place: OwnedSemaphorePermit,
    _sort: Option<OwnedSemaphorePermit>,
}

impl Walks {
    /// Returns the number of long reads that have begun.
    pub fn under_way(&self) -> u64 {
        (PLACES - self.places.available_permits()) as u64
    }

    /// Waits for a place.
    pub async fn place(&self, sorts: bool) -> Place {
        let take = async |places: &Arc<Semaphore>| {
            places.clone().acquire_owned().await.expect("places are never closed")
        };
        let sort = if sorts { Some(take(&self.sorts).await) } else { None };
        Place { _sort: sort, _place: take(&self.places).await }
    }

    /// Prepares a read. The caller keeps the second value while it waits for the result.
    pub fn begin(&self) -> (Arc<Walk>, Waiting) {
        let walk = Arc::new(Walk { round: self.round.clone(), abandoned: AtomicBool::new(false) });
        (walk.clone(), Waiting(walk))
    }
}

/// One long read.
pub(in crate::member) struct Walk {
    round: Arc<Round>,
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
        self.round.begin();
        let _turn = Turn(&self.round);
        work()
    }
}

impl Turns for Walk {
    fn next(&self) -> bool {
        if self.abandoned.load(Ordering::Relaxed) {
            return false;
        }
        self.round.pass();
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

/// A lock that a few threads can have at a time, in the order in which they asked for it.
struct Round {
    at_once: u64,
    tickets: Mutex<Tickets>,
    ended: Condvar,
}

struct Tickets {
    drawn: u64,
    ended: u64,
}

impl Round {
    fn new(at_once: u64) -> Round {
        Round { at_once, tickets: Mutex::new(Tickets { drawn: 0, ended: 0 }), ended: Condvar::new() }
    }

    fn begin(&self) {
        let mut tickets = self.tickets.lock().unwrap_or_else(PoisonError::into_inner);
        let own = tickets.drawn;
        tickets.drawn += 1;
        let waits = |tickets: &mut Tickets| own >= tickets.ended + self.at_once;
        drop(self.ended.wait_while(tickets, waits).unwrap_or_else(PoisonError::into_inner));
    }

    fn end(&self) {
        self.tickets.lock().unwrap_or_else(PoisonError::into_inner).ended += 1;
        self.ended.notify_all();
    }

    /// Lets the threads go first that wait for a turn.
    fn pass(&self) {
        let tickets = self.tickets.lock().unwrap_or_else(PoisonError::into_inner);
        let others_wait = tickets.drawn > tickets.ended + self.at_once;
        drop(tickets);
        if others_wait {
            self.end();
            self.begin();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn a_later_read_waits_for_a_turn_and_not_for_the_end_of_those_before_it() {
        let round = Arc::new(Round::new(1));
        round.begin();
        let (told, order) = mpsc::channel();
        let others: Vec<_> = (0..3)
            .map(|name| {
                let (theirs, told) = (round.clone(), told.clone());
                let waiting = round.tickets.lock().expect("nobody panics").drawn;
                let other = std::thread::spawn(move || {
                    theirs.begin();
                    told.send(name).expect("somebody listens");
                    theirs.end();
                });
                // The threads come one after the other.
                while round.tickets.lock().expect("nobody panics").drawn == waiting {
                    std::thread::yield_now();
                }
                other
            })
            .collect();
        assert!(order.try_recv().is_err(), "it is the first one's turn");
        round.pass();
        assert_eq!(order.try_iter().collect::<Vec<_>>(), [0, 1, 2], "each had one before the first goes on");
        round.pass();
        round.end();
        others.into_iter().for_each(|other| other.join().expect("it ended"));
    }

    #[test]
    fn a_read_that_nobody_waits_for_has_no_more_turns() {
        let walks = Walks::default();
        let (walk, waiting) = walks.begin();
        let turns = walk.run(|| {
            assert!(walk.next() && walk.next());
            drop(waiting);
            walk.next()
        });
        assert!(!turns);
    }
}
