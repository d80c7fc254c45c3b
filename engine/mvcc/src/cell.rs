// SPDX-License-Identifier: Apache-2.0
//! The index cell of a key: its newest revisions, and what a write needs to know about the newest one.
//!
//! Owns      the encoding: flags; in format 3 perhaps a copy of the newest value, after its length; the newest
//!           revision; for a live key also create revision, version, size and lease; then up to 63 older revisions as
//!           differences, newest first.
//! Holds     1. the first byte alone shows whether the key is live, which is the weight of the cell;
//!           2. a cell that lacks older revisions says so, and its oldest revision leads to them in `hist`;
//!           3. a write drops revisions that no read may request: everything below `floor` except the newest
//!              revision;
//!           4. each write replaces the copy or drops it, so no cell keeps a value that was overwritten or deleted.
//! Never     reads another tree.

use crate::revision::Revision;
use crate::varint;

/// The maximum number of revisions of a key in its cell. Links in `hist` lead to older ones.
pub(crate) const REVISIONS_MAX: usize = 64;

const OLDER_MAX: usize = REVISIONS_MAX - 1;
const _: () = assert!(OLDER_MAX < 0x80, "the count of older revisions is one byte");

const LIVE: u8 = 1;
const MORE: u8 = 2;
const COPY: u8 = 4;

/// A cell has a copy of a value up to this size. Each byte costs as much again in the index, which every checkpoint
/// rewrites after random writes.
pub(crate) const COPY_BYTES_MAX: usize = 32;

/// Facts about the newest revision of a live key.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct LiveKey {
    pub(crate) create: i64,
    pub(crate) version: i64,
    /// The bytes of its record in the tree `rev`.
    pub(crate) size: u64,
    pub(crate) lease: i64,
}

/// A decoded cell. Its older revisions are still encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexCell<'a> {
    pub(crate) newest: Revision,
    /// `None` if the newest revision is a tombstone.
    pub(crate) life: Option<LiveKey>,
    /// The value of the newest revision.
    pub(crate) copy: Option<&'a [u8]>,
    more: bool,
    older: &'a [u8],
}

/// The revision of a key that a reader sees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum VisibleRevision {
    /// The key does not exist at the reader's revision.
    Absent,
    Newest(LiveKey),
    Older(Revision),
    /// The reader sees a revision before this one, which is the oldest in the cell.
    Before(Revision),
}

/// A revision of a key that is not the newest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct OlderRevision {
    revision: Revision,
    tombstone: bool,
}

impl OlderRevision {
    /// Appends its difference from the main revision `newer`.
    fn encode_into(self, out: &mut Vec<u8>, newer: i64) {
        let Revision { main, sub } = self.revision;
        varint::put(out, newer.abs_diff(main) << 2 | u64::from(sub != 0) << 1 | u64::from(self.tombstone));
        if sub != 0 {
            varint::put(out, sub as u64);
        }
    }
}

/// Returns the weight of an index entry: 1 for a live key, otherwise 0.
pub(crate) fn weight(_: &[u8], cell: &[u8]) -> u64 {
    u64::from(is_live(cell))
}

#[inline(always)]
pub(crate) fn is_live(cell: &[u8]) -> bool {
    cell.first().is_some_and(|flags| flags & LIVE != 0)
}

struct CellParts<'a> {
    flags: u8,
    copy: Option<&'a [u8]>,
    rest: &'a [u8],
}

#[inline(always)]
fn split_copy(cell: &[u8]) -> Option<CellParts<'_>> {
    match cell {
        [flags, rest @ ..] if flags & !(LIVE | MORE) == 0 => {
            Some(CellParts { flags: *flags, copy: None, rest })
        }
        [flags, len, rest @ ..] if flags & !MORE == LIVE | COPY => {
            let (copy, rest) = rest.split_at_checked(usize::from(*len))?;
            Some(CellParts { flags: *flags, copy: Some(copy), rest })
        }
        _ => None,
    }
}

fn begin_cell(out: &mut Vec<u8>, flags: u8, copy: Option<&[u8]>) {
    let Some(copy) = copy else { return out.push(flags) };
    assert!(flags & LIVE != 0 && copy.len() <= COPY_BYTES_MAX, "only a small value of a live key has a copy");
    out.extend_from_slice(&[flags | COPY, copy.len() as u8]);
    out.extend_from_slice(copy);
}

/// Returns the value that a reader at the end of revision `main` sees, if the cell has a copy of it. It decodes nothing
/// else.
#[inline(always)]
pub(crate) fn visible_copy(cell: &[u8], main: i64) -> Option<&[u8]> {
    let CellParts { copy, mut rest, .. } = split_copy(cell)?;
    let copy = copy?;
    (varint::take(&mut rest)? <= main as u64).then_some(copy)
}

/// Returns the same cell with another copy, or with none. Returns `None` if the cell is corrupt.
pub(crate) fn with_copy(cell: &[u8], copy: Option<&[u8]>) -> Option<Vec<u8>> {
    let CellParts { flags, rest, .. } = split_copy(cell)?;
    let mut out = Vec::new();
    begin_cell(&mut out, flags & !COPY, copy);
    out.extend_from_slice(rest);
    Some(out)
}

impl<'a> IndexCell<'a> {
    /// Decodes a cell. Returns `None` if the bytes are not a cell. Older revisions are checked when they are read.
    #[inline(always)]
    pub(crate) fn decode(bytes: &'a [u8]) -> Option<IndexCell<'a>> {
        let CellParts { flags, copy, mut rest } = split_copy(bytes)?;
        let newest = revision(varint::take(&mut rest)?, varint::take(&mut rest)?)?;
        let life = if flags & LIVE != 0 {
            let create = newest.main.checked_sub_unsigned(varint::take(&mut rest)?).filter(|&c| c > 0)?;
            let version = i64::try_from(varint::take(&mut rest)?).ok()?;
            Some(LiveKey {
                create,
                version,
                size: varint::take(&mut rest)?,
                lease: varint::unzigzag(varint::take(&mut rest)?),
            })
        } else {
            None
        };
        Some(IndexCell { newest, life, copy, more: flags & MORE != 0, older: rest })
    }

    fn pasts(&self) -> Option<OlderRevisions<'a>> {
        let (&left, rest) = self.older.split_first()?;
        Some(OlderRevisions { rest, left, newer: self.newest.main })
    }

    /// Returns the revisions in the cell, the newest first, and whether each is a tombstone.
    pub(crate) fn revisions(&self) -> impl Iterator<Item = (Revision, bool)> + use<'a> {
        let mut pasts = self.pasts();
        let older =
            std::iter::from_fn(move || pasts.as_mut()?.next()).map(|past| (past.revision, past.tombstone));
        std::iter::once((self.newest, self.life.is_none())).chain(older)
    }

    /// Returns what a reader at `at` sees, or `None` if the cell is corrupt.
    #[inline]
    pub(crate) fn seen(&self, at: Revision) -> Option<VisibleRevision> {
        if self.newest <= at {
            return Some(self.life.map_or(VisibleRevision::Absent, VisibleRevision::Newest));
        }
        self.seen_in_the_past(at)
    }

    fn seen_in_the_past(self, at: Revision) -> Option<VisibleRevision> {
        let mut pasts = self.pasts()?;
        let mut oldest = self.newest;
        while pasts.left > 0 {
            let past = pasts.next()?;
            if past.revision <= at {
                return Some(if past.tombstone {
                    VisibleRevision::Absent
                } else {
                    VisibleRevision::Older(past.revision)
                });
            }
            oldest = past.revision;
        }
        Some(if self.more { VisibleRevision::Before(oldest) } else { VisibleRevision::Absent })
    }
}

fn revision(main: u64, sub: u64) -> Option<Revision> {
    Some(Revision { main: i64::try_from(main).ok()?, sub: i64::try_from(sub).ok()? })
}

/// Iterates over the older revisions, newest first.
struct OlderRevisions<'a> {
    rest: &'a [u8],
    left: u8,
    newer: i64,
}

impl OlderRevisions<'_> {
    /// Returns the next revision, or `None` at the end or if the cell is corrupt.
    #[inline(always)]
    fn next(&mut self) -> Option<OlderRevision> {
        self.left = self.left.checked_sub(1)?;
        let word = varint::take(&mut self.rest)?;
        let sub = if word & 2 != 0 { varint::take(&mut self.rest)? } else { 0 };
        self.newer = self.newer.checked_sub_unsigned(word >> 2)?;
        let revision = revision(u64::try_from(self.newer).ok()?, sub)?;
        Some(OlderRevision { revision, tombstone: word & 1 != 0 })
    }
}

/// Returns the cell of a key after a change at `newest`. `life` is `None` for a deletion. `floor` is the lowest
/// revision that anyone may still read. Returns `None` if the previous cell is corrupt.
pub(crate) fn after(
    before: Option<&IndexCell<'_>>,
    newest: Revision,
    life: Option<LiveKey>,
    copy: Option<&[u8]>,
    floor: i64,
) -> Option<Vec<u8>> {
    let mut out =
        Vec::with_capacity(24 + copy.map_or(0, <[u8]>::len) + before.map_or(0, |cell| cell.older.len() + 8));
    begin_cell(&mut out, if life.is_some() { LIVE } else { 0 }, copy);
    varint::put(&mut out, newest.main as u64);
    varint::put(&mut out, newest.sub as u64);
    if let Some(life) = life {
        varint::put(&mut out, newest.main.abs_diff(life.create));
        varint::put(&mut out, life.version as u64);
        varint::put(&mut out, life.size);
        varint::put(&mut out, varint::zigzag(life.lease));
    }
    let count_at = out.len();
    out.push(0);
    let Some(cell) = before else { return Some(out) };

    let mut pasts = cell.pasts()?;
    let encoded = pasts.rest;
    let replaced = OlderRevision { revision: cell.newest, tombstone: cell.life.is_none() };
    let mut past = replaced;
    let mut count = 0;
    // The revisions before `replaced` keep their differences, so their bytes are copied.
    let mut kept_bytes = 0;
    let more = loop {
        // A read at the floor sees this revision, so no read needs an older one.
        let is_oldest_needed = past.revision.main <= floor;
        // Such a tombstone can go too: without it a read finds nothing, which means the same.
        if is_oldest_needed && past.tombstone {
            break false;
        }
        if count == OLDER_MAX {
            break true;
        }
        kept_bytes = encoded.len() - pasts.rest.len();
        count += 1;
        if is_oldest_needed {
            break false;
        }
        if pasts.left == 0 {
            break cell.more;
        }
        past = pasts.next()?;
    };
    if count > 0 {
        replaced.encode_into(&mut out, newest.main);
        out.extend_from_slice(&encoded[..kept_bytes]);
    }
    out[count_at] = count as u8;
    out[0] |= if more { MORE } else { 0 };
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn life(create: i64, version: i64) -> Option<LiveKey> {
        Some(LiveKey { create, version, size: 200, lease: -7 })
    }

    /// Returns the cell of a key after revisions `2..=last`. Each revision puts the key, but each multiple of ten
    /// deletes it.
    fn history(last: i64, floor: i64) -> Vec<u8> {
        let mut bytes: Option<Vec<u8>> = None;
        for main in 2..=last {
            let before = bytes.as_deref().map(|b| IndexCell::decode(b).expect("a cell"));
            let life = if main % 10 == 0 { None } else { life(main / 10 * 10 + 1, main % 10) };
            let floor = floor.min(main - 1);
            bytes = after(
                before.as_ref(),
                Revision::new(main, main % 3),
                life,
                life.map(|_| &b"value"[..]),
                floor,
            );
        }
        bytes.expect("no cell is damaged")
    }

    #[test]
    fn each_revision_in_the_cell_is_seen_from_it_to_the_next() {
        let bytes = history(65, -1);
        let cell = IndexCell::decode(&bytes).expect("a cell");
        assert_eq!((cell.newest, cell.life), (Revision::new(65, 2), life(61, 5)));
        for main in 2..65 {
            let want = match main % 10 {
                0 => VisibleRevision::Absent,
                _ => VisibleRevision::Older(Revision::new(main, main % 3)),
            };
            assert_eq!(cell.seen(Revision::end_of(main)), Some(want), "at {main}");
        }
        assert_eq!(cell.seen(Revision::end_of(1)), Some(VisibleRevision::Absent), "nothing is missing");
        assert_eq!(
            cell.seen(Revision::new(65, 1)),
            Some(VisibleRevision::Older(Revision::new(64, 1))),
            "between subs"
        );
        assert_eq!(
            cell.seen(Revision::end_of(65)),
            Some(VisibleRevision::Newest(life(61, 5).expect("alive")))
        );
        assert_eq!(weight(b"", &bytes), 1);
        assert_eq!(weight(b"", &history(60, -1)), 0);
    }

    #[test]
    fn a_full_cell_leads_on_from_its_oldest_revision() {
        let bytes = history(200, -1);
        let cell = IndexCell::decode(&bytes).expect("a cell");
        assert!(bytes.len() < 200, "{} bytes", bytes.len());
        let oldest = 200 - OLDER_MAX as i64;
        assert_eq!(
            cell.seen(Revision::end_of(oldest)),
            Some(VisibleRevision::Older(Revision::new(oldest, oldest % 3)))
        );
        let before = VisibleRevision::Before(Revision::new(oldest, oldest % 3));
        assert_eq!(cell.seen(Revision::end_of(oldest - 1)), Some(before));
    }

    #[test]
    fn below_the_floor_only_the_newest_revision_stays_and_no_tombstone() {
        let bytes = history(39, 33);
        let cell = IndexCell::decode(&bytes).expect("a cell");
        assert_eq!(cell.seen(Revision::end_of(33)), Some(VisibleRevision::Older(Revision::new(33, 0))));
        assert_eq!(cell.seen(Revision::end_of(32)), Some(VisibleRevision::Absent));
        assert!(bytes.len() < history(39, -1).len());
        let bytes = history(39, 30);
        let cell = IndexCell::decode(&bytes).expect("a cell");
        assert_eq!(cell.seen(Revision::end_of(31)), Some(VisibleRevision::Older(Revision::new(31, 1))));
        assert_eq!(cell.seen(Revision::end_of(30)), Some(VisibleRevision::Absent));
        assert_eq!(cell.pasts().map(|p| p.left), Some(8));
    }

    #[test]
    fn a_copy_serves_only_readers_of_the_newest_revision_and_can_be_taken_out() {
        let bytes = history(39, -1);
        assert_eq!([38, 39].map(|main| visible_copy(&bytes, main)), [None, Some(&b"value"[..])]);
        assert_eq!(visible_copy(&history(40, -1), 40), None, "a deletion drops it");
        let plain = with_copy(&bytes, None).expect("a cell");
        assert_eq!((plain[0], visible_copy(&plain, 39)), (LIVE, None));
        assert_eq!(with_copy(&plain, Some(b"value")), Some(bytes));
    }

    #[test]
    fn damaged_cells_are_noticed() {
        let bytes = history(39, -1);
        for cut in 0..bytes.len() {
            let seen = IndexCell::decode(&bytes[..cut]).and_then(|cell| cell.seen(Revision::end_of(1)));
            assert_eq!(seen, None, "cut at {cut}");
        }
        assert!(IndexCell::decode(&[0x80, 2, 0, 0]).is_none(), "an unknown flag");
        assert!(IndexCell::decode(&[COPY, 0, 2, 0, 0]).is_none(), "a copy in a tombstone");
    }
}
