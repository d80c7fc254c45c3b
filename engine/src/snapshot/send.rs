// SPDX-License-Identifier: Apache-2.0
//! The sending end: reads a pinned checkpoint in the order of the file.
//!
//! Owns      the division into frames.
//! Holds     1. pages are read, not mapped: a failed read is an error, and a long transfer leaves the page cache
//!              as it was;
//!           2. a frame holds whole extents, each checked against its own header. A bad extent is read again before it
//!              counts as corruption;
//!           3. if the store lets go of a snapshot, its stream ends with an error at the next frame, never with wrong
//!              bytes.
//! Never     makes a checkpoint. It makes the newest one durable first. A crash could otherwise lose that checkpoint,
//!           the store would use its number again, and a resumed transfer would mix the two.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::format::{FLAG_COMPRESSED, FRAME_HEADER_BYTES, FrameHeader, StreamHeader, Trailer, digest};
use super::window::PageWindow;
use crate::db::Db;
use crate::error::{Corruption, Error, Result};
use crate::format::DecodeError;
use crate::format::header::{EXTENT_PAGES_MAX, PageHeader, check_extent};
use crate::format::slot::position;
use crate::inspect::Store;
use crate::page::{PAGE_BYTES, PageId, TreeRoot};
use crate::pins::SnapshotPin;
use crate::space::{FIRST_DATA, LivePages};
use crate::treefile::READS_MAX;

/// A frame has at most this many pages, unless it holds a single larger extent.
const FRAME_PAGES: u64 = 256;

/// One checkpoint, held for sending. It can be sent more than once, and from any frame on.
pub struct Snapshot {
    header: StreamHeader,
    roots: Vec<(u8, TreeRoot)>,
    /// The checkpoint is of format 2.
    is_compressed: bool,
    live: LivePages,
    pages: PageGuard,
    frame_pages: u64,
}

/// Keeps the pages in place, or detects that they were reused.
enum PageGuard {
    Pinned(Arc<SnapshotPin>),
    Inspected(Box<Store>),
}

/// The position of a transfer: the frames taken, and where the next one begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StreamPosition {
    /// The number of frames taken.
    pub frames: u64,
    /// The number of pages in them.
    pub pages: u64,
    /// The next frame begins at this page or later.
    pub page: u64,
    /// The digest over the frames taken.
    pub digest: u32,
}

/// The bytes of a snapshot, in pieces: the header, frames, the trailer.
pub struct SnapshotStream<'s> {
    snapshot: &'s Snapshot,
    at: StreamPosition,
    next: NextPiece,
    buf: Vec<u8>,
    /// Set if the stream reads ahead.
    window: Option<PageWindow>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NextPiece {
    Header,
    Frame,
    Nothing,
}

impl Snapshot {
    /// Makes a snapshot of the checkpoint in `store`, which may run in another process. If that process reuses the
    /// pages, the stream ends with an error.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the slot does not confirm the space map; [`Error::Overtaken`]; a failed read.
    pub fn of_store(store: Store) -> Result<Snapshot> {
        let slot = store.slot();
        let Some(runs) = store.used_runs()? else {
            let damage = Corruption::new(store.path(), "the space map is not the one that the slot confirms");
            return Err(store.classify_error(damage.page(position(slot.seq).get()).into()));
        };
        let mut live = LivePages::default();
        for (start, n) in runs {
            live.add(start, n);
        }
        let header = StreamHeader {
            uuid: store.superblock().uuid,
            seq: slot.seq,
            meta: slot.meta.clone(),
            stamp: slot.stamp,
            high_water: live.end().unwrap_or(FIRST_DATA),
            pages: live.count(),
        };
        let roots = slot.roots.clone();
        Ok(Snapshot {
            header,
            roots,
            is_compressed: store.is_compressed(),
            live,
            pages: PageGuard::Inspected(Box::new(store)),
            frame_pages: FRAME_PAGES,
        })
    }

    /// Limits frames to `bytes`. A larger extent still gets a frame of its own.
    pub fn in_frames_of(self, bytes: u64) -> Snapshot {
        let frame_pages = (bytes / PAGE_BYTES as u64).clamp(1, EXTENT_PAGES_MAX.into());
        Snapshot { frame_pages, ..self }
    }

    /// The header: which checkpoint this is, and its size.
    pub fn header(&self) -> &StreamHeader {
        &self.header
    }

    /// Returns the whole stream.
    pub fn stream(&self) -> SnapshotStream<'_> {
        self.resume(StreamPosition::default())
    }

    /// Returns the stream for a receiver at position `at`: the header, which identifies the snapshot, and the frames
    /// after `at`.
    pub fn resume(&self, at: StreamPosition) -> SnapshotStream<'_> {
        SnapshotStream { snapshot: self, at, next: NextPiece::Header, buf: Vec::new(), window: None }
    }

    /// Reads pages from `first` on into `out`. Fails if a pinned checkpoint was let go.
    fn read(&self, first: u64, out: &mut [u8]) -> Result<()> {
        match &self.pages {
            PageGuard::Pinned(pin) => {
                pin.checkpoint()?.source().file().read_uncached(PageId::new(first), out)
            }
            PageGuard::Inspected(store) => store.file().read(PageId::new(first), out),
        }
    }

    /// Checks that the writer has not reused the pages read so far.
    ///
    /// # Errors
    /// [`Error::Overtaken`] if it may have.
    fn still_there(&self) -> Result<()> {
        let PageGuard::Inspected(store) = &self.pages else { return Ok(()) };
        if store.is_overtaken()? {
            return Err(Error::Overtaken { file: store.path().to_path_buf() });
        }
        Ok(())
    }

    fn corrupt(&self, first: u64, fault: DecodeError, tree: Option<u8>) -> Error {
        let path = match &self.pages {
            PageGuard::Pinned(pin) => &*pin.path,
            PageGuard::Inspected(store) => store.path(),
        };
        let offset = first * PAGE_BYTES as u64 + fault.at as u64;
        let damage = Corruption::new(path, fault.what).at(offset).page(offset / PAGE_BYTES as u64);
        let damage = damage.mismatch(fault.expected, fault.found);
        tree.map_or(damage.clone(), |tree| damage.tree(tree)).into()
    }
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot").field("header", &self.header).finish_non_exhaustive()
    }
}

impl SnapshotStream<'_> {
    /// Makes the stream read many short runs of pages with one call, together with the small gaps between them.
    #[must_use]
    pub fn read_ahead(self) -> Self {
        Self { window: Some(PageWindow::new(FRAME_PAGES)), ..self }
    }

    /// The position after the pieces returned so far.
    pub fn position(&self) -> StreamPosition {
        self.at
    }

    /// Returns the next piece, or `None` after the trailer. Reads one frame.
    ///
    /// # Errors
    /// [`Error::SnapshotEnded`] or [`Error::Overtaken`] if the pages are no longer held; [`Error::Corrupt`] with the
    /// corrupt page; a failed read. After an error the caller may ask again for the same piece.
    #[allow(clippy::should_implement_trait)] // an iterator cannot lend
    pub fn next(&mut self) -> Result<Option<&[u8]>> {
        match self.next {
            NextPiece::Header => {
                let flags = if self.snapshot.is_compressed { FLAG_COMPRESSED } else { 0 };
                self.buf = self.snapshot.header.encode_with_flags(flags);
                self.next = NextPiece::Frame;
            }
            NextPiece::Frame => match self.snapshot.live.next_run(self.at.page.max(FIRST_DATA)) {
                Some((first, run)) => return self.frame(first, run).map(Some),
                None => self.trailer()?,
            },
            NextPiece::Nothing => return Ok(None),
        }
        Ok(Some(&self.buf))
    }

    fn frame(&mut self, first: u64, run: u64) -> Result<&[u8]> {
        let bytes = match self.pages_in_window(first, run) {
            Some(pages) => self.window.as_mut().expect("the pages are in it").frame_mut(pages),
            None => {
                let pages = self.pages_of_frame(first, run)?;
                &mut self.buf[..FRAME_HEADER_BYTES + pages * PAGE_BYTES]
            }
        };
        let header = &self.snapshot.header;
        let (head, body) = bytes.split_at_mut(FRAME_HEADER_BYTES);
        let frame = FrameHeader::new(header, self.at.frames, PageId::new(first), body);
        assert!(u64::from(frame.npages) <= run, "a frame has only pages of the checkpoint");
        head.copy_from_slice(&frame.encode(header));
        self.at = self.at.after(header, &frame);
        if let PageGuard::Pinned(pin) = &self.snapshot.pages {
            pin.frames.fetch_add(1, Ordering::Relaxed);
        }
        Ok(bytes)
    }

    /// Returns the pages of the frame that begins at `first`, if the window can have them and they are intact. After
    /// any fault the caller reads the frame alone, and so finds out whether the fault lasts and lies in a used page.
    fn pages_in_window(&mut self, first: u64, run: u64) -> Option<Range<u64>> {
        let snapshot = self.snapshot;
        let window = self.window.as_mut()?;
        if let PageGuard::Pinned(pin) = &snapshot.pages {
            pin.checkpoint().ok()?;
        }
        let wanted = first..first + run.min(snapshot.frame_pages);
        let bytes = window.load(wanted, &snapshot.live, |out| snapshot.read(first, out))?;
        match whole_extents(bytes, &snapshot.header, first) {
            Ok(ExtentScan::Whole(pages)) => Some(first..first + pages as u64),
            Ok(ExtentScan::Larger(_)) | Err(_) => None,
        }
    }

    /// Reads the frame that begins at `first`, where `run` pages are in use. Returns how many of the pages are whole
    /// extents.
    fn pages_of_frame(&mut self, first: u64, run: u64) -> Result<usize> {
        let mut wanted = run.min(self.snapshot.frame_pages);
        let mut tries = 1;
        loop {
            self.buf.resize(FRAME_HEADER_BYTES + wanted as usize * PAGE_BYTES, 0);
            let body = &mut self.buf[FRAME_HEADER_BYTES..];
            self.snapshot.read(first, body)?;
            let (fault, tree) = match whole_extents(body, &self.snapshot.header, first) {
                Ok(ExtentScan::Whole(pages)) => return Ok(pages),
                Ok(ExtentScan::Larger(npages)) if u64::from(npages) <= run => {
                    wanted = npages.into();
                    continue;
                }
                Ok(ExtentScan::Larger(npages)) => (
                    DecodeError::new("pages of an extent, against the space map", 0, run, npages.into()),
                    None,
                ),
                Err(wrong) => wrong,
            };
            // First rules out that the writer has reused the pages. Then reads again, because the next read may
            // succeed.
            self.snapshot.still_there()?;
            if tries == READS_MAX {
                return Err(self.snapshot.corrupt(first, fault, tree));
            }
            tries += 1;
        }
    }

    fn trailer(&mut self) -> Result<()> {
        self.snapshot.still_there()?;
        let StreamPosition { frames, pages, digest, .. } = self.at;
        let trailer = Trailer { frames, pages, digest, roots: self.snapshot.roots.clone() };
        self.buf = trailer.encode(&self.snapshot.header);
        self.next = NextPiece::Nothing;
        Ok(())
    }
}

impl StreamPosition {
    /// Returns the position after `frame`, which must be the next one.
    pub(crate) fn after(self, of: &StreamHeader, frame: &FrameHeader) -> StreamPosition {
        StreamPosition {
            frames: self.frames + 1,
            pages: self.pages + u64::from(frame.npages),
            page: frame.page.get() + u64::from(frame.npages),
            digest: digest(self.digest, of, frame),
        }
    }
}

/// The extents at the start of some bytes.
pub(super) enum ExtentScan {
    /// Whole extents, with this many pages together.
    Whole(usize),
    /// One extent with this many pages, which is more than the bytes hold.
    Larger(u16),
}

/// Checks the consecutive extents in `bytes`, which begin at page `first`. The last one may be truncated; it does not
/// count. The offset of a fault counts from the start of `bytes`. With it comes the tree that the extent names.
pub(super) fn whole_extents(
    bytes: &[u8],
    of: &StreamHeader,
    first: u64,
) -> Result<ExtentScan, (DecodeError, Option<u8>)> {
    let mut at = 0;
    while at < bytes.len() {
        let rest = &bytes[at..];
        let page = PageId::new(first + (at / PAGE_BYTES) as u64);
        let tree = || PageHeader::decode(rest).ok().map(|head| head.tree);
        let checked = check_extent(rest, of.uuid, page, of.seq);
        let head = checked.map_err(|fault| (DecodeError { at: at + fault.at, ..fault }, tree()))?;
        if head.extent_bytes() > rest.len() {
            return Ok(if at == 0 {
                ExtentScan::Larger(head.npages)
            } else {
                ExtentScan::Whole(at / PAGE_BYTES)
            });
        }
        at += head.extent_bytes();
    }
    Ok(ExtentScan::Whole(at / PAGE_BYTES))
}

/// Limits on the time and the space for which snapshots may pin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SnapshotLimits {
    /// A snapshot is released if no frame of it is read for this long.
    pub stall_ms: u64,
    /// If readers pin more than this, the oldest snapshot is released.
    pub pinned_bytes: u64,
}

impl Db {
    /// Pins the newest checkpoint, and makes it durable with at most one sync. Makes no new checkpoint: later commits
    /// are in the WAL. Waits if a checkpoint step is running.
    ///
    /// # Errors
    /// A failed sync, which is fatal.
    pub fn snapshot(&self) -> Result<Snapshot> {
        let shared = self.shared();
        let mut checkpointer = self.checkpointer();
        checkpointer.read_space_map(shared)?;
        checkpointer.confirm(shared)?;
        checkpointer.publish_stats(shared);
        let state = shared.published();
        // Under the checkpointer's lock, the space map and the published checkpoint belong together.
        let live = checkpointer.space.live();
        let checkpoint = Arc::clone(&state.checkpoint);
        let header = StreamHeader {
            uuid: checkpointer.uuid,
            seq: checkpoint.seq.0,
            meta: checkpoint.meta.clone(),
            stamp: checkpoint.stamp,
            high_water: live.end().unwrap_or(FIRST_DATA),
            pages: live.count(),
        };
        let roots = state.trees.directory(&checkpoint.roots);
        let is_compressed = checkpoint.dictionary_tree().is_some();
        let pin = self.pins().pin(checkpoint);
        let pages = PageGuard::Pinned(pin);
        Ok(Snapshot { header, roots, is_compressed, live, pages, frame_pages: FRAME_PAGES })
    }

    /// Releases snapshots that stall, or that pin too much space. The owner calls it regularly, with its own time. The
    /// streams then end with [`Error::SnapshotEnded`], and the next checkpoints free their pages. Returns how many
    /// snapshots ended.
    pub fn limit_snapshots(&self, now_ms: u64, limits: SnapshotLimits) -> u64 {
        let too_much = self.stats().pinned_bytes > limits.pinned_bytes;
        self.pins().limit(now_ms, limits.stall_ms, too_much)
    }
}
