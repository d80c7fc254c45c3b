// SPDX-License-Identifier: Apache-2.0
//! Writes a database to a stream that cannot seek.
//!
//! Owns      where each page of a new file goes.
//! Holds     1. the caller names its content twice: first for the [`Layout`], because the first pages of a file name the
//!              last ones, then for the bytes;
//!           2. at most one node of each level of one tree is in memory;
//!           3. every page below the file's end is in use, so the free list is empty;
//!           4. bbolt can change the file: every branch has two children at least, only a root is empty, and no key
//!              is empty. bbolt reads a file that breaks these rules, and panics when it deletes from it.
//! Never     sorts: buckets come in order of their names, pairs in order of their keys.

use crate::bbolt::format::{
    BRANCH, BUCKET_HEAD_BYTES, ELEMENT_BYTES, FREE_LIST, IS_BUCKET, LEAF, META, MetaPage, PAGE_BYTES,
    PAGE_HEAD_BYTES, PageHead,
};
use std::io::{self, Write};

/// The pages before the content: two meta pages and an empty free list.
const FIRST_PAGE: u64 = 3;
const FREE_LIST_PAGE: u64 = 2;
/// bbolt addresses the content of a page with 31 bits.
const PAIR_BYTES_MAX: usize = i32::MAX as usize - PAGE_BYTES;
/// A leaf of a packed bucket grows until no more than this part of its pages is empty. So it never needs more pages
/// than this before its last pair.
const PACKED_WASTE_PART: usize = 16;
/// A larger pair wastes little in a leaf of its own.
const PACKED_PAIR_BYTES_MAX: usize = PACKED_WASTE_PART * PAGE_BYTES;

/// Why a database was not written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("write the database: {0}")]
    Io(#[from] io::Error),
    /// The caller's mistake: nothing that was written counts.
    #[error("the pairs of bucket {bucket:?} are not in order")]
    OutOfOrder { bucket: String },
    /// The caller named other content than for the layout.
    #[error("the content changed between the layout and the writing")]
    Changed,
    #[error("a pair of {bytes} bytes is too large for the format")]
    TooLarge { bytes: usize },
}

/// Where the pages of a file will be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Layout {
    root: u64,
    page_end: u64,
}

impl Layout {
    /// Finds the layout of what `fill` names. It costs one walk over the content, and writes nothing.
    pub fn measure<E: From<WriteError>>(
        fill: impl FnOnce(&mut PairSink<'_>) -> Result<(), E>,
    ) -> Result<Layout, E> {
        let mut pairs = PairSink::new(None);
        fill(&mut pairs)?;
        Ok(pairs.finish()?)
    }

    /// The size of the file.
    pub fn bytes(self) -> u64 {
        self.page_end * PAGE_BYTES as u64
    }

    /// Writes the file. `fill` must name the same content as for the layout.
    pub fn write<E: From<WriteError>>(
        self,
        out: &mut dyn Write,
        fill: impl FnOnce(&mut PairSink<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        self.write_head(out).map_err(WriteError::from)?;
        let mut pairs = PairSink::new(Some(out));
        fill(&mut pairs)?;
        if pairs.finish()? != self {
            return Err(WriteError::Changed.into());
        }
        Ok(())
    }

    fn write_head(self, out: &mut dyn Write) -> io::Result<()> {
        for id in 0..2 {
            let mut page = Vec::with_capacity(PAGE_BYTES);
            PageHead { id, flags: META, count: 0, overflow: 0 }.encode(&mut page);
            let meta = MetaPage {
                page_bytes: PAGE_BYTES as u32,
                root: self.root,
                free_list: FREE_LIST_PAGE,
                page_end: self.page_end,
                transaction: id,
            };
            meta.encode(&mut page);
            page.resize(PAGE_BYTES, 0);
            out.write_all(&page)?;
        }
        let mut page = Vec::with_capacity(PAGE_BYTES);
        PageHead { id: FREE_LIST_PAGE, flags: FREE_LIST, count: 0, overflow: 0 }.encode(&mut page);
        page.resize(PAGE_BYTES, 0);
        out.write_all(&page)
    }
}

/// Takes the content of a database, in order.
pub struct PairSink<'a> {
    pages: PageWriter<'a>,
    /// The tree of buckets.
    buckets: TreeBuilder,
    /// The bucket that pairs go into, and its name.
    open: Option<(Vec<u8>, TreeBuilder)>,
}

impl<'a> PairSink<'a> {
    fn new(out: Option<&'a mut dyn Write>) -> PairSink<'a> {
        PairSink { pages: PageWriter { out, next: FIRST_PAGE }, buckets: TreeBuilder::default(), open: None }
    }

    /// Begins a bucket. Its name is greater than those before it.
    pub fn bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.end_bucket()?;
        self.open = Some((name.to_vec(), TreeBuilder::default()));
        Ok(())
    }

    /// Begins a bucket whose leaves take several pages if that fills them better. A pair of a little more than a page
    /// then takes little more than its size, and not two pages.
    pub fn packed_bucket(&mut self, name: &[u8]) -> Result<(), WriteError> {
        self.end_bucket()?;
        self.open = Some((name.to_vec(), TreeBuilder { is_packed: true, ..TreeBuilder::default() }));
        Ok(())
    }

    /// Adds a pair to the bucket that was begun last. Its key is greater than those before it.
    pub fn pair(&mut self, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        self.pair_with(key, value.len(), |out| out.extend_from_slice(value))
    }

    /// Does the same for a value that `append` puts straight into its page. The layout needs only its size, and does
    /// not call `append`.
    ///
    /// # Panics
    /// If `append` does not add exactly `value_bytes`.
    pub(crate) fn pair_with(
        &mut self,
        key: &[u8],
        value_bytes: usize,
        append: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), WriteError> {
        let (name, tree) = self.open.as_mut().expect("the caller begins a bucket first");
        let added = tree.add(key, value_bytes, append, 0, &mut self.pages)?;
        added.then_some(()).ok_or_else(|| out_of_order(name))
    }

    fn end_bucket(&mut self) -> Result<(), WriteError> {
        let Some((name, tree)) = self.open.take() else { return Ok(()) };
        let root = tree.finish(&mut self.pages)?;
        let mut head = [0; BUCKET_HEAD_BYTES];
        head[..8].copy_from_slice(&root.to_le_bytes());
        let append = |out: &mut Vec<u8>| out.extend_from_slice(&head);
        let added = self.buckets.add(&name, head.len(), append, IS_BUCKET, &mut self.pages)?;
        added.then_some(()).ok_or_else(|| out_of_order(&name))
    }

    fn finish(mut self) -> Result<Layout, WriteError> {
        self.end_bucket()?;
        let root = self.buckets.finish(&mut self.pages)?;
        Ok(Layout { root, page_end: self.pages.next })
    }
}

fn out_of_order(bucket: &[u8]) -> WriteError {
    WriteError::OutOfOrder { bucket: String::from_utf8_lossy(bucket).into_owned() }
}

/// Gives pages their numbers, and writes them if there is somewhere to write to.
struct PageWriter<'a> {
    out: Option<&'a mut dyn Write>,
    next: u64,
}

/// A tree that grows at its right edge.
#[derive(Default)]
struct TreeBuilder {
    leaf: OpenPage,
    /// The branches above it, the lowest first.
    branches: Vec<OpenBranch>,
    last_key: Option<Vec<u8>>,
    is_packed: bool,
}

/// The last branch of a level.
#[derive(Default)]
struct OpenBranch {
    run: OpenPage,
    /// The key and the page of a child that did not fit. The next branch begins only once it has a second child.
    waiting: Option<(Vec<u8>, u64)>,
}

impl TreeBuilder {
    /// Adds a pair; false if its key is not greater than the last one.
    fn add(
        &mut self,
        key: &[u8],
        value_bytes: usize,
        append: impl FnOnce(&mut Vec<u8>),
        flags: u32,
        pages: &mut PageWriter<'_>,
    ) -> Result<bool, WriteError> {
        if key.is_empty() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "bbolt allows no empty key").into());
        }
        if self.last_key.as_deref().is_some_and(|last| last >= key) {
            return Ok(false);
        }
        if !self.leaf.is_empty() && !self.leaf_takes(key.len().saturating_add(value_bytes)) {
            self.end_leaf(pages)?;
        }
        let last = self.last_key.get_or_insert_default();
        last.clear();
        last.extend_from_slice(key);
        self.leaf.push(key, value_bytes, u64::from(flags), pages.out.is_some())?;
        if pages.out.is_some() {
            append(&mut self.leaf.data);
            assert_eq!(
                self.leaf.data.len(),
                self.leaf.data_bytes,
                "a value has the size that its caller names"
            );
        }
        Ok(true)
    }

    /// Returns whether the open leaf takes another pair of this size.
    fn leaf_takes(&self, bytes: usize) -> bool {
        if bytes > PACKED_PAIR_BYTES_MAX {
            return false;
        }
        if !self.is_packed {
            return self.leaf.has_capacity(bytes);
        }
        let taken = self.leaf.bytes().next_multiple_of(PAGE_BYTES);
        let empty = taken - self.leaf.bytes();
        ELEMENT_BYTES + bytes <= empty || empty > taken / PACKED_WASTE_PART
    }

    fn end_leaf(&mut self, pages: &mut PageWriter<'_>) -> Result<(), WriteError> {
        let first = self.leaf.first_key.clone();
        let id = self.leaf.write(LEAF, pages)?;
        self.add_child(0, &first, id, pages)
    }

    /// Adds a child to the branch of a level. Ends a full branch once there are two children for the next one.
    fn add_child(
        &mut self,
        level: usize,
        key: &[u8],
        id: u64,
        pages: &mut PageWriter<'_>,
    ) -> Result<(), WriteError> {
        if level == self.branches.len() {
            self.branches.push(OpenBranch::default());
        }
        let OpenBranch { run, waiting } = &mut self.branches[level];
        let keep = pages.out.is_some();
        let Some((waiting_key, waiting_id)) = waiting.take() else {
            if run.elements.len() < 2 || run.has_capacity(key.len()) {
                return run.push(key, 0, id, keep);
            }
            *waiting = Some((key.to_vec(), id));
            return Ok(());
        };
        let first = run.first_key.clone();
        let full = run.write(BRANCH, pages)?;
        run.push(&waiting_key, 0, waiting_id, keep)?;
        run.push(key, 0, id, keep)?;
        self.add_child(level + 1, &first, full, pages)
    }

    /// Ends the tree, and names its root.
    fn finish(mut self, pages: &mut PageWriter<'_>) -> Result<u64, WriteError> {
        if self.branches.is_empty() {
            return self.leaf.write(LEAF, pages);
        }
        self.end_leaf(pages)?;
        let mut level = 0;
        loop {
            let OpenBranch { run, waiting } = &mut self.branches[level];
            // A last child joins the full branch, which then takes one page more. bbolt splits it at its first change.
            if let Some((key, id)) = waiting.take() {
                run.push(&key, 0, id, pages.out.is_some())?;
            }
            let first = run.first_key.clone();
            let id = run.write(BRANCH, pages)?;
            level += 1;
            if level == self.branches.len() {
                return Ok(id);
            }
            self.add_child(level, &first, id, pages)?;
        }
    }
}

/// The elements of a page that is not written yet.
#[derive(Default)]
struct OpenPage {
    elements: Vec<PageElement>,
    first_key: Vec<u8>,
    /// Keys and values, one after the other. Empty while only the layout is wanted.
    data: Vec<u8>,
    data_bytes: usize,
}

struct PageElement {
    key_bytes: u32,
    value_bytes: u32,
    /// The flags of a pair, or the page of a child.
    word: u64,
}

impl OpenPage {
    fn is_empty(&self) -> bool {
        self.elements.is_empty()
    }

    fn bytes(&self) -> usize {
        PAGE_HEAD_BYTES + self.elements.len() * ELEMENT_BYTES + self.data_bytes
    }

    fn has_capacity(&self, bytes: usize) -> bool {
        self.bytes() + ELEMENT_BYTES + bytes <= PAGE_BYTES
    }

    /// Adds an element and its key. The caller appends the value to `data`.
    fn push(&mut self, key: &[u8], value_bytes: usize, word: u64, keep: bool) -> Result<(), WriteError> {
        let bytes = key.len().saturating_add(value_bytes);
        if bytes > PAIR_BYTES_MAX {
            return Err(WriteError::TooLarge { bytes });
        }
        if self.is_empty() {
            self.first_key.clear();
            self.first_key.extend_from_slice(key);
        }
        let element = PageElement { key_bytes: key.len() as u32, value_bytes: value_bytes as u32, word };
        self.elements.push(element);
        self.data_bytes += bytes;
        if keep {
            self.data.extend_from_slice(key);
        }
        Ok(())
    }

    /// Writes the page, empties the run, and answers the number of the page.
    fn write(&mut self, kind: u16, pages: &mut PageWriter<'_>) -> Result<u64, WriteError> {
        assert!(kind == LEAF || self.elements.len() >= 2, "a branch has two children at least");
        let id = pages.next;
        let count = self.bytes().div_ceil(PAGE_BYTES);
        pages.next += count as u64;
        if let Some(out) = &mut pages.out {
            let elements = u16::try_from(self.elements.len()).expect("all elements but one fit into 68 KiB");
            let mut head = Vec::with_capacity(self.bytes() - self.data_bytes);
            let overflow = u32::try_from(count - 1).expect("a pair is below 4 GiB");
            PageHead { id, flags: kind, count: elements, overflow }.encode(&mut head);
            self.encode_elements(kind, &mut head);
            out.write_all(&head)?;
            out.write_all(&self.data)?;
            out.write_all(&[0; PAGE_BYTES][..count * PAGE_BYTES - self.bytes()])?;
        }
        self.elements.clear();
        self.data.clear();
        self.data_bytes = 0;
        Ok(id)
    }

    fn encode_elements(&self, kind: u16, out: &mut Vec<u8>) {
        let mut data_at = 0;
        for (index, element) in self.elements.iter().enumerate() {
            let data_offset = ((self.elements.len() - index) * ELEMENT_BYTES + data_at) as u32;
            let PageElement { key_bytes, value_bytes, word } = *element;
            if kind == LEAF {
                for word in [word as u32, data_offset, key_bytes, value_bytes] {
                    out.extend_from_slice(&word.to_le_bytes());
                }
            } else {
                out.extend_from_slice(&data_offset.to_le_bytes());
                out.extend_from_slice(&key_bytes.to_le_bytes());
                out.extend_from_slice(&word.to_le_bytes());
            }
            data_at += (key_bytes + value_bytes) as usize;
        }
    }
}
