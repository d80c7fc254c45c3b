// SPDX-License-Identifier: Apache-2.0
//! Counts the cost of puts, reads and maintenance: bytes, syncs, pages, checksums and allocations, each with a bound.
//! Also counts the cost of a log with absurd numbers.

mod alloc;
mod disk;
mod growth;
mod huge;
mod log;
mod member;
mod puts;
mod reads;
mod sorts;
mod written;

#[global_allocator]
static ALLOCATOR: alloc::Counting = alloc::Counting;
