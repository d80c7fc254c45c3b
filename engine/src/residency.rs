// SPDX-License-Identifier: Apache-2.0
//! Reports whether pages are in the page cache, mostly without a system call.
//!
//! Owns      the kernel's recent answers, and the time until which the file counts as cold.
//! Holds     1. "absent" is always the kernel's present answer;
//!           2. "present" is at most [`WARM_TICKS`] old, and from the present tick while the file is cold. The kernel
//!              evicts the oldest pages first, so it seldom takes one within that time.
//! Never     decides whether bytes are right: a wrong answer only makes the wrong thread wait for the disk.

use std::ops::Range;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::io::MapView;
use crate::page::{PAGE_BYTES, PageId};

const TICK_MS: u64 = 250;
/// How long an answer counts while no reader misses a page.
const WARM_TICKS: u64 = 8;
/// The file is cold for this long after a reader has missed a page.
const COLD_TICKS: u64 = 40;

/// One system call asks about this many pages.
const GROUP_PAGES: u64 = 32;
/// The groups of 2 GiB have a slot each. Further ones share those slots.
const SLOTS: u64 = 1 << 14;
/// From its lowest bit, a slot has a bit for each page, a tag that names the group, and the tick of the answer.
const TAG_BITS: u64 = 10;
const TICK_AT: u64 = GROUP_PAGES + TAG_BITS;

#[derive(Default)]
pub(crate) struct Residency {
    slots: OnceLock<Box<[AtomicU64]>>,
    /// The latest tick that a reader has named. A long read names only the one at which it began.
    tick: AtomicU64,
    cold_until: AtomicU64,
}

impl Residency {
    /// Returns true if all of the pages are in the page cache. They must lie inside the map.
    #[inline]
    pub(crate) fn contains(&self, map: &MapView, first: PageId, npages: u32, now_ms: u64) -> bool {
        let tick = self.advance(now_ms);
        let mut pages = first.get()..first.get() + u64::from(npages);
        while !pages.is_empty() {
            let group = pages.start / GROUP_PAGES;
            let end = pages.end.min((group + 1) * GROUP_PAGES);
            if !self.group_contains(map, group, bits_of(pages.start..end), tick) {
                return false;
            }
            pages.start = end;
        }
        true
    }

    /// Records that a reader needed a page that is absent.
    pub(crate) fn note_miss(&self, now_ms: u64) {
        self.cold_until.store(self.advance(now_ms) + COLD_TICKS, Relaxed);
    }

    /// Returns true if a reader has missed a page lately.
    #[inline]
    pub(crate) fn is_cold(&self, now_ms: u64) -> bool {
        self.advance(now_ms) < self.cold_until.load(Relaxed)
    }

    #[inline]
    fn advance(&self, now_ms: u64) -> u64 {
        let tick = now_ms / TICK_MS;
        let latest = self.tick.load(Relaxed);
        if tick > latest {
            self.tick.fetch_max(tick, Relaxed);
        }
        tick.max(latest)
    }

    #[inline]
    fn group_contains(&self, map: &MapView, group: u64, wanted: u64, tick: u64) -> bool {
        let slots = self.slots.get_or_init(|| (0..SLOTS).map(|_| AtomicU64::new(0)).collect());
        let slot = &slots[(group % SLOTS) as usize];
        let tag = group / SLOTS % (1 << TAG_BITS);
        let known = slot.load(Relaxed);
        let age = tick.wrapping_sub(known >> TICK_AT) & (u64::MAX >> TICK_AT);
        let is_fresh = age == 0 || (age < WARM_TICKS && tick >= self.cold_until.load(Relaxed));
        if known & wanted == wanted && (known >> GROUP_PAGES) % (1 << TAG_BITS) == tag && is_fresh {
            return true;
        }
        let present = resident_pages(map, group);
        slot.store(present | (tag << GROUP_PAGES) | (tick << TICK_AT), Relaxed);
        present & wanted == wanted
    }
}

/// Returns the bits of some pages of one group.
#[inline]
fn bits_of(pages: Range<u64>) -> u64 {
    ((1 << (pages.end - pages.start)) - 1) << (pages.start % GROUP_PAGES)
}

/// Returns the bits of the group's pages that are in the page cache.
#[inline(never)]
fn resident_pages(map: &MapView, group: u64) -> u64 {
    let page_bytes = PAGE_BYTES as u64;
    let start = group * GROUP_PAGES * page_bytes;
    let len = (GROUP_PAGES * page_bytes).min(map.reserved() - start);
    let absent = map.absent(start, len as usize).into_iter();
    let bits = absent.map(|run| bits_of(run.start as u64 / page_bytes..run.end as u64 / page_bytes));
    bits.fold(bits_of(0..GROUP_PAGES), |present, absent| present & !absent)
}

impl std::fmt::Debug for Residency {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Residency")
    }
}
