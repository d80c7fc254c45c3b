// SPDX-License-Identifier: Apache-2.0
//! Loads the pages of many reads from the disk at once, on one thread.
//!
//! Owns      the rounds. In each, every read goes on to its first absent page and requests it. Then the thread waits
//!           for all of those pages together.
//! Holds     at most [`REQUESTS_MAX`] reads have a request at the disk.
//! Never     returns data or reports corruption: the real read does.

use crate::error::{Error, Result};
use crate::io::mode::{self, ReadMode};

const REQUESTS_MAX: usize = 128;
/// A read needs one round for each absent node on its way, and one for its value.
const ROUNDS_MAX: usize = 8;

/// Loads the pages that `read` needs for each of the items. `read` runs several times for an item.
///
/// It loads only inside [`io::waiting`](crate::io::waiting). Inside [`io::without_waiting`](crate::io::without_waiting)
/// it returns false if a page is absent. Anywhere else it does nothing.
pub fn load_together<I>(items: &[I], read: impl Fn(&I) -> Result<()>) -> bool {
    let misses = |item: &I| matches!(read(item), Err(Error::NotResident));
    let now_ms = match mode::current() {
        ReadMode::Waiting(now_ms) => now_ms,
        ReadMode::Refusing(_) | ReadMode::Requesting(_) => return !items.iter().any(misses),
        ReadMode::Cached | ReadMode::Uncached => return true,
    };
    for items in items.chunks(REQUESTS_MAX) {
        let mut left: Vec<&I> = items.iter().collect();
        for _ in 0..ROUNDS_MAX {
            let requests = mode::requesting(now_ms, || left.retain(|item| misses(item)));
            if left.is_empty() {
                break;
            }
            // The real read finds a page that cannot be loaded.
            mode::wait_for_disk(|| {
                requests.iter().for_each(|page| _ = page.map.probe(page.offset, page.len))
            });
        }
    }
    true
}
