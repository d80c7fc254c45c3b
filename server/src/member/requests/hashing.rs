// SPDX-License-Identifier: Apache-2.0
//! Hashes of the store. One is made at a time, and callers with the same question share it.
//!
//! Owns      the turn in which hashes are made, and the questions that wait for it.
//! Holds     1. one hash is made at a time, however many callers there are, and even if they have gone meanwhile: it
//!              reads the whole store;
//!           2. an answer is never older than its question: a caller does not share a hash that was begun before it
//!              asked.
//! Never     remembers an answer.

use crate::member::Refusal;
use cairn_mvcc::HashDone;
use futures_util::{
    FutureExt as _,
    future::{BoxFuture, Shared, WeakShared},
};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The hash that a caller asks for.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(in crate::member) struct Wanted {
    /// The revision, where 0 is the current one.
    pub revision: i64,
    /// Whether a hash that a compaction left is not good enough.
    pub anew: bool,
}

type Answer = Result<HashDone, Refusal>;
type Making = BoxFuture<'static, Answer>;

/// The turn and the questions. See the module.
pub(in crate::member) struct Hashing {
    turn: Arc<Semaphore>,
    /// Questions that have not begun. There are never more than callers, because a question ends with its last
    /// caller.
    waiting: Mutex<HashMap<Wanted, WeakShared<Making>>>,
}

/// The turn. The code that makes a hash drops it once the store is read, and not before.
pub(in crate::member) type Turn = OwnedSemaphorePermit;

impl Default for Hashing {
    fn default() -> Hashing {
        Hashing { turn: Arc::new(Semaphore::new(1)), waiting: Mutex::default() }
    }
}

impl Hashing {
    /// Returns the answer to a question. `make` finds it, once it has the turn.
    pub async fn ask<F>(
        self: &Arc<Self>,
        wanted: Wanted,
        make: impl FnOnce(Turn) -> F + Send + 'static,
    ) -> Answer
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        self.join(wanted, make).await
    }

    fn join<F>(
        self: &Arc<Self>,
        wanted: Wanted,
        make: impl FnOnce(Turn) -> F + Send + 'static,
    ) -> Shared<Making>
    where
        F: Future<Output = Answer> + Send + 'static,
    {
        let mut waiting = self.waiting();
        if let Some(known) = waiting.get(&wanted).and_then(WeakShared::upgrade) {
            return known;
        }
        waiting.retain(|_, question| question.upgrade().is_some());
        let hashing = self.clone();
        let making = async move {
            let turn = hashing.turn.clone().acquire_owned().await.expect("it is never closed");
            hashing.waiting().remove(&wanted);
            make(turn).await
        };
        let question = making.boxed().shared();
        waiting.extend(question.downgrade().map(|weak| (wanted, weak)));
        question
    }

    fn waiting(&self) -> MutexGuard<'_, HashMap<Wanted, WeakShared<Making>>> {
        self.waiting.lock().expect("nothing fails under this lock")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::future::join_all;
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
    use tokio::sync::Notify;

    fn done(hash: u32) -> HashDone {
        HashDone { revision: 9, hash, compact_revision: -1, hash_revision: 9 }
    }

    #[tokio::test]
    async fn s20_of_many_who_ask_at_once_the_store_is_read_for_two_and_once_at_a_time() {
        let hashing = Arc::new(Hashing::default());
        let (begun, at_once, goes_on) =
            (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)), Arc::new(Notify::new()));
        let ask = |revision| {
            let (hashing, begun, at_once, goes_on) =
                (hashing.clone(), begun.clone(), at_once.clone(), goes_on.clone());
            tokio::spawn(async move {
                let wanted = Wanted { revision, anew: true };
                hashing
                    .ask(wanted, move |turn| async move {
                        assert_eq!(at_once.fetch_add(1, SeqCst), 0, "one at a time");
                        let number = begun.fetch_add(1, SeqCst);
                        if number == 0 {
                            goes_on.notified().await;
                        }
                        at_once.fetch_sub(1, SeqCst);
                        drop(turn);
                        Ok(done(number as u32))
                    })
                    .await
            })
        };
        let first = ask(0);
        while begun.load(SeqCst) == 0 {
            tokio::task::yield_now().await;
        }
        let later: Vec<_> = (0..200).map(|_| ask(0)).collect();
        let other = ask(7);
        for _ in 0..1000 {
            tokio::task::yield_now().await;
        }
        assert_eq!(begun.load(SeqCst), 1, "they wait");
        goes_on.notify_one();
        assert_eq!(first.await.expect("no panic"), Ok(done(0)), "the first has its own");
        let later = join_all(later).await;
        assert!(
            later.into_iter().all(|answer| answer.expect("no panic") == Ok(done(1))),
            "the others share one"
        );
        assert_eq!(other.await.expect("no panic"), Ok(done(2)), "another question has another answer");
        assert_eq!(begun.load(SeqCst), 3);
    }

    #[tokio::test]
    async fn a_question_whose_callers_have_gone_is_not_begun() {
        let hashing = Arc::new(Hashing::default());
        let wanted = Wanted { revision: 0, anew: false };
        let held = hashing.turn.clone().acquire_owned().await.expect("open");
        let gone = hashing.join(wanted, |_| async { panic!("nobody waits for it") });
        assert!(gone.clone().now_or_never().is_none());
        drop(gone);
        drop(held);
        let answer = hashing.ask(wanted, |_| async { Ok(done(5)) }).await;
        assert_eq!(answer, Ok(done(5)));
        assert!(hashing.waiting().is_empty());
    }
}
