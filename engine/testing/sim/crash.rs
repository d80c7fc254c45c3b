// SPDX-License-Identifier: Apache-2.0
//! The possible states of the disk after a power failure at one moment.
//!
//! Owns      the crash point, and the list of selections of its pending changes.
//! Holds     1. every selection applies some of the pending changes, in their order, to the durable state;
//!           2. the cheap and revealing ones come first: nothing, all, each prefix, each change alone, each change
//!              missing, the newest write torn; subsets and samples fill the rest of the bound.
//! Never     opens an image.

use std::sync::Arc;

use super::disk::{DiskChange, DiskState, SECTOR_BYTES, SectorFate};
use crate::random::SplitMix;

/// One moment at which the power may fail.
#[derive(Clone, Debug)]
pub(super) struct CrashPoint {
    pub(super) durable: DiskState,
    pub(super) pending: Vec<Arc<DiskChange>>,
    pub(super) stale: Vec<Arc<[u8]>>,
    pub(super) phase: &'static str,
    pub(super) acked: u64,
    pub(super) submitted: u64,
}

/// The result of a crash for one pending change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ChangeFate {
    Kept,
    Dropped,
    Torn(Vec<SectorFate>),
}

/// One possible outcome of a crash: a fate for each pending change.
pub(super) type Selection = Vec<ChangeFate>;

/// Returns the cause under which a selection is counted.
pub(super) fn cause(selection: &[ChangeFate]) -> &'static str {
    let first_dropped = selection.iter().position(|fate| *fate == ChangeFate::Dropped);
    if selection.iter().any(|fate| matches!(fate, ChangeFate::Torn(_))) {
        "torn"
    } else {
        match first_dropped {
            None => "whole",
            Some(at) if selection[at..].contains(&ChangeFate::Kept) => "reordered",
            Some(_) => "dropped",
        }
    }
}

impl CrashPoint {
    /// Returns the disk after `selection`.
    pub(super) fn image(&self, selection: &[ChangeFate]) -> DiskState {
        let mut disk = self.durable.clone();
        for (change, fate) in self.pending.iter().zip(selection) {
            match fate {
                ChangeFate::Kept => disk.apply(change),
                ChangeFate::Dropped => {}
                ChangeFate::Torn(sectors) => disk.apply_torn(change, sectors),
            }
        }
        disk
    }

    /// Returns at most `max` outcomes. Includes all subsets if at most `subsets_up_to` changes are pending and `max`
    /// allows it. Otherwise adds random subsets.
    pub(super) fn selections(&self, rng: &mut SplitMix, max: usize, subsets_up_to: usize) -> Vec<Selection> {
        let n = self.pending.len();
        let mut out: Vec<Selection> = vec![vec![ChangeFate::Dropped; n]];
        if n == 0 {
            return out;
        }
        out.push(vec![ChangeFate::Kept; n]);
        self.push_torn(rng, &mut out);
        for at in (0..n).rev() {
            out.push(pick(n, |i| i < at));
            out.push(pick(n, |i| i != at));
            out.push(pick(n, |i| i == at));
        }
        if n <= subsets_up_to && (1 << n) + out.len() <= max {
            out.extend((0..1_u64 << n).map(|mask| pick(n, |i| mask >> i & 1 == 1)));
        }
        while out.len() < max {
            let selection = if rng.one_in(3) {
                self.random_torn(rng)
            } else if n > subsets_up_to || (1 << n) > max {
                // Keeps three of four changes, or one of four. With even odds, a long run of kept changes would
                // hardly ever occur.
                let keep = 1 + 2 * rng.below(2);
                (0..n)
                    .map(|_| if rng.below(4) < keep { ChangeFate::Kept } else { ChangeFate::Dropped })
                    .collect()
            } else {
                break;
            };
            out.push(selection);
        }
        out.truncate(max);
        out
    }

    /// Adds outcomes in which the newest write is torn: in each style, with all earlier changes and with none.
    fn push_torn(&self, rng: &mut SplitMix, out: &mut Vec<Selection>) {
        let Some(at) = self.pending.iter().rposition(|change| change.sectors().len() > 1) else { return };
        let sectors = self.pending[at].sectors().len();
        let cut = 1 + rng.index(sectors - 1);
        let mut styles: Vec<Vec<SectorFate>> = vec![
            fates(sectors, |i| if i < cut { SectorFate::New } else { SectorFate::Old }),
            fates(sectors, |i| if i < cut { SectorFate::Old } else { SectorFate::New }),
            fates(sectors, |i| if i < cut { SectorFate::New } else { SectorFate::Zeros }),
            fates(sectors, |_| SectorFate::Zeros),
        ];
        let one = rng.index(sectors);
        styles.push(fates(sectors, |i| if i == one { SectorFate::Old } else { SectorFate::New }));
        let stale = self.stale_sector(rng);
        styles.push(fates(sectors, |i| if i == one { stale.clone() } else { SectorFate::New }));
        for style in styles {
            let torn = |others: ChangeFate| {
                let mut selection = vec![others; at];
                selection.push(ChangeFate::Torn(style.clone()));
                selection.resize(self.pending.len(), ChangeFate::Dropped);
                selection
            };
            out.push(torn(ChangeFate::Kept));
            out.push(torn(ChangeFate::Dropped));
        }
    }

    /// Returns a random subset in which at least one write is torn.
    fn random_torn(&self, rng: &mut SplitMix) -> Selection {
        let victim = rng.index(self.pending.len());
        let mut selection = Vec::with_capacity(self.pending.len());
        for (i, change) in self.pending.iter().enumerate() {
            let sectors = change.sectors().len();
            if sectors > 0 && (i == victim || rng.one_in(4)) {
                let mut torn = Vec::with_capacity(sectors);
                for _ in 0..sectors {
                    torn.push(match rng.below(8) {
                        0..4 => SectorFate::New,
                        4 | 5 => SectorFate::Old,
                        6 => SectorFate::Zeros,
                        _ => self.stale_sector(rng),
                    });
                }
                selection.push(ChangeFate::Torn(torn));
            } else {
                selection.push(if rng.one_in(3) { ChangeFate::Dropped } else { ChangeFate::Kept });
            }
        }
        selection
    }

    /// Returns one sector of the bytes of an earlier write, from a sector boundary of that write.
    fn stale_sector(&self, rng: &mut SplitMix) -> SectorFate {
        if self.stale.is_empty() {
            return SectorFate::Zeros;
        }
        let bytes = &self.stale[rng.index(self.stale.len())];
        let from = rng.index(bytes.len() / SECTOR_BYTES as usize + 1) * SECTOR_BYTES as usize;
        let piece = &bytes[from..bytes.len().min(from + SECTOR_BYTES as usize)];
        if piece.is_empty() { SectorFate::Zeros } else { SectorFate::Stale(piece.into()) }
    }
}

fn pick(n: usize, survives: impl Fn(usize) -> bool) -> Selection {
    (0..n).map(|i| if survives(i) { ChangeFate::Kept } else { ChangeFate::Dropped }).collect()
}

fn fates(n: usize, fate: impl Fn(usize) -> SectorFate) -> Vec<SectorFate> {
    (0..n).map(fate).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_follow_from_the_fates() {
        use ChangeFate::{Dropped, Kept, Torn};
        assert_eq!(cause(&[]), "whole");
        assert_eq!(cause(&[Kept, Kept]), "whole");
        assert_eq!(cause(&[Kept, Dropped]), "dropped");
        assert_eq!(cause(&[Dropped, Kept]), "reordered");
        assert_eq!(cause(&[Kept, Torn(vec![])]), "torn");
    }

    #[test]
    fn few_changes_get_every_subset_and_many_get_samples_up_to_the_bound() {
        let change = |i: u64| Arc::new(DiskChange::Write { ino: 0, offset: i * 512, bytes: [1; 512].into() });
        let point = |n| CrashPoint {
            durable: DiskState::default(),
            pending: (0..n).map(change).collect(),
            stale: vec![],
            phase: "",
            acked: 0,
            submitted: 0,
        };
        let mut rng = SplitMix::new(1);
        let four = point(4).selections(&mut rng, 200, 10);
        for mask in 0..16 {
            assert!(four.contains(&pick(4, |i| mask >> i & 1 == 1)), "{mask:b}");
        }
        assert_eq!(point(40).selections(&mut rng, 200, 10).len(), 200);
        assert_eq!(point(0).selections(&mut rng, 200, 10).len(), 1);
    }
}
