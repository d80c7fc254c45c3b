// SPDX-License-Identifier: Apache-2.0
//! Keeps one timer in the near future on each thread that receives requests.
//!
//! tokio wakes its thread through a descriptor whenever a new timer ends before the one that the thread last slept
//! for, even if that thread is the caller. Without an earlier timer, the timeout of each lone request would cost two
//! more system calls.
//!
//! Owns      the time until which the thread has such a timer.
//! Holds     a thread has at most one, however many connections it serves, and an idle thread has none.
//! Never     sets a timer: the connection that gets the time does.

use std::{cell::Cell, time::Duration};
use tokio::time::Instant;

/// Nearly all timeouts of requests are longer.
const NEAR: Duration = Duration::from_millis(500);

thread_local! {
    static COVERED_UNTIL: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Returns the time for which the caller sets its timer, unless the thread has a near one.
pub(super) fn claim(now: Instant) -> Option<Instant> {
    let is_covered = COVERED_UNTIL.get().is_some_and(|until| now < until);
    if is_covered {
        return None;
    }
    let until = now + NEAR;
    COVERED_UNTIL.set(Some(until));
    Some(until)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_connection_of_a_thread_keeps_the_timer_until_it_ends() {
        let now = Instant::now();
        let claimed = std::thread::spawn(move || [now, now + NEAR / 2, now + NEAR].map(claim));
        assert_eq!(claimed.join().expect("it ends"), [Some(now + NEAR), None, Some(now + 2 * NEAR)]);
    }
}
