// SPDX-License-Identifier: Apache-2.0
//! Tests the shares of the budget.

use super::*;
use futures_util::FutureExt as _;
use std::{cell::Cell, future::poll_fn, iter, pin::pin, sync::Arc, time::Duration};
use tokio::time::timeout;

const MIB: usize = 1 << 20;
const POOL: MemoryPool = MemoryPool::Responses;

fn budget() -> Arc<MemoryBudget> {
    MemoryBudget::with_pool_size(POOL, 256 * MIB)
}

/// Lets the accounts take reservations in turn, until none gets another.
fn exhaust(accounts: &[Account], bytes: usize) -> Vec<Reservation> {
    let round = || Vec::from_iter(accounts.iter().filter_map(|account| account.try_reserve(POOL, bytes)));
    iter::repeat_with(round).take_while(|taken| !taken.is_empty()).flatten().collect()
}

#[test]
fn one_connection_gets_about_a_third_of_a_pool() {
    let budget = budget();
    let greedy = [Account::new(&budget, "a")];
    assert_eq!(exhaust(&greedy, MIB).len(), 81);
    assert_eq!(exhaust(&greedy, 64 << 10).len() * (64 << 10) / MIB, 96);
    assert_eq!(budget.used(POOL), 0, "dropped reservations are free again");
}

#[test]
fn many_connections_of_one_address_leave_a_quarter_to_others_and_enough_for_small_reservations() {
    let budget = budget();
    let greedy = Vec::from_iter((0..1000).map(|_| Account::new(&budget, "a")));
    let _held = exhaust(&greedy, MIB);
    assert!(budget.used(POOL) <= 192 * MIB);
    assert!(Account::new(&budget, "b").try_reserve(POOL, 8 * MIB).is_some());
    assert!(Account::new(&budget, "a").try_reserve(POOL, 64 << 10).is_some());
    assert!(Account::new(&budget, "a").try_reserve(POOL, MIB).is_none());
}

#[test]
fn a_user_has_one_share_for_all_its_addresses() {
    let budget = budget();
    let of = |address: usize, user: &str| Account::new(&budget, &address.to_string()).for_user(user.into());
    let _held = exhaust(&Vec::from_iter((0..1000).map(|address| of(address, "greedy"))), MIB);
    assert!(of(1000, "greedy").try_reserve(POOL, MIB).is_none());
    assert!(of(0, "modest").try_reserve(POOL, MIB).is_some());
}

#[test]
fn a_pool_is_overdrawn_by_at_most_one_reservation() {
    let budget = budget();
    let greedy = Vec::from_iter((0..1000).map(|address| Account::new(&budget, &address.to_string())));
    for bytes in [1 << 10, MIB, 100 * MIB, 1000 * MIB] {
        let held = exhaust(&greedy, bytes);
        assert!(!held.is_empty() && budget.used(POOL) <= 256 * MIB + bytes, "{bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_reservations_of_a_connection_wait_in_order_and_hold_up_no_other_connection() {
    let budget = budget();
    let (greedy, modest) = (Account::new(&budget, "a"), Account::new(&budget, "a"));
    let held = exhaust(std::slice::from_ref(&greedy), MIB);
    let (mut large, mut small) =
        (Box::pin(greedy.reserve(POOL, 50 * MIB)), Box::pin(greedy.reserve(POOL, 1)));
    assert!(large.as_mut().now_or_never().is_none() && small.as_mut().now_or_never().is_none());
    assert!(!modest.is_contended(POOL), "a connection that waits for its own share presses nobody");
    assert!(modest.try_reserve(POOL, MIB).is_some());
    drop(held);
    assert!(small.as_mut().now_or_never().is_none());
    assert_eq!((large.await.bytes(), small.await.bytes()), (50 * MIB, 1));
    assert_eq!((budget.stats(POOL).waiting, budget.stats(POOL).waits), (0, 2));
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_waits_with_nothing_makes_the_pool_contended_until_it_gives_up() {
    let budget = budget();
    let (greedy, modest) = (Account::new(&budget, "a"), Account::new(&budget, "b"));
    let _held = greedy.charge(POOL, 256 * MIB);
    let mut waiting = Box::pin(modest.reserve(POOL, MIB));
    assert!(waiting.as_mut().now_or_never().is_none() && greedy.is_contended(POOL));
    let charged = modest.charge(POOL, 1);
    assert!(waiting.as_mut().now_or_never().is_none() && !greedy.is_contended(POOL));
    drop(charged);
    assert!(waiting.as_mut().now_or_never().is_none() && greedy.is_contended(POOL));
    drop(waiting);
    assert!(!greedy.is_contended(POOL) && !modest.has_waiters(POOL));
}

#[tokio::test(start_paused = true)]
async fn a_waiter_sleeps_until_a_release_and_proceeds_even_if_that_wakes_another() {
    const HOUR: Duration = Duration::from_secs(3600);
    let budget = budget();
    let (greedy, modest) = (Account::new(&budget, "a"), Account::new(&budget, "b"));
    let _kept = greedy.charge(POOL, 128 * MIB);
    let released = Account::new(&budget, "c").charge(POOL, 128 * MIB);
    // This waiter is first in line, and stays over its share.
    let mut hopeless = pin!(greedy.reserve(POOL, MIB));
    assert!(hopeless.as_mut().now_or_never().is_none());
    let polls = Cell::new(0);
    let mut reservation = pin!(modest.reserve(POOL, MIB));
    let mut counted = poll_fn(|context| {
        polls.set(polls.get() + 1);
        reservation.as_mut().poll(context)
    });
    assert!(timeout(HOUR, &mut counted).await.is_err());
    assert_eq!(polls.get(), 3, "at its start, after one retry interval, and at the timeout");
    drop(released);
    assert!(counted.now_or_never().is_some());
}
