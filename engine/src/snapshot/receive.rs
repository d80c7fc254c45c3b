// SPDX-License-Identifier: Apache-2.0
//! The receiving end: writes a file that becomes a store once it is complete and checked.
//!
//! Owns      a temporary file, the position of the transfer, and the incomplete item that is arriving.
//! Holds     1. frames are taken in order, and each is whole and checked before it is written;
//!           2. after an error of the stream, the receiver is at the end of its last frame, and takes a stream that
//!              resumes there;
//!           3. the file gets a store's name only after a walk from the roots reached exactly the received pages, and
//!              all of it is durable; unused pages are holes;
//!           4. memory is one frame, and one bit for each page up to the last in use. A file that is nearly empty for
//!              its size is refused, so a few bytes cannot ask for much memory;
//!           5. no more than [`UNSYNCED_BYTES_MAX`] and one frame wait for the disk. So the last sync is short, and so
//!              are the syncs of other files on the same disk.
//! Never     touches a file that is in use.
//!
//! The three newest slots of the new store are the same checkpoint, under its own number and the next two. So the free
//! pages can be used at once, a corrupt slot falls back to the same state, and no page is younger than a slot that
//! leads to it.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::format::{
    FRAME_HEADER_BYTES, FrameHeader, HEADER_BYTES, HeaderError, StreamHeader, TRAILER_BYTES, TRAILER_MAGIC,
    Trailer,
};
use super::send::{ExtentScan, StreamPosition, whole_extents};
use super::whole::{check_end, check_next, pages_around};
use crate::checkpoint::contexts;
use crate::commit::CommitMeta;
use crate::error::{BrokenTransfer, Corruption, Error, FormatMismatch, Result};
use crate::format::DecodeError;
use crate::io::{OpenHow, Vfs};
use crate::options::Options;
use crate::page::{PAGE_BYTES, PageId};
use crate::schema::{InstallId, ResolvedSchema, Schema};
use crate::space::{FIRST_DATA, LivePages, REUSE_AFTER};
use crate::tree;
use crate::treefile::{FileSource, TreeFile};

/// The disk begins to write once this much has arrived, and the file is synced after that much.
const WRITE_BEHIND_BYTES: u64 = 1 << 20;
const UNSYNCED_BYTES_MAX: u64 = 64 << 20;

/// A store that is being received.
#[derive(Debug)]
pub struct SnapshotReceiver {
    temp: PathBuf,
    options: Options,
    file: Arc<TreeFile>,
    /// The header of the snapshot, set once the first stream has sent it.
    header: Option<StreamHeader>,
    /// True once this stream has sent its header.
    greeted: bool,
    live: LivePages,
    at: StreamPosition,
    /// The positions up to which the disk was asked to write, and up to which the file is synced.
    written_behind: StreamPosition,
    synced: StreamPosition,
    trailer: Option<Trailer>,
    /// True once the walk has checked all received pages.
    verified: bool,
    /// The bytes of the incomplete item that have arrived.
    item: Vec<u8>,
}

/// A received store, under its final name.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct InstalledStore {
    /// The newest checkpoint of the new store.
    pub seq: u64,
    pub meta: CommitMeta,
    pub install_id: InstallId,
    /// The number of pages in the trees. Each was checked.
    pub pages: u64,
    pub frames: u64,
}

impl SnapshotReceiver {
    /// Begins to receive into the new file `temp`. Removes one that an earlier transfer left.
    ///
    /// # Errors
    /// If a file cannot be removed or created.
    pub fn new(temp: &Path, options: Options) -> Result<SnapshotReceiver> {
        let vfs = &options.vfs;
        if vfs.exists(temp).map_err(|e| Error::io("look for", temp, None, e))? {
            vfs.remove(temp).map_err(|e| Error::io("remove", temp, None, e))?;
        }
        let handle = vfs.open(temp, OpenHow::CreateNew).map_err(|e| Error::io("create", temp, None, e))?;
        Ok(SnapshotReceiver {
            temp: temp.to_path_buf(),
            file: Arc::new(TreeFile::new(handle, temp)),
            options,
            header: None,
            greeted: false,
            live: LivePages::default(),
            at: StreamPosition::default(),
            written_behind: StreamPosition::default(),
            synced: StreamPosition::default(),
            trailer: None,
            verified: false,
            item: Vec::new(),
        })
    }

    pub(super) fn vfs(&self) -> Arc<dyn Vfs> {
        Arc::clone(&self.options.vfs)
    }

    /// The position of the transfer, from which a sender can resume.
    pub fn position(&self) -> StreamPosition {
        self.at
    }

    /// The header, once it has arrived.
    pub fn header(&self) -> Option<&StreamHeader> {
        self.header.as_ref()
    }

    /// Returns true once everything has arrived and can be installed.
    pub fn is_complete(&self) -> bool {
        self.trailer.is_some()
    }

    /// Call this when the stream breaks off. The next bytes must then begin a resumed stream.
    pub fn broken_off(&mut self) {
        self.greeted = false;
        self.item.clear();
    }

    /// Takes the next bytes of the stream, cut at any place.
    ///
    /// # Errors
    /// [`Error::Transfer`] if the bytes changed in transit: resume the stream at
    /// [`position`](SnapshotReceiver::position). [`Error::Corrupt`] if they are as sent, but the sender's pages are
    /// corrupt; [`Error::Format`] if a newer build sent the stream; a full disk. A failed write is fatal.
    pub fn push(&mut self, bytes: &[u8]) -> Result<()> {
        let taken = self.take_items(bytes);
        if taken.is_err() {
            self.broken_off();
        }
        taken
    }

    fn take_items(&mut self, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            if self.trailer.is_some() {
                return Err(self.broken(DecodeError::new(
                    "bytes behind the trailer",
                    0,
                    0,
                    bytes.len() as u64,
                )));
            }
            // An item that arrives whole needs no copy.
            if self.item.is_empty()
                && let Some((item, later)) = bytes.split_at_checked(self.item_bytes(bytes)?)
            {
                self.take_item(item)?;
                bytes = later;
                continue;
            }
            let missing = self.item_bytes(&self.item)? - self.item.len();
            let (now, later) = bytes.split_at(missing.min(bytes.len()));
            self.item.extend_from_slice(now);
            bytes = later;
            if self.item.len() == self.item_bytes(&self.item)? {
                let item = std::mem::take(&mut self.item);
                self.take_item(&item)?;
                self.item = item;
                self.item.clear();
            }
        }
        Ok(())
    }

    /// Returns the size of the item that begins with `start`, as far as those bytes tell.
    fn item_bytes(&self, start: &[u8]) -> Result<usize> {
        // A resumed stream begins with the header too, although the receiver knows it already.
        let header = match &self.header {
            Some(header) if self.greeted => header,
            _ => return Ok(HEADER_BYTES),
        };
        if start.starts_with(TRAILER_MAGIC) {
            return Ok(TRAILER_BYTES);
        }
        match start.first_chunk::<FRAME_HEADER_BYTES>() {
            None => Ok(FRAME_HEADER_BYTES),
            Some(head) => {
                let frame = FrameHeader::decode(head, header).map_err(|fault| self.broken(fault))?;
                Ok(FRAME_HEADER_BYTES + frame.bytes())
            }
        }
    }

    fn take_item(&mut self, item: &[u8]) -> Result<()> {
        if !self.greeted {
            return self.take_header(item);
        }
        let header = self.header.clone().expect("a stream that greeted has a header");
        if item.starts_with(TRAILER_MAGIC)
            && let Some(trailer) = item.first_chunk::<TRAILER_BYTES>()
        {
            let trailer = Trailer::decode(trailer, &header).map_err(|fault| self.broken(fault))?;
            return self.take_trailer(&header, trailer);
        }
        let (head, pages) = item.split_first_chunk().expect("an item has a header");
        let frame = FrameHeader::decode(head, &header).map_err(|fault| self.broken(fault))?;
        self.check_frame(&header, &frame, pages)?;
        let first = frame.page.get();
        let npages = u64::from(frame.npages);
        self.file.reserve(first, first + npages)?;
        self.file.write(frame.page, &[IoSlice::new(pages)])?;
        let is_new = self.live.add(first, npages);
        assert!(is_new, "a frame that was checked comes behind the others");
        self.at = self.at.after(&header, &frame);
        self.write_back()
    }

    /// Keeps the disk close behind the frames.
    fn write_back(&mut self) -> Result<()> {
        let bytes_since = |earlier: StreamPosition| (self.at.pages - earlier.pages) * PAGE_BYTES as u64;
        if bytes_since(self.synced) >= UNSYNCED_BYTES_MAX {
            self.file.sync()?;
            self.synced = self.at;
            self.written_behind = self.at;
        } else if bytes_since(self.written_behind) >= WRITE_BEHIND_BYTES {
            let first = self.written_behind.page;
            self.file.write_behind(PageId::new(first), (self.at.page - first) * PAGE_BYTES as u64)?;
            self.written_behind = self.at;
        }
        Ok(())
    }

    fn take_header(&mut self, item: &[u8]) -> Result<()> {
        let bytes = item.first_chunk().expect("the item is a header");
        let header = StreamHeader::decode(bytes).map_err(|refused| match refused {
            HeaderError::Broken(fault) => self.broken(fault),
            other @ HeaderError::Other { .. } => other.in_file(&self.temp),
        })?;
        if let Some(known) = self.header.as_ref().filter(|known| **known != header) {
            let fault = DecodeError::new("checkpoint of a resumed stream", 0, known.seq, header.seq);
            return Err(self.broken(fault));
        }
        self.header = Some(header);
        self.greeted = true;
        Ok(())
    }

    fn check_frame(&self, header: &StreamHeader, frame: &FrameHeader, pages: &[u8]) -> Result<()> {
        let first = frame.page.get();
        let npages = usize::from(frame.npages);
        check_next(self.at, frame).map_err(|fault| self.broken(fault))?;
        frame.check(header, pages).map_err(|fault| self.broken(fault))?;
        // The frame's checksum matches, so from here on any fault is in the sender's pages.
        let damage = |fault: DecodeError, tree: Option<u8>| {
            let page = first + (fault.at / PAGE_BYTES) as u64;
            let damage = Corruption::new(&self.temp, fault.what).page(page);
            let damage = damage.mismatch(fault.expected, fault.found);
            Error::from(tree.map_or(damage.clone(), |tree| damage.tree(tree)))
        };
        match whole_extents(pages, header, first) {
            Ok(ExtentScan::Whole(whole)) if whole == npages => Ok(()),
            Ok(_) => Err(damage(DecodeError::new("end of the last extent of a frame", 0, 0, 1), None)),
            Err((fault, tree)) => Err(damage(fault, tree)),
        }
    }

    fn take_trailer(&mut self, header: &StreamHeader, trailer: Trailer) -> Result<()> {
        check_end(header, &trailer, self.at, &self.live).map_err(|fault| self.broken(fault))?;
        self.trailer = Some(trailer);
        Ok(())
    }

    fn broken(&self, fault: DecodeError) -> Error {
        let DecodeError { what, expected, found, .. } = fault;
        BrokenTransfer { frames: self.at.frames, what, expected, found }.into()
    }

    /// Gives up the transfer, and removes its file.
    ///
    /// # Errors
    /// If the file cannot be removed.
    pub fn abandon(self) -> Result<()> {
        self.options.vfs.remove(&self.temp).map_err(|e| Error::io("remove", &self.temp, None, e))
    }

    /// Checks all received pages in a walk from the roots. Calls `seen` with the number of pages checked so far.
    /// After a success, later calls do not read the pages again.
    ///
    /// # Errors
    /// [`Error::Transfer`] if the trailer has not arrived; [`Error::Corrupt`] if the trees do not use exactly the
    /// received pages; [`Error::Format`] for a tree that the schema does not have.
    pub fn verify(&mut self, schema: Schema, seen: &mut dyn FnMut(u64)) -> Result<ReceivedSnapshot<'_>> {
        if !self.verified {
            self.walk(schema, seen)?;
            self.verified = true;
        }
        let (header, trailer) = self.whole()?;
        Ok(ReceivedSnapshot { receiver: self, header, trailer })
    }

    fn whole(&self) -> Result<(&StreamHeader, &Trailer)> {
        match (&self.header, &self.trailer) {
            (Some(header), Some(trailer)) => Ok((header, trailer)),
            _ => Err(self.broken(DecodeError::new("trailer of a snapshot", 0, 1, 0))),
        }
    }

    /// Walks every tree from its root, and compares its pages with the received ones.
    fn walk(&self, schema: Schema, seen: &mut dyn FnMut(u64)) -> Result<()> {
        let (header, trailer) = self.whole()?;
        let trees = ResolvedSchema::new(schema);
        let ctxs = contexts(&trees, &self.options, &self.file, header.uuid, header.seq);
        let source = FileSource::new(Arc::clone(&self.file), None);
        let mut left = self.live.clone();
        let mut stray = None;
        let mut pages = 0;
        for (id, root) in &trailer.roots {
            let Some(ctx) = ctxs.iter().find(|ctx| ctx.tree == *id) else {
                let ids: Vec<String> = schema.iter().map(|tree| tree.id.to_string()).collect();
                let file = self.temp.clone();
                let supported = ids.join(", ");
                return Err(
                    FormatMismatch { file, what: "tree".into(), found: id.to_string(), supported }.into()
                );
            };
            tree::verify(&source, ctx, root, &mut |extent| {
                if !left.take(extent.page.get(), extent.npages.into()) {
                    stray = stray.or(Some(extent.page.get()));
                }
                pages += u64::from(extent.npages);
                seen(pages);
            })?;
        }
        let wrong = |what: &str, page: u64| Err(Corruption::new(&self.temp, what).page(page).into());
        match (stray, left.next_run(0)) {
            (Some(page), _) => wrong("a page that was not received, or is part of two nodes", page),
            (None, Some((page, _))) => wrong("a page that no tree reaches", page),
            (None, None) => Ok(()),
        }
    }
}

/// A whole and checked snapshot, in a file that is not a store yet.
#[derive(Debug)]
pub struct ReceivedSnapshot<'r> {
    receiver: &'r SnapshotReceiver,
    header: &'r StreamHeader,
    trailer: &'r Trailer,
}

impl ReceivedSnapshot<'_> {
    /// The metadata of the newest commit in the snapshot.
    pub fn meta(&self) -> &CommitMeta {
        &self.header.meta
    }

    /// Completes the file, makes it durable, and renames it to `path`, which replaces any file there.
    ///
    /// # Errors
    /// A full disk, or a failed write, sync or rename. Then the old file at `path` is unchanged.
    pub fn install(self, path: &Path, install: InstallId) -> Result<InstalledStore> {
        self.complete(install)?;
        let SnapshotReceiver { file, temp, options, .. } = self.receiver;
        // A crash must leave the old store or the whole new one under this name.
        assert!(file.is_synced(), "a received file is durable before it replaces a store");
        options.vfs.rename(temp, path).map_err(|e| Error::io("rename", temp, None, e))?;
        sync_parent(&*options.vfs, path)?;
        Ok(InstalledStore {
            seq: self.newest_seq(),
            meta: self.header.meta.clone(),
            install_id: install,
            pages: self.header.pages,
            frames: self.receiver.at.frames,
        })
    }

    /// The number of the newest slot.
    fn newest_seq(&self) -> u64 {
        self.header.seq + REUSE_AFTER - 1
    }

    /// Turns the received pages into a whole and durable tree file, still under its temporary name.
    fn complete(&self, install: InstallId) -> Result<()> {
        assert!(self.receiver.verified, "only a snapshot that was walked becomes a store");
        let SnapshotReceiver { file, live, .. } = self.receiver;
        file.reserve(0, FIRST_DATA)?;
        for (page, bytes) in pages_around(self.header, self.trailer, live, install, REUSE_AFTER) {
            file.reserve(page.get(), page.get() + 1)?;
            file.write(page, &[IoSlice::new(&bytes)])?;
        }
        file.sync()
    }
}

/// Makes the name `path` durable.
pub(super) fn sync_parent(vfs: &dyn Vfs, path: &Path) -> Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    vfs.sync_dir(dir).map_err(|e| Error::io("sync", dir, None, e))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::SimVfs;
    use bytes::Bytes;

    #[test]
    fn a_frame_far_behind_all_that_came_asks_for_no_memory() {
        let mut options = Options::default();
        let disk = SimVfs::new();
        disk.create_dir(Path::new("/copy")).expect("a directory");
        options.vfs = Arc::new(disk);
        let mut receiver = SnapshotReceiver::new(Path::new("/copy/incoming.tmp"), options).expect("a file");
        let far = 1 << 36;
        let meta = CommitMeta { applied_index: 1, applied_term: 1, owner: Bytes::new() };
        let header = StreamHeader { uuid: 7, seq: 1, meta, stamp: 0, high_water: far + 1000, pages: 1 };
        receiver.push(&header.encode()).expect("a header is taken as it is");
        let page = [0; PAGE_BYTES];
        let frame = FrameHeader::new(&header, 0, PageId::new(far + 10), &page);
        let refused = receiver.push(&[&frame.encode(&header)[..], &page].concat());
        let Err(Error::Transfer(why)) = refused else { panic!("{refused:?}") };
        assert_eq!(why.what, "end of a frame in a file that is nearly empty");
        assert_eq!(receiver.live, LivePages::default());
    }
}
