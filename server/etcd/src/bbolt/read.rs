// SPDX-License-Identifier: Apache-2.0
//! Reads a database page by page.
//!
//! Owns      the choice of the meta page, and the cursor.
//! Holds     1. a cursor holds one path of pages, and the size of each is bounded;
//!           2. the keys of a walk grow, and each page of a path has elements: a file whose pages form a circle ends in an
//!              error after one path.
//! Never     writes, or uses the free list: it walks what the root reaches.

use crate::bbolt::format::{
    BRANCH, BUCKET_HEAD_BYTES, ELEMENT_BYTES, LEAF, LeafElement, META, META_BYTES, MetaPage,
    PAGE_BYTES_ALLOWED, PAGE_HEAD_BYTES, PageHead, branch_element, leaf_element, u64_at,
};
use std::{cmp::Ordering, fs::File, io, os::unix::fs::FileExt as _};

/// The levels of a tree. With two children a branch this is more than a file can have.
const DEPTH_MAX: usize = 64;
/// The largest leaf. bbolt keeps up to four pairs of any size in one leaf, and etcd advises 10 MiB a request.
const LEAF_BYTES_MAX: u64 = 256 << 20;
/// The largest branch. A key has at most 32 KiB.
const BRANCH_BYTES_MAX: u64 = 1 << 20;

/// A place from which bytes can be read by their position.
pub trait ReadAt {
    /// Fills `bytes` from `offset`, or fails.
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;

    fn size(&self) -> io::Result<u64>;
}

impl ReadAt for File {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_exact_at(bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }
}

impl ReadAt for [u8] {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        let from = usize::try_from(offset).ok().and_then(|offset| self.get(offset..));
        match from.and_then(|rest| rest.get(..bytes.len())) {
            Some(found) => bytes.copy_from_slice(found),
            None => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
        Ok(())
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.len() as u64)
    }
}

impl<R: ReadAt + ?Sized> ReadAt for &R {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        (**self).read_at(bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        (**self).size()
    }
}

/// Why a database could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("read the database: {0}")]
    Io(#[from] io::Error),
    /// Neither of the first two pages is a valid meta page.
    #[error("not a bbolt database, or both of its meta pages are damaged")]
    NoMeta,
    #[error("the database has {page_end} pages, but the file ends after {pages}: it was cut off")]
    Short { page_end: u64, pages: u64 },
    #[error("page {page} is damaged: {what}")]
    Damaged { page: u64, what: &'static str },
}

type Result<T, E = ReadError> = std::result::Result<T, E>;

fn damaged<T>(page: u64, what: &'static str) -> Result<T> {
    Err(ReadError::Damaged { page, what })
}

/// An open database.
pub struct Database<R> {
    source: R,
    meta: MetaPage,
}

impl<R: ReadAt> Database<R> {
    /// Finds the newest valid meta page. Bytes behind the database's last page do not matter: etcd appends a checksum.
    pub fn open(source: R) -> Result<Database<R>> {
        let bytes = source.size()?;
        let first = meta_at(&source, bytes, 0)?;
        // Without the first meta page the size of a page, and so the place of the second, is unknown.
        let sizes = std::iter::successors(Some(*PAGE_BYTES_ALLOWED.start()), |size| Some(size * 2))
            .take_while(|size| PAGE_BYTES_ALLOWED.contains(size));
        let mut second = None;
        for size in sizes.filter(|size| first.is_none_or(|meta| meta.page_bytes as usize == *size)) {
            second = meta_at(&source, bytes, size as u64)?.filter(|meta| meta.page_bytes as usize == size);
            if second.is_some() {
                break;
            }
        }
        let newest = first.into_iter().chain(second).max_by_key(|meta| meta.transaction);
        let meta = newest.ok_or(ReadError::NoMeta)?;
        let pages = bytes / u64::from(meta.page_bytes);
        if meta.page_end > pages {
            return Err(ReadError::Short { page_end: meta.page_end, pages });
        }
        Ok(Database { source, meta })
    }

    /// The size of the database without what may follow it.
    pub fn bytes(&self) -> u64 {
        self.meta.page_end * u64::from(self.meta.page_bytes)
    }

    /// The names of all buckets, in order.
    pub fn buckets(&self) -> Result<Vec<Vec<u8>>> {
        let root = self.root();
        let mut cursor = root.cursor();
        let mut names = Vec::new();
        while let Some(pair) = cursor.next_element()? {
            if pair.is_bucket {
                names.push(cursor.key_of(&pair).to_vec());
            }
        }
        Ok(names)
    }

    /// The bucket of a name.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Bucket<'_, R>>> {
        let root = self.root();
        let mut cursor = root.cursor();
        cursor.seek(name)?;
        let Some(element) = cursor.next_element()? else { return Ok(None) };
        if cursor.key_of(&element) != name || !element.is_bucket {
            return Ok(None);
        }
        let page = cursor.page();
        let value = cursor.value_of(&element);
        if value.len() < BUCKET_HEAD_BYTES {
            return damaged(page, "the header of a bucket is cut off");
        }
        let root = match u64_at(value, 0) {
            0 => BucketRoot::Inline { holder: page, image: value[BUCKET_HEAD_BYTES..].to_vec() },
            page => BucketRoot::Page(page),
        };
        Ok(Some(Bucket { database: self, root }))
    }

    fn root(&self) -> Bucket<'_, R> {
        Bucket { database: self, root: BucketRoot::Page(self.meta.root) }
    }

    fn load(&self, id: u64) -> Result<TreePage> {
        let page_bytes = self.meta.page_bytes as usize;
        if id < 2 || id >= self.meta.page_end {
            return damaged(id, "the database has no such page");
        }
        let mut bytes = vec![0; page_bytes];
        self.source.read_at(&mut bytes, id * page_bytes as u64)?;
        let head = PageHead::decode(&bytes).expect("a page has a head");
        if head.id != id {
            return damaged(id, "it has the number of another page");
        }
        if u64::from(head.overflow) >= self.meta.page_end - id {
            return damaged(id, "it reaches behind the last page");
        }
        let bytes_max = if head.flags == LEAF { LEAF_BYTES_MAX } else { BRANCH_BYTES_MAX };
        if u64::from(head.overflow) * page_bytes as u64 > bytes_max {
            return damaged(id, "it claims to be larger than any page of its kind");
        }
        if head.overflow > 0 {
            bytes.resize(page_bytes * (1 + head.overflow as usize), 0);
            self.source.read_at(&mut bytes[page_bytes..], (id + 1) * page_bytes as u64)?;
        }
        TreePage::new(id, head, bytes)
    }
}

fn meta_at(source: &impl ReadAt, bytes: u64, offset: u64) -> Result<Option<MetaPage>> {
    let mut page = [0; PAGE_HEAD_BYTES + META_BYTES];
    if bytes < offset + page.len() as u64 {
        return Ok(None);
    }
    source.read_at(&mut page, offset)?;
    let head = PageHead::decode(&page).expect("the bytes are as many as a head has");
    let meta = MetaPage::decode(&page[PAGE_HEAD_BYTES..]).filter(|meta| {
        let size = meta.page_bytes as usize;
        size.is_power_of_two() && PAGE_BYTES_ALLOWED.contains(&size)
    });
    let is_meta_page = head.flags & META != 0;
    Ok(if is_meta_page { meta } else { None })
}

enum BucketRoot {
    Page(u64),
    /// A small bucket lies in the value that names it.
    Inline {
        holder: u64,
        image: Vec<u8>,
    },
}

/// A named tree of pairs.
pub struct Bucket<'a, R> {
    database: &'a Database<R>,
    root: BucketRoot,
}

impl<'a, R: ReadAt> Bucket<'a, R> {
    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>> {
        let mut cursor = self.cursor();
        cursor.seek(key)?;
        Ok(cursor.next()?.filter(|(found, _)| *found == key).map(|(_, value)| value.to_vec()))
    }

    /// The greatest key.
    pub fn last_key(&self) -> Result<Option<Vec<u8>>> {
        let mut node = self.root()?;
        for _ in 0..DEPTH_MAX {
            let Some(last) = node.count.checked_sub(1) else { return Ok(None) };
            if node.is_leaf {
                let element = node.pair(last)?;
                return Ok(Some(node.bytes[element.key].to_vec()));
            }
            node = self.database.load(node.child(last)?.1)?;
        }
        damaged(node.id, "the tree is too deep")
    }

    /// A cursor before the first pair.
    pub fn cursor(&self) -> Cursor<'_, 'a, R> {
        Cursor { bucket: self, path: Vec::new(), begun: false, last_key: None }
    }

    fn root(&self) -> Result<TreePage> {
        match &self.root {
            BucketRoot::Page(id) => self.database.load(*id),
            BucketRoot::Inline { holder, image } => match PageHead::decode(image) {
                Some(head) => TreePage::new(*holder, head, image.clone()),
                None => damaged(*holder, "a bucket in it is cut off"),
            },
        }
    }
}

/// A page of a tree.
struct TreePage {
    id: u64,
    is_leaf: bool,
    count: usize,
    bytes: Vec<u8>,
}

impl TreePage {
    fn new(id: u64, head: PageHead, bytes: Vec<u8>) -> Result<TreePage> {
        let is_leaf = match head.flags {
            LEAF => true,
            BRANCH => false,
            _ => return damaged(id, "it is no part of a tree"),
        };
        let count = usize::from(head.count);
        if PAGE_HEAD_BYTES + count * ELEMENT_BYTES > bytes.len() {
            return damaged(id, "it has more elements than room");
        }
        Ok(TreePage { id, is_leaf, count, bytes })
    }

    fn pair(&self, index: usize) -> Result<LeafElement> {
        leaf_element(&self.bytes, index)
            .map_or_else(|| damaged(self.id, "a pair reaches outside of the page"), Ok)
    }

    fn child(&self, index: usize) -> Result<(&[u8], u64)> {
        match branch_element(&self.bytes, index) {
            Some((key, id)) => Ok((&self.bytes[key], id)),
            None => damaged(self.id, "the key of a child reaches outside of the page"),
        }
    }

    fn key(&self, index: usize) -> Result<&[u8]> {
        if self.is_leaf { Ok(&self.bytes[self.pair(index)?.key]) } else { Ok(self.child(index)?.0) }
    }

    /// The first element whose key is not below `key`, and whether it is that key.
    fn find(&self, key: &[u8]) -> Result<(usize, bool)> {
        let mut from = 0;
        let mut to = self.count;
        while from < to {
            let middle = from + (to - from) / 2;
            match self.key(middle)?.cmp(key) {
                Ordering::Less => from = middle + 1,
                Ordering::Equal => return Ok((middle, true)),
                Ordering::Greater => to = middle,
            }
        }
        Ok((from, false))
    }
}

/// Walks the pairs of a bucket in order of their keys.
pub struct Cursor<'b, 'a, R> {
    bucket: &'b Bucket<'a, R>,
    /// The pages from the root down, and in each the element that is next.
    path: Vec<(TreePage, usize)>,
    begun: bool,
    last_key: Option<Vec<u8>>,
}

impl<R: ReadAt> Cursor<'_, '_, R> {
    /// Goes to before the first pair whose key is not below `key`.
    pub fn seek(&mut self, key: &[u8]) -> Result<()> {
        self.begun = true;
        self.last_key = None;
        self.path.clear();
        let mut node = self.bucket.root()?;
        loop {
            let (at, found) = node.find(key)?;
            if node.is_leaf {
                self.path.push((node, at));
                return Ok(());
            }
            // The child whose first key is not above `key`.
            let at = if found { at } else { at.saturating_sub(1) };
            node = self.descend(node, at)?;
        }
    }

    /// The next pair, valid until the cursor moves.
    #[expect(clippy::should_implement_trait, reason = "the pair borrows from the cursor")]
    pub fn next(&mut self) -> Result<Option<(&[u8], &[u8])>> {
        let element = self.next_element()?;
        Ok(element.map(|element| (self.key_of(&element), self.value_of(&element))))
    }

    fn next_element(&mut self) -> Result<Option<LeafElement>> {
        if !self.begun {
            self.begun = true;
            let root = self.bucket.root()?;
            self.path.push((root, 0));
        }
        loop {
            let Some((node, at)) = self.path.last_mut() else { return Ok(None) };
            if *at == node.count {
                self.path.pop();
                continue;
            }
            let index = *at;
            *at += 1;
            if node.is_leaf {
                let element = node.pair(index)?;
                let id = node.id;
                let key = &node.bytes[element.key.clone()];
                if self.last_key.as_deref().is_some_and(|last| last >= key) {
                    return damaged(id, "its keys are not in order");
                }
                let last = self.last_key.get_or_insert_default();
                last.clear();
                last.extend_from_slice(key);
                return Ok(Some(element));
            }
            let (node, _) = self.path.pop().expect("it was there");
            let child = self.descend(node, index)?;
            self.path.push((child, 0));
        }
    }

    /// Puts a branch on the path, behind the child that is loaded and returned.
    fn descend(&mut self, branch: TreePage, index: usize) -> Result<TreePage> {
        if branch.count == 0 || self.path.len() + 1 >= DEPTH_MAX {
            return damaged(branch.id, "the tree has an empty branch or is too deep");
        }
        let child = self.bucket.database.load(branch.child(index)?.1)?;
        if child.count == 0 {
            return damaged(child.id, "it is empty, and not the root of its tree");
        }
        self.path.push((branch, index + 1));
        Ok(child)
    }

    fn page(&self) -> u64 {
        self.path.last().map_or(0, |(node, _)| node.id)
    }

    fn key_of(&self, element: &LeafElement) -> &[u8] {
        let (node, _) = self.path.last().expect("the element is of this page");
        &node.bytes[element.key.clone()]
    }

    fn value_of(&self, element: &LeafElement) -> &[u8] {
        let (node, _) = self.path.last().expect("the element is of this page");
        &node.bytes[element.value.clone()]
    }
}
