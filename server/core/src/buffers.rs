// SPDX-License-Identifier: Apache-2.0
//! Passes batches on without new allocations.
//!
//! Owns      the two ways in which a vector's memory serves again: it moves on with its items, or it stays for the next.
//! Holds     a vector that stays has room for at most [`KEPT_ITEMS_MAX`] items, so an idle member keeps little.

/// A vector that is kept for the next batch has room for at most this many items.
pub(crate) const KEPT_ITEMS_MAX: usize = 64;

/// Appends `more` to `all`. Most batches have one part, whose memory then becomes that of the whole.
pub fn append_moving<T>(all: &mut Vec<T>, mut more: Vec<T>) {
    if all.is_empty() {
        *all = more;
    } else {
        all.append(&mut more);
    }
}

/// Empties a vector that is kept for the next batch.
pub fn clear_for_reuse<T>(items: &mut Vec<T>) {
    items.clear();
    items.shrink_to(KEPT_ITEMS_MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_part_of_a_batch_is_not_copied() {
        let first = vec![1, 2];
        let address = first.as_ptr();
        let mut all = Vec::new();
        append_moving(&mut all, first);
        assert_eq!(all.as_ptr(), address);
        append_moving(&mut all, vec![3]);
        assert_eq!(all, [1, 2, 3]);
    }

    #[test]
    fn a_large_batch_leaves_little_memory_behind() {
        let mut items = vec![0_u64; 100 * KEPT_ITEMS_MAX];
        clear_for_reuse(&mut items);
        assert_eq!((items.len(), items.capacity()), (0, KEPT_ITEMS_MAX));
    }
}
